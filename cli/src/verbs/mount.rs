//! `pando mount`: the files of a cluster in a local directory.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::{Command, Stdio};

use pando_fuse::{Mount, MountEntry, MountError, MountOptions};
use pando_rpc::log::{SYSLOG_PATH, switch_to_syslog};

use crate::args::{MountArgs, as_mount_options};
use crate::failure::Failure;
use crate::interrupts::Interrupts;
use crate::output;
use crate::session::Session;
use crate::verbs::umount;

/// Set for the process that serves a mount in the background.
const BACKGROUND: &str = "PANDO_MOUNT_IN_BACKGROUND";
/// Time after which an unmount says what it waits for.
const UNMOUNT_NOTICE_DELAY: std::time::Duration = std::time::Duration::from_secs(3);

pub async fn run(session: &Session, args: MountArgs) -> Result<(), Failure> {
    let mut options = args.mount_options().map_err(Failure::Usage)?;
    options.credential = options.credential.or_else(|| session.credential.clone());
    if args.is_remount() {
        return remount(&args.dir, &options);
    }
    let (mons, source) = args.mons_and_path();
    let mons = match mons {
        Some(mons) => pando_grammar::address::parse_mons(&[mons]).map_err(Failure::Usage)?.join(","),
        None => session.mons(),
    };
    if args.if_not_mounted {
        if MountEntry::shows(&args.dir, &mons, &source, options.read_only) {
            return Ok(());
        }
        // The helper of mount(8) sets this flag. libmount finds the options `_netdev` and `x-*` of a mount only under the
        // source that was typed, and systemd orders the unmount by them.
        options.shown_source = args.source.to_str().map(str::to_owned);
    }
    if args.background && std::env::var_os(BACKGROUND).is_none() {
        return start_in_background(&args);
    }
    let log_file = args.log_file().map(|path| open_for_log(&path.map_err(Failure::Usage)?)).transpose()?;
    // With huge pages, the allocator holds much more memory than the budget of the mount.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let mut interrupts = Interrupts::watch()?;
    let mut mount = tokio::select! {
        mount = start(&mons, &source, &args.dir, &options) => mount?,
        interrupted = interrupts.next() => return Err(interrupted),
    };
    if let Some(file) = &log_file {
        rustix::stdio::dup2_stderr(file).map_err(|error| Failure::local("the log file", &error.into()))?;
    }
    if args.background {
        interrupts.ignore_hangup();
        detach_from_caller(log_file.is_some())?;
    } else {
        let dir = output::shown(args.dir.as_os_str().as_encoded_bytes());
        // The mount goes on if nobody reads its output.
        pando_rpc::say!(
            "{} is mounted on {dir}. Ctrl-C ends the mount.",
            output::shown(source.as_os_str().as_encoded_bytes())
        );
    }
    // A mount in the background has its log only from here on.
    if let Some(problem) = mount.guard_problem() {
        tracing::warn!(dir = ?args.dir, "{problem}");
    }
    if let Err(error) = notify_service_manager() {
        tracing::warn!(%error, "cannot tell systemd that the file system is mounted");
    }
    let ended = tokio::select! {
        ended = mount.ended() => ended,
        _ = interrupts.next() => unmount(mount, &mut interrupts).await,
    };
    if let (Err(error), true) = (&ended, args.background && log_file.is_none()) {
        tracing::error!(dir = %args.dir.display(), %error, "the mount has ended with an error");
    }
    ended.map_err(|error| Failure::local(&args.dir, &error))
}

fn remount(dir: &Path, options: &MountOptions) -> Result<(), Failure> {
    umount::check_is_pando(dir)?;
    MountEntry::remount(dir, options).map_err(|error| match error.kind() {
        std::io::ErrorKind::ResourceBusy => {
            let dir = dir.display();
            Failure::Local(format!("{dir} has files that are open for writing: end their programs (`fuser -vm {dir}`)"))
        }
        _ => Failure::local(dir, &error),
    })?;
    if options.read_only {
        // As on a local disk, all changes are durable afterwards. A later fsync reports lost ones.
        let _ = rustix::fs::statfs(dir);
    }
    Ok(())
}

fn open_for_log(path: &Path) -> Result<File, Failure> {
    File::options().create(true).append(true).open(path).map_err(|error| Failure::local(path, &error))
}

/// Lets the process that has started this one end, and gives up what belongs to it: the terminal, the working directory,
/// and the pipes of the output.
fn detach_from_caller(has_log_file: bool) -> Result<(), Failure> {
    // The call fails only for the leader of a process group, which this process is not.
    let _ = rustix::process::setsid();
    std::env::set_current_dir("/").map_err(|error| Failure::local("/", &error))?;
    let null = open_for_log(Path::new("/dev/null"))?;
    let failed = |error: rustix::io::Errno| Failure::local("/dev/null", &error.into());
    if !has_log_file {
        switch_to_syslog().map_err(|error| Failure::local(SYSLOG_PATH, &error))?;
        rustix::stdio::dup2_stderr(&null).map_err(failed)?;
    }
    output::line("mounted")?;
    rustix::stdio::dup2_stdout(&null).map_err(failed)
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
    let giving_up = async {
        if tokio::time::timeout(UNMOUNT_NOTICE_DELAY, interrupts.next()).await.is_err() {
            pando_rpc::complain!(
                "pando: the unmount waits for open files or for the cluster: another signal ends the wait"
            );
            interrupts.next().await;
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
pub async fn start(mons: &str, source: &Path, dir: &Path, options: &MountOptions) -> Result<Mount, Failure> {
    Mount::start(mons, source, dir, options).await.map_err(|error| match error {
        MountError::Cluster(error) => Failure::from(error).at(source),
        MountError::Metrics(cause) => Failure::Local(as_mount_options(&cause)),
        other => Failure::Local(other.to_string()),
    })
}

/// Starts this program again, and waits until that process has mounted the file system, or has failed.
fn start_in_background(args: &MountArgs) -> Result<(), Failure> {
    let local = |error| Failure::local("pando", &error);
    let program = std::env::current_exe().map_err(local)?;
    let mut child = Command::new(program)
        .args(std::env::args_os().skip(1))
        .env(BACKGROUND, "1")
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
