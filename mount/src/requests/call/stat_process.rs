//! Calls of statx(2) on this mount by a helper process, for changes in the kernel that no notification makes: a smaller size (R111), and the move
//! of a directory's name (R112).
//!
//! A thread of the mount must not make such a call: if the mount were killed meanwhile, the thread would wait for its own
//! process for ever. The helper is the program of the mount, because a container may have no other.

use std::ffi::{CStr, OsStr};
use std::mem::DropGuard;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use fuser::FileAttr;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use tokio::sync::Semaphore;

use crate::requests::call::Call;

/// The name of the helper process, and its first argument.
const NAME: &CStr = c"pando-stat";
const HELPER_FLAG: &str = "--stat-for-mount";
/// Longest wait for one process, beside a call that would otherwise give a wrong answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Attempts to make the kernel take a size. The answer to another thread can meet each of them.
const MAX_ATTEMPTS: usize = 3;
/// Walks to moved directories at the same time. A walk that fails may cause a further one.
const MAX_WALKS: usize = 8;
/// A walk counts as blocked when it has reached the parent, and so many checks have found no lookup there.
const MAX_IDLE_CHECKS: u32 = 50;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

static WALKS: Semaphore = Semaphore::const_new(MAX_WALKS);

/// Does the work of a mount's helper if the command line asks for that, and returns the exit code. A program that mounts
/// has to call this first.
pub fn serve_as_helper() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    arguments.next().filter(|flag| flag == HELPER_FLAG)?;
    let flags = AtFlags::from_bits_retain(arguments.next()?.to_str()?.parse().ok()?);
    let _ = rustix::thread::set_name(NAME);
    let Ok(found) = statx(CWD, arguments.next()?, flags, StatxFlags::SIZE) else { return Some(ExitCode::FAILURE) };
    println!("{}", found.stx_size);
    Some(ExitCode::SUCCESS)
}

impl Call {
    /// Runs the helper, and returns the size that it has found. The flags say whether the kernel asks the mount.
    pub async fn size_by_helper(&self, path: impl AsRef<OsStr>, flags: AtFlags, timeout: Duration) -> Option<u64> {
        let mut command = Command::new(self.mount.options.helper.as_deref().unwrap_or(Path::new("/proc/self/exe")));
        command.arg0(&*NAME.to_string_lossy()).args([HELPER_FLAG, &flags.bits().to_string()]).arg(path);
        command.stdin(Stdio::null()).stderr(Stdio::null());
        let running = tokio::task::spawn_blocking(move || command.output());
        let output = tokio::time::timeout(timeout, running).await.ok()?.ok()?;
        let output = output.inspect_err(|error| tracing::warn!(%error, "the mount cannot start its helper")).ok()?;
        str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
    }

    /// Gives the kernel the size of a file that has shrunk, while the caller waits in lseek(2). The kernel may ignore the
    /// answer to the caller, and would not ask again (R111).
    pub async fn lower_kernel_size(&self, attributes: FileAttr) {
        let size = attributes.size;
        let kernel = &self.mount.kernel;
        if kernel.pages(|pages| pages.doubt_for_seek(self.ino, size)).is_none() {
            return;
        }
        // Notifications wait, so that they do not meet the answer to the process.
        let _request = kernel.begin_size_request(self.ino, self.pid);
        kernel.pages(|pages| pages.set_probe(self.ino, Some(attributes)));
        let _probe = DropGuard::new(self.ino, |ino| kernel.pages(|pages| pages.set_probe(ino, None)));
        let Some(path) = self.system_call().await.and_then(|call| call.open_file()) else { return };
        for _ in 0..MAX_ATTEMPTS {
            let Some(step) = kernel.pages(|pages| pages.doubt_for_seek(self.ino, size)) else { return };
            if self.size_by_helper(&path, AtFlags::STATX_FORCE_SYNC, TIMEOUT).await.is_none() {
                return;
            }
            // The first process has printed its answer, also if the kernel has ignored that.
            let Some(taken) = self.size_by_helper(&path, AtFlags::STATX_DONT_SYNC, TIMEOUT).await else { return };
            if taken <= size {
                return kernel.pages(|pages| pages.confirm_size(self.ino, size, step));
            }
        }
    }

    /// Returns the attributes for a process that [`lower_kernel_size`](Self::lower_kernel_size) has started.
    pub fn answer_probe(&self) -> Option<FileAttr> {
        let attributes = self.mount.kernel.pages(|pages| pages.probe_answer(self.ino))?;
        let caller = self.mount.processes.process_of(self.pid)?;
        (caller.parent == std::process::id() && caller.program == NAME.to_bytes()).then_some(attributes)
    }

    /// Looks up the new names of the moved directories that the caller has found in this one, and has not used. The caller
    /// may be about to repeat a rename, within which the kernel cannot move their old names (R112).
    pub async fn walk_to_moved_dirs(&self, paths: Vec<PathBuf>) {
        let Ok(_walk) = WALKS.try_acquire() else { return };
        let kernel = &self.mount.kernel;
        kernel.moved_dirs.lock().begin_walk(self.ino);
        let walking = async {
            for path in paths {
                self.size_by_helper(self.mount.place.join(path), AtFlags::empty(), TIMEOUT).await;
            }
        };
        // Callers outside the PID namespace share one number. So this caller may be another one, which holds the lock of
        // the directory. The lookup of the process then never arrives.
        let blocked = async {
            let mut idle_checks = 0;
            while idle_checks < MAX_IDLE_CHECKS {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let is_reached = kernel.moved_dirs.lock().is_reached(self.ino);
                idle_checks += u32::from(is_reached && !kernel.is_busy(self.ino));
            }
        };
        tokio::select! {
            () = walking => {}
            () = blocked => {}
        }
        kernel.moved_dirs.lock().end_walk(self.ino);
    }
}
