//! Start and end of each kind of fault.

use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::mpsc::{self, RecvTimeoutError, TryRecvError};
use std::time::Duration;

use loadgen_harness::leftovers::{Frozen, run_tool};
use rustix::process::Signal;

use super::clients::files::{self, RANKS, ROOT};
use super::cluster::{Cluster, Daemon};
use super::journal::KILLED_RECORD;
use super::messages::client_group;
use super::sandbox::child_command;
use super::schedule::Fault;

/// Busy threads for each processor.
const BUSY_THREADS_PER_CPU: usize = 3;
/// Time for which a program appends before it is killed.
const APPENDER_LIFETIME: Duration = Duration::from_millis(60);
/// Time between two updates of a mount.
const UPDATE_PAUSE: Duration = Duration::from_millis(150);

/// Fault that lasts. Dropping it thaws its disk, and ends its threads.
pub struct ActiveFault {
    fault: Fault,
    frozen: Option<Frozen>,
    filler: Option<File>,
    /// Each thread runs until its sender is dropped.
    threads: Vec<mpsc::Sender<()>>,
    updates: Option<std::thread::JoinHandle<anyhow::Result<()>>>,
}

impl ActiveFault {
    /// Causes a fault.
    pub fn begin(fault: Fault, cluster: &mut Cluster) -> anyhow::Result<Self> {
        let mut active = Self { fault, frozen: None, filler: None, threads: Vec::new(), updates: None };
        match &active.fault {
            Fault::Kill(daemons) => cluster.kill_daemons(daemons),
            Fault::Pause(daemons) => cluster.signal_daemons(daemons, Signal::STOP),
            Fault::PauseMount(client) => cluster.signal_mount(*client, Signal::STOP),
            Fault::DiskHang(daemon) => active.frozen = Some(cluster.disk(*daemon)?.freeze()?),
            Fault::DiskFull { osd, left_bytes } => active.filler = Some(cluster.disk(*osd)?.fill(*left_bytes)?),
            Fault::CutOff(client) => cluster.sandbox.cut_off(client_group(*client))?,
            Fault::BusyCpu => {
                let count = BUSY_THREADS_PER_CPU * std::thread::available_parallelism()?.get();
                active.threads = (0..count).map(|_| start_busy_thread()).collect();
            }
            Fault::KillAppenders(client) => {
                let root = cluster.mount_points()[*client].join(ROOT.trim_start_matches('/'));
                active.threads = (0..RANKS).map(|rank| start_killer(root.join(files::journal(rank)))).collect();
            }
            Fault::HostAway { host, is_killed: true } => cluster.kill_daemons(&cluster.daemons_of_host(*host)),
            Fault::HostAway { host, .. } => cluster.signal_daemons(&cluster.daemons_of_host(*host), Signal::STOP),
            Fault::DiskReplaced(osd) => cluster.kill_daemons(&[*osd]),
            Fault::OsdAdded(_) => cluster.add_osd()?,
            Fault::MountKilled(client) => cluster.signal_mount(*client, Signal::KILL),
            Fault::MountUpdated(client) => {
                let (sender, receiver) = mpsc::channel();
                let mut command = cluster.update_command(*client);
                active.threads.push(sender);
                active.updates = Some(std::thread::spawn(move || {
                    while receiver.recv_timeout(UPDATE_PAUSE) == Err(RecvTimeoutError::Timeout) {
                        run_tool(&mut command)?;
                    }
                    Ok(())
                }));
            }
        }
        Ok(active)
    }

    /// Returns the daemon that may end by itself because of this fault.
    pub fn excused_daemon(&self) -> Option<Daemon> {
        match self.fault {
            Fault::DiskHang(daemon) => Some(daemon),
            _ => None,
        }
    }

    /// Ends the fault. Daemons that have ended are not started again.
    pub fn end(mut self, cluster: &Cluster) -> anyhow::Result<()> {
        match &self.fault {
            Fault::Pause(daemons) => cluster.signal_daemons(daemons, Signal::CONT),
            Fault::PauseMount(client) => cluster.signal_mount(*client, Signal::CONT),
            Fault::CutOff(_) => cluster.sandbox.reconnect()?,
            Fault::HostAway { host, .. } => cluster.signal_daemons(&cluster.daemons_of_host(*host), Signal::CONT),
            Fault::DiskReplaced(osd) => cluster.replace_disk(*osd)?,
            // The process of the clients is older than each crash.
            Fault::MountKilled(client) => run_tool(cluster.update_command(*client).arg("--accept-loss"))?,
            Fault::MountUpdated(_) => {
                self.threads.clear();
                self.updates.take().and_then(|thread| thread.join().ok()).transpose()?;
            }
            Fault::Kill(_) | Fault::DiskHang(_) | Fault::DiskFull { .. } => {}
            Fault::BusyCpu | Fault::KillAppenders(_) | Fault::OsdAdded(_) => {}
        }
        Ok(())
    }
}

fn start_busy_thread() -> mpsc::Sender<()> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || while receiver.try_recv() == Err(TryRecvError::Empty) {});
    sender
}

/// Starts a thread that starts and kills programs which append to a journal.
fn start_killer(journal: PathBuf) -> mpsc::Sender<()> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut command = child_command("sh", None);
        command.args(["-c", r#"while printf %s "$0"; do :; done >>"$1""#, KILLED_RECORD]).arg(journal);
        while let Ok(mut appender) = command.stderr(Stdio::null()).spawn() {
            let goes_on = receiver.recv_timeout(APPENDER_LIFETIME) == Err(RecvTimeoutError::Timeout);
            // Both calls fail only if the program has ended by itself.
            let _ = appender.kill().and_then(|()| appender.wait());
            if !goes_on {
                break;
            }
        }
    });
    sender
}
