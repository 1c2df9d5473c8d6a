//! Runs of stat(1) on this mount, for changes in the kernel that no notification makes: a smaller size (R111), and the move
//! of a directory's name (R112).
//!
//! A thread of the mount must not make such a call: if the mount were killed meanwhile, the thread would wait for its own
//! process for ever.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use fuser::FileAttr;
use tokio::sync::Semaphore;

use crate::call::Call;

const PROGRAM: &str = "stat";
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

/// Runs stat(1), and returns the size that it prints. `cached` is the value of its option `--cached`, which coreutils
/// have since 8.32.
pub async fn size_of(path: impl AsRef<OsStr>, cached: Option<&str>, timeout: Duration) -> Option<u64> {
    let mut command = Command::new(PROGRAM);
    command.args(["-L", "-c", "%s"]).args(cached.map(|mode| format!("--cached={mode}"))).arg(path);
    command.stdin(Stdio::null()).stderr(Stdio::null());
    let running = tokio::task::spawn_blocking(move || command.output());
    let output = tokio::time::timeout(timeout, running).await.ok()?.ok()?.ok()?;
    str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
}

/// The time in which a process of the mount asks for the size of a file.
struct SizeProbe<'c>(&'c Call);

impl<'c> SizeProbe<'c> {
    fn begin(call: &'c Call, attributes: FileAttr) -> Self {
        call.mount.kernel.pages(|pages| pages.set_probe(call.ino, Some(attributes)));
        Self(call)
    }
}

impl Drop for SizeProbe<'_> {
    fn drop(&mut self) {
        self.0.mount.kernel.pages(|pages| pages.set_probe(self.0.ino, None));
    }
}

impl Call {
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
        let _probe = SizeProbe::begin(self, attributes);
        let Some(path) = self.system_call().await.and_then(|call| call.open_file()) else { return };
        for _ in 0..MAX_ATTEMPTS {
            let Some(step) = kernel.pages(|pages| pages.doubt_for_seek(self.ino, size)) else { return };
            if size_of(&path, Some("never"), TIMEOUT).await.is_none() {
                return;
            }
            // The first process has printed its answer, also if the kernel has ignored that.
            let Some(taken) = size_of(&path, Some("always"), TIMEOUT).await else { return };
            if taken <= size {
                return kernel.pages(|pages| pages.confirm_size(self.ino, size, step));
            }
        }
    }

    /// Returns the attributes for a process that [`lower_kernel_size`](Self::lower_kernel_size) has started.
    pub fn answer_probe(&self) -> Option<FileAttr> {
        let attributes = self.mount.kernel.pages(|pages| pages.probe_answer(self.ino))?;
        let caller = self.mount.processes.process_of(self.pid)?;
        (caller.parent == std::process::id() && caller.program == PROGRAM).then_some(attributes)
    }

    /// Looks up the new names of the moved directories that the caller has found in this one, and has not used. The caller
    /// may be about to repeat a rename, within which the kernel cannot move their old names (R112).
    pub async fn walk_to_moved_dirs(&self, paths: Vec<PathBuf>) {
        let Ok(_walk) = WALKS.try_acquire() else { return };
        let kernel = &self.mount.kernel;
        kernel.moved_dirs.lock().begin_walk(self.ino);
        let walking = async {
            for path in paths {
                size_of(self.mount.place.join(path), None, TIMEOUT).await;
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
