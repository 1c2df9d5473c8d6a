//! The directories that have a quota, a trash or an expiry rule, or are tracked: their figures, and the warnings about them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, Subtree, expiry};
use pando_proto::mds::namespace_service_client::NamespaceServiceClient;
use pando_proto::mds::{ChildUsage, GetUsageRequest, Quota, Target};
use pando_proto::mon::{self, DirectoryUsage};
use pando_proto::{Epoch, Error, Ino, Reason, SubtreeId};
use pando_rpc::rough_duration;

use super::activity::RankLoads;
use super::health::names;
use super::osd_warnings::CURE_FOR_SPACE;
use super::space::Space;
use crate::mon::Mon;
use crate::observer::{short_text, subtree_text};

/// A quota causes a warning from this share on.
const NEARLY_REACHED: f64 = 0.9;
/// Time for which the status says that entries of the trash were dropped.
const DROP_NOTICE_TIME: Duration = Duration::from_secs(86_400);
/// A trash with less than this part of all data is not what fills the disks.
const LARGE_TRASH_DIVISOR: u64 = 20;
/// Directories in a summary of the activity, and children in a listing.
pub(super) const MAX_DIRECTORIES: usize = 256;
const MAX_CHILDREN: usize = 100;
/// Clones that are named for one directory.
const MAX_CLONES: usize = 3;
/// The longest time for a listing.
const LISTING_TIMEOUT: Duration = Duration::from_secs(3);

fn is_listed(subtree: &Subtree) -> bool {
    subtree.needs_counting() || subtree.trash_seconds > 0
}

/// Returns the part of the figures that the map has.
fn describe(map: &ClusterMap, id: SubtreeId, subtree: &Subtree) -> DirectoryUsage {
    let is_counted = |subtree: &Subtree| subtree.counted_since != Epoch(0);
    DirectoryUsage {
        name: subtree_text(map, id),
        subtree: id.0,
        quota: subtree.quota.is_set().then_some(subtree.quota),
        trash_seconds: subtree.trash_seconds,
        expiry: subtree.expiry.as_deref().map(expiry::describe).unwrap_or_default(),
        is_top: is_counted(subtree)
            && !subtree.parent.and_then(|parent| map.subtrees.get(&parent)).is_some_and(is_counted),
        ..DirectoryUsage::default()
    }
}

/// Lists all such directories.
pub(super) fn list(map: &ClusterMap, loads: &RankLoads) -> Vec<DirectoryUsage> {
    let reported = loads.iter().flat_map(|(rank, load)| load.subtrees.iter().map(|it| ((*rank, it.subtree), it.usage)));
    let usages: BTreeMap<_, _> = reported.collect();
    let trashes: BTreeMap<_, _> = loads.values().flat_map(|load| &load.trashes).map(|it| (it.subtree, *it)).collect();
    let snapshot_counts = map.snapshot_counts();
    let with_figures = |(id, subtree): (&SubtreeId, &Subtree)| {
        let trash = trashes.get(&id.0).copied().unwrap_or_default();
        let usage = usages.get(&(subtree.owner, id.0)).copied().flatten();
        let held = loads.values().find_map(|load| load.snapshots.get(&id.0));
        let clones = held.into_iter().flat_map(|held| &held.kept).flat_map(|kept| &kept.clones);
        let clones: BTreeSet<String> = clones.map(short_text).collect();
        DirectoryUsage {
            usage,
            trash_bytes: trash.bytes,
            trash_entries: trash.entries,
            snapshots: snapshot_counts.get(id).copied().unwrap_or(0),
            snapshot_bytes: held.map_or(0, |held| held.held_bytes),
            keeping_clones: clones.into_iter().take(MAX_CLONES).collect(),
            ..describe(map, *id, subtree)
        }
    };
    // A trash that is switched off still has its entries.
    map.subtrees
        .iter()
        .filter(|(id, subtree)| is_listed(subtree) || trashes.contains_key(&id.0))
        .map(with_figures)
        .collect()
}

/// Lists the expiry rules, sorted by path.
pub(super) fn expiries(map: &ClusterMap) -> Vec<mon::ExpiryReport> {
    let report = |(id, subtree): (&SubtreeId, &Subtree)| {
        let rule = subtree.expiry.as_deref()?;
        let obstacle = expiry::obstacle(map, *id, rule).unwrap_or_default();
        Some(mon::ExpiryReport { path: subtree_text(map, *id), rule: expiry::describe(rule), obstacle })
    };
    let mut reports = Vec::from_iter(map.subtrees.iter().filter_map(report));
    reports.sort_by(|one, other| one.path.cmp(&other.path));
    reports
}

/// Returns the largest directories, sorted by path.
pub(super) fn largest(mut directories: Vec<DirectoryUsage>) -> Vec<DirectoryUsage> {
    directories
        .sort_by_key(|it| Reverse(it.usage.unwrap_or_default().bytes.max(it.trash_bytes).max(it.snapshot_bytes)));
    directories.truncate(MAX_DIRECTORIES);
    directories.sort_by(|one, other| one.name.cmp(&other.name));
    directories
}

/// Returns the warnings about quotas, trashes and expiry rules. The cluster counts as healthy all the same.
pub(super) fn advice(map: &ClusterMap, directories: &[DirectoryUsage], now: i64) -> Vec<String> {
    let share = |it: &DirectoryUsage| it.quota?.shares(&it.usage?).into_iter().flatten().reduce(f64::max);
    let named = |shares: std::ops::Range<f64>| {
        names(
            directories
                .iter()
                .filter(|it| share(it).is_some_and(|share| shares.contains(&share)))
                .map(|it| it.name.clone()),
        )
    };
    let cure = "see `pando quota ls`, and delete something or raise it";
    let mut advice = Vec::new();
    for (paths, state) in [
        (named(1.0..f64::INFINITY), "is reached, so writers get EDQUOT"),
        (named(NEARLY_REACHED..1.0), "is nearly reached"),
    ] {
        advice.extend((!paths.is_empty()).then(|| format!("the quota of {paths} {state}: {cure}")));
    }
    let named_if = |holds: fn(&DirectoryUsage, Quota) -> bool| {
        names(directories.iter().filter(|it| holds(it, it.quota.unwrap_or_default())).map(|it| it.name.clone()))
    };
    let paths = named_if(|it, quota| {
        (1..=it.snapshots).contains(&quota.snapshots) || (1..=it.snapshot_bytes).contains(&quota.snapshot_bytes)
    });
    if !paths.is_empty() {
        advice.push(format!("the quota of {paths} allows no more snapshots: {cure}"));
    }
    let paths = named_if(|it, quota| (1..=it.usage.unwrap_or_default().unnamed_bytes).contains(&quota.unnamed_bytes));
    if !paths.is_empty() {
        let cure = "stop the programs that keep deleted files open";
        advice.push(format!("files without a name have reached the quota of {paths}, so writers get EDQUOT: {cure}"));
    }
    // The rule of a mirror's target rests on purpose.
    let is_orphaned = |it: &&DirectoryUsage| {
        let id = SubtreeId(it.subtree);
        let rule = map.subtrees.get(&id).and_then(|subtree| subtree.expiry.as_deref());
        rule.is_some_and(|rule| expiry::obstacle(map, id, rule).is_some() && !expiry::is_in_mirror(map, id))
    };
    let paths = names(directories.iter().filter(is_orphaned).map(|it| it.name.clone()));
    if !paths.is_empty() {
        advice.push(format!(
            "nothing expires in {paths}, because the user who has set the rule may not write there any more: set it \
             again with `pando expiry set`"
        ));
    }
    let between = |from: i64, to: i64| Duration::from_nanos(to.saturating_sub(from).max(0).cast_unsigned());
    if let Some(trash) =
        map.trash.as_ref().filter(|it| it.dropped_at != 0 && between(it.dropped_at, now) < DROP_NOTICE_TIME)
    {
        advice.push(format!(
            "space was low {} ago, so the trash has dropped its oldest entries: {CURE_FOR_SPACE}",
            rough_duration(between(trash.dropped_at, now)),
        ));
    }
    advice
}

/// Names the large trashes that hold more than can still be written.
pub(super) fn of_large_trashes(map: &ClusterMap, space: &Space, directories: &[DirectoryUsage]) -> Option<String> {
    let copies = map.pgs.values().map(|pg| pg.members.len() as u64).max().unwrap_or(1).max(1);
    let limit = space.writable_bytes.max(space.held_bytes / copies / LARGE_TRASH_DIVISOR);
    let mut large = Vec::from_iter(directories.iter().filter(|it| it.trash_bytes > limit));
    large.sort_by_key(|it| Reverse(it.trash_bytes));
    let paths = names(large.iter().map(|it| format!("{} ({} MiB)", it.name, it.trash_bytes >> 20)));
    (!paths.is_empty() && map.osds.values().any(|osd| osd.up))
        .then(|| format!("the trash of {paths} is filling the disks: run `pando trash empty DIR`, or add OSDs"))
}

/// Asks the owner of a directory for the largest directories in it.
pub(super) async fn list_children(
    own: &Mon,
    map: &ClusterMap,
    request: mon::ListUsageRequest,
) -> Result<mon::ListUsageResponse, Error> {
    let id = SubtreeId(request.subtree);
    let subtree = map.subtrees.get(&id).ok_or_else(|| Error::new(Reason::UnknownId, format!("there is no {id}")))?;
    let silent = || Error::new(Reason::Unavailable, format!("the owner of {id} does not answer: see `pando status`"));
    let mut rank = NamespaceServiceClient::new(pando_rpc::channel(&own.net, map.owner(id).ok_or_else(silent)?.1)?);
    let target = Some(Target { base: subtree.root.0, path: request.path });
    let listing = async {
        let mut largest: Vec<ChildUsage> = Vec::new();
        let mut answer = mon::ListUsageResponse::default();
        let mut after = Bytes::new();
        loop {
            let request = GetUsageRequest { target: target.clone(), want_children: true, after, ..Default::default() };
            let page = rank.get_usage(request).await?.into_inner();
            largest.extend(page.children);
            largest.sort_by_key(|child| Reverse(child.usage.map(|usage| (usage.bytes, usage.files))));
            for child in largest.drain(MAX_CHILDREN.min(largest.len())..) {
                let usage = child.usage.unwrap_or_default();
                answer.omitted_children += 1;
                answer.omitted_bytes = answer.omitted_bytes.saturating_add(usage.bytes);
                answer.omitted_files = answer.omitted_files.saturating_add(usage.files);
            }
            if page.next_after.is_empty() {
                let children = largest.into_iter().map(|child| describe_child(map, id, Ino(page.ino), child)).collect();
                return Ok(mon::ListUsageResponse { usage: page.usage, children, ..answer });
            }
            after = page.next_after;
        }
    };
    tokio::time::timeout(LISTING_TIMEOUT, listing).await.unwrap_or_else(|_| Err(silent()))
}

fn describe_child(map: &ClusterMap, parent: SubtreeId, dir: Ino, child: ChildUsage) -> DirectoryUsage {
    let root = map.children(parent).find(|(_, subtree)| subtree.parent_dir == Some(dir) && subtree.name == child.name);
    DirectoryUsage {
        name: short_text(&child.name),
        name_hex: hex::encode(&child.name),
        usage: child.usage,
        ..root.map(|(id, subtree)| describe(map, id, subtree)).unwrap_or_default()
    }
}
