//! The process that the user has started. It runs the program, and ends as that one does.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::process::{Signal, WaitStatus};

use super::addresses::Addresses;
use super::leftovers::{Leftovers, MAX_WAIT, Step};
use super::namespaces::TemporaryDir;
use super::processes::{self, JobProcesses, MountNamespace, Process};
use super::program::{self, Ending, Program};
use super::{CHANGES, OWN_FAILURE, SERVER_VARIABLE, STARTED, SUCCEEDED, namespaces};
use crate::args::RunArgs;
use crate::failure::Failure;
use crate::output::text_of;

/// The longest wait for the process of a server that has closed its output, and the pause between two looks.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The time between two checks that the tree is in its place, and between two looks at leftovers.
const PLACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LEFTOVER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The most processes that a message names.
const MAX_NAMED_PROCESSES: usize = 8;

/// Returns the exit code.
pub fn run(args: &RunArgs, at: &Path) -> Result<u8, Failure> {
    let local = |error| Failure::local("pando run", &error);
    program::keep_exit_codes().map_err(local)?;
    let mut server = Server::start().map_err(local)?;
    let [Some(id), Some(workspace), Some(temporary)] = [(); 3].map(|()| server.read_word()) else {
        return server.await_end().and(Ok(OWN_FAILURE));
    };
    let (processes, tree) = match enter(&id.to_string_lossy(), at) {
        Ok(entered) => entered,
        Err(error) => return server.await_end().and(Err(Failure::local(at, &error))),
    };
    let _temporary = TemporaryDir::of_server(temporary.clone().into());
    let mut addresses = match Addresses::new(Path::new(&temporary)) {
        Ok(addresses) => addresses,
        Err(error) => return server.await_end().and(Err(Failure::local(&temporary, &error))),
    };
    let mut variables = std::mem::take(&mut addresses.variables);
    variables.extend([("PWD".into(), Some(at.into())), ("PANDO_WORKSPACE".into(), Some(workspace))]);
    if args.promote {
        variables.extend(git_settings());
    }
    let program = match Program::start(&args.command, variables) {
        Ok(program) => program,
        Err(error) => {
            let code = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
            Failure::local(&args.command[0], &error).print_with_code(code);
            return server.await_end().and(Ok(code));
        }
    };
    let started = Vec::from_iter(processes.list().into_iter().map(|process| process.id));
    server.tell(&format!("{STARTED} {}", started.join(" ")));

    let mut job = Job { server, program, processes, tree, promotes: args.promote };
    let (ending, fault) = job.supervise().map_err(local)?;
    job.server.tell(if ending == Ending::Exited(0) && fault.is_none() { SUCCEEDED } else { "failed" });
    job.server.await_end()?;
    fault.map_or_else(|| Ok(ending.imitate()), |text| Err(Failure::Local(text)))
}

/// Moves this process into the job, whose server has this id.
fn enter<'a>(server: &str, at: &'a Path) -> io::Result<(JobProcesses, Tree<'a>)> {
    let outside = MountNamespace::of("self")?;
    namespaces::enter(&Path::new("/proc").join(server))?;
    std::env::set_current_dir(at)?;
    let processes = JobProcesses::new(&outside, processes::own_id()?, server.to_owned())?;
    Ok((processes, Tree { at, device: device_at(at)? }))
}

/// Returns the variables that make git finish its maintenance before it exits. In a large repository, that work outlasts
/// the wait of a promotion. The caller's settings stay in force.
fn git_settings() -> Vec<(OsString, Option<OsString>)> {
    let mut count: u32 = std::env::var("GIT_CONFIG_COUNT").ok().and_then(|count| count.parse().ok()).unwrap_or(0);
    let mut variables = Vec::new();
    for key in ["gc.autoDetach", "maintenance.autoDetach"] {
        variables.push((format!("GIT_CONFIG_KEY_{count}"), key.to_owned()));
        variables.push((format!("GIT_CONFIG_VALUE_{count}"), "false".to_owned()));
        count = count.saturating_add(1);
    }
    variables.push(("GIT_CONFIG_COUNT".to_owned(), count.to_string()));
    variables.into_iter().map(|(name, value)| (name.into(), Some(value.into()))).collect()
}

/// The mount of the job.
struct Tree<'a> {
    at: &'a Path,
    device: (u32, u32),
}

/// Returns the device of the file system at a path, without a request to it.
fn device_at(path: &Path) -> io::Result<(u32, u32)> {
    let found = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())?;
    Ok((found.stx_dev_major, found.stx_dev_minor))
}

impl Tree<'_> {
    /// Returns the reason why the path does not lead to the tree any more. Outside of the job, the mount point is an empty
    /// directory, so any program there can remove or rename it.
    fn fault(&self) -> Option<String> {
        if device_at(self.at).is_ok_and(|device| device == self.device) {
            return None;
        }
        let cause = "a program has removed, renamed or covered that directory";
        let cure = "create it with `mkdir -p`, leave it alone while jobs run, and run the job again";
        Some(format!("the tree of the job is no longer at {}, because {cause}: {cure}", text_of(self.at)))
    }
}

/// A job whose program has started.
struct Job<'a> {
    server: Server,
    program: Program,
    processes: JobProcesses,
    tree: Tree<'a>,
    promotes: bool,
}

impl Job<'_> {
    /// Waits until no process of the job is left. Returns the ending of the program, and the reason why the job has failed
    /// all the same.
    fn supervise(&mut self) -> io::Result<(Ending, Option<String>)> {
        let mut fault = None;
        let ending = loop {
            self.watch(PLACE_CHECK_INTERVAL)?;
            fault = fault.or_else(|| self.tree.fault());
            if let Some(ending) = self.program.ending {
                break ending;
            }
            if fault.is_some() || self.server.status.is_some() {
                self.processes.kill();
            }
        };
        let is_result = self.promotes && ending == Ending::Exited(0) && fault.is_none();
        let unfinished = self.stop_leftovers(is_result)?;
        self.program.release_signals()?;
        if !is_result {
            return Ok((ending, fault));
        }
        let cancelled = self.program.cancelled_by.map(|signal| format!("{signal} has cancelled the job"));
        let cause = cancelled.or(unfinished).or_else(|| self.tree.fault());
        Ok((ending, cause.map(|cause| format!("nothing was promoted: {cause}"))))
    }

    fn watch(&mut self, time: Duration) -> io::Result<()> {
        self.program.watch(time, |pid, status| self.server.note_exit(pid, status))
    }

    /// Ends the processes that the program has left behind. Returns the reason why the tree is not complete (R154).
    fn stop_leftovers(&mut self, is_result: bool) -> io::Result<Option<String>> {
        let began = Instant::now();
        let mut leftovers = Leftovers::default();
        let mut changes = None;
        let mut names = Vec::new();
        loop {
            let running = self.processes.list();
            if running.is_empty() {
                break;
            }
            let may_promote = is_result && self.program.cancelled_by.is_none() && self.server.status.is_none();
            if may_promote {
                let before = changes.replace(self.count_changes());
                if before != changes {
                    leftovers.note_change(began.elapsed());
                }
                leftovers.note_ticks(began.elapsed(), running.iter().map(Process::cpu_ticks).sum());
            }
            match leftovers.next_step(began.elapsed(), may_promote) {
                Step::Wait => {}
                Step::Terminate => {
                    for process in &running {
                        process.signal(Signal::TERM);
                    }
                    let named = running.iter().take(MAX_NAMED_PROCESSES);
                    names.extend(named.map(|process| format!("{} ({})", process.name.escape_debug(), process.id)));
                }
                Step::Kill => {
                    self.processes.kill();
                    break;
                }
            }
            self.watch(LEFTOVER_CHECK_INTERVAL)?;
        }
        if is_result && !names.is_empty() && !leftovers.is_cut_off() {
            pando_rpc::complain!("pando: warning: these processes seemed idle, and were stopped: {}", names.join(", "));
        }
        let cure = format!("let the job wait for its background processes, which get {} s at most", MAX_WAIT.as_secs());
        let text = format!("one of these processes was still working: {}: {cure}", names.join(", "));
        Ok(leftovers.is_cut_off().then_some(text))
    }

    /// Returns a word that differs after each change of the tree.
    fn count_changes(&mut self) -> Option<OsString> {
        // The mount learns of a write to a mapped page only when the kernel writes it back.
        let _ = File::open(".").map(rustix::fs::syncfs);
        self.server.tell(CHANGES);
        self.server.read_word()
    }
}

/// The process that serves the mount.
struct Server {
    child: Child,
    output: BufReader<ChildStdout>,
    /// Set when the process has exited.
    status: Option<ExitStatus>,
}

impl Server {
    fn start() -> io::Result<Self> {
        let mut line = std::env::args_os();
        let mut command = Command::new("/proc/self/exe");
        command.arg0(line.next().unwrap_or_default()).args(line).env(SERVER_VARIABLE, "1");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?);
        Ok(Self { child, output, status: None })
    }

    /// Returns the next word, or `None` if the server has gone.
    fn read_word(&mut self) -> Option<OsString> {
        let mut word = Vec::new();
        self.output.read_until(0, &mut word).ok()?;
        (word.pop() == Some(0)).then(|| OsString::from_vec(word))
    }

    /// Sends a line. If the server has gone, its exit code shows that.
    fn tell(&self, line: &str) {
        let _ = self.child.stdin.as_ref().map(|mut input| input.write_all(format!("{line}\n").as_bytes()));
    }

    fn note_exit(&mut self, pid: i32, status: WaitStatus) {
        if pid.cast_unsigned() == self.child.id() {
            self.status.get_or_insert(ExitStatus::from_raw(status.as_raw()));
        }
    }

    /// Waits until the server has ended. It has printed its own failure.
    fn await_end(mut self) -> Result<(), Failure> {
        drop(self.child.stdin.take());
        let last_word = io::read_to_string(&mut self.output).ok();
        let deadline = Instant::now() + EXIT_TIMEOUT;
        let status = loop {
            if self.status.is_none() {
                self.status = self.child.try_wait().map_err(|error| Failure::local("pando run", &error))?;
            }
            match self.status {
                Some(status) => break status,
                None if Instant::now() < deadline => std::thread::sleep(EXIT_POLL_INTERVAL),
                None if last_word.as_deref() == Some(SUCCEEDED) => return Ok(()),
                None => return Err(Failure::Printed(OWN_FAILURE)),
            }
        };
        match status {
            status if status.success() => Ok(()),
            status if status.code() == Some(OWN_FAILURE.into()) => Err(Failure::Printed(OWN_FAILURE)),
            status => {
                Err(Failure::Local(format!("the process of the mount has ended with {status}: run the job again")))
            }
        }
    }
}
