//! The pins, by which the sweep knows the snapshots and the lent contents that clones still need (R108).
//!
//! Ranks only add pins, in the batch that gives inodes an origin. The sweep deletes a pin when none of these inodes has
//! the origin any more: neither the living one, nor one in the trash, nor a version.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_cluster_map::ClusterMap;
use pando_mds_core::check::inode_in;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::{Key, Pin, VersionKind};
use pando_mds_core::snapshots::PinCensus;
use pando_proto::mds::VersionRecord;
use pando_proto::{Error, Ino, ShardId};

use super::Sweep;

/// Pins of one page that are checked at the same time.
const PARALLEL_PINS: usize = 8;
/// The first page of a check is short, because one of the first inodes usually has the origin.
const FIRST_PAGE: u32 = 4;
const LATER_PAGE: u32 = 256;

/// The clones that keep one snapshot: the first inode of each, with one of its inodes that has an origin.
pub(super) type Clones = BTreeMap<Ino, Ino>;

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

impl Sweep {
    pub(super) async fn sweep_pins(&self, map: &ClusterMap, census: PinCensus) -> Result<Pins, Error> {
        let pins = RefCell::new(Pins { census, ..Pins::default() });
        let visit = async |shard: ShardId, page: Vec<(Bytes, Bytes)>| {
            let check = async |(key, _): (Bytes, Bytes)| {
                let Some(Key::Pin(pin)) = Key::decode(shard, &key) else { return Ok(None) };
                Ok::<_, Error>((!self.is_in_use(map, pin, &pins).await?).then_some(key))
            };
            let ended: Vec<Option<Bytes>> = stream::iter(page).map(check).buffered(PARALLEL_PINS).try_collect().await?;
            self.commit(shard, Vec::new(), ended.into_iter().flatten().collect()).await
        };
        self.for_each_page(Key::pins(), visit).await?;
        Ok(pins.into_inner())
    }

    /// Returns true if an inode of the pin has its origin in the snapshot. Notes what that says about the snapshot, or
    /// all lent contents that the inodes share.
    async fn is_in_use(&self, map: &ClusterMap, pin: Pin, pins: &RefCell<Pins>) -> Result<bool, Error> {
        let shard = pin.first.shard();
        let is_closed = map.closed_snapshot(pin.snapshot).is_some();
        let mut is_in_use = false;
        let mut readers = BTreeSet::new();
        for (start, end) in Key::pinned_by(pin) {
            let mut start = Some(start);
            let mut limit = FIRST_PAGE;
            while let Some(from) = start {
                let (page, next) = self.deps.backends.records.scan(shard, from, end.clone(), limit).await?;
                for (key, value) in page {
                    let Some(key) = Key::decode(shard, &key) else { continue };
                    let origin = inode_in(&key, &value)?.and_then(|inode| inode.origin);
                    let Some(origin) = origin.filter(|origin| origin.snapshot == pin.snapshot) else { continue };
                    is_in_use = true;
                    let mut pins = pins.borrow_mut();
                    match key {
                        _ if pin.snapshot == 0 => {
                            pins.lent.insert((Ino(origin.ino), origin.vintage));
                        }
                        _ if !is_closed => return Ok(true),
                        Key::Version(_, VersionKind::Leftover(_)) => {}
                        // The readers of a version that is newer than the map are not known.
                        Key::Version(_, VersionKind::Until(until)) if until <= map.last_cut() => {
                            readers.extend(readers_of(map, until, &decode_record(&value)?));
                        }
                        key => {
                            if let Key::Inode(ino) = key {
                                let first = if origin.clone == 0 { ino } else { Ino(origin.clone) };
                                pins.clones.entry(pin.snapshot).or_default().insert(first, ino);
                            }
                            pins.census.note_living(pin);
                            return Ok(true);
                        }
                    }
                }
                start = next;
                limit = LATER_PAGE;
            }
        }
        if is_closed {
            pins.borrow_mut().census.note_spent(pin, readers);
        }
        Ok(is_in_use)
    }
}

/// Returns the snapshots that read a version.
fn readers_of(map: &ClusterMap, until: u32, version: &VersionRecord) -> Vec<u32> {
    let stamp = version.inode.as_ref().map_or(0, |inode| inode.stamp);
    let tops = version.readers.as_ref().map_or(&[][..], |readers| &readers.tops);
    map.snapshots.iter().flat_map(|snapshots| snapshots.readers(stamp, until, tops)).map(|it| it.number).collect()
}
