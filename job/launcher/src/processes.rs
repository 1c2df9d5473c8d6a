//! The processes of a job: all in its mount namespace, and their descendants.
//!
//! A daemon leaves its process group and its parent, but not that namespace. A sandbox leaves the namespace, but it stays
//! below the front, which adopts orphans. The front may also have children from before, because a shell has become it by exec(2).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use pando_rpc::procfs::{self, Status};
use rustix::process::{Signal, pidfd_send_signal};

/// The time for which a kill is repeated, because a process may have started another one just before.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
const KILL_INTERVAL: Duration = Duration::from_millis(5);

fn parent_id() -> Option<u32> {
    Status::of("self")?.number("PPid")
}

/// The mount namespace of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountNamespace(PathBuf);

impl MountNamespace {
    /// Returns the namespace of a process in `/proc`, or of `self`.
    pub fn of(process: impl std::fmt::Display) -> io::Result<Self> {
        fs::read_link(procfs::path(process, "ns/mnt")).map(Self)
    }
}

/// A process that has not exited.
#[derive(derive_more::Display)]
#[display("{} ({id})", name.escape_debug())]
pub(crate) struct Process {
    /// Its number in `/proc`, which may be that of another PID namespace.
    pub id: u32,
    name: String,
    /// Its directory in `/proc`. Another process may get the number later, but not this descriptor.
    dir: File,
}

impl Process {
    pub fn open(id: u32) -> Option<Self> {
        let dir = File::open(procfs::path(id, "")).ok()?;
        let status = Status::of(id)?;
        // The first thread of a process shows as a zombie when it has exited before the others.
        let has_exited = matches!(status.state()?, 'Z' | 'X') && status.number("Threads")? == 1;
        let name = status.field("Name")?.to_owned();
        (!has_exited).then_some(Self { id, name, dir })
    }

    pub fn signal(&self, signal: Signal) {
        let _ = pidfd_send_signal(&self.dir, signal);
    }
}

/// The processes of a job.
#[derive(Clone, Debug)]
pub struct JobProcesses {
    namespace: MountNamespace,
    outside: MountNamespace,
    front: u32,
    /// The server, and the other children that the front has had before the job.
    earlier: Vec<u32>,
    /// Processes of the job that may have left its namespace, and may lose the front as their parent.
    pub known: Vec<u32>,
}

impl JobProcesses {
    /// Takes the namespace that this process has now. `outside` is the one that it has left. No program of the job runs yet.
    pub(crate) fn new(outside: &MountNamespace, front: u32, server: u32) -> io::Result<Self> {
        let namespace = MountNamespace::of("self")?;
        if namespace == *outside {
            return Err(io::Error::other("the job has no mount namespace of its own"));
        }
        let earlier = [procfs::children(front), vec![server]].concat();
        Ok(Self { namespace, outside: outside.clone(), front, earlier, known: Vec::new() })
    }

    /// Does the same in the server, whose parent is the front.
    pub fn of_server(outside: &MountNamespace) -> io::Result<Self> {
        Self::new(outside, parent_id().unwrap_or(0), procfs::own_number()?)
    }

    /// Returns the processes of the same job, after it has got the mount namespace of this thread.
    pub fn in_namespace_of(&self, thread: u32) -> io::Result<Self> {
        Ok(Self { namespace: MountNamespace::of(thread)?, ..self.clone() })
    }

    /// Returns true in the server while the front lives.
    pub fn is_front_the_parent(&self) -> bool {
        parent_id() == Some(self.front)
    }

    /// Returns the processes, without the two of this command.
    pub(crate) fn list(&self) -> Vec<Process> {
        let ids = procfs::processes();
        let mut waiting = Vec::from_iter(ids.filter(|id| MountNamespace::of(id).is_ok_and(|it| it == self.namespace)));
        waiting.extend_from_slice(&self.known);
        let mut found = BTreeMap::new();
        while let Some(id) = waiting.pop() {
            if !self.earlier.contains(&id) && !found.contains_key(&id) {
                // The front also adopts the orphans of its earlier children.
                let is_foreign =
                    |child: &u32| id == self.front && MountNamespace::of(child).is_ok_and(|it| it == self.outside);
                waiting.extend(procfs::children(id).into_iter().filter(|child| !is_foreign(child)));
                found.insert(id, Process::open(id));
            }
        }
        found.remove(&self.front);
        found.into_values().flatten().collect()
    }

    /// Kills all processes, and waits a moment until they are gone.
    pub fn kill(&self) {
        let deadline = Instant::now() + KILL_TIMEOUT;
        loop {
            let processes = self.list();
            for process in &processes {
                process.signal(Signal::KILL);
            }
            if processes.is_empty() || Instant::now() >= deadline {
                return;
            }
            std::thread::sleep(KILL_INTERVAL);
        }
    }
}
