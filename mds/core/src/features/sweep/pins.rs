//! The pins, by which the sweep knows the snapshots and the lent contents that clones still need (R108).
//!
//! Ranks only add pins, in the batch that gives inodes an origin. The sweep deletes a pin when none of these inodes has
//! the origin any more: neither the living one, nor one in the trash, nor a version.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::{Error, Ino};

use super::census::PinCensus;
use super::versions::readers_of;
use crate::features::check::inode_in;
use crate::features::clones::after_clearing;
use crate::store::inode::is_dir;
use crate::store::pipeline::redo::decode_record;
use crate::store::records::{Key, Pin, VersionKind};

/// The clones that keep one snapshot: the first inode of each, with one of its inodes that has an origin.
pub(super) type Clones = BTreeMap<Ino, Ino>;

/// The facts about the inodes of one pin.
#[derive(Debug, Default)]
pub(super) struct PinUse {
    pub pin: Pin,
    /// Some state of an inode has its origin in the snapshot of the pin.
    pub is_in_use: bool,
    /// The pin is in use, and keeps its snapshot.
    is_decided: bool,
    /// For a trace: the inodes that the states share, each with true for a directory (R131).
    pub origins: Option<Vec<(Ino, bool)>>,
    /// The first inode of the clone, and its living inode that has the origin.
    clone: Option<(Ino, Ino)>,
    /// The snapshots that read versions with the origin.
    readers: BTreeSet<u32>,
    lent: BTreeSet<(Ino, u32)>,
}

impl PinUse {
    pub fn new(pin: Pin, wants_origins: bool) -> Self {
        Self { pin, origins: wants_origins.then(Vec::new), ..Self::default() }
    }

    /// Returns true if further records would add nothing.
    pub fn knows_enough(&self) -> bool {
        self.is_decided && self.origins.is_none()
    }

    /// Takes a record in the range of the pin.
    pub fn note(&mut self, map: &ClusterMap, key: &Key, value: &Bytes) -> Result<(), Error> {
        let Some(inode) = inode_in(key, value)?.map(after_clearing) else { return Ok(()) };
        let Some(origin) = inode.origin.as_deref().filter(|it| it.snapshot == self.pin.snapshot) else { return Ok(()) };
        self.is_in_use = true;
        if let Some(origins) = &mut self.origins {
            origins.push((Ino(origin.ino), is_dir(&inode)));
        }
        // Each state may share another lent content, so all of them are read.
        if self.pin.snapshot == 0 {
            self.lent.insert((Ino(origin.ino), origin.vintage));
            return Ok(());
        }
        // An open snapshot stays anyway.
        if map.closed_snapshot(self.pin.snapshot).is_none() {
            self.is_decided = true;
            return Ok(());
        }
        match *key {
            Key::Version(_, VersionKind::Leftover(_)) => {}
            Key::Version(_, VersionKind::Until(until)) if until <= map.last_cut() => {
                self.readers.extend(readers_of(map, until, &decode_record(value)?).map(|reader| reader.number));
            }
            Key::Inode(ino) => {
                let first = if origin.clone == 0 { ino } else { Ino(origin.clone) };
                self.clone.get_or_insert((first, ino));
                self.is_decided = true;
            }
            // A saved inode, a lent content, or a version that is newer than the map, so that its readers are not known.
            _ => self.is_decided = true,
        }
        Ok(())
    }
}

/// The result of a pass over all pins.
#[derive(Debug, Default)]
pub(super) struct Pins {
    /// The pins of closed snapshots.
    pub census: PinCensus,
    /// The clones of each closed snapshot.
    pub clones: BTreeMap<u32, Clones>,
    /// The lent contents that files share, each as its inode and its vintage.
    pub lent: BTreeSet<(Ino, u32)>,
}

impl Pins {
    pub fn add(&mut self, map: &ClusterMap, usage: PinUse) {
        self.lent.extend(usage.lent);
        if map.closed_snapshot(usage.pin.snapshot).is_none() {
            return;
        }
        if let Some((first, member)) = usage.clone {
            self.clones.entry(usage.pin.snapshot).or_default().insert(first, member);
        }
        if usage.is_decided {
            self.census.note_living(usage.pin);
        } else {
            self.census.note_spent(usage.pin, usage.readers);
        }
    }
}
