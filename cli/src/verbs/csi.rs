//! `pando csi`: the three processes of the driver for Kubernetes. Each runs until a signal ends it.

use std::path::{Path, PathBuf};

use pando_csi::NodeOptions;

use crate::args::{CsiCommand, MountArgs};
use crate::failure::{Failure, Result};
use crate::interrupts::Interrupts;
use crate::session::Session;

pub async fn run(session: &Session, command: CsiCommand) -> Result<()> {
    let mut interrupts = Interrupts::watch()?;
    let stop = async { drop(interrupts.next().await) };
    match command {
        CsiCommand::Controller { socket, root } => until(stop, controller(session, &socket, root)).await,
        CsiCommand::Node { socket, node_id, mounter, register } => {
            let options = NodeOptions { node_id, mons: session.mons(), socket, mounter, registration: register };
            until(stop, async { pando_csi::run_node(options).await.map_err(local) }).await
        }
        CsiCommand::Mounter { socket, credentials_dir, cache_dir, cache_dir_bytes } => {
            let mut options = Vec::from_iter(cache_dir.map(|dir| format!("cache_dir={dir}")));
            options.extend(cache_dir_bytes.map(|bytes| format!("cache_dir_bytes={bytes}")));
            let (limit, check) = (session.call_limit(), MountArgs::check_options);
            pando_csi::run_mounter(&socket, credentials_dir, options, limit, check, stop).await.map_err(local)
        }
    }
}

/// Ends a process between any two steps. Kubernetes repeats the calls that were under way.
async fn until(stop: impl Future<Output = ()>, work: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::select! {
        ended = work => ended,
        () = stop => Ok(()),
    }
}

async fn controller(session: &Session, socket: &Path, root: PathBuf) -> Result<()> {
    // Only an administrator sets quotas, and sees which volumes are mounted.
    if let Some(user) = session.net()?.identity().filter(|identity| !identity.name.starts_with("admin.")) {
        return Err(Failure::Usage(format!(
            "the controller needs an administrator, and `{}` is none: use the file from `pando secure issue admin.k8s`",
            user.name
        )));
    }
    let sessions = session.reconnecting_client("pando csi controller").await?;
    pando_csi::run_controller(sessions, root, socket, MountArgs::check_options).await.map_err(local)
}

fn local(error: std::io::Error) -> Failure {
    Failure::Local(error.to_string())
}
