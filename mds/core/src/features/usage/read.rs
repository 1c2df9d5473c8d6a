//! The readers of the records `u/`, whichever subtree has written them (R96).

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, Subtree};
use pando_proto::mds::{
    ChildUsage, ChildUsageRecord, DentryRecord, GetUsageRequest, GetUsageResponse, HoldingsRecord, QuotaUsage, Usage,
    UsageRecord,
};
use pando_proto::{Epoch, Error, Ino, MAX_NAME_BYTES, SubtreeId};

use super::Border;
use crate::features::excerpt::{Excerpt, ReadContext, Scan, for_shell};
use crate::features::sweep::Holdings;
use crate::operation::interrupt::{OpResult, collect_all};
use crate::operation::permission::{Credentials, EXECUTE, READ};
use crate::store::pipeline::redo::decode_record;
use crate::store::records::Key;

/// Directories in one page of an answer.
const PAGE_CHILDREN: usize = 1024;
/// Removed and hidden snapshots in the usage of one directory.
const MAX_KEPT_SNAPSHOTS: usize = 256;

/// Reads the record of a directory in a subtree.
fn record_of(excerpt: &mut Excerpt, dir: Ino, subtree: &Subtree) -> OpResult<UsageRecord> {
    Ok(UsageRecord::valid_since(excerpt.record(Key::Usage(dir))?, subtree.counted_since.0))
}

/// Returns the totals of the children of a subtree, by their roots. This is a reader of an [`Excerpt`].
///
/// # Errors
/// A record cannot be read.
pub fn read_borders(
    excerpt: &mut Excerpt,
    map: &ClusterMap,
    parent: SubtreeId,
) -> Result<Option<BTreeMap<Ino, Border>>, Error> {
    let borders = map.children(parent).map(|(_, child)| {
        let record = record_of(excerpt, child.root, child)?;
        let dir = child.parent_dir.unwrap_or_default();
        let name = child.name.clone().into();
        Ok((child.root, Border { dir, name, totals: record.totals(), unnamed_bytes: record.unnamed_bytes }))
    });
    for_shell(collect_all(borders).map(BTreeMap::from_iter))
}

/// One request for the usage of a directory, and for the quotas above it.
#[derive(Debug)]
pub struct UsageRead {
    /// The request.
    pub request: GetUsageRequest,
    /// The directory to which its path has led.
    pub dir: Ino,
    /// The subtree of that directory.
    pub subtree: SubtreeId,
    /// The usage of the subtree's root in memory.
    pub counted: Option<Usage>,
}

impl UsageRead {
    /// Returns the answer. This is a reader of an [`Excerpt`].
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn run(&self, context: &mut ReadContext<'_>) -> Result<Option<GetUsageResponse>, Error> {
        for_shell(self.answer(context))
    }

    fn answer(&self, context: &mut ReadContext<'_>) -> OpResult<GetUsageResponse> {
        let ReadContext { map, identity, .. } = *context;
        let excerpt = &mut *context.excerpt;
        let GetUsageRequest { only_quotas, want_snapshots, want_children, .. } = self.request;
        let mut answer = GetUsageResponse { ino: self.dir.0, ..GetUsageResponse::default() };
        let Some(own) = map.subtrees.get(&self.subtree) else { return Ok(answer) };
        let is_root = self.dir == own.root;

        // 1. One round reads the records of the quotas' roots, that of the directory, and the holdings of the snapshots.
        let of_quotas = collect_all(map.quotas_over(self.subtree).map(|(_, it)| record_of(excerpt, it.root, it)));
        let is_counted = own.counted_since != Epoch(0) && !only_quotas;
        let of_dir = is_counted.then(|| record_of(excerpt, self.dir, own)).transpose();
        let mut held = None;
        if want_snapshots && map.snapshots.is_some() {
            held = Some(excerpt.record::<HoldingsRecord>(Key::Holdings)?.unwrap_or_default());
        }

        // 2. The snapshots, as far as the identity may know of them.
        let is_visible = |subtree| identity.is_none_or(|identity| identity.may_read_in(subtree));
        let holdings = held.as_ref().map(|record| Holdings { map, record, is_visible: &is_visible });
        let snapshots_below = |subtree| holdings.as_ref().map(|it| it.below(subtree, MAX_KEPT_SNAPSHOTS));
        let of_quotas = of_quotas?;
        let of_dir = of_dir?;
        if is_root && !only_quotas {
            answer.snapshots = snapshots_below(self.subtree);
        } else if want_snapshots && !only_quotas {
            let counts = map.snapshot_counts();
            let children =
                map.children(self.subtree).map(|(child, _)| child).filter(|child| counts.contains_key(child));
            answer.subtrees_with_snapshots = children.map(|child| child.0).collect();
        }

        // 3. The quotas. Requests are refused by the totals in memory, which reach the pool only with the next step (R97).
        for ((id, subtree), record) in map.quotas_over(self.subtree).zip(of_quotas) {
            let usage = match self.counted {
                Some(newest) if id == self.subtree && newest.is_complete => newest,
                _ => record.usage_of_root(),
            };
            answer.quotas.push(QuotaUsage {
                subtree: id.0,
                path: map.path_of(id).into(),
                quota: Some(subtree.quota),
                usage: Some(usage),
                snapshots: snapshots_below(id),
            });
        }

        // 4. The directory, and those in it.
        let Some(record) = of_dir else { return Ok(answer) };
        answer.usage = Some(if is_root { record.usage_of_root() } else { record.totals().to_usage() });
        if want_children {
            self.add_children(excerpt, record.since, &mut answer)?;
        }
        Ok(answer)
    }

    /// Adds a page of the directories in the directory. `since` is that of its valid records.
    fn add_children(&self, excerpt: &mut Excerpt, since: u64, answer: &mut GetUsageResponse) -> OpResult<()> {
        let after = &self.request.after[..self.request.after.len().min(MAX_NAME_BYTES)];
        let page =
            excerpt.page(Scan::new(self.dir.shard(), Key::child_usages_after(self.dir, after), PAGE_CHILDREN))?;
        let children = page.records.iter().map(|(key, value)| {
            let Key::ChildUsage(_, name) = key else { return Ok(None) };
            if page.has_more {
                answer.next_after = name.clone();
            }
            let child: ChildUsageRecord = decode_record(value)?;
            if child.since != since || !self.may_see(excerpt, name)? {
                return Ok(None);
            }
            Ok(Some(ChildUsage { name: name.clone(), usage: child.totals.map(|totals| totals.to_usage()) }))
        });
        answer.children = collect_all(children)?.into_iter().flatten().collect();
        Ok(())
    }

    /// Returns true if the caller may read the directory that has this name.
    fn may_see(&self, excerpt: &mut Excerpt, name: &Bytes) -> OpResult<bool> {
        let who = Credentials::new(self.request.caller.as_ref());
        if who.uid == 0 {
            return Ok(true);
        }
        let Some(dentry) = excerpt.record::<DentryRecord>(Key::Dentry(self.dir, name.clone()))? else {
            return Ok(false);
        };
        Ok(excerpt.inode(Ino(dentry.ino))?.is_some_and(|inode| who.may(&inode, READ | EXECUTE)))
    }
}
