//! The copy of one entry of a trash, with its attributes.

use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use pando_proto::Errno;
use pando_proto::mds::{self, Attr, FileKind, Placement, ReadTrashRequest, Xattr};

use super::living::LivingInode;
use super::place::{Entry, Place};
use crate::copy::{
    Attributes, Content, Created, DataSource, NewCopy, Pieces, Target, begin_file, copy_data, create, is_unfinished,
};
use crate::file::{FileObjects, ObjectScan, PlacementSource, add_object_ranges, check_placement};
use crate::path::Checked;
use crate::{Error, Metadata, Result};

/// Entries whose contents one request may ask for.
pub(super) const MAX_CONTENTS: usize = 64;

/// Returns true if an interrupted restore has left this inode as the copy of an entry.
pub(super) fn is_unfinished_copy(found: &Metadata, entry: &Entry) -> bool {
    // A living file may have changed since its copy.
    let has_size = entry.is_copy_of_living || found.len() == entry.attr.size;
    is_unfinished(found.as_proto()) && found.as_proto().kind == entry.attr.kind && has_size
}

fn ended(place: &Place, entry: &Entry) -> Error {
    let text = "has left the trash during the restore: it has expired, the trash was emptied, or space is low";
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
    let Some((entry, place)) = dir.below.last().zip(dir.leave()) else { return Ok(Vec::new()) };
    Ok(read_contents(&place, &[&**entry]).await?.into_iter().flat_map(|content| content.xattrs).collect())
}

/// A file in the trash whose data are in objects, as the source of a copy.
struct SavedFile<'a> {
    place: &'a Place,
    entry: &'a Entry,
    attr: Attr,
    placement: Placement,
}

impl PlacementSource for SavedFile<'_> {
    fn fetch_placement(&self) -> BoxFuture<'_, Result<Placement>> {
        Box::pin(async {
            check_placement(read_contents(self.place, &[self.entry]).await?.pop().and_then(|it| it.placement))
        })
    }
}

impl SavedFile<'_> {
    fn objects(&self) -> FileObjects<'_> {
        FileObjects::new(self.place.dir.client().session(), self.entry.key.ino, self.placement, self)
    }

    /// Gives a call to the OSDs its deadline. If the call fails because the file has ended, the error says that.
    async fn call<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
        let deadline = self.place.dir.client().deadline();
        let outcome = tokio::time::timeout(deadline, call).await;
        match outcome.unwrap_or_else(|_| Err(Error::timeout(deadline, false, None))) {
            Err(error) => self.check_whole(false).await.and(Err(error)),
            value => value,
        }
    }
}

impl DataSource<Error> for SavedFile<'_> {
    fn size(&self) -> u64 {
        self.attr.size
    }

    fn has_small_holes(&self) -> bool {
        self.attr.hole_bytes > 0
    }

    async fn data_ranges(&self) -> Result<Vec<Range<u64>>> {
        let mut ranges = Vec::new();
        let mut scan = ObjectScan::new(self.objects(), 0..self.attr.size);
        while let Some(page) = self.call(scan.next_page()).await? {
            add_object_ranges(&mut ranges, &page, self.placement.object_size, self.attr.size);
        }
        Ok(ranges)
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes> {
        self.call(self.objects().read(range.start, range.end - range.start)).await
    }

    async fn check_whole(&self, was_short: bool) -> Result<()> {
        // R100: an object that the sweep has deleted looks like a hole. The sweep dooms the inode before that.
        match self.fetch_placement().await?.generation == self.placement.generation && !was_short {
            true => Ok(()),
            false => Err(ended(self.place, self.entry)),
        }
    }
}

/// Creates the copy of an entry that is no directory.
pub(super) async fn copy(place: &Place, entry: &Entry, content: mds::TrashEntry, to: &Checked) -> Result<Created> {
    let client = place.dir.client();
    let target = Target::new(client, to);
    let attr = content.attr.unwrap_or(entry.attr);
    let data = match content.body {
        Some(body) => Content::Bytes(body),
        None if attr.kind() != FileKind::File => Content::Bytes(content.link_target),
        None => {
            let file = begin_file(&target, attr.size.saturating_sub(attr.hole_bytes)).await?;
            if entry.is_copy_of_living {
                LivingInode::of(place, entry).copy_to(&file, attr.size).await?;
            } else {
                let placement = check_placement(content.placement)?;
                let pieces = Pieces { bytes: placement.object_size, ..Pieces::default() };
                copy_data(&SavedFile { place, entry, attr, placement }, &file, pieces).await?;
            }
            Content::File(file)
        }
    };
    let copy = NewCopy { attributes: attributes_of(&attr, content.xattrs), ..NewCopy::default() };
    match create(&target, data, &copy).await {
        Err(error) if error.errno() == Errno::EEXIST => {
            let found = Some(client.stat(to, false).await?).filter(|it| is_unfinished_copy(it, entry)).ok_or(error)?;
            let has_owner = target.without_inherited_acls(&found).await?.set_allowed(&copy.attributes).await?;
            Ok(Created { ino: found.ino(), has_owner })
        }
        created => created,
    }
}

/// Returns the attributes for the copy of an entry.
pub(super) fn attributes_of(attr: &Attr, xattrs: Vec<Xattr>) -> Attributes {
    // The caller may restore the files of others, who have not chosen the new group.
    Attributes { hides_from_new_group: true, ..Attributes::of(attr, xattrs) }
}
