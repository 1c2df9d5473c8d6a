//! The check that a mounted snapshot still exists, and that the mount may still read it (R135).
//!
//! The kernel serves such a mount without requests. So the mount asks the cluster by itself, and takes back what the
//! kernel has. The kernel then asks for the attributes of each inode before it uses that inode.

use std::sync::Arc;
use std::time::Duration;

use pando_client::{Client, SnapshotPath};

use crate::mounted::Mounted;

/// The time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The longest wait for an answer. A failover takes less time.
const CHECK_TIMEOUT: Duration = Duration::from_secs(40);
/// The time within which the kernel gets the answers that were under way.
const REPLY_TIME: Duration = Duration::from_secs(1);

/// Enables the caches of a mount of one snapshot. Returns the task that keeps checking.
pub fn start(mount: &Arc<Mounted>) -> Option<tokio::task::JoinHandle<()>> {
    let top = mount.snapshots.top.clone()?;
    enable(mount);
    Some(pando_rpc::spawn(watch(Arc::clone(mount), top)))
}

fn enable(mount: &Mounted) {
    // Such a mount has no leases, whose copies would take this memory.
    mount.snapshots.cache.enable(mount.options.cache.bytes / 2);
}

async fn watch(mount: Arc<Mounted>, top: SnapshotPath) {
    let mut client = mount.connection.last_cache().client().clone();
    loop {
        // The next session may have other rights.
        while !mount.lacks_opens()
            && tokio::time::timeout(CHECK_INTERVAL, client.ended()).await.is_err()
            && is_readable(&client, &top).await
        {}
        mount.snapshots.cache.disable();
        mount.snapshots.unopened.clear();
        invalidate_all(&mount).await;
        tokio::time::sleep(REPLY_TIME).await;
        invalidate_all(&mount).await;
        loop {
            client = mount.connection.cache().await.client().clone();
            if mount.lacks_opens() {
                return tracing::error!(
                    "the user of this mount is squashed now, and all reads fail: mount the snapshot again"
                );
            }
            if is_readable(&client, &top).await {
                break;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        enable(&mount);
    }
}

async fn is_readable(client: &Client, top: &SnapshotPath) -> bool {
    top.access(&client.with_deadline(CHECK_TIMEOUT), 0).await.is_ok()
}

async fn invalidate_all(mount: &Arc<Mounted>) {
    let mount = Arc::clone(mount);
    let send =
        move || mount.snapshots.nodes.known().into_iter().for_each(|ino| mount.kernel.invalidate_attributes(ino));
    let _ = tokio::task::spawn_blocking(send).await;
}
