//! Second look at suspicions, which separates damage from changes that were under way.
//!
//! A suspicion is damage if two looks, with a pause of [`PAUSE`] between them, find the same contradiction in records
//! that have not changed. This is sound, because everything that makes records contradict each other for a while either
//! changes them, or ends within the pause, or is visible:
//!
//! - A batch over several shards (R5) is complete after milliseconds. If its rank dies, the next owner completes it. So a
//!   look does not count while a subtree has no living owner, nor if a subtree got a new epoch since the last look.
//! - A transaction between subtrees (R18) is in the cluster map until all subtrees have made its changes. So a look does
//!   not count if a transaction was in the map at both looks.
//! - Inodes that are open without a name have an `o/` record (R19), and objects that are being deleted have a `p/` record
//!   (R23). Neither is a contradiction.
//! - Each change of an inode, and of the names in a directory, raises the version of the inode. So all records about one
//!   inode belong together if its version is the same before and after they were read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_cluster_map::{ClusterMap, TransactionId};
use pando_mds_core::check::{Finding, InodeRecords, Name, TreeCheck, body_length, needed_body};
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::{Key, VersionKind};
use pando_mds_core::stored_body;
use pando_metadata_pool::Pages;
use pando_proto::checksum::crc32c;
use pando_proto::generation::{MAX_VINTAGE, original_of_copy};
use pando_proto::mds::{DentryRecord, VersionRecord};
use pando_proto::osd::{ObjectId, StatResponse};
use pando_proto::{Epoch, Ino, PoolId, Result, SubtreeId};

use super::{PARALLEL_READS, Pools, Suspicion};
use crate::records::{get, get_inode, get_owner, get_saved, get_versions};

/// Time between two looks. A client of the OSDs repeats a commit without an answer after 5 s.
const PAUSE: Duration = Duration::from_secs(6);
/// Suspicions that changed between all looks remain undecided.
const MAX_LOOKS: usize = 8;
/// Attempts to read the records of an inode while it does not change.
const MAX_READS: u64 = 50;

/// Versions of the records in which a look has found the contradiction.
type Versions = Vec<u64>;

/// Events that can make records contradict each other for a while.
struct Unrest {
    transactions: BTreeSet<TransactionId>,
    epochs: BTreeMap<SubtreeId, Epoch>,
    is_served: bool,
}

impl Unrest {
    fn of(map: &ClusterMap) -> Self {
        Self {
            transactions: map.transactions.keys().copied().collect(),
            epochs: map.subtrees.iter().map(|(id, subtree)| (*id, subtree.epoch)).collect(),
            is_served: map.subtrees.keys().all(|id| map.owner(*id).is_some()),
        }
    }

    /// Returns whether nothing of this lasted from the earlier look until now.
    fn is_over_since(&self, earlier: &Self) -> bool {
        self.is_served && self.epochs == earlier.epochs && self.transactions.is_disjoint(&earlier.transactions)
    }
}

/// Returns the lasting contradictions, and the number of suspicions whose records changed all the time.
pub(crate) async fn recheck(pools: &Pools, suspicions: Vec<Suspicion>) -> Result<(Vec<Suspicion>, usize)> {
    let mut damage = Vec::new();
    let mut open = look(pools, suspicions).await?;
    // An event that lasts from one look to the next is there after the first one and before the second one.
    let mut after_look = Unrest::of(&pools.map.current());
    for _ in 1..MAX_LOOKS {
        if open.is_empty() {
            break;
        }
        tokio::time::sleep(PAUSE).await;
        let is_quiet = Unrest::of(&pools.map.current()).is_over_since(&after_look);
        let again = look(pools, open.keys().cloned().collect()).await?;
        after_look = Unrest::of(&pools.map.current());
        let lasts = |(suspicion, versions): &(Suspicion, Versions)| is_quiet && open.get(suspicion) == Some(versions);
        let (lasting, changed): (Vec<_>, Vec<_>) = again.into_iter().partition(lasts);
        damage.extend(lasting.into_iter().map(|(suspicion, _)| suspicion));
        open = changed.into_iter().collect();
    }
    damage.sort();
    Ok((damage, open.len()))
}

/// Returns the suspicions that are still there.
async fn look(pools: &Pools, suspicions: Vec<Suspicion>) -> Result<BTreeMap<Suspicion, Versions>> {
    let looks = stream::iter(suspicions).map(|suspicion| look_at(pools, suspicion)).buffer_unordered(PARALLEL_READS);
    looks.try_filter_map(async |found| Ok(found)).try_collect().await
}

async fn look_at(pools: &Pools, suspicion: Suspicion) -> Result<Option<(Suspicion, Versions)>> {
    let versions = match &suspicion {
        Suspicion::Finding(Finding::Inode(ino, _)) => return inode(pools, *ino).await,
        Suspicion::Finding(Finding::Name(name, _)) => return self::name(pools, name).await,
        Suspicion::Finding(Finding::Loop(ino)) => directory_loop(pools, *ino).await?,
        Suspicion::Finding(Finding::LeakedObject(ino, index)) => leaked_object(pools, *ino, *index).await?,
        Suspicion::Finding(Finding::LeakedBody(key)) => leaked_body(pools, key).await?,
        Suspicion::Finding(Finding::LostContent(ino)) => lost_content(pools, *ino).await?,
        Suspicion::Record(shard, key, _) => {
            let found = pools.records.get(*shard, vec![key.clone()]).await?;
            let still = Key::decode(*shard, key).zip(found.into_iter().flatten().next());
            let is_wrong = still.is_some_and(|(key, value)| TreeCheck::default().add(&key, &value).is_err());
            is_wrong.then(Vec::new)
        }
    };
    Ok(versions.map(|versions| (suspicion, versions)))
}

/// Reads all records about an inode.
async fn inode(pools: &Pools, ino: Ino) -> Result<Option<(Suspicion, Versions)>> {
    let mut reads = 0;
    loop {
        let before = get(&pools.records, Key::Inode(ino)).await?;
        let mut records = InodeRecords::default();
        let inode = get_owner(&pools.records, ino).await.ok().flatten();
        let moved_body = inode.and_then(|inode| stored_body(ino, &inode)).filter(|key| *key != Key::Body(ino));
        let keys = [Key::Inode(ino), Key::Body(ino), Key::Orphan(ino)];
        for key in keys.into_iter().chain(moved_body).chain([Key::SavedInode(ino)]) {
            if let Some(value) = get(&pools.records, key.clone()).await? {
                records.add(&key, &value)?;
            }
        }
        for (start, end) in [Key::dentries_after(ino, b""), Key::back_links_after(ino, b""), Key::versions_of(ino)] {
            let mut pages = Pages::new(start, |from| pools.records.scan(ino.shard(), from, end.clone(), 0));
            while let Some(page) = pages.next().await? {
                for (key, value) in page {
                    if let Some(key) = Key::decode(ino.shard(), &key) {
                        records.add(&key, &value)?;
                    }
                }
            }
        }
        reads += 1;
        let is_stable = get(&pools.records, Key::Inode(ino)).await? == before;
        if is_stable || reads == MAX_READS {
            let found = records.problem().map(|problem| Suspicion::Finding(Finding::Inode(ino, problem)));
            // The problem itself is the same only if the difference is. Unstable records prove nothing.
            let unstable = || vec![before.as_ref().map_or(0, |value| u64::from(crc32c(value)))];
            return Ok(found.map(|found| (found, if is_stable { Vec::new() } else { unstable() })));
        }
    }
}

/// Reads both halves of a name.
async fn name(pools: &Pools, name: &Name) -> Result<Option<(Suspicion, Versions)>> {
    let text = Bytes::copy_from_slice(&name.name);
    let dentry = get(&pools.records, Key::Dentry(name.dir, text.clone())).await?;
    let dentry: Option<DentryRecord> = dentry.map(|value| decode_record(&value)).transpose()?;
    let inode = get_inode(&pools.records, name.ino).await?;
    let is_linked = get(&pools.records, Key::BackLink(name.ino, name.dir, text)).await?.is_some();
    let is_primary = inode.as_ref().and_then(|inode| Name::primary(name.ino, inode)).as_ref() == Some(name);
    let is_in_directory = dentry.is_some_and(|dentry| dentry.ino == name.ino.0);
    let excess = i8::from(is_in_directory) - i8::from(is_linked) - i8::from(is_primary);
    let versions = vec![inode.map_or(0, |inode| inode.version), u64::from(is_linked)];
    let finding = Finding::Name(name.clone(), excess > 0);
    Ok((excess != 0).then_some((Suspicion::Finding(finding), versions)))
}

/// Follows the parents of a directory. Returns their versions if they lead back to it.
async fn directory_loop(pools: &Pools, ino: Ino) -> Result<Option<Versions>> {
    let (mut at, mut versions, mut seen) = (ino, Vec::new(), BTreeSet::new());
    while at != Ino::ROOT && seen.insert(at) {
        let Some(inode) = get_inode(&pools.records, at).await?.filter(|inode| !inode.dead) else { return Ok(None) };
        versions.push(inode.version);
        at = Ino(inode.parent);
    }
    Ok((at != Ino::ROOT).then_some(versions))
}

async fn leaked_body(pools: &Pools, key: &Key) -> Result<Option<Versions>> {
    let ino = key.file_of_body().unwrap_or(Ino(0));
    let body = get(&pools.records, key.clone()).await?;
    let inode = get_owner(&pools.records, ino).await?;
    let versions = get_versions(&pools.records, ino).await?;
    let mut inodes = inode.iter().chain(versions.iter().filter_map(|(_, version)| version.inode.as_ref()));
    let is_named = inodes.any(|inode| stored_body(ino, inode).as_ref() == Some(key));
    let leaked = body.filter(|_| !is_named);
    Ok(leaked.map(|body| vec![crc32c(&body).into(), inode.map_or(0, |inode| inode.version)]))
}

/// Looks for a missing body of a clone, or of a version that a snapshot reads. The sweep may have freed the others.
async fn lost_content(pools: &Pools, ino: Ino) -> Result<Option<Versions>> {
    let saved = get_saved(&pools.records, ino).await?.filter(|saved| !saved.is_doomed).and_then(|saved| saved.inode);
    let present = get_inode(&pools.records, ino).await?.or(saved);
    let mut needed = Vec::from_iter(present.map(|inode| (Key::Inode(ino), inode)));
    let map = pools.map.current();
    for (kind, VersionRecord { inode, readers, .. }) in get_versions(&pools.records, ino).await? {
        if let (VersionKind::Until(until), Some(inode), Some(snapshots)) = (kind, inode, &map.snapshots)
            && snapshots.is_read(inode.stamp, until, &readers.unwrap_or_default().tops)
        {
            needed.push((Key::Version(ino, kind), inode));
        }
    }
    for (record, inode) in needed {
        let Some(key) = needed_body(&record, &inode) else { continue };
        if get(&pools.records, key).await?.as_ref().map(body_length).transpose()? != Some(inode.size) {
            return Ok(Some(vec![inode.version]));
        }
    }
    Ok(None)
}

/// Returns the pool that has an object or a copy, and its state there.
pub(crate) async fn find_object(pools: &Pools, ino: Ino, index: u64) -> Result<Option<(PoolId, StatResponse)>> {
    // R102: a copy can only be asked for as the last vintage that it covers.
    let original = original_of_copy(ino, index);
    let vintage = original.map(|_| (index as u32 & MAX_VINTAGE).saturating_sub(1));
    let (ino, index) = original.unwrap_or((ino, index));
    for pool in pools.map.current().data_pools() {
        let stat = pools.within(pools.objects.stat(ObjectId { pool: pool.0, ino: ino.0, index, vintage })).await?;
        if stat.exists {
            return Ok(Some((pool, stat)));
        }
    }
    Ok(None)
}

async fn leaked_object(pools: &Pools, ino: Ino, index: u64) -> Result<Option<Versions>> {
    let stat = find_object(pools, ino, index).await?.map(|(_, stat)| stat).unwrap_or_default();
    let original = original_of_copy(ino, index);
    let (ino, index) = original.unwrap_or((ino, index));
    let is_purged = get(&pools.records, Key::Purge(ino)).await?.is_some();
    // Objects are written only after the inode allows them, so the inode is read last (R23).
    let inode = get_owner(&pools.records, ino).await?;
    let versions = get_versions(&pools.records, ino).await?;
    let mut inodes = inode.iter().chain(versions.iter().filter_map(|(_, version)| version.inode.as_ref()));
    let is_allowed = match original {
        Some(_) => !versions.is_empty(),
        None => inodes.any(|inode| index.saturating_mul(inode.object_size) < inode.max_size),
    };
    let is_leaked = stat.exists && stat.size > 0 && !is_purged && !is_allowed;
    Ok(is_leaked.then(|| vec![stat.generation, stat.size, inode.map_or(0, |inode| inode.version)]))
}
