//! The deletion of versions that nobody reads, and of the contents that only they have kept (R103, R108).
//!
//! For the unread versions of an inode, the sweep reads the living inode, then the saved one, and then all versions.
//! Whatever has a content now is among these. The contents go first, and the unread records last (I7).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_cluster_map::ClusterMap;
use pando_cluster_map::snapshots::Snapshots;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::{Key, VersionKind};
use pando_mds_core::snapshots::encode_record;
use pando_mds_core::stored_body;
use pando_proto::generation::{latest, vintage_of};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::{DataHome, FileKind, HoldingsRecord, InodeRecord, NameVersionRecord, VersionRecord};
use pando_proto::osd::{ObjectId, Record, ThinRequest};
use pando_proto::{Epoch, Error, Ino, ShardId, SubtreeId};

use super::Sweep;
use pando_mds_core::check::inode_in;

/// Files of one page, and placement groups of one file, that are swept at the same time.
const PARALLEL_FILES: usize = 8;
const PARALLEL_PGS: usize = 4;
const PAGE_VERSIONS: u32 = 256;

/// The lent contents that files share, and an epoch of the map after they were found.
pub(super) type Shared<'a> = (&'a BTreeSet<(Ino, u32)>, Epoch);

/// The decisions of one pass.
struct Judge<'a> {
    map: &'a ClusterMap,
    snapshots: &'a Snapshots,
    /// Not set if the pass does not know all pins.
    shared: Option<Shared<'a>>,
}

impl Judge<'_> {
    fn is_read(&self, kind: VersionKind, version: &VersionRecord) -> bool {
        let stamp = version.inode.as_ref().map_or(0, |inode| inode.stamp);
        match kind {
            VersionKind::Until(until) => {
                self.snapshots.is_read(stamp, until, version.readers.as_ref().map_or(&[], |it| &it.tops))
            }
            VersionKind::Leftover(_) => false,
            VersionKind::Lent(_) => version.unused_at == 0 || Epoch(version.unused_at) >= self.map.oldest_token(),
        }
    }

    /// Returns the epoch since which a lent content is unused, if that is news. Its last readers have tokens until then.
    fn newly_unused(&self, ino: Ino, vintage: u32, version: &VersionRecord) -> Option<Epoch> {
        let (shared, now) = self.shared?;
        let may_be_borrowed = Epoch(version.lent_at) >= self.map.oldest_token();
        (version.unused_at == 0 && !may_be_borrowed && !shared.contains(&(ino, vintage))).then_some(now)
    }

    fn count(&self, holdings: &mut HoldingsRecord, until: u32, version: &VersionRecord) {
        let Some(inode) = version.inode.as_ref().filter(|inode| inode.kind() == FileKind::File) else { return };
        let tops = version.readers.as_ref().map_or(&[][..], |readers| &readers.tops);
        let bytes = pando_mds_core::counted_size(inode).saturating_sub(inode.hole_bytes);
        let mut homes = BTreeSet::new();
        for snapshot in self.snapshots.readers(inode.stamp, until, tops) {
            let holding = holdings.by_snapshot.entry(snapshot.number).or_default();
            holding.files += 1;
            holding.bytes += bytes;
            homes.insert(self.map.home_of(snapshot));
        }
        let mut above: BTreeSet<SubtreeId> = homes.into_iter().flat_map(|home| self.map.with_ancestors(home)).collect();
        // R120: all snapshots keep a file with names in several subtrees. It counts only where both it and one of them lie.
        if tops.is_empty() {
            let own = self.map.successor(SubtreeId(version.subtree)).unwrap_or(ROOT_SUBTREE);
            above = self.map.with_ancestors(own).filter(|subtree| above.contains(subtree)).collect();
        }
        for subtree in above {
            *holdings.by_subtree.entry(subtree.0).or_default() += bytes;
        }
    }
}

fn has_content(ino: Ino, inode: &InodeRecord) -> bool {
    inode.max_size > 0 || stored_body(ino, inode).is_some()
}

impl Sweep {
    /// Makes a pass over all versions. Returns what the snapshots hold, and whether any content is lent.
    pub(super) async fn sweep_versions(
        &self,
        map: &ClusterMap,
        shared: Option<Shared<'_>>,
    ) -> Result<(HoldingsRecord, bool), Error> {
        let Some(snapshots) = map.snapshots.as_deref() else { return Ok(Default::default()) };
        let judge = Judge { map, snapshots, shared };
        let found = RefCell::<(HoldingsRecord, bool)>::default();
        let visit = async |shard: ShardId, page: Vec<(Bytes, Bytes)>| {
            let mut puts = Vec::new();
            let mut deletes = Vec::new();
            let mut unread = BTreeMap::<Ino, Vec<InodeRecord>>::new();
            // A record that cannot be read stays for `fsck`.
            for (key, value) in page {
                match Key::decode(shard, &key) {
                    Some(Key::NameVersion(_, _, until)) => {
                        let Ok(NameVersionRecord { dentry, readers }) = decode_record(&value) else { continue };
                        if !snapshots.is_read(
                            dentry.unwrap_or_default().stamp,
                            until,
                            &readers.unwrap_or_default().tops,
                        ) {
                            deletes.push(key);
                        }
                    }
                    Some(Key::Version(ino, kind)) => {
                        let Ok(version) = decode_record::<VersionRecord>(&value) else { continue };
                        match kind {
                            _ if !judge.is_read(kind, &version) => {
                                deletes.push(key);
                                if let Some(inode) = version.inode.filter(|inode| inode.kind() == FileKind::File) {
                                    unread.entry(ino).or_default().push(inode);
                                }
                            }
                            VersionKind::Until(until) => judge.count(&mut found.borrow_mut().0, until, &version),
                            VersionKind::Lent(vintage) => {
                                found.borrow_mut().1 = true;
                                if let Some(now) = judge.newly_unused(ino, vintage, &version) {
                                    puts.push(Record {
                                        key,
                                        value: encode_record(&VersionRecord { unused_at: now.0, ..version }),
                                    });
                                }
                            }
                            VersionKind::Leftover(_) => {}
                        }
                    }
                    _ => {}
                }
            }
            unread.retain(|ino, inodes| inodes.iter().any(|inode| has_content(*ino, inode)));
            let freeing = stream::iter(unread).map(|(ino, inodes)| self.free_contents(&judge, ino, inodes));
            let bodies: Vec<Key> = freeing.buffer_unordered(PARALLEL_FILES).try_concat().await?;
            let mut elsewhere = BTreeMap::<ShardId, Vec<Bytes>>::new();
            for body in bodies {
                if body.shard() == shard { &mut deletes } else { elsewhere.entry(body.shard()).or_default() }
                    .push(body.encode());
            }
            for (other, bodies) in elsewhere {
                self.commit(other, Vec::new(), bodies).await?;
            }
            self.commit(shard, puts, deletes).await
        };
        self.for_each_page(Key::versions(), visit).await?;
        Ok(found.into_inner())
    }

    /// Frees the objects that only unread versions of a file have kept. Returns the keys of such bodies.
    async fn free_contents(&self, judge: &Judge<'_>, ino: Ino, unread: Vec<InodeRecord>) -> Result<Vec<Key>, Error> {
        let records = &self.deps.backends.records;
        let mut present = None;
        for key in [Key::Inode(ino), Key::SavedInode(ino)] {
            if present.is_none()
                && let Some(value) = records.get(ino.shard(), vec![key.encode()]).await?.pop().flatten()
            {
                present = inode_in(&key, &value)?;
            }
        }
        let mut read = Vec::new();
        // The unread versions of later pages may know of objects in further placement groups.
        let mut others = Vec::new();
        let (start, end) = Key::versions_of(ino);
        let mut start = Some(start);
        while let Some(from) = start {
            let (page, next) = records.scan(ino.shard(), from, end.clone(), PAGE_VERSIONS).await?;
            for (key, value) in page {
                let Some(Key::Version(_, kind)) = Key::decode(ino.shard(), &key) else { continue };
                let version: VersionRecord = decode_record(&value)?;
                if judge.is_read(kind, &version) { &mut read } else { &mut others }.extend(version.inode);
            }
            start = next;
        }
        self.thin(ino, present.as_ref(), &read, unread.iter().chain(&others)).await?;
        let kept: BTreeSet<Key> = present.iter().chain(&read).filter_map(|inode| stored_body(ino, inode)).collect();
        let bodies: BTreeSet<Key> = unread.iter().filter_map(|inode| stored_body(ino, inode)).collect();
        Ok(bodies.difference(&kept).cloned().collect())
    }

    /// Asks each placement group that may have objects of the file to free what nobody reads.
    async fn thin(
        &self,
        ino: Ino,
        present: Option<&InodeRecord>,
        read: &[InodeRecord],
        unread: impl Iterator<Item = &InodeRecord>,
    ) -> Result<(), Error> {
        let mut counts = BTreeMap::<u32, u64>::new();
        let mut highest = 0;
        for inode in unread.collect::<Vec<_>>().into_iter().chain(read).chain(present) {
            highest = latest(highest, latest(inode.generation, inode.spill_generation + 1));
            if inode.max_size > 0 && inode.object_size > 0 {
                let count = counts.entry(inode.pool).or_default();
                *count = inode.max_size.div_ceil(inode.object_size).max(*count);
            }
        }
        let has_objects = |inode: &&InodeRecord| inode.home() == DataHome::Objects && inode.origin.is_none();
        let request = ThinRequest {
            read_vintages: read.iter().filter(has_objects).map(|inode| vintage_of(inode.generation)).collect(),
            generation: present.map_or(highest + 1, |inode| inode.generation),
            has_ended: present.is_none(),
            ..ThinRequest::default()
        };
        let objects = &self.deps.backends.objects;
        for (pool, count) in counts {
            let indexes = objects.first_index_per_pg(pool, ino, 0..count).unwrap_or_else(|| (0..count).collect());
            let object = |index: u64| Some(ObjectId { pool, ino: ino.0, index, vintage: None });
            let calls = stream::iter(indexes)
                .map(|index| objects.thin(ThinRequest { object: object(index), ..request.clone() }));
            calls.buffer_unordered(PARALLEL_PGS).try_collect::<()>().await?;
        }
        Ok(())
    }
}
