//! Start and end of each kind of fault.

use std::fs::File;
use std::sync::mpsc::{self, TryRecvError};

use rustix::process::Signal;

use super::cluster::{Cluster, Daemon};
use super::messages::client_group;
use super::schedule::Fault;
use crate::leftovers::Frozen;

/// Busy threads for each processor.
const BUSY_THREADS_PER_CPU: usize = 3;

/// Fault that lasts. Dropping it thaws its disk, and ends its threads.
pub struct ActiveFault {
    fault: Fault,
    frozen: Option<Frozen>,
    filler: Option<File>,
    /// Each busy thread runs until its sender is dropped.
    busy_threads: Vec<mpsc::Sender<()>>,
}

impl ActiveFault {
    /// Causes a fault.
    pub fn begin(fault: Fault, cluster: &mut Cluster) -> anyhow::Result<Self> {
        let mut active = Self { fault, frozen: None, filler: None, busy_threads: Vec::new() };
        match &active.fault {
            Fault::Kill(daemons) => cluster.kill_daemons(daemons),
            Fault::Pause(daemons) => cluster.signal_daemons(daemons, Signal::STOP),
            Fault::PauseMount(client) => cluster.signal_mount(*client, Signal::STOP),
            Fault::DiskHang(daemon) => active.frozen = Some(cluster.disk(*daemon)?.freeze()?),
            Fault::DiskFull { osd, left_bytes } => active.filler = Some(cluster.disk(*osd)?.fill(*left_bytes)?),
            Fault::CutOff(client) => cluster.sandbox.cut_off(client_group(*client))?,
            Fault::BusyCpu => {
                let count = BUSY_THREADS_PER_CPU * std::thread::available_parallelism()?.get();
                active.busy_threads = (0..count).map(|_| start_busy_thread()).collect();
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
    pub fn end(self, cluster: &Cluster) -> anyhow::Result<()> {
        match &self.fault {
            Fault::Pause(daemons) => cluster.signal_daemons(daemons, Signal::CONT),
            Fault::PauseMount(client) => cluster.signal_mount(*client, Signal::CONT),
            Fault::CutOff(_) => cluster.sandbox.reconnect()?,
            Fault::Kill(_) | Fault::DiskHang(_) | Fault::DiskFull { .. } | Fault::BusyCpu => {}
        }
        Ok(())
    }
}

fn start_busy_thread() -> mpsc::Sender<()> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || while receiver.try_recv() == Err(TryRecvError::Empty) {});
    sender
}
