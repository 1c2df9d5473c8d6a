//! The program of a job. This process stands in for it: it passes signals on, and stops and ends as the program does.

use std::collections::BTreeMap;
use std::ffi::{CString, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;

use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawnp};
use nix::sys::signal::{SigSet, Signal, kill, raise};
use nix::sys::signalfd::SignalFd;
use rustix::process::{Pid, Resource, Rlimit, WaitOptions, setrlimit, waitpid};
use tokio::signal::unix::{SignalKind, signal};

/// The way in which the program has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Exited(i32),
    Signaled(i32),
}

impl Ending {
    /// Returns the exit code, or ends this process by the signal. A shell stops its script only then.
    pub fn imitate(self) -> u8 {
        let code = match self {
            Self::Exited(code) => code,
            Self::Signaled(number) => {
                let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
                let _ = Signal::try_from(number).and_then(raise);
                128 + number
            }
        };
        code.try_into().unwrap_or(1)
    }
}

/// Gives SIGCHLD a handler. If the caller has turned that signal off, the kernel would drop the exit codes of all children.
pub fn keep_exit_codes() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    runtime.block_on(async { signal(SignalKind::child()).map(drop) })
}

pub struct Program {
    pid: nix::unistd::Pid,
    /// The signals that the caller has blocked.
    mask: SigSet,
    arrivals: SignalFd,
}

impl Program {
    /// Starts a program with further variables. No signal gets lost, because they are all blocked before.
    pub fn start(words: &[OsString], variables: impl Iterator<Item = (OsString, OsString)>) -> io::Result<Self> {
        let words = words.iter().map(|word| CString::new(word.as_bytes())).collect::<Result<Vec<_>, _>>()?;
        let variables = BTreeMap::from_iter(std::env::vars_os().chain(variables));
        let variables =
            variables.iter().map(|(name, value)| CString::new([name.as_bytes(), b"=", value.as_bytes()].concat()));
        let variables = variables.collect::<Result<Vec<_>, _>>()?;
        let mask = SigSet::thread_get_mask()?;
        let mut attributes = PosixSpawnAttr::init()?;
        attributes.set_sigmask(&mask)?;
        // Each program in Rust ignores this signal.
        attributes.set_sigdefault(&Signal::SIGPIPE.into())?;
        attributes.set_flags(PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF)?;
        let signals = SigSet::from_iter(Signal::iterator());
        let arrivals = SignalFd::with_flags(&signals, nix::sys::signalfd::SfdFlags::SFD_CLOEXEC)?;
        signals.thread_block()?;
        let started = posix_spawnp(&words[0], &PosixSpawnFileActions::init()?, &attributes, &words, &variables);
        let pid = started.inspect_err(|_| _ = mask.thread_set_mask())?;
        // The other end of a pipe has to notice when the program closes it.
        if let Ok(null) = File::options().read(true).write(true).open("/dev/null") {
            let _ = rustix::stdio::dup2_stdin(&null).and(rustix::stdio::dup2_stdout(&null));
        }
        Ok(Self { pid, mask, arrivals })
    }

    pub fn id(&self) -> i32 {
        self.pid.as_raw()
    }

    /// Waits for the end of the program. Kills it when another child has ended, and `must_end` says so.
    pub fn supervise(self, mut must_end: impl FnMut() -> bool) -> io::Result<Ending> {
        let mut was_asked_to_stop = false;
        let ending = loop {
            if must_end() {
                let _ = kill(self.pid, Signal::SIGKILL);
            }
            let change = waitpid(Pid::from_raw(self.id()), WaitOptions::NOHANG | WaitOptions::UNTRACED)?;
            if let Some((_, status)) = change {
                let ending =
                    status.exit_status().map(Ending::Exited).or(status.terminating_signal().map(Ending::Signaled));
                if let Some(ending) = ending {
                    break ending;
                }
                // Without a terminal, whoever has stopped the program would not continue this process.
                if std::mem::take(&mut was_asked_to_stop) || File::open("/dev/tty").is_ok() {
                    stop_by(status.stopping_signal())?;
                }
            }
            was_asked_to_stop |= self.pass_next_signal()? == Some(Signal::SIGTSTP);
        };
        // Signals that the program has got too must not end this process before its work is done.
        while self.has_signal() {
            self.arrivals.read_signal()?;
        }
        self.mask.thread_set_mask()?;
        Ok(ending)
    }

    fn has_signal(&self) -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        poll(&mut [PollFd::new(&self.arrivals, PollFlags::IN)], Some(&Timespec::default())) == Ok(1)
    }

    /// Waits for a signal, and sends it to the program unless that has got it too.
    fn pass_next_signal(&self) -> io::Result<Option<Signal>> {
        let Some(info) = self.arrivals.read_signal()? else { return Ok(None) };
        let signal = Signal::try_from(info.ssi_signo.cast_signed())?;
        // The terminal signals the whole group, and so does `kill 0` of the program. Only a hangup may miss the program.
        let is_of_terminal =
            info.ssi_code == nix::libc::SI_KERNEL && ![Signal::SIGHUP, Signal::SIGCONT].contains(&signal);
        let is_own = [self.id().cast_unsigned(), std::process::id()].contains(&info.ssi_pid);
        if signal != Signal::SIGCHLD && !is_of_terminal && !is_own {
            let _ = kill(self.pid, signal);
        }
        Ok(Some(signal))
    }
}

/// Stops this process by a signal, until somebody continues it.
fn stop_by(number: Option<i32>) -> io::Result<()> {
    let signal = Signal::try_from(number.unwrap_or_default())?;
    raise(signal)?;
    SigSet::from(signal).thread_unblock()?;
    Ok(SigSet::from(signal).thread_block()?)
}
