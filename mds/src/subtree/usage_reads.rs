//! Reads of the records `u/`, whichever subtree has written them (R96).

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_cluster_map::Subtree;
use pando_mds_core::may_see_usage;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_mds_core::usage::Border;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{
    Caller, ChildUsage, ChildUsageRecord, DentryRecord, GetUsageRequest, GetUsageResponse, InodeRecord, QuotaUsage,
    Usage, UsageRecord,
};
use pando_proto::{Epoch, Error, Ino, MAX_NAME_BYTES};

use super::pool_reads::{PoolRead, get_all};
use crate::backends::Records;
use crate::ownership::Ownership;
use crate::snapshots::holdings::{self, Holdings};

/// Directories in one page of an answer.
const PAGE_CHILDREN: u32 = 1024;
/// Removed and hidden snapshots in the usage of one directory.
const MAX_KEPT_SNAPSHOTS: usize = 256;

/// Returns the records of directories, each of which comes with `counted_since` of its subtree.
async fn read_records(
    records: &dyn Records,
    dirs: impl Iterator<Item = (Ino, Epoch)>,
) -> Result<Vec<UsageRecord>, Error> {
    let dirs: Vec<(Ino, Epoch)> = dirs.collect();
    let values = get_all(records, dirs.iter().map(|(dir, _)| Key::Usage(*dir))).await?;
    let record_of = |((_, since), value): ((Ino, Epoch), Option<Bytes>)| {
        Ok(UsageRecord::valid_since(value.as_ref().map(decode_record).transpose()?, since.0))
    };
    dirs.into_iter().zip(values).map(record_of).collect()
}

/// Leaves out the directories in `dir` that a user may not read.
async fn readable(
    records: &dyn Records,
    caller: &Caller,
    dir: Ino,
    children: Vec<ChildUsage>,
) -> Result<Vec<ChildUsage>, Error> {
    let names = get_all(records, children.iter().map(|child| Key::Dentry(dir, child.name.clone()))).await?;
    let mut named = Vec::new();
    for (child, value) in children.into_iter().zip(names) {
        if let Some(value) = value {
            named.push((child, Ino(decode_record::<DentryRecord>(&value)?.ino)));
        }
    }
    let inodes = get_all(records, named.iter().map(|(_, ino)| Key::Inode(*ino))).await?;
    let mut readable = Vec::new();
    for ((child, _), value) in named.into_iter().zip(inodes) {
        if let Some(value) = value
            && may_see_usage(Some(caller), &decode_record::<InodeRecord>(&value)?)
        {
            readable.push(child);
        }
    }
    Ok(readable)
}

/// Returns the totals of child subtrees, by their roots.
pub(super) async fn read_borders(
    records: &dyn Records,
    children: Vec<Subtree>,
) -> Result<BTreeMap<Ino, Border>, Error> {
    let found = read_records(records, children.iter().map(|child| (child.root, child.counted_since))).await?;
    let borders = children.into_iter().zip(found).filter_map(|(child, record)| {
        let (totals, unnamed_bytes) = (record.totals(), record.unnamed_bytes);
        Some((child.root, Border { dir: child.parent_dir?, name: child.name.into(), totals, unnamed_bytes }))
    });
    Ok(borders.collect())
}

/// Adds the numbers to the answer of the namespace. `counted` is the usage of the subtree's root in memory.
pub(super) async fn read_usage(
    read: PoolRead,
    request: GetUsageRequest,
    mut answer: GetUsageResponse,
    counted: Option<Usage>,
) -> Result<Reply, Error> {
    let PoolRead { records, map, permit, own: Ownership { subtree: own, root, .. }, .. } = read;
    let dir = Ino(answer.ino);
    let is_root = dir == root;
    // R97: requests are refused by these totals, which reach the pool only with the next step.
    let newest = counted.filter(|usage| usage.is_complete);
    // One call reads the records of the quotas' roots, and then that of the directory if it is counted.
    let since = map.subtrees.get(&own).map_or(Epoch(0), |own| own.counted_since);
    let wanted = if since == Epoch(0) || request.only_quotas { None } else { Some((dir, since)) };
    let roots = map.quotas_over(own).map(|(_, subtree)| (subtree.root, subtree.counted_since));
    let mut found = read_records(&*records, roots.chain(wanted)).await?.into_iter();
    let held = match request.want_snapshots && map.snapshots.is_some() {
        true => Some(holdings::read(&*records).await?),
        false => None,
    };
    let is_visible = |subtree| permit.as_ref().is_none_or(|permit| permit.may_read_in(subtree));
    let holdings = held.as_ref().map(|record| Holdings { map: &map, record, is_visible: &is_visible });
    let snapshots_below = |subtree| holdings.as_ref().map(|it| it.below(subtree, MAX_KEPT_SNAPSHOTS));
    if is_root && !request.only_quotas {
        answer.snapshots = snapshots_below(own);
    } else if request.want_snapshots && !request.only_quotas {
        let counts = map.snapshot_counts();
        let children = map.children(own).map(|(child, _)| child).filter(|child| counts.contains_key(child));
        answer.subtrees_with_snapshots = children.map(|child| child.0).collect();
    }
    for ((id, subtree), record) in map.quotas_over(own).zip(&mut found) {
        answer.quotas.push(QuotaUsage {
            subtree: id.0,
            path: map.path_of(id).into(),
            quota: Some(subtree.quota),
            usage: if id == own && newest.is_some() { newest } else { Some(record.usage_of_root()) },
            snapshots: snapshots_below(id),
        });
    }
    let Some(record) = found.next() else { return Ok(Reply::GetUsage(answer)) };
    answer.usage = Some(if is_root { record.usage_of_root() } else { record.totals().to_usage() });
    if request.want_children {
        let (start, end) = Key::child_usages_after(dir, &request.after[..request.after.len().min(MAX_NAME_BYTES)]);
        let (page, next) = records.scan(dir.shard(), start, end, PAGE_CHILDREN).await?;
        for (key, value) in page {
            let Some(Key::ChildUsage(_, name)) = Key::decode(dir.shard(), &key) else { continue };
            let child: ChildUsageRecord = decode_record(&value)?;
            if next.is_some() {
                answer.next_after = name.clone();
            }
            if child.since == record.since {
                answer.children.push(ChildUsage { name, usage: child.totals.map(|totals| totals.to_usage()) });
            }
        }
        if let Some(caller) = request.caller.as_ref().filter(|caller| caller.uid != 0) {
            answer.children = readable(&*records, caller, dir, std::mem::take(&mut answer.children)).await?;
        }
    }
    Ok(Reply::GetUsage(answer))
}
