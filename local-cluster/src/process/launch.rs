//! [`Launch`]: the command line of a daemon, its log, and the wait until it serves.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use super::{Process, START, program};

/// Program and flags of a daemon. The caller starts the process, and decides who ends it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Launch {
    /// The program has this name, such as `pando-osd`.
    pub program: &'static str,
    /// The program gets these arguments.
    pub args: Vec<OsString>,
}

impl Launch {
    /// Begins the command line of a mon.
    pub fn mon() -> Self {
        Self { program: "pando-mon", args: Vec::new() }
    }

    /// Begins the command line of an OSD. OSDs with the same `host` fail together.
    pub fn osd(mons: &str, host: &str) -> Self {
        Self { program: "pando-osd", args: Vec::new() }.option("--mons", mons).option("--host", host)
    }

    /// Begins the command line of a rank.
    pub fn rank(mons: &str, rank: u32) -> Self {
        Self { program: "pando-mds", args: Vec::new() }.option("--mons", mons).option("--rank", rank.to_string())
    }

    /// Begins the command line of a process that runs `count` ranks of a host.
    pub fn ranks(mons: &str, host: &str, count: u32) -> Self {
        let launch = Self { program: "pando-mds", args: Vec::new() };
        launch.option("--mons", mons).option("--host", host).option("--ranks", count.to_string())
    }

    /// Adds a flag with its value.
    pub fn option(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.args.push(name.into());
        self.args.push(value.as_ref().into());
        self
    }

    /// Adds arguments that are separated by spaces.
    pub fn words(mut self, words: &str) -> Self {
        self.args.extend(words.split_whitespace().map(OsString::from));
        self
    }

    /// Returns the command for the [`program`] beside this one. Without `$RUST_LOG`, the daemon logs only warnings.
    ///
    /// # Errors
    /// The program does not exist.
    pub fn command(&self) -> io::Result<Command> {
        let mut command = Command::new(program(self.program)?);
        command.args(&self.args);
        if std::env::var_os("RUST_LOG").is_none() {
            command.env("RUST_LOG", "warn");
        }
        Ok(command)
    }
}

/// Opens the log `NAME.log` in a directory. A restarted process continues its log.
///
/// # Errors
/// The file cannot be opened.
pub fn open_log(dir: &Path, name: &str) -> io::Result<File> {
    File::options().create(true).append(true).open(dir.join(format!("{name}.log")))
}

/// Waits until a daemon serves. Returns the address that it prints then.
///
/// # Errors
/// The daemon ends, or prints no address within [`START`].
pub fn wait_until_serving(daemon: &Process) -> io::Result<SocketAddr> {
    daemon.wait_for_line(START, |line| line.split_whitespace().last()?.parse().ok())
}
