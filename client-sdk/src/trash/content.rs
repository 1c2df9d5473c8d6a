//! The copy of one entry of a trash, with its attributes.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_proto::mds::{self, Attr, FileKind, MknodRequest, Placement, ReadTrashRequest, SetAttrRequest, Xattr};
use pando_proto::{Errno, Reason, acl};

use super::living::LivingInode;
use super::place::{Entry, Place};
use crate::client::call;
use crate::file::{FileObjects, ObjectScan, OpenFile, PlacementSource, check_placement};
use crate::path::{Base, Checked};
use crate::{Client, Error, File, Metadata, OpenOptions, Result, XattrMode};

/// Entries whose contents one request may ask for.
pub(super) const MAX_CONTENTS: usize = 64;
/// Objects of one file that are copied at the same time.
const PARALLEL_OBJECTS: usize = 4;
/// The mode of a copy until it has its attributes. The sticky bit, which is of no use on a private inode, marks it for the
/// next restore.
pub(super) const FILLING_MODE: u32 = 0o1600;
/// The mode bits that a copy keeps if it has another owner, as with `cp -p`.
const HARMLESS_MODE: u32 = 0o1777;
/// On a directory, this bit only passes the group on to new entries.
const SETGID_BIT: u32 = 0o2000;
const GROUP_BITS: u32 = 0o070;
/// A change of the owner removes this attribute.
const CAPABILITY_XATTR: &[u8] = b"security.capability";

/// Returns true if an interrupted restore has left this inode.
pub(super) fn is_unfinished(found: &Metadata) -> bool {
    found.mode() & 0o1077 == FILLING_MODE & 0o1077
}

/// Returns true if an interrupted restore has left this inode as the copy of an entry.
pub(super) fn is_unfinished_copy(found: &Metadata, entry: &Entry) -> bool {
    // A living file may have changed since its copy.
    let has_size = entry.is_copy_of_living || found.len() == entry.attr.size;
    is_unfinished(found) && found.as_proto().kind == entry.attr.kind && has_size
}

fn ended(place: &Place, entry: &Entry) -> Error {
    let text = "has left the trash during the restore: its time is over, the trash was emptied, or space is low";
    Error::with_message(Errno::ENOENT, text).at(place.path_of(&entry.key.name).as_os_str().as_bytes())
}

/// Returns entries of a place with their contents, in the same order. Fails if one of them has ended.
pub(super) async fn read_contents(place: &Place, entries: &[&Entry]) -> Result<Vec<mds::TrashEntry>> {
    let mut found = Vec::new();
    while let Some(next) = entries.get(found.len()) {
        let rest = &entries[found.len()..];
        let contents = rest.iter().map(|entry| entry.key.clone()).collect();
        let answer = place.read(ReadTrashRequest { contents, ..ReadTrashRequest::default() }).await?;
        if answer.entries.is_empty() {
            return Err(ended(place, next));
        }
        for (entry, content) in rest.iter().zip(answer.entries) {
            if content.key.as_ref() != Some(&entry.key) || content.is_linked || content.is_forbidden {
                return Err(ended(place, entry));
            }
            found.push(content);
        }
    }
    Ok(found)
}

/// Returns the extended attributes for the copy of a directory. The copy of a living one gets none.
pub(super) async fn read_dir_xattrs(dir: &Place) -> Result<Vec<Xattr>> {
    let Some((entry, above)) = dir.below.split_last() else { return Ok(Vec::new()) };
    let place = Place { below: above.to_vec(), ..dir.clone() };
    Ok(read_contents(&place, &[&**entry]).await?.into_iter().flat_map(|content| content.xattrs).collect())
}

/// A file in the trash whose data are in objects.
struct SavedFile<'a> {
    place: &'a Place,
    entry: &'a Entry,
}

impl PlacementSource for SavedFile<'_> {
    fn fetch_placement(&self) -> BoxFuture<'_, Result<Placement>> {
        Box::pin(async {
            check_placement(read_contents(self.place, &[self.entry]).await?.pop().and_then(|it| it.placement))
        })
    }
}

impl SavedFile<'_> {
    /// Copies the objects that exist, so that holes stay holes.
    async fn copy_to(&self, file: &File, placement: Placement, size: u64) -> Result<()> {
        let client = self.place.dir.client();
        let objects = || FileObjects::new(client.session(), self.entry.key.ino, placement, self);
        let late = |_| Err(Error::timeout(client.deadline(), false, None));
        let reader = objects();
        let copy_object = async |index: u64| {
            let start = index * placement.object_size;
            let reading = reader.read(start, placement.object_size.min(size - start));
            file.write_bytes_at(start, tokio::time::timeout(client.deadline(), reading).await.unwrap_or_else(late)?)
                .await
        };
        let mut scan = ObjectScan::new(objects(), 0..size);
        let copying = async {
            let late = |_| Err(Error::timeout(client.deadline(), false, None));
            while let Some(page) =
                tokio::time::timeout(client.deadline(), scan.next_page()).await.unwrap_or_else(late)?
            {
                let copies: Vec<_> = page.into_iter().map(copy_object).collect();
                stream::iter(copies).buffer_unordered(PARALLEL_OBJECTS).try_collect::<()>().await?;
            }
            Ok(())
        };
        let copied = copying.await;
        // R100: an object that the sweep has deleted looks like a hole. The sweep dooms the inode before that.
        match self.fetch_placement().await?.generation == placement.generation {
            true => copied,
            false => Err(ended(self.place, self.entry)),
        }
    }
}

/// Creates the copy of an entry that is no directory. Returns its inode number, and whether it has the old owner.
pub(super) async fn copy(place: &Place, entry: &Entry, content: mds::TrashEntry, to: &Checked) -> Result<(u64, bool)> {
    let client = place.dir.client();
    let attr = content.attr.unwrap_or(entry.attr);
    let created = match (attr.kind(), &content.body) {
        (FileKind::File, Some(body)) => match client.write_inline(to, body, FILLING_MODE, true).await {
            Err(error) if error.reason() == Reason::TooLargeForInline => {
                return copy_large(place, entry, content, to).await;
            }
            created => created,
        },
        (FileKind::File, None) => return copy_large(place, entry, content, to).await,
        (FileKind::Symlink, _) => client.symlink_at(Path::new(OsStr::from_bytes(&content.link_target)), to).await,
        _ => {
            let Attr { kind, device, .. } = attr;
            let request = MknodRequest {
                caller: client.caller(),
                target: Some(to.target()),
                kind,
                mode: FILLING_MODE,
                device,
                umask: 0,
            };
            call!(client, to, Mknod, request).and_then(|answer| Metadata::from_proto(answer.attr))
        }
    };
    let created = match created {
        Err(error) if error.errno() == Errno::EEXIST => {
            Some(client.stat(to, false).await?).filter(|found| is_unfinished_copy(found, entry)).ok_or(error)?
        }
        created => created?,
    };
    // Somebody may replace the name, so the attributes go to the inode number.
    let inode = to.relative_to(Base { ino: created.ino(), subtree: to.start() });
    prepare(client, &inode, &created).await?;
    Ok((created.ino(), set_attributes(client, &inode, &attr, &content.xattrs).await?))
}

/// Copies a file that is not inline. It gets its name only when it is complete (R98).
async fn copy_large(place: &Place, entry: &Entry, content: mds::TrashEntry, to: &Checked) -> Result<(u64, bool)> {
    let client = place.dir.client();
    let attr = content.attr.unwrap_or(entry.attr);
    let mut options = OpenOptions::new();
    options.write(true).unnamed(true).mode(FILLING_MODE).size_hint(attr.size);
    let (open, subtree) = OpenFile::open_with_subtree(client, &to.split()?.0, &options).await?;
    let mut file = File::new(open, false);
    let ino = file.ino();
    let inode = to.relative_to(Base { ino, subtree });
    prepare(client, &inode, &file.last_metadata()?).await?;
    match content.body {
        Some(body) => file.write_bytes_at(0, body).await?,
        None if entry.is_copy_of_living => LivingInode::of(place, entry).copy_to(&file, attr.size).await?,
        None => SavedFile { place, entry }.copy_to(&file, check_placement(content.placement)?, attr.size).await?,
    }
    if file.last_metadata()?.len() < attr.size {
        file.set_len(attr.size).await?;
    }
    let has_owner = set_attributes(client, &inode, &attr, &content.xattrs).await?;
    client.link_by_ino(ino, to).await?;
    file.close().await?;
    Ok((ino, has_owner))
}

/// Removes the ACLs that a new inode has inherited from its directory.
pub(super) async fn prepare(client: &Client, inode: &Checked, created: &Metadata) -> Result<()> {
    for name in acl::XATTRS.into_iter().filter(|_| created.has_acl()) {
        client.remove_xattr_at(inode, false, name).await?;
    }
    Ok(())
}

/// Returns an ACL whose owning group has only permissions that all other users have too.
fn without_own_group(value: &[u8]) -> acl::Acl {
    let of_others = acl::entries(value).find(|entry| entry.tag == acl::Tag::Other).map_or(0, |entry| entry.permissions);
    let narrow = |entry: acl::Entry| match entry.tag {
        acl::Tag::OwningGroup => acl::Entry { permissions: entry.permissions & of_others, ..entry },
        _ => entry,
    };
    acl::Acl(acl::entries(value).map(narrow).collect())
}

/// Gives a copy the attributes of its original. Returns false if the caller may not give it to the old owner.
pub(super) async fn set_attributes(client: &Client, inode: &Checked, attr: &Attr, xattrs: &[Xattr]) -> Result<bool> {
    let set_xattr = async |xattr: &Xattr| match client
        .set_xattr_at(inode, false, &xattr.name, &xattr.value, XattrMode::Set)
        .await
    {
        // Only root may set `security.` attributes.
        Err(error) if error.errno() == Errno::EPERM => Ok(()),
        outcome => outcome,
    };
    // An ACL may take the permission for the other attributes away. A copy without it keeps the narrowed mode (R101).
    let (last, mut first): (Vec<_>, Vec<_>) = xattrs.iter().partition(|xattr| xattr.name == CAPABILITY_XATTR);
    let keeps_acls = client.map().allows_acls() && xattrs.iter().any(|xattr| acl::XATTRS.contains(&&xattr.name[..]));
    first.retain(|xattr| keeps_acls || !acl::XATTRS.contains(&&xattr.name[..]));
    first.sort_by_key(|xattr| xattr.name == acl::ACCESS_XATTR);
    for xattr in &first {
        set_xattr(xattr).await?;
    }
    let mode = attr.mode_with_acl.filter(|_| keeps_acls).unwrap_or(attr.mode);
    let mode = (attr.kind() != FileKind::Symlink).then_some(mode);
    let set = async |uid: Option<u32>, gid: Option<u32>, mode: Option<u32>| {
        let caller = client.caller();
        let target = Some(inode.target());
        let times = SetAttrRequest { atime: Some(attr.atime), mtime: Some(attr.mtime), ..SetAttrRequest::default() };
        call!(client, inode, SetAttr, SetAttrRequest { caller, target, uid, gid, mode, ..times }).map(drop)
    };
    let is_refused = |outcome: &Result<()>| outcome.as_ref().is_err_and(|error| error.errno() == Errno::EPERM);
    let mut outcome = set(Some(attr.uid), Some(attr.gid), mode).await;
    let has_owner = !is_refused(&outcome);
    if is_refused(&outcome) {
        let kept_bits = if attr.kind() == FileKind::Directory { HARMLESS_MODE | SETGID_BIT } else { HARMLESS_MODE };
        outcome = set(None, Some(attr.gid), mode.map(|mode| mode & kept_bits)).await;
    }
    // The copy has another group now. That gets no more than all other users.
    if is_refused(&outcome) {
        let mut is_group_in_mode = true;
        if let Some(xattr) = first.iter().find(|xattr| xattr.name == acl::ACCESS_XATTR) {
            let narrowed = without_own_group(&xattr.value);
            // With a mask, the mode shows that instead of the owning group.
            is_group_in_mode = !narrowed.is_extended();
            set_xattr(&Xattr { name: xattr.name.clone(), value: narrowed.encode() }).await?;
        }
        let lost_bits = |mode: u32| if is_group_in_mode { GROUP_BITS & !(mode << 3) } else { 0 };
        outcome = set(None, None, mode.map(|mode| mode & HARMLESS_MODE & !lost_bits(mode))).await;
    }
    outcome?;
    for xattr in last {
        set_xattr(xattr).await?;
    }
    Ok(has_owner)
}
