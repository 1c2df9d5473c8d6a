//! One pass over the saved inodes and the removed names of all trashes (R100).

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::generation::vintage_of;
use pando_proto::mds::{PurgeRecord, RemovedNameRecord, Retention, SavedInodeRecord};
use pando_proto::mon::TrashUsage;
use pando_proto::osd::Record;
use pando_proto::{Ino, ShardId, SubtreeId};

use super::ages::Ages;
use super::{Page, Plan, Step};
use crate::features::trash::retentions_of;
use crate::inline::placement::stored_body;
use crate::store::coverage::leftover;
use crate::store::inode::{Inode, encode, in_objects};
use crate::store::pipeline::redo::decode_record;
use crate::store::records::Key;

/// The space that counts for each record, beside the content.
const RECORD_BYTES: u64 = 128;

/// A pass over the range [`Key::trash`] of all shards, with the sums of the entries that it has left.
#[derive(Debug, Default)]
pub struct TrashPass {
    /// The content of each trash, by its subtree.
    trashes: BTreeMap<u64, TrashUsage>,
    /// The entries of the trashes that expire early.
    pub(super) ages: Ages,
    /// The time at which the first entry expires.
    pub(super) first_expiry: Option<i64>,
}

impl TrashPass {
    /// Counts the records of a page that stay, and returns the steps that delete the others.
    pub fn sweep_page(&mut self, map: &ClusterMap, now: i64, shard: ShardId, page: Page) -> Vec<Step> {
        let mut plan = Plan::new(shard);
        for (key, value) in page {
            match Key::decode(shard, &key) {
                Some(Key::RemovedName(..)) => {
                    let Ok(RemovedNameRecord { retention: Some(retention), .. }) = decode_record(&value) else {
                        continue;
                    };
                    if map.trash_keeps(&retention, now) {
                        self.count(map, &retention, 1, 0);
                    } else {
                        plan.records.deletes.push(key);
                    }
                }
                Some(Key::SavedInode(ino)) => {
                    let Ok(saved) = decode_record::<SavedInodeRecord>(&value) else { continue };
                    let Some(inode) = saved.inode.as_ref().filter(|inode| inode.retention.is_some()) else { continue };
                    // A doomed inode may have lost a part of its content. It ends even if this clock is slower.
                    match retentions_of(inode).find(|retention| map.trash_keeps(retention, now)) {
                        Some(lasting) if !saved.is_doomed => {
                            self.count(map, lasting, 0, inode.size.saturating_sub(inode.hole_bytes));
                        }
                        _ => end_inode(&mut plan, ino, key, &saved, inode),
                    }
                }
                _ => {}
            }
        }
        plan.into_steps()
    }

    /// Returns the content of each trash.
    pub fn usage(&self) -> Vec<TrashUsage> {
        self.trashes.values().copied().collect()
    }

    fn count(&mut self, map: &ClusterMap, retention: &Retention, entries: u64, bytes: u64) {
        let sum = self.trashes.entry(retention.trash).or_default();
        sum.subtree = retention.trash;
        sum.bytes = sum.bytes.saturating_add(bytes);
        sum.entries += entries;
        if map.subtrees.get(&SubtreeId(retention.trash)).is_some_and(|trash| trash.trash_expires_early) {
            self.ages.add(retention.removed_at, bytes.saturating_add(RECORD_BYTES));
        }
        self.first_expiry = Some(self.first_expiry.map_or(retention.expires, |first| first.min(retention.expires)));
    }
}

/// Plans the deletion of a saved inode and of its own content.
fn end_inode(plan: &mut Plan, ino: Ino, key: Bytes, saved: &SavedInodeRecord, inode: &Inode) {
    plan.records.deletes.push(key.clone());
    // Versions may read the content, so it is left to the sweep of the versions (R108).
    if vintage_of(inode.generation) > 0 {
        let leftover = leftover(ino, inode);
        plan.records.puts.extend(leftover.value.map(|value| Record { key: leftover.key.encode(), value }));
        return;
    }
    if in_objects(inode) && inode.origin.is_none() {
        let Inode { pool, object_size, max_size, generation, .. } = *inode;
        if max_size == 0 {
            return;
        }
        let purge = PurgeRecord { pool, object_size, max_size, generation: generation + 1, ..PurgeRecord::default() };
        plan.purges.push((ino, purge));
    } else {
        let Some(body) = stored_body(ino, inode) else { return };
        plan.delete_body(&body);
        // This body goes in one batch with the inode.
        if matches!(body, Key::Body(_)) {
            return;
        }
    }
    if !saved.is_doomed {
        plan.dooms.push(Record { key, value: encode(&SavedInodeRecord { is_doomed: true, ..saved.clone() }) });
    }
}
