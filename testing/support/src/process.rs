//! [`Process`]: a child process whose waits have deadlines.

use std::io::{self, BufRead as _, BufReader};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// Maximum time until a daemon prints its address. It is longer than the lease of the previous process.
pub const START: Duration = Duration::from_secs(60);
/// Maximum number of buffered output lines. Further lines are dropped.
const LINES: usize = 64;
const PAUSE: Duration = Duration::from_millis(5);
/// Longest wait for the effect of SIGSTOP. A thread that waits for a hanging disk does not stop.
const STOP_WAIT: Duration = Duration::from_secs(5);

/// A child process, killed when it is dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    lines: Receiver<String>,
    /// The process was waited for, so its process id may belong to another one now.
    ended: bool,
}

impl Process {
    /// Starts a program. Its standard input is a pipe that ends with this process, even after SIGKILL.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        let (mut process, output) = Self::spawn_with_output(command)?;
        let (sender, lines) = mpsc::sync_channel(LINES);
        process.lines = lines;
        // The thread ends with the process.
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                let _ = sender.try_send(line);
            }
        });
        Ok(process)
    }

    /// Starts a program as [`spawn`](Self::spawn) does, but returns its standard output, for a caller that needs each
    /// line. [`wait_for_line`](Self::wait_for_line) gets no lines then.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn spawn_with_output(command: &mut Command) -> io::Result<(Self, ChildStdout)> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = child.stdout.take().expect("the standard output is a pipe");
        let (_, lines) = mpsc::sync_channel(0);
        Ok((Self { child, lines, ended: false }, output))
    }

    /// Waits for an output line for which `look` returns a value.
    ///
    /// # Errors
    /// There is no such line in time, or the process ends before.
    pub fn wait_for_line<T>(&self, limit: Duration, look: impl Fn(&str) -> Option<T>) -> io::Result<T> {
        let start = Instant::now();
        loop {
            let line = self.lines.recv_timeout(limit.saturating_sub(start.elapsed()));
            let line = line.map_err(|error| match error {
                RecvTimeoutError::Timeout => timed_out("does not serve", limit),
                RecvTimeoutError::Disconnected => io::Error::other("it has ended before it served"),
            })?;
            if let Some(found) = look(&line) {
                return Ok(found);
            }
        }
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the writing end of the standard input, at the first call.
    pub fn take_stdin(&mut self) -> Option<ChildStdin> {
        self.child.stdin.take()
    }

    /// Sends a signal. Nothing happens if the process has ended. After SIGSTOP, waits until all threads have stopped.
    pub fn signal(&self, signal: Signal) {
        if self.ended {
            return;
        }
        let pid = Pid::from_child(&self.child);
        let _ = kill_process(pid, signal);
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let runs = || matches!(waitid(WaitId::Pid(pid), options), Ok(None));
        let start = Instant::now();
        while signal == Signal::STOP && runs() && start.elapsed() < STOP_WAIT {
            std::thread::sleep(PAUSE);
        }
    }

    /// Sends a signal, and waits until the process has ended.
    ///
    /// # Errors
    /// The process does not end in time.
    pub fn end_by(&mut self, signal: Signal, limit: Duration) -> io::Result<ExitStatus> {
        self.signal(signal);
        self.wait(limit)
    }

    /// Waits until the process has ended.
    ///
    /// # Errors
    /// The process does not end in time.
    pub fn wait(&mut self, limit: Duration) -> io::Result<ExitStatus> {
        let start = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait()? {
                self.ended = true;
                return Ok(status);
            }
            if start.elapsed() > limit {
                return Err(timed_out("does not end", limit));
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// True if the process has ended.
    pub fn has_ended(&mut self) -> bool {
        self.ended |= self.child.try_wait().is_ok_and(|status| status.is_some());
        self.ended
    }

    /// Kills the process with SIGKILL, and waits for its end.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.ended = true;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

fn timed_out(what: &str, limit: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("it {what} within {limit:?}"))
}
