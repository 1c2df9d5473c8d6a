//! `pando mount`: the files of a cluster in a local directory.

use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use pando_fuse::{Mount, MountError, MountOptions};

use crate::args::MountArgs;
use crate::failure::Failure;
use crate::interrupts::Interrupts;
use crate::output;
use crate::session::Session;

/// Set for the process that serves a mount in the background.
const BACKGROUND: &str = "PANDO_MOUNT_IN_BACKGROUND";
/// Time after which an unmount says what it waits for.
const UNMOUNT_NOTICE_DELAY: std::time::Duration = std::time::Duration::from_secs(3);

pub async fn run(session: &Session, args: MountArgs) -> Result<(), Failure> {
    let options = args.mount_options().map_err(Failure::Usage)?;
    if args.background && std::env::var_os(BACKGROUND).is_none() {
        return start_in_background();
    }
    // With huge pages, the allocator holds much more memory than the budget of the mount.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let (mons, source) = args.mons_and_path();
    let mons = mons.unwrap_or_else(|| session.mons());
    let mut interrupts = Interrupts::watch()?;
    let mut mount = tokio::select! {
        mount = start(&mons, &source, &args.dir, &options) => mount?,
        interrupted = interrupts.next() => return Err(interrupted),
    };
    let dir = output::shown(args.dir.as_os_str().as_encoded_bytes());
    if args.background {
        // The process that waits for this line ends now, and with it the other ends of both pipes.
        output::line("mounted")?;
        let null =
            std::fs::File::options().write(true).open("/dev/null").map_err(|e| Failure::local("/dev/null", &e))?;
        for redirect in [rustix::stdio::dup2_stdout, rustix::stdio::dup2_stderr] {
            redirect(&null).map_err(|error| Failure::local("/dev/null", &error.into()))?;
        }
    } else {
        output::line(format!("{} is mounted on {dir}. Ctrl-C ends the mount.", source.display()))?;
    }
    let ended = tokio::select! {
        ended = mount.ended() => ended,
        _ = interrupts.next() => unmount(mount, &mut interrupts).await,
    };
    ended.map_err(|error| Failure::local(&args.dir, &error))
}

/// Ends a mount. Another signal ends the wait for programs and for the cluster.
pub async fn unmount(mount: Mount, interrupts: &mut Interrupts) -> std::io::Result<()> {
    let giving_up = async {
        if tokio::time::timeout(UNMOUNT_NOTICE_DELAY, interrupts.next()).await.is_err() {
            eprintln!("pando: the unmount waits for open files or for the cluster: another Ctrl-C ends the wait");
            interrupts.next().await;
        }
    };
    tokio::select! {
        ended = mount.unmount() => ended,
        () = giving_up => Err(std::io::Error::other("the unmount was interrupted: unsynced changes may be lost")),
    }
}

/// Mounts a directory of the cluster.
pub async fn start(mons: &str, source: &Path, dir: &Path, options: &MountOptions) -> Result<Mount, Failure> {
    Mount::start(mons, source, dir, options).await.map_err(|error| match error {
        MountError::Cluster(error) => Failure::from(error).at(source),
        other => Failure::Local(other.to_string()),
    })
}

/// Starts this program again, and waits until that process has mounted the file system, or has failed.
fn start_in_background() -> Result<(), Failure> {
    let local = |error| Failure::local("pando", &error);
    let program = std::env::current_exe().map_err(local)?;
    let mut child = Command::new(program)
        .args(std::env::args_os().skip(1))
        .env(BACKGROUND, "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // Ctrl-C in the terminal must not reach the mount.
        .process_group(0)
        .spawn()
        .map_err(local)?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let mut line = String::new();
    if let Some(stdout) = stdout {
        BufReader::new(stdout).read_line(&mut line).map_err(local)?;
    }
    if !line.is_empty() {
        return Ok(());
    }
    let status = child.wait().map_err(local)?;
    let mut text = String::new();
    if let Some(mut stderr) = stderr {
        stderr.read_to_string(&mut text).map_err(local)?;
    }
    // The other process has formatted the message.
    eprint!("{text}");
    Err(Failure::Printed(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)))
}
