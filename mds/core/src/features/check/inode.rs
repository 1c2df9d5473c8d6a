//! Check of the records about one inode, which are all in its shard (R1), except a moved body (R82).

use bytes::Bytes;
use pando_proto::mds::{
    BodyRecord, DataHome, DentryRecord, FileKind, InodeRecord, RemovedNameRecord, SavedInodeRecord,
};
use pando_proto::{Error, Ino};
use prost::encoding::{decode_key, decode_varint};

use super::finding::InodeProblem;
use crate::inline::placement::stored_body;
use crate::store::inode::unfilled;
use crate::store::pipeline::redo::decode_record;
use crate::store::records::{FORMAT, Key};

/// The number of `data` in [`BodyRecord`].
const CONTENT_FIELD: u32 = 2;

/// Fields of an inode that other records must agree with.
#[derive(Clone, Copy, Debug)]
struct Inode {
    kind: FileKind,
    dead: bool,
    nlink: u32,
    entries: u64,
    /// Size of the inline body.
    body_bytes: u64,
}

/// Summary of the records about one inode.
#[derive(Clone, Debug, Default)]
pub struct InodeRecords {
    inode: Option<Inode>,
    /// The size of the inline body of a saved inode, and whether the inode is doomed (R100).
    saved: Option<(u64, bool)>,
    body_bytes: u64,
    has_body: bool,
    /// The length of the record `b/<ino>` in the shard of the inode.
    home_body: Option<u64>,
    /// The living or the saved inode names that record.
    owns_home_body: bool,
    /// A version names that record.
    keeps_home_body: bool,
    is_orphan: bool,
    /// Names other than the primary one.
    back_links: u32,
    /// Entries of a directory, and the directories among them.
    entries: u64,
    child_dirs: u32,
}

/// Returns the bytes of the content in a body's record.
///
/// Errors: the value cannot be read.
pub fn body_length(value: &Bytes) -> Result<u64, Error> {
    Ok(decode_record::<BodyRecord>(value)?.data.len() as u64)
}

/// Does the same as [`body_length`] for a value that may end within the content.
///
/// Errors: the value cannot be read.
pub fn body_length_in_head(value: &Bytes) -> Result<u64, Error> {
    let declared = || {
        let mut fields = value.strip_prefix(&[FORMAT])?;
        loop {
            // The version is a number, and the content begins with its length.
            let (field, _) = decode_key(&mut fields).ok()?;
            let number = decode_varint(&mut fields).ok()?;
            if field == CONTENT_FIELD {
                return Some(number);
            }
        }
    };
    declared().map_or_else(|| body_length(value), Ok)
}

fn inline_bytes(inode: &InodeRecord) -> u64 {
    if inode.kind() == FileKind::File && inode.home() != DataHome::Objects && inode.origin.is_none() {
        inode.size
    } else {
        0
    }
}

fn names_home_body(ino: Ino, inode: Option<&InodeRecord>) -> bool {
    inode.and_then(|inode| stored_body(ino, inode)) == Some(Key::Body(ino))
}

impl InodeRecords {
    /// Returns the inode that the record is about. `None` for purges, which outlive the inode, for moved bodies, and for
    /// records that do not belong to an inode.
    pub fn owner(key: &Key) -> Option<Ino> {
        match key {
            Key::Inode(ino) | Key::Dentry(ino, _) | Key::Body(ino) | Key::BackLink(ino, ..) | Key::Orphan(ino) => {
                Some(*ino)
            }
            Key::SavedInode(ino) | Key::Version(ino, _) => Some(*ino),
            _ => None,
        }
    }

    /// Adds a record.
    ///
    /// Errors: the value cannot be read.
    pub fn add(&mut self, key: &Key, value: &Bytes) -> Result<(), Error> {
        match key {
            Key::Inode(ino) => {
                let mut inode: InodeRecord = decode_record(value)?;
                self.owns_home_body |= names_home_body(*ino, Some(&inode));
                // R106: a clone has only the entries that it has copied so far.
                if let Some(origin) = unfilled(&inode) {
                    (inode.entries, inode.nlink) = (origin.entries, 2 + origin.directories);
                }
                self.inode = Some(Inode {
                    kind: inode.kind(),
                    dead: inode.dead,
                    nlink: inode.nlink,
                    entries: inode.entries,
                    body_bytes: inline_bytes(&inode),
                });
            }
            Key::Version(ino, _) => {
                self.keeps_home_body |= names_home_body(*ino, super::inode_in(key, value)?.as_ref());
            }
            Key::SavedInode(ino) => {
                let saved: SavedInodeRecord = decode_record(value)?;
                self.owns_home_body |= names_home_body(*ino, saved.inode.as_ref());
                self.saved = Some((saved.inode.as_ref().map_or(0, inline_bytes), saved.is_doomed));
            }
            Key::RemovedName(..) => drop(decode_record::<RemovedNameRecord>(value)?),
            Key::Dentry(..) => {
                self.entries += 1;
                self.child_dirs += u32::from(decode_record::<DentryRecord>(value)?.kind() == FileKind::Directory);
            }
            Key::Body(_) => self.add_home_body(body_length(value)?),
            Key::MovedBody(..) | Key::KeptBody { .. } => self.add_body(body_length(value)?),
            Key::BackLink(..) => self.back_links += 1,
            Key::Orphan(_) => self.is_orphan = true,
            _ => {}
        }
        Ok(())
    }

    pub(super) fn add_home_body(&mut self, bytes: u64) {
        self.home_body = Some(bytes);
    }

    pub(super) fn home_body(&self) -> Option<u64> {
        self.home_body
    }

    /// Adds a body of so many bytes that has another key.
    pub(super) fn add_body(&mut self, bytes: u64) {
        self.has_body = true;
        self.body_bytes += bytes;
    }

    /// Returns true if the sweep deletes the content of the inode.
    pub(super) fn is_doomed(&self) -> bool {
        self.saved.is_some_and(|(_, is_doomed)| is_doomed)
    }

    /// Returns the first contradiction between the records.
    pub fn problem(&self) -> Option<InodeProblem> {
        let home_body = self.home_body.filter(|_| self.owns_home_body || !self.keeps_home_body);
        let found_bytes = (self.body_bytes + home_body.unwrap_or(0)) as i64;
        if let Some((body_bytes, is_doomed)) = self.saved {
            if self.inode.is_some() || self.is_orphan || self.back_links > 0 || self.entries > 0 {
                return Some(InodeProblem::InTrash);
            }
            let excess = body_bytes as i64 - found_bytes;
            return (excess != 0 && !is_doomed).then_some(InodeProblem::Size(excess));
        }
        let Some(inode) = self.inode else {
            let is_referred_to =
                self.has_body || home_body.is_some() || self.is_orphan || self.back_links > 0 || self.entries > 0;
            return is_referred_to.then_some(InodeProblem::Missing);
        };
        if inode.dead {
            return (!self.is_orphan).then_some(InodeProblem::Forgotten);
        }
        let is_directory = inode.kind == FileKind::Directory;
        // A directory has 2 links, and one more for each child directory. A file has its names.
        let links = if is_directory { 2 + self.child_dirs } else { 1 + self.back_links };
        let differences = [
            (InodeProblem::Links as fn(i64) -> _, i64::from(inode.nlink) - i64::from(links)),
            (InodeProblem::Entries, if is_directory { inode.entries as i64 - self.entries as i64 } else { 0 }),
            (InodeProblem::Size, inode.body_bytes as i64 - found_bytes),
        ];
        differences.into_iter().find(|(_, excess)| *excess != 0).map(|(problem, excess)| problem(excess))
    }
}
