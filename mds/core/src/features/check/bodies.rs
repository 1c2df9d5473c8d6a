//! Check of the bodies that are not simply beside their inode: moved ones (R82), and those of versions and clones (R102).

use pando_proto::Ino;
use pando_proto::mds::InodeRecord;
use rustc_hash::FxHashMap;

use super::{Finding, InodeProblem, InodeRecords};
use crate::store::inode::{in_objects, is_file};
use crate::store::records::Key;

/// The facts about one body.
#[derive(Debug, Default)]
struct Body {
    /// The length of the record.
    found: Option<u64>,
    /// The size of the living or saved inode that has written it.
    owner: Option<u64>,
    /// The versions and clones that name it, each with its size.
    readers: Vec<(Ino, u64)>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Bodies(FxHashMap<Key, Body>);

/// Returns the stored key of the body that a version or a clone in a record names.
pub fn needed_body(record: &Key, inode: &InodeRecord) -> Option<Key> {
    let is_kept = inode.origin.is_some() || matches!(record, Key::Version(..));
    let ino =
        InodeRecords::owner(record).filter(|_| is_kept && is_file(inode) && !in_objects(inode) && inode.size > 0)?;
    let key = Key::body_of(ino, inode);
    Key::decode(key.shard(), &key.encode())
}

/// Returns the inode that has written the body with this stored key.
pub(super) fn writer_of(key: &Key) -> Ino {
    key.file_of_body().unwrap_or(Ino(0))
}

impl Bodies {
    pub fn note_found(&mut self, key: Key, bytes: u64) {
        self.0.entry(key).or_default().found = Some(bytes);
    }

    pub fn note_owner(&mut self, key: Key, size: u64) {
        self.0.entry(key).or_default().owner = Some(size);
    }

    pub fn note_reader(&mut self, key: Key, reader: Ino, size: u64) {
        self.0.entry(key).or_default().readers.push((reader, size));
    }

    /// Returns the bodies that are missing or left over. `inodes` have the bodies that are beside them.
    pub fn findings(self, inodes: &FxHashMap<Ino, InodeRecords>) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (key, Body { found, owner, readers }) in self.0 {
            let ino = writer_of(&key);
            let records = inodes.get(&ino);
            let found = if key == Key::Body(ino) { records.and_then(InodeRecords::home_body) } else { found };
            let lacking = readers.iter().filter(|(_, size)| found != Some(*size));
            findings.extend(lacking.map(|(reader, _)| Finding::LostContent(*reader)));
            match owner {
                _ if records.is_some_and(InodeRecords::is_doomed) => {}
                Some(size) if found != owner => {
                    findings.push(Finding::Inode(ino, InodeProblem::Size(size as i64 - found.unwrap_or(0) as i64)));
                }
                None if readers.is_empty() => findings.push(Finding::LeakedBody(key)),
                _ => {}
            }
        }
        findings
    }
}
