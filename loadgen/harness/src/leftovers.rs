//! Cleanup of child processes, mounts, cgroups and directories when a signal ends this process.
//!
//! A signal ends a process without running destructors. So everything that destructors would clean up is also listed
//! here, and is cleaned up on SIGINT, SIGTERM and SIGHUP. After SIGKILL, child processes end with their standard input
//! (`pando-mds --stop-with-stdin`) or by `setpriv --pdeathsig`, the next start removes the cgroups, and directories stay.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use pando_local_cluster::process::Process;
use pando_rpc::StopSignals;
use parking_lot::{Mutex, MutexGuard};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// Time for which a removal is repeated. A cgroup may be busy for a moment after its last process has ended, and a
/// directory may get new files while it is removed.
const REMOVAL: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(10);

/// Lock for the list. Whoever creates or removes an entry holds it. The code that ends the process never releases it.
static LISTED: Mutex<BTreeSet<Leftover>> = Mutex::new(BTreeSet::new());

fn listed() -> MutexGuard<'static, BTreeSet<Leftover>> {
    LISTED.lock()
}

/// Runs a short function that no signal can interrupt.
pub(crate) fn undisturbed<T>(work: impl FnOnce() -> T) -> T {
    let _listed = listed();
    work()
}

/// Kinds of entries in the order of their removal: a process cannot end while it waits for a frozen disk or for a FUSE
/// mount, a cgroup must be empty, and a program may use a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Leftover {
    Frozen(PathBuf),
    Mount(PathBuf),
    Process(u32),
    Group(PathBuf),
    Directory(PathBuf),
}

impl Leftover {
    fn remove(&self) {
        let outcome = match self {
            Self::Frozen(dir) => run_tool(Command::new("fsfreeze").arg("--unfreeze").arg(dir)),
            // The forced unmount ends all waiting calls of a FUSE mount.
            Self::Mount(dir) => match unmount(dir, UnmountFlags::FORCE | UnmountFlags::DETACH) {
                // Nothing is mounted there.
                Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => Ok(()),
                outcome => outcome.map_err(io::Error::from),
            },
            // Nobody waits for the process while it is listed, so its number cannot belong to another process.
            Self::Process(id) => {
                let id = i32::try_from(*id).ok().and_then(Pid::from_raw);
                id.map_or(Ok(()), |id| kill_process(id, Signal::KILL).map_err(io::Error::from))
            }
            Self::Group(dir) => patiently(|| std::fs::remove_dir(dir)),
            Self::Directory(dir) => patiently(|| std::fs::remove_dir_all(dir)),
        };
        if let Err(error) = outcome {
            tracing::warn!(%error, leftover = ?self, "cannot remove what was only for this run");
        }
    }
}

/// Runs a short program to its end. Ctrl-C in the terminal does not reach the program.
///
/// # Errors
/// The program fails. The error has its message.
pub fn run_tool(command: &mut Command) -> io::Result<()> {
    let output = command.process_group(0).output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}

fn patiently(remove: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let start = Instant::now();
    loop {
        match remove() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(_) if start.elapsed() < REMOVAL => std::thread::sleep(PAUSE),
            outcome => return outcome,
        }
    }
}

/// Entry in the list, removed from it when the guard is dropped.
#[derive(Debug)]
struct Entry(Leftover);

impl Entry {
    /// Adds an entry. `make` creates the thing while the lock is held, so that nothing exists without an entry.
    fn new<T>(make: impl FnOnce() -> io::Result<(T, Leftover)>) -> io::Result<(T, Self)> {
        let mut listed = listed();
        let (made, leftover) = make()?;
        listed.insert(leftover.clone());
        Ok((made, Self(leftover)))
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut listed = listed();
        self.0.remove();
        listed.remove(&self.0);
    }
}

/// Directory for this run, removed when it is dropped.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    _entry: Entry,
}

impl Scratch {
    /// Creates a directory in `parent`, or in the system's temporary directory.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn new(parent: Option<&Path>) -> anyhow::Result<Self> {
        let parent = parent.map_or_else(std::env::temp_dir, Path::to_owned);
        let made = Entry::new(|| {
            let path = tempfile::Builder::new().prefix("loadgen-").tempdir_in(&parent)?.keep();
            Ok((path.clone(), Leftover::Directory(path)))
        });
        let (path, entry) = made.with_context(|| format!("cannot make a directory in {}", parent.display()))?;
        Ok(Self { path, _entry: entry })
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Cgroup, removed when it is dropped. Its processes must have ended by then.
#[derive(Debug)]
pub struct Group {
    path: PathBuf,
    _entry: Entry,
}

impl Group {
    /// Creates the cgroup.
    pub fn new(path: PathBuf) -> io::Result<Self> {
        let make = || std::fs::create_dir(&path).map(|()| ((), Leftover::Group(path.clone())));
        let ((), entry) = Entry::new(make)?;
        Ok(Self { path, _entry: entry })
    }

    /// Returns the directory of the cgroup.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Frozen file system: all writes to it wait. It is thawed when this guard is dropped.
#[derive(Debug)]
pub struct Frozen {
    _entry: Entry,
}

impl Frozen {
    /// Freezes the file system that contains `dir`.
    pub fn new(dir: &Path) -> io::Result<Self> {
        let ((), entry) = Entry::new(|| {
            run_tool(Command::new("fsfreeze").arg("--freeze").arg(dir))?;
            Ok(((), Leftover::Frozen(dir.to_owned())))
        })?;
        Ok(Self { _entry: entry })
    }
}

/// Mount point. Whatever is mounted there is unmounted by force when this guard is dropped.
#[derive(Debug)]
pub struct MountPoint {
    _entry: Entry,
}

impl MountPoint {
    /// Creates the directory, and runs `mount`. A signal takes effect only after both.
    pub fn new(dir: &Path, mount: impl FnOnce() -> io::Result<()>) -> io::Result<Self> {
        let ((), entry) = Entry::new(|| {
            std::fs::create_dir(dir)?;
            mount()?;
            Ok(((), Leftover::Mount(dir.to_owned())))
        })?;
        Ok(Self { _entry: entry })
    }
}

/// Child process, killed when it is dropped.
pub struct Program {
    // This field is before `process`, so that the entry is removed before anybody waits for the process.
    _entry: Entry,
    process: Process,
}

/// Returns the process that serves the mount of a `pando mount`: its child, or the process itself while it has none.
pub fn worker_of(mount: u32) -> u32 {
    let children = std::fs::read_to_string(format!("/proc/{mount}/task/{mount}/children")).unwrap_or_default();
    children.split_whitespace().last().and_then(|child| child.parse().ok()).unwrap_or(mount)
}

impl Program {
    /// Starts a program. Its standard input is a pipe that ends with this process.
    pub fn start(command: &mut Command) -> io::Result<Self> {
        let (process, entry) = Entry::new(|| {
            let process = Process::spawn(command)?;
            let leftover = Leftover::Process(process.id());
            Ok((process, leftover))
        })?;
        Ok(Self { _entry: entry, process })
    }

    /// Starts a program, and returns the pipes to its standard input and from its standard output.
    pub fn start_with_pipes(command: &mut Command) -> io::Result<(Self, ChildStdin, ChildStdout)> {
        let ((mut process, output), entry) = Entry::new(|| {
            let (process, output) = Process::spawn_with_output(command)?;
            let leftover = Leftover::Process(process.id());
            Ok(((process, output), leftover))
        })?;
        let input = process.take_stdin().expect("nobody has taken the standard input of a new process");
        Ok((Self { _entry: entry, process }, input, output))
    }

    /// Returns the process, for signals and for its output.
    pub fn process(&self) -> &Process {
        &self.process
    }

    /// Returns true if the process has ended. Its number stays reserved until the program is dropped.
    pub fn has_ended(&self) -> bool {
        let Some(id) = i32::try_from(self.process.id()).ok().and_then(Pid::from_raw) else { return true };
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        !matches!(waitid(WaitId::Pid(id), options), Ok(None))
    }
}

/// Installs handlers for SIGINT, SIGTERM and SIGHUP. They remove everything in the list, and end this process with the
/// exit code that shells expect.
///
/// # Errors
/// The handlers cannot be installed.
pub fn remove_on_signals() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut signals = runtime.block_on(async { StopSignals::watch() })?;
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        let signal = runtime.block_on(signals.next());
        give_up("interrupted, there is no report", 128 + signal);
    })?;
    Ok(())
}

/// Removes everything in the list, and ends this process. Only the first caller prints its reason.
pub fn give_up(reason: &str, exit_code: i32) -> ! {
    let listed = listed();
    pando_rpc::complain!("loadgen: {reason}");
    for leftover in listed.iter() {
        if let Leftover::Directory(dir) = leftover {
            // A killed process may still mount before it ends. The next attempt reports a lasting failure.
            let _ = patiently(|| {
                listed.iter().filter(|it| matches!(it, Leftover::Mount(_))).for_each(Leftover::remove);
                std::fs::remove_dir_all(dir)
            });
        }
        leftover.remove();
    }
    std::process::exit(exit_code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_dropped_is_gone_and_listed_no_more() {
        let dir = tempfile::tempdir().unwrap();
        let scratch = Scratch::new(Some(dir.path())).unwrap();
        let group = Group::new(dir.path().join("group")).unwrap();
        let paths = [scratch.path().to_owned(), group.path().to_owned()];
        std::fs::create_dir_all(scratch.path().join("a/b")).unwrap();
        let program = Program::start(&mut Command::new("cat")).unwrap();
        let id = program.process().id();
        assert!(paths.iter().all(|path| path.is_dir()));
        drop((program, group, scratch));
        assert!(paths.iter().all(|path| !path.exists()));
        // Only this process waits for the child, so the number cannot belong to another process yet.
        assert!(!Path::new("/proc").join(id.to_string()).exists());
        let listed = listed();
        assert!(!listed.contains(&Leftover::Process(id)));
        assert!(!paths.iter().any(|path| listed.contains(&Leftover::Directory(path.clone()))));
    }
}
