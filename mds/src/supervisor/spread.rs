//! Deals of the child directories of subtrees that have the `spread` flag. Each goes to the rank that has the fewest.
//!
//! The owner of the subtree does this, because it knows the names. It checks the version of the root directory
//! regularly, lists a changed root in slices (R27), and deals all new directories at once. Short-lived ones stay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::balancer::most_automatic_subtrees;
use pando_cluster_map::{ClusterMap, settings};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Outcome;
use pando_proto::mds::{Caller, FileKind, Operation, ReaddirRequest, StatRequest, Target};
use pando_proto::{Error, Ino, Rank, SubtreeId};
use tokio::time::Instant;

use super::hints::request_with_retry;
use crate::command::{Dealt, SubtreeCommand};
use crate::ownership::ownership;
use crate::registry::SubtreeRegistry;
use crate::results::not_served;
use crate::subtree::{Call, FindShortLived, ask};

/// Child directories of one root that become subtrees, at most.
const MAX_CHILDREN: usize = 256;
/// Names of one root that are listed, at most.
const MAX_NAMES: usize = 64 << 10;
/// Names in one slice of a listing.
const NAMES_PER_SLICE: u32 = 256;
/// Time between two checks of the roots.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Listings take at most one part in so many of the time.
const SCAN_DUTY_DIVISOR: u32 = 20;
/// Delay after a failed deal.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Delay if there are more child directories than may be split off.
const RETRY_DELAY_AT_LIMIT: Duration = Duration::from_secs(30);
/// Time for which a deal is repeated while the subtree is busy.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Progress of the scans of one root.
#[derive(Default)]
struct ScanState {
    /// Version of the root at which all child directories were split off.
    split_version: Option<u64>,
    /// The root is not listed before this time.
    next_scan: Option<Instant>,
    /// The last scan found more directories than may become subtrees.
    limit_reached: bool,
}

/// Scans the roots of all subtrees with the `spread` flag, until the rank stops.
pub(crate) async fn spread_all(registry: Arc<SubtreeRegistry>) {
    let spreading = async {
        let mut states = BTreeMap::new();
        loop {
            tokio::time::sleep(SCAN_INTERVAL).await;
            let map = registry.map.current();
            let subtrees = subtrees_to_spread(&registry, &map);
            states.retain(|subtree, _| subtrees.contains(subtree));
            for subtree in subtrees {
                scan_root(&registry, subtree, states.entry(subtree).or_default()).await;
            }
        }
    };
    registry.shutdown.run_until_stopped(spreading).await;
}

/// Returns the subtrees of this rank whose child directories are to be split off.
fn subtrees_to_spread(registry: &SubtreeRegistry, map: &ClusterMap) -> BTreeSet<SubtreeId> {
    if map.setting_u64(settings::BALANCER_MODE) == settings::BALANCER_OFF {
        return BTreeSet::new();
    }
    let is_own = |subtree: SubtreeId| ownership(map, subtree, registry.rank, registry.incarnation).is_some();
    let spread = map.subtrees.iter().filter(|(id, subtree)| subtree.spread && is_own(**id));
    spread.map(|(id, _)| *id).collect()
}

/// Returns how many more child directories of the root may become subtrees.
fn free_slots(map: &ClusterMap, subtree: SubtreeId) -> usize {
    let of_root = |root: Ino| map.children(subtree).filter(|(_, child)| child.parent_dir == Some(root)).count();
    let children = map.subtrees.get(&subtree).map_or(0, |subtree| of_root(subtree.root));
    let of_all = most_automatic_subtrees(map).saturating_sub(map.subtrees.len());
    MAX_CHILDREN.saturating_sub(children).min(of_all)
}

async fn scan_root(registry: &SubtreeRegistry, subtree: SubtreeId, state: &mut ScanState) {
    if state.next_scan.is_some_and(|at| Instant::now() < at) {
        return;
    }
    if let Err(error) = split_children(registry, subtree, state).await {
        // The subtree is being opened or has moved, or its root cannot be read. Operations of clients report an
        // unreadable root as well.
        tracing::debug!(%subtree, %error, "the child directories of a subtree were not scanned");
    }
}

async fn split_children(registry: &SubtreeRegistry, subtree: SubtreeId, state: &mut ScanState) -> Result<(), Error> {
    let root = registry.map.current().subtrees.get(&subtree).map(|subtree| subtree.root).ok_or_else(not_served)?;
    let version = root_version(registry, subtree, root).await?;
    if state.split_version == Some(version) {
        return Ok(());
    }
    let began = Instant::now();
    let mut dirs = list_directories(registry, subtree, root).await?;
    state.next_scan = Some(Instant::now() + began.elapsed() * SCAN_DUTY_DIVISOR);
    let free = free_slots(&registry.map.current(), subtree);
    if dirs.is_empty() {
        (state.split_version, state.limit_reached) = (Some(version), false);
    } else if free == 0 {
        if !std::mem::replace(&mut state.limit_reached, true) {
            let message = "the subtree has more child directories than may become subtrees: the others stay in it";
            tracing::info!(%subtree, limit = MAX_CHILDREN, message);
        }
        state.next_scan = Some(Instant::now() + RETRY_DELAY_AT_LIMIT);
    } else {
        let handle = registry.served(subtree).ok_or_else(not_served)?;
        let inos = dirs.iter().map(|(ino, _)| *ino).collect();
        let short_lived = ask(&handle.address, |reply| FindShortLived(inos, reply)).await?;
        dirs.retain(|(ino, _)| !short_lived.contains(ino));
        let names = dirs.into_iter().map(|(_, name)| name).take(free);
        if let Err(error) = deal(registry, subtree, root, names).await {
            tracing::info!(%subtree, %error, "child directories were not spread; it is tried again");
            state.next_scan = Some(Instant::now() + RETRY_DELAY);
        }
    }
    Ok(())
}

/// Deals child directories of the root, each to the rank that has the fewest of them.
async fn deal(
    registry: &SubtreeRegistry,
    subtree: SubtreeId,
    root: Ino,
    names: impl Iterator<Item = Bytes>,
) -> Result<(), Error> {
    let map = registry.map.current();
    let targets = map.ranks.iter().filter(|(_, info)| info.up && !info.draining);
    let mut counts: BTreeMap<Rank, usize> = targets.map(|(rank, _)| (*rank, 0)).collect();
    for (_, child) in map.children(subtree).filter(|(_, child)| child.parent_dir == Some(root)) {
        counts.entry(child.owner).and_modify(|count| *count += 1);
    }
    let dealt = names.map(|path| {
        let fewest = counts.iter_mut().min_by_key(|(_, count)| **count);
        let to = fewest.map_or(registry.rank, |(rank, count)| {
            *count += 1;
            *rank
        });
        Dealt { target: Target { base: root.0, path }, to, permille: 0 }
    });
    let dealt: Vec<Dealt> = dealt.collect();
    // The flag or the owner of the subtree may have changed during the listing.
    if dealt.is_empty() || !subtrees_to_spread(registry, &map).contains(&subtree) {
        return Ok(());
    }
    let command = |reply| SubtreeCommand::Deal(dealt.clone(), reply);
    request_with_retry(registry, subtree, SPLIT_TIMEOUT, command).await.map(drop)
}

/// Runs an operation of the rank itself, without a session.
async fn run_operation(registry: &SubtreeRegistry, subtree: SubtreeId, op: Op) -> Result<Outcome, Error> {
    let handle = registry.served(subtree).ok_or_else(not_served)?;
    let operation = Operation { op: Some(op) };
    match ask(&handle.address, |reply| Call { operation, identity: None, reply }).await?.result {
        Some(Outcome::Error(status)) => Err(Error::from_rpc_status(status)),
        Some(Outcome::Redirect(_)) | None => Err(not_served()),
        Some(outcome) => Ok(outcome),
    }
}

async fn root_version(registry: &SubtreeRegistry, subtree: SubtreeId, root: Ino) -> Result<u64, Error> {
    let request = StatRequest { caller: Some(Caller::default()), target: Some(root_target(root)), follow: false };
    match run_operation(registry, subtree, Op::Stat(request)).await? {
        Outcome::Stat(response) => Ok(response.attr.map_or(0, |attr| attr.version)),
        _ => Err(not_served()),
    }
}

fn root_target(root: Ino) -> Target {
    Target { base: root.0, ..Target::default() }
}

/// Returns child directories that are no subtrees, with their names: one more than a root may have subtrees.
async fn list_directories(
    registry: &SubtreeRegistry,
    subtree: SubtreeId,
    root: Ino,
) -> Result<Vec<(Ino, Bytes)>, Error> {
    let map = registry.map.current();
    let roots: BTreeSet<Ino> = map.subtrees.values().map(|subtree| subtree.root).collect();
    let limit = MAX_CHILDREN + 1;
    let (mut found, mut names, mut after) = (Vec::new(), 0, Bytes::new());
    while found.len() < limit && names < MAX_NAMES {
        let request = ReaddirRequest {
            caller: Some(Caller::default()),
            target: Some(root_target(root)),
            after: after.clone(),
            limit: NAMES_PER_SLICE,
            ..ReaddirRequest::default()
        };
        let Outcome::Readdir(slice) = run_operation(registry, subtree, Op::Readdir(request)).await? else {
            return Err(not_served());
        };
        names += slice.entries.len();
        let Some(last) = slice.entries.last() else { break };
        after = last.name.clone();
        let directories = slice.entries.into_iter().filter(|entry| entry.kind() == FileKind::Directory);
        found.extend(
            directories.filter(|entry| !roots.contains(&Ino(entry.ino))).map(|entry| (Ino(entry.ino), entry.name)),
        );
        if slice.end {
            break;
        }
        // Other tasks of this thread run between two slices (R27).
        tokio::task::yield_now().await;
    }
    found.truncate(limit);
    Ok(found)
}
