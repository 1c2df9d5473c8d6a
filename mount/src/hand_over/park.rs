//! A process *parks* its mount: it stops at a point from which the next one goes on without a loss (R140).
//!
//! 1. The kernel may keep no further answers. The mount serves on until the earlier ones have timed out.
//! 2. The mount stores its changes, and waits for its slow requests. A cluster that is away ends the attempt here.
//! 3. The gate closes. The running requests end, except those that wait for locks, and the last changes are stored.
//!    If that takes too long, the gate opens, and step 2 follows again.

use std::mem::DropGuard;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use pando_crash_records::kinds::Parked;
use tokio::time::{sleep, timeout};

use crate::kernel_cache::FORGETTING_TIME;
use crate::mount_table::MountEntry;
use crate::mounted::Mounted;

/// The longest times for step 3, one for each attempt.
const PAUSE_SECONDS: [u64; 6] = [1, 1, 2, 4, 8, 16];
/// The longest time for step 2.
const STORE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for programs between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_PARALLEL_CHECKS: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Parks the mount, or returns the obstacle. After a success, the process has to end before another task runs.
pub async fn park(mount: Arc<Mounted>) -> Result<(), String> {
    // Unless the attempt succeeds, the mount goes on.
    let attempt = DropGuard::new(&mount, |mount| {
        mount.gate.open();
        mount.kernel.allow_keeping(true);
    });
    mount.kernel.allow_keeping(false);
    // The running requests may have chosen their timeouts already.
    unless_away(catch_up(&mount)).await?;
    tokio::join!(unless_away(reach_open_files(&mount)), sleep(FORGETTING_TIME)).0?;
    for limit in PAUSE_SECONDS.map(Duration::from_secs) {
        unless_away(catch_up(&mount)).await?;
        if let Ok(outcome) = timeout(limit, come_to_rest(&mount)).await {
            outcome?;
            leave_records(&mount);
            std::mem::forget(attempt);
            return Ok(());
        }
        mount.gate.open();
        sleep(RETRY_DELAY).await;
    }
    Err("the mount does not become idle: see its log, and try again".to_owned())
}

async fn unless_away(step: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    let outcome = timeout(STORE_TIMEOUT, step).await;
    outcome.map_err(|_| "calls, changes or open files wait for the cluster: see `pando status`, and try again")?
}

/// Waits until the rank of each open file has answered. The next process needs them all before it serves.
async fn reach_open_files(mount: &Mounted) -> Result<(), String> {
    let files = Vec::from_iter(mount.files.all().into_iter().map(|(_, open)| Arc::downgrade(&open)));
    let checks = futures_util::stream::iter(files).for_each_concurrent(MAX_PARALLEL_CHECKS, |open| async move {
        if let Some(open) = open.upgrade() {
            let _ = open.last_file().inode().metadata().await;
        }
    });
    checks.await;
    Ok(())
}

async fn store(mount: &Mounted) -> Result<(), String> {
    let stored = mount.connection.cache().await.store_everything().await;
    stored.map_err(|error| format!("the mount cannot store its changes ({error}): free some space, and try again"))
}

/// Returns the requests that have to end first.
fn running_requests(mount: &Mounted) -> Vec<fuser::RequestId> {
    mount.waiting.lock().keys().copied().filter(|id| !mount.locks.is_waiting(*id)).collect()
}

async fn catch_up(mount: &Mounted) -> Result<(), String> {
    let earlier = running_requests(mount);
    store(mount).await?;
    while running_requests(mount).iter().any(|id| earlier.contains(id)) {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn come_to_rest(mount: &Arc<Mounted>) -> Result<(), String> {
    mount.gate.close();
    tokio::task::spawn_blocking({
        let mount = Arc::clone(mount);
        move || lead_to_gate(&mount)
    });
    let is_quiet = || {
        mount.gate.holds_thread()
            && running_requests(mount).is_empty()
            && !mount.kernel.is_changing_pages()
            && mount.read_replies.is_idle()
            && !mount.files.all().iter().any(|(_, open)| open.appends.is_storing())
    };
    loop {
        if is_quiet() {
            store(mount).await?;
            // A request may have got its lock meanwhile.
            if is_quiet() && mount.connection.last_cache().is_stored() {
                return Ok(());
            }
        } else if mount.kernel.is_changing_pages() {
            // The kernel may need the answer to a read or a write of these pages.
            mount.gate.admit_one();
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Makes a request whenever the session thread may wait for one. Nothing else ends its read(2).
fn lead_to_gate(mount: &Mounted) {
    let device = mount.facts.get().device();
    let table = MountEntry::all().unwrap_or_default().into_iter();
    let points: Vec<PathBuf> = table.filter(|entry| entry.device == device).map(|entry| entry.point.clone()).collect();
    // Another file system may cover some of the places.
    for point in points.iter().cycle().take_while(|_| mount.gate.is_closed()) {
        if !mount.gate.holds_thread() {
            MountEntry::is_dead(point);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Adds the crash records that would cost too much while the mount runs.
fn leave_records(mount: &Mounted) {
    let _appends: Vec<_> =
        mount.files.all().iter().map(|(handle, open)| open.appends.park(*handle, &mount.records)).collect();
    let valid_files = mount.kernel.pages(|pages| pages.valid_files().collect());
    let _parked = mount.records.add(&Parked { valid_files });
    mount.records.freeze();
}
