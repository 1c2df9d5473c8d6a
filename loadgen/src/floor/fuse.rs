//! Yardstick for mounts: a FUSE file system in memory, with the kernel settings of a Pando mount.
//!
//! One session thread answers each request from hash maps. So the time of a program on the yardstick is the cost of
//! FUSE itself.

mod filesystem;
mod tree;

use std::path::Path;

use anyhow::Context as _;
use fuser::{Config, MountOption, Session};
use pando_rpc::StopSignals;

use filesystem::Yardstick;

/// Mounts an empty yardstick on `dir`, and serves it until a stop signal or umount(8).
///
/// # Errors
/// The directory cannot be mounted, or the kernel ends the session with an error.
pub fn serve(dir: &Path) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let outcome = runtime.block_on(serve_until_stopped(dir));
    // The session thread does not end while a program has a file open.
    runtime.shutdown_background();
    outcome
}

async fn serve_until_stopped(dir: &Path) -> anyhow::Result<()> {
    anyhow::ensure!(dir.is_dir(), "the mount point {} is not a directory: create it with mkdir", dir.display());
    let mut signals = StopSignals::watch()?;
    let mut config = Config::default();
    config.mount_options = vec![MountOption::FSName("yardstick".to_owned()), MountOption::DefaultPermissions];
    let mut session = Session::new(Yardstick::default(), dir, &config)
        .with_context(|| format!("cannot mount {} (needs /dev/fuse, and root or the package fuse3)", dir.display()))?;
    let mut unmounter = session.unmount_callable();
    pando_rpc::say!("the yardstick is mounted on {}", dir.display());
    tokio::select! {
        ended = tokio::task::spawn_blocking(move || session.run()) => Ok(ended??),
        _ = signals.next() => Ok(unmounter.unmount()?),
    }
}
