//! Checks at the end of a run, when all faults are over (I1 to I7). A new client reads all files, and the records and
//! objects on the OSDs are compared.

mod pool;
mod replicas;
mod usage;

use std::sync::atomic::Ordering;
use std::time::Duration;

use pando_client::Client;
use pando_cluster_map::ClusterMap;

use self::pool::Pool;
pub(crate) use self::pool::{count_objects, count_purges};
use crate::contention::HAS_LOST_CHANGES;
use crate::dying_client;
use crate::history::{self, Verdict};
use crate::shared_state::SharedState;

/// Maximum time for cleanup in the background, such as purges.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum time until the last removed snapshot has left nothing.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs all checks.
///
/// # Errors
/// The first check that failed.
pub(crate) async fn verify(client: &Client, shared: &SharedState) -> Result<(), String> {
    let files = shared.files.lock().clone();
    for (path, want) in files {
        match client.read(&path).await {
            Ok(data) if data == want => {}
            Ok(data) => return Err(format!("I1: a cold client reads {} other bytes in {path}", data.len())),
            Err(error) => return Err(format!("I1: a cold client cannot read: {error}")),
        }
    }
    for (dir, events) in &*shared.histories.lock() {
        match history::check(events) {
            Verdict::Linearizable => {}
            Verdict::Not(_) if shared.has_signal(HAS_LOST_CHANGES) => {}
            Verdict::Not(why) => return Err(format!("I5: {dir}: {why}")),
            Verdict::Undecided => {
                println!("I5: {dir}: too many orders of {} events to look at", events.len());
                shared.undecided.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
    until_evicted(client).await?;
    verify_records(client, shared).await?;
    if client.map().trash.is_some() {
        client.empty_trash("/").await.map_err(|error| format!("R100: {error}"))?;
        verify_records(client, shared).await?;
    }
    until_nothing_is_kept(client, shared).await
}

/// Waits until the sweep has freed all that snapshots and clones have kept, after the last one was removed (R108).
pub(crate) async fn until_nothing_is_kept(client: &Client, shared: &SharedState) -> Result<(), String> {
    let begun = tokio::time::Instant::now();
    loop {
        let map = client.map();
        if map.snapshots.is_none() {
            return Ok(());
        }
        let mut kept = pool::kept_for_snapshots(shared, &map)?;
        kept.extend(map.all_snapshots().map(|snapshot| format!("{snapshot:?}")));
        match kept.first() {
            None => return verify_records(client, shared).await,
            Some(_) if begun.elapsed() > SWEEP_TIMEOUT => return Err(format!("R108: these are left: {kept:?}")),
            Some(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

/// Waits until the session of the dying client has ended (R9).
async fn until_evicted(client: &Client) -> Result<(), String> {
    let begun = tokio::time::Instant::now();
    let lives = || client.map().sessions.values().any(|session| session.description == dying_client::DESCRIPTION);
    while lives() {
        if begun.elapsed() > CLEANUP_TIMEOUT {
            return Err("R9: the session of a client that died was not evicted".to_owned());
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(())
}

/// Checks that the records and objects on the OSDs form one tree, and that nothing is left over.
///
/// # Errors
/// The first problem that is still there after [`CLEANUP_TIMEOUT`].
pub(crate) async fn verify_records(client: &Client, shared: &SharedState) -> Result<(), String> {
    let begun = tokio::time::Instant::now();
    loop {
        match check_records(shared, &client.map()) {
            Ok(()) => return Ok(()),
            Err(error) if begun.elapsed() > CLEANUP_TIMEOUT => return Err(error),
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

/// Checks the current records and objects once.
fn check_records(shared: &SharedState, map: &ClusterMap) -> Result<(), String> {
    check_nothing_under_way(map)?;
    replicas::compare(shared, map)?;
    Pool::load(shared, map)?.check(map)
}

/// Checks that no move and no transaction is under way (R12, R18).
fn check_nothing_under_way(map: &ClusterMap) -> Result<(), String> {
    if let Some((id, known)) = map.transactions.iter().next() {
        return Err(format!("R18: {id:?} is still known: {known:?}"));
    }
    if let Some((id, pg)) =
        map.pgs.iter().find(|(id, pg)| map.needs_upload(**id) || pg.is_shared && !pg.joining.is_empty())
    {
        return Err(format!("R53: PG {id} is still moving: {pg:?}"));
    }
    match map.subtrees.iter().find(|(_, subtree)| subtree.move_id != 0) {
        Some((id, subtree)) => Err(format!("R12: {id} is still moving: {subtree:?}")),
        None => Ok(()),
    }
}
