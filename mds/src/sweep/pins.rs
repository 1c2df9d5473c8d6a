//! The pins, by which the sweep knows the snapshots and the lent contents that clones still need (R108).
//!
//! Ranks only add pins, in the batch that gives inodes an origin. The sweep deletes a pin when none of these inodes has
//! the origin any more: neither the living one, nor one in the trash, nor a version.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_mds_core::check::inode_in;
use pando_mds_core::records::{Key, Pin};
use pando_proto::{Error, Ino, ShardId};

use super::Sweep;

/// Pins of one page that are checked at the same time.
const PARALLEL_PINS: usize = 8;
/// The first page of a check is short, because one of the first inodes usually has the origin.
const FIRST_PAGE: u32 = 4;
const LATER_PAGE: u32 = 256;

/// The result of a pass over all pins.
#[derive(Debug, Default)]
pub(super) struct Pins {
    /// The snapshots that had a pin. A deleted pin counts too: a fill may have added others in a shard that the pass has
    /// left already.
    pub seen: BTreeSet<u32>,
    /// The snapshots of which a pin was deleted.
    pub unpinned: BTreeSet<u32>,
    /// The lent contents that files share, each as its inode and its vintage.
    pub lent: BTreeSet<(Ino, u32)>,
}

impl Sweep {
    pub(super) async fn sweep_pins(&self) -> Result<Pins, Error> {
        let pins = RefCell::<Pins>::default();
        let visit = async |shard: ShardId, page: Vec<(Bytes, Bytes)>| {
            let check = async |(key, _): (Bytes, Bytes)| {
                let Some(Key::Pin(pin)) = Key::decode(shard, &key) else { return Ok(None) };
                pins.borrow_mut().seen.insert(pin.snapshot);
                if self.is_in_use(pin, &pins).await? {
                    return Ok(None);
                }
                pins.borrow_mut().unpinned.insert(pin.snapshot);
                Ok::<_, Error>(Some(key))
            };
            let ended: Vec<Option<Bytes>> = stream::iter(page).map(check).buffered(PARALLEL_PINS).try_collect().await?;
            self.commit(shard, Vec::new(), ended.into_iter().flatten().collect()).await
        };
        self.for_each_page(Key::pins(), visit).await?;
        Ok(pins.into_inner())
    }

    /// Returns true if an inode of the pin has its origin in the snapshot. Notes all lent contents that they share.
    async fn is_in_use(&self, pin: Pin, pins: &RefCell<Pins>) -> Result<bool, Error> {
        let shard = pin.first.shard();
        let mut is_in_use = false;
        for (start, end) in Key::pinned_by(pin) {
            let mut start = Some(start);
            let mut limit = FIRST_PAGE;
            while let Some(from) = start {
                let (page, next) = self.deps.backends.records.scan(shard, from, end.clone(), limit).await?;
                for (key, value) in page {
                    let Some(key) = Key::decode(shard, &key) else { continue };
                    match inode_in(&key, &value)?.and_then(|inode| inode.origin) {
                        Some(origin) if origin.snapshot == pin.snapshot && pin.snapshot > 0 => return Ok(true),
                        Some(origin) if origin.snapshot == pin.snapshot => {
                            pins.borrow_mut().lent.insert((Ino(origin.ino), origin.vintage));
                            is_in_use = true;
                        }
                        _ => {}
                    }
                }
                start = next;
                limit = LATER_PAGE;
            }
        }
        Ok(is_in_use)
    }
}
