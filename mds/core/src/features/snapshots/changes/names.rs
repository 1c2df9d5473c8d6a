//! [`NameSearch`]: the names that inodes have in a snapshot, if their records there do not say that (R145).
//!
//! A file may have further names, and back links have no versions. The root of a subtree gets its new name late. So the
//! search collects candidates, and looks each one up in the snapshot. The removal of a name passes through the places of
//! [`Stage`] in their order. So a search in that order cannot miss it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::mds::{NameVersionRecord, RedoRecord, TransactionRecord};
use pando_proto::{Ino, ShardId};

use super::STEP_INODES;
use super::scans::{Scans, take_step};
use crate::features::excerpt::Excerpt;
use crate::features::snapshots::AtSnapshot;
use crate::operation::interrupt::OpResult;
use crate::store::inode::is_dir;
use crate::store::pipeline::redo::decode_record;
use crate::store::records::Key;

/// A directory, and a name in it.
pub(super) type Place = (Ino, Bytes);

/// The records that the search reads now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Inodes,
    BackLinks,
    /// A back link may have become the primary name meanwhile.
    InodesAgain,
    Transactions,
    Redos,
    Versions,
    Finished,
}

/// The search for one inode.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    /// The number of its names in the snapshot. Those outside of the tree may be gone without a version.
    count: usize,
    pub found: BTreeSet<Place>,
    /// The versions that the living file has shown.
    versions: BTreeSet<u64>,
}

impl Wanted {
    /// Returns true if a name may have escaped, because the file has changed during the search.
    pub fn is_uncertain(&self) -> bool {
        self.found.len() < self.count && self.versions.len() > 1
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct NameSearch {
    pub wanted: BTreeMap<Ino, Wanted>,
    /// The sum of the names that were found.
    pub found_count: usize,
    stage: Stage,
    /// The living inodes and the ranges that this stage still has to read.
    inodes: Vec<Ino>,
    scans: Scans,
    candidates: Vec<(Ino, Place)>,
}

impl NameSearch {
    /// Begins the search for inodes, each with the number of its names.
    pub fn new(map: &ClusterMap, counts: BTreeMap<Ino, usize>) -> Self {
        let mut search = Self {
            inodes: counts.keys().copied().collect(),
            wanted: counts.into_iter().map(|(ino, count)| (ino, Wanted { count, ..Wanted::default() })).collect(),
            found_count: 0,
            stage: Stage::Inodes,
            scans: Scans::default(),
            candidates: Vec::new(),
        };
        for subtree in map.subtrees.values() {
            if let Some(dir) = subtree.parent_dir {
                search.propose(subtree.root, dir, &subtree.name);
            }
        }
        search
    }

    pub fn is_finished(&self) -> bool {
        self.stage == Stage::Finished
    }

    /// Does a limited part of the work. The excerpt must have no records of earlier steps. Returns the number of the
    /// records that it has scanned.
    pub fn step(&mut self, excerpt: &mut Excerpt, map: &ClusterMap, at: AtSnapshot) -> OpResult<usize> {
        let mut scanned_count = 0;
        if !self.candidates.is_empty() {
            let looked_up =
                take_step(&mut self.candidates, STEP_INODES, |(_, (dir, name))| at.dentry(excerpt, *dir, name));
            for ((ino, place), dentry) in looked_up? {
                if dentry.is_some_and(|it| it.ino == ino.0) && self.wanted.entry(ino).or_default().found.insert(place) {
                    self.found_count += 1;
                }
            }
        } else if !self.inodes.is_empty() {
            for (ino, living) in take_step(&mut self.inodes, STEP_INODES, |ino| excerpt.inode(*ino))? {
                let Some(living) = living else { continue };
                self.propose(ino, Ino(living.parent), &living.name);
                if !is_dir(&living) {
                    self.wanted.entry(ino).or_default().versions.insert(living.version);
                }
            }
        } else if !self.scans.is_finished() {
            for (key, value) in self.scans.step(excerpt)? {
                scanned_count += 1;
                self.propose_from(key, &value)?;
            }
        } else {
            self.begin_next_stage(map);
        }
        Ok(scanned_count)
    }

    fn begin_next_stage(&mut self, map: &ClusterMap) {
        let incomplete = Vec::from_iter(self.wanted.iter().filter(|(_, it)| it.found.len() < it.count).map(|it| *it.0));
        self.stage = match self.stage {
            _ if incomplete.is_empty() => Stage::Finished,
            Stage::Inodes => Stage::BackLinks,
            Stage::BackLinks => Stage::InodesAgain,
            Stage::InodesAgain => Stage::Transactions,
            Stage::Transactions => Stage::Redos,
            Stage::Redos => Stage::Versions,
            Stage::Versions | Stage::Finished => Stage::Finished,
        };
        let back_links = |ino: Ino| (ino.shard(), Key::back_links_after(ino, b""));
        match self.stage {
            Stage::Inodes | Stage::InodesAgain => self.inodes = incomplete,
            Stage::BackLinks => self.scans = Scans::of(incomplete.into_iter().map(back_links)),
            Stage::Transactions => self.scans = Scans::of_kind(map, b'x'),
            Stage::Redos => self.scans = Scans::of_kind(map, b'r'),
            Stage::Versions => self.scans = Scans::of_kind(map, b'n'),
            Stage::Finished => {}
        }
    }

    /// Takes the candidates that a record names.
    fn propose_from(&mut self, key: Key, value: &Bytes) -> OpResult<()> {
        match key {
            Key::BackLink(ino, dir, name) => self.propose(ino, dir, &name),
            Key::NameVersion(dir, name, _) => {
                let dentry = decode_record::<NameVersionRecord>(value)?.dentry.unwrap_or_default();
                self.propose(Ino(dentry.ino), dir, &name);
            }
            Key::Transaction(..) => {
                let record: TransactionRecord = decode_record(value)?;
                for removal in record.removal.iter().chain(&record.more_removals) {
                    self.propose(Ino(removal.ino), Ino(removal.dir), &removal.name);
                }
                for insertion in record.insertion.iter().chain(&record.more_insertions) {
                    self.propose(Ino(insertion.replaces), Ino(insertion.dir), &insertion.name);
                }
            }
            Key::Redo(..) => {
                for part in decode_record::<RedoRecord>(value)?.parts {
                    for put in part.puts {
                        if let Some(key) = Key::decode(ShardId(part.shard as u16), &put.key) {
                            self.propose_from(key, &put.value)?;
                        }
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn propose(&mut self, ino: Ino, dir: Ino, name: &[u8]) {
        if self.wanted.get(&ino).is_some_and(|it| it.found.len() < it.count) && dir.is_valid() && !name.is_empty() {
            self.candidates.push((ino, (dir, Bytes::copy_from_slice(name))));
        }
    }
}
