//! [`Entry`]: an inode under one of its names in a snapshot.

use std::cell::OnceCell;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::try_join;
use pando_client::File;
use pando_client::internal::Node;
use pando_client::internal::copy::Settings;
use pando_mds_core::snapshots::shown_number;
use pando_proto::Ino;
use pando_proto::mds::{Attr, DataHome, Digest, DirEntry, EntryDetails, FileKind, Xattr};
use pando_proto::random::mix;

use crate::error::Result;
use crate::request::{request, stat};

/// See the [module](self).
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// The directory. If the name is empty, the entry stands for the directory itself.
    pub dir: Node,
    pub attr: Attr,
    /// The entry as the rank has listed it.
    pub listed: DirEntry,
    /// The extended attributes, sorted by name. Only listings bring them along.
    details: OnceCell<EntryDetails>,
}

fn snapshot_of(dir: &Node) -> u32 {
    dir.caller_and_target().1.in_snapshot().map_or(0, |(number, _)| number)
}

impl Entry {
    pub fn new(dir: &Node, attr: Attr, mut listed: DirEntry) -> Rc<Self> {
        // R136: a file without a lasting id has one that only holds in this snapshot.
        listed.content.take_if(|id| id.ino == attr.ino);
        let mut details = listed.details.take();
        // A directory waits long for its visit, and must not keep its whole page in memory.
        if attr.kind() == FileKind::Directory {
            let xattrs = details.iter_mut().flat_map(|it| &mut it.xattrs).flat_map(|it| [&mut it.name, &mut it.value]);
            for bytes in xattrs.chain([&mut listed.name]) {
                *bytes = Bytes::copy_from_slice(bytes);
            }
        }
        let entry = Self { dir: dir.clone(), attr, listed, details: OnceCell::new() };
        if let Some(details) = details {
            entry.keep_details(*details);
        }
        Rc::new(entry)
    }

    /// Reads the entry that stands for a place.
    pub async fn of(place: &Node) -> Result<Rc<Self>> {
        Ok(Self::new(place, stat(place).await?, DirEntry::default()))
    }

    /// Returns the equal entry of another snapshot.
    pub fn copy_in(&self, dir: &Node) -> Rc<Self> {
        Rc::new(Self { dir: dir.clone(), ..self.clone() })
    }

    pub fn name(&self) -> &Bytes {
        &self.listed.name
    }

    pub fn place(&self) -> Node {
        self.dir.below(self.name())
    }

    /// Returns the path from the top of the snapshot.
    pub fn path(&self) -> Vec<u8> {
        self.place().caller_and_target().1.in_snapshot().map(|(_, path)| path.to_vec()).unwrap_or_default()
    }

    pub fn is_dir(&self) -> bool {
        self.attr.kind() == FileKind::Directory
    }

    pub fn is_file(&self) -> bool {
        self.attr.kind() == FileKind::File
    }

    pub fn is_linked(&self) -> bool {
        !self.is_dir() && self.attr.nlink > 1
    }

    /// Returns true for a file with lost parts (R115).
    pub fn is_lost(&self) -> bool {
        self.listed.placement.is_some_and(|placement| placement.home() == DataHome::Lost)
    }

    /// Returns true if a handle could write the objects, and so change them without the attributes (R110).
    pub fn has_writer(&self) -> bool {
        let Some(objects) = self.listed.placement.and_then(|placement| placement.shared) else { return false };
        // The clone of such a file has no id either, and shares the objects of another inode.
        self.listed.content.is_none()
            && !self.is_lost()
            && shown_number(snapshot_of(&self.dir), Ino(objects.ino)).0 == self.attr.ino
    }

    /// Returns the size of the content.
    pub fn bytes(&self) -> u64 {
        if self.is_file() { self.attr.size } else { 0 }
    }

    /// Returns the digest that a round gives to the copy of this file. Only an unchanged copy has it (R148).
    /// With a content id, each round gives the same one.
    pub fn seal(&self) -> Digest {
        if let (None, Some(id)) = (self.attr.digest, self.listed.content) {
            return Digest::of_numbers(id.ino, id.ctime.cast_unsigned() ^ mix(!id.version));
        }
        let moment = self.attr.ctime.cast_unsigned() ^ mix(snapshot_of(&self.dir).into());
        self.attr.digest.unwrap_or_else(|| Digest::of_numbers(self.attr.ino, moment))
    }

    /// Returns the version of the living inode at the time of the snapshot, if a round changes it only through this name.
    pub fn own_version(&self) -> Option<u64> {
        self.listed.content.filter(|id| id.ino == self.attr.lasting_ino && self.attr.nlink == 1).map(|id| id.version)
    }

    pub async fn open(&self) -> Result<File> {
        Ok(Box::pin(self.dir.open_listed(self.listed.clone())).await?)
    }

    /// Returns the extended attributes and the target of a symlink. Asks the rank once, unless its listing had them.
    pub async fn details(&self) -> Result<&EntryDetails> {
        match self.details.get() {
            Some(details) => Ok(details),
            None => Ok(self.keep_details(Box::pin(self.read_details()).await?)),
        }
    }

    async fn read_details(&self) -> Result<EntryDetails> {
        let place = &self.place();
        let mut details = EntryDetails::default();
        for name in request!(place, ListXattr, ListXattrRequest {})?.names {
            let value = request!(place, GetXattr, GetXattrRequest { name: name.clone() })?.value;
            details.xattrs.push(Xattr { name, value });
        }
        if self.attr.kind() == FileKind::Symlink {
            details.link_target = request!(place, Readlink, ReadlinkRequest {})?.link_target;
        }
        Ok(details)
    }

    fn keep_details(&self, mut details: EntryDetails) -> &EntryDetails {
        details.xattrs.sort_by(|one, other| one.name.cmp(&other.name));
        self.details.get_or_init(|| details)
    }

    /// Returns true if owner, mode, ACLs and extended attributes are equal.
    pub async fn has_permissions_of(&self, other: &Self) -> Result<bool> {
        let (own, of_other) = try_join(self.details(), other.details()).await?;
        Ok(Settings::of(&self.attr) == Settings::of(&other.attr) && own.xattrs == of_other.xattrs)
    }

    /// Returns true if all attributes that a mirror compares are equal.
    pub async fn has_attributes_of(&self, other: &Self) -> Result<bool> {
        Ok(self.attr.mtime == other.attr.mtime && self.has_permissions_of(other).await? && !self.lacks_mark_of(other))
    }

    /// Returns true for a directory that lacks the digest of another. S3 clients see that (R149).
    pub fn lacks_mark_of(&self, other: &Self) -> bool {
        self.is_dir() && self.attr.digest != other.attr.digest
    }

    /// Returns true if at most the attributes and the bytes of a file differ.
    pub async fn has_shape_of(&self, other: &Self) -> Result<bool> {
        let shape = |it: &Self| (it.attr.kind, it.attr.device, it.bytes(), it.is_lost());
        Ok(shape(self) == shape(other) && self.details().await?.link_target == other.details().await?.link_target)
    }

    /// Returns true for one inode in two snapshots of a cluster.
    pub fn is_inode_of(&self, other: &Self) -> bool {
        self.attr.lasting_ino == other.attr.lasting_ino
    }

    /// Returns true for one inode that nothing has changed between two snapshots.
    pub fn is_untouched_since(&self, other: &Self) -> bool {
        self.has_times_of(other) && self.has_known_bytes_of(other)
    }

    fn has_times_of(&self, other: &Self) -> bool {
        let facts = |it: &Attr| (it.kind, it.ctime, it.mtime, it.nlink, Settings::of(it));
        self.is_inode_of(other) && facts(&self.attr) == facts(&other.attr)
    }

    /// Returns true if the bytes of two entries in one cluster are certainly equal. Size and time never prove that.
    pub fn has_known_bytes_of(&self, other: &Self) -> bool {
        if self.bytes() != other.bytes() || self.is_lost() || other.is_lost() {
            return false;
        }
        if self.bytes() == 0 || self.listed.content.is_some() && self.listed.content == other.listed.content {
            return true;
        }
        if self.is_inode_of(other) && self.attr.digest.is_some() && self.attr.digest == other.attr.digest {
            return true;
        }
        match [self, other].map(|it| it.listed.placement.and_then(|placement| placement.shared)) {
            // Each change of an inline file sets its ctime.
            [None, None] => self.listed.content.is_none() && self.has_times_of(other),
            // R102: a writer may have changed objects without a report, but only in a new vintage.
            [own, of_other] => own == of_other,
        }
    }
}
