//! `pando mount`: the files of a cluster in a local directory.
//!
//! The process of the command is the *supervisor*. Its child, the *worker*, serves the mount, and can be replaced (R140).

pub mod update;
mod worker;

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::{Command, Stdio};

use pando_fuse::supervisor::{Ending, Supervisor, WorkerCommand};
use pando_fuse::{Link, Mount, MountEntry, MountError, MountOptions};
use pando_rpc::log::{SYSLOG_PATH, switch_to_syslog};

use crate::args::{MountArgs, as_mount_options};
use crate::failure::{Failure, Result};
use crate::interrupts::Interrupts;
use crate::output;
use crate::session::Session;
use crate::verbs::umount;

/// Set for the process that serves a mount in the background.
const BACKGROUND: &str = "PANDO_MOUNT_IN_BACKGROUND";
/// Time after which an unmount says what it waits for.
const UNMOUNT_NOTICE_DELAY: std::time::Duration = std::time::Duration::from_secs(3);

pub async fn run(session: &Session, args: MountArgs) -> Result<()> {
    // With huge pages, the allocator holds much more memory than the budget of the mount.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    if args.worker {
        return worker::run(session, args).await;
    }
    let options = args.mount_options().map_err(Failure::Usage)?;
    if args.is_remount() {
        return remount(&args.dir, &options);
    }
    let (mons, source) = mons_and_path(session, &args).map_err(Failure::Usage)?;
    if args.if_not_mounted && MountEntry::shows(&args.dir, &mons, &source, options.read_only) {
        return Ok(());
    }
    // If the caller ignores SIGCHLD, the kernel drops the exit codes of children unless the signal has a handler.
    let _ = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::child());
    if args.background && std::env::var_os(BACKGROUND).is_none() {
        return start_in_background(&args);
    }
    let log_file = open_log_file(&args)?;
    let mut signals = pando_rpc::StopSignals::watch().map_err(|error| Failure::local("signals", &error))?;
    let mut supervisor = start_supervisor(session, &args).await?;
    if let Err(ending) = supervisor.await_mount(&mut signals).await {
        return outcome_of(ending, &args.dir, &args);
    }
    let dir = std::path::absolute(&args.dir).unwrap_or_else(|_| args.dir.clone());
    switch_log(&args, log_file)?;
    if args.background {
        signals.ignore_hangup();
        detach_from_caller()?;
    } else {
        let dir = output::shown(args.dir.as_os_str().as_encoded_bytes());
        // The mount goes on if nobody reads its output.
        pando_rpc::say!(
            "{} is mounted on {dir}. Ctrl-C unmounts it.",
            output::shown(source.as_os_str().as_encoded_bytes())
        );
    }
    if let Err(error) = notify_service_manager() {
        tracing::warn!(%error, "cannot tell systemd that the file system is mounted");
    }
    outcome_of(supervisor.run(&mut signals).await, &dir, &args)
}

async fn start_supervisor(session: &Session, args: &MountArgs) -> Result<Supervisor> {
    let mut line = Vec::from(["mount", "--worker", "--mons", &session.mons()].map(OsString::from));
    if let Some(path) = &session.credential {
        line.extend(["--credential".into(), path.into()]);
    }
    let flags = [
        ("--json", session.json),
        ("--verbose", session.is_verbose),
        ("--background", args.background),
        ("--sloppy", args.sloppy),
        ("--if-not-mounted", args.if_not_mounted),
    ];
    line.extend(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.into()));
    line.extend(["--cache-bytes".into(), args.cache_bytes.to_string().into(), "--".into(), (&args.source).into()]);
    let stop_wait = |options: &[String]| MountArgs::parse_options(options.to_vec()).ok()?.stop_wait;
    let command = WorkerCommand { args: line, dir: args.dir.clone(), shares_output: !args.background, stop_wait };
    let options = MountArgs::with_absolute_paths(&args.options).map_err(Failure::Usage)?;
    let own_failure = |error| Failure::local("the process of the mount", &error);
    let mounter = args.supervised.then(Link::of_standard_input).transpose().map_err(own_failure)?;
    Supervisor::start(command, options, mounter).await.map_err(own_failure)
}

fn outcome_of(ending: Ending, dir: &Path, args: &MountArgs) -> Result<()> {
    Err(match ending {
        Ending::Exited(0) | Ending::Left => return Ok(()),
        Ending::Exited(code) => Failure::Printed(code as u8),
        Ending::Interrupted(signal) => Failure::by_signal(signal),
        Ending::DiedAtStart(cause) => {
            Failure::Local(format!("the process of the mount has died at its start: {cause}"))
        }
        Ending::Failed(reason) => final_failure(args, dir, &std::io::Error::other(reason)),
    })
}

fn mons_and_path(session: &Session, args: &MountArgs) -> Result<(String, std::path::PathBuf), String> {
    match args.mons_and_path() {
        (Some(mons), source) => Ok((pando_grammar::address::parse_mons(&[mons])?.join(","), source)),
        (None, source) => Ok((session.mons(), source)),
    }
}

/// Returns the error with which a mount ends. Without a standard error, it also goes to syslog.
fn final_failure(args: &MountArgs, dir: &Path, error: &std::io::Error) -> Failure {
    if logs_to_syslog(args) {
        tracing::error!(dir = %dir.display(), %error, "the mount has exited with an error");
    }
    Failure::local(dir, error)
}

fn remount(dir: &Path, options: &MountOptions) -> Result<()> {
    umount::check_is_pando(dir)?;
    MountEntry::remount(dir, options).map_err(|error| match error.kind() {
        std::io::ErrorKind::ResourceBusy => {
            let dir = dir.display();
            Failure::Local(format!(
                "{dir} has files that are open for writing: stop their programs (`fuser -vm {dir}`)"
            ))
        }
        _ => Failure::local(dir, &error),
    })?;
    if options.read_only {
        // As on a local disk, all changes are durable afterwards. A later fsync reports lost ones.
        let _ = rustix::fs::statfs(dir);
    }
    Ok(())
}

fn open_for_log(path: &Path) -> Result<File> {
    File::options().create(true).append(true).open(path).map_err(|error| Failure::local(path, &error))
}

fn open_log_file(args: &MountArgs) -> Result<Option<File>> {
    args.log_file().map(|path| open_for_log(&path.map_err(Failure::Usage)?)).transpose()
}

fn logs_to_syslog(args: &MountArgs) -> bool {
    args.background && args.log_file().is_none()
}

/// Sends the log to its place, after the errors of the start have gone to the caller.
fn switch_log(args: &MountArgs, mut file: Option<File>) -> Result<()> {
    if logs_to_syslog(args) {
        switch_to_syslog().map_err(|error| Failure::local(SYSLOG_PATH, &error))?;
        file = Some(open_for_log(Path::new("/dev/null"))?);
    }
    file.map_or(Ok(()), rustix::stdio::dup2_stderr).map_err(|error| Failure::local("the log file", &error.into()))
}

/// Gives up the terminal and the working directory of the caller.
fn leave_terminal() -> Result<()> {
    // The call fails only for the leader of a process group, which this process is not.
    let _ = rustix::process::setsid();
    std::env::set_current_dir("/").map_err(|error| Failure::local("/", &error))
}

/// Lets the process that has started this one end.
fn detach_from_caller() -> Result<()> {
    leave_terminal()?;
    let null = open_for_log(Path::new("/dev/null"))?;
    output::line("mounted")?;
    rustix::stdio::dup2_stdout(&null).map_err(|error| Failure::local("/dev/null", &error.into()))
}

/// Tells systemd that the service has started, if the process is one (sd_notify(3)).
fn notify_service_manager() -> std::io::Result<()> {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match path.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&path)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address).map(drop)
}

/// Ends a mount. Another signal ends the wait for programs and for the cluster.
pub async fn unmount(mount: Mount, interrupts: &mut Interrupts) -> std::io::Result<()> {
    unmount_until(mount, interrupts.next()).await
}

async fn unmount_until(mount: Mount, interrupt: impl Future) -> std::io::Result<()> {
    let mut interrupt = std::pin::pin!(interrupt);
    let giving_up = async {
        if tokio::time::timeout(UNMOUNT_NOTICE_DELAY, &mut interrupt).await.is_err() {
            pando_rpc::complain!(
                "pando: the unmount waits for open files or for the cluster: another signal cancels the wait"
            );
            interrupt.await;
        }
    };
    let mount_point = mount.mount_point();
    tokio::select! {
        ended = mount.unmount() => ended,
        () = giving_up => {
            mount_point.abort().await;
            Err(std::io::Error::other("the unmount was interrupted: unsynced changes may be lost"))
        }
    }
}

/// Mounts a directory of the cluster.
pub async fn start(mons: &str, source: &Path, dir: &Path, options: &MountOptions) -> Result<Mount> {
    Mount::start(mons, source, dir, options).await.map_err(|error| start_failure(error, source))
}

pub fn start_failure(error: MountError, source: &Path) -> Failure {
    match error {
        MountError::Cluster(error) => Failure::from(error).at(source),
        MountError::Metrics(cause) => Failure::Local(as_mount_options(&cause)),
        other => Failure::Local(other.to_string()),
    }
}

/// Starts this program again, and waits until that process has mounted the file system, or has failed.
fn start_in_background(args: &MountArgs) -> Result<()> {
    let local = |error| Failure::local("pando", &error);
    let program = std::env::current_exe().map_err(local)?;
    let mut child = Command::new(program)
        .args(std::env::args_os().skip(1))
        .env(BACKGROUND, "1")
        .env_remove(pando_launcher::STEP_VARIABLE)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(local)?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let mut line = String::new();
    if let Some(stdout) = stdout {
        BufReader::new(stdout).read_line(&mut line).map_err(local)?;
    }
    if !line.is_empty() {
        if args.log_file().is_none() && !Path::new(SYSLOG_PATH).exists() {
            pando_rpc::complain!(
                "pando: this machine has no {SYSLOG_PATH}, so the log of the mount is lost: add `-o log_file=PATH`"
            );
        }
        return Ok(());
    }
    let status = child.wait().map_err(local)?;
    let mut text = String::new();
    if let Some(mut stderr) = stderr {
        stderr.read_to_string(&mut text).map_err(local)?;
    }
    // The other process has formatted the message.
    pando_rpc::complain!("{}", text.trim_end());
    Err(Failure::Printed(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)))
}

/// Makes a write beyond `ulimit -f` fail with an error instead of a signal, so that a long log does not end a mount. Later
/// threads and child processes inherit that.
pub fn outlive_file_size_limit() {
    let _ = nix::sys::signal::SigSet::from(nix::sys::signal::Signal::SIGXFSZ).thread_block();
}
