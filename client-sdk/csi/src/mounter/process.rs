//! The process of one mount.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::watch;
use tonic::{Code, Status};

use crate::proto;

/// One `pando mount`.
#[derive(Clone)]
pub struct Process {
    /// The inode number that the volume had at the start.
    pub ino: u64,
    child: Arc<Mutex<Child>>,
    end: watch::Receiver<Option<End>>,
}

impl Process {
    pub fn spawn(
        request: &proto::StartRequest,
        own_options: &[String],
        ino: u64,
        credential: Option<&Path>,
    ) -> io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--json", "--mons", &request.mons]).env_remove("PANDO_CREDENTIAL");
        if let Some(path) = credential {
            command.arg("--credential").arg(path);
        }
        command.args([
            "mount",
            // The node driver does not name this option, because the mounter may be older than it.
            "--options=df_shared",
            &format!("--options={}", [&request.options[..], own_options].concat().join(",")),
            "--",
            &request.source,
            &request.dir,
        ]);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let log = child.stderr.take().ok_or_else(|| io::Error::other("the mount has no log"))?;
        let child = Arc::new(Mutex::new(child));
        let (sender, end) = watch::channel(None);
        let reaped = Arc::clone(&child);
        let volume = request.source.clone();
        std::thread::Builder::new().name("mount-log".to_owned()).spawn(move || {
            let mut last = String::new();
            for line in BufReader::new(log).split(b'\n').map_while(io::Result::ok) {
                last = String::from_utf8_lossy(&line).into_owned();
                let _ = writeln!(io::stderr(), "{volume}: {last}");
            }
            let status = reaped.lock().wait().unwrap_or_default();
            if !status.success() {
                tracing::warn!(volume, %status, "the process of a mount has ended");
            }
            sender.send_replace(Some(End { has_failed: status.code().is_some_and(|code| code != 0), line: last }));
        })?;
        Ok(Self { ino, child, end })
    }

    /// Waits for the end.
    pub async fn ended(&self) -> End {
        self.end.clone().wait_for(Option::is_some).await.ok().and_then(|end| end.clone()).unwrap_or_default()
    }

    /// Asks the process to end. It stores its changes first.
    pub fn terminate(&self) {
        // After its end, the id may belong to another process.
        let mut child = self.child.lock();
        if matches!(child.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&child), Signal::TERM);
        }
    }
}

/// The way in which a process has ended.
#[derive(Clone, Default)]
pub struct End {
    /// The process has reported an error. That is false if a signal has killed it.
    pub has_failed: bool,
    /// The last line of its log. `pando --json` prints its error there.
    line: String,
}

impl End {
    /// Returns the status for a mount that has not begun.
    pub fn status(&self) -> Status {
        let failure: serde_json::Value = serde_json::from_str(&self.line).unwrap_or_default();
        let code = match (failure["exit_code"].as_u64(), failure["errno"].as_str()) {
            (_, Some("EACCES")) => Code::PermissionDenied,
            (Some(2), _) => Code::InvalidArgument,
            (Some(3), _) => Code::Unavailable,
            (_, Some("ENOENT" | "ENOTDIR")) => Code::NotFound,
            _ => Code::Internal,
        };
        Status::new(code, format!("the mount has failed: {}", failure["error"].as_str().unwrap_or(&self.line)))
    }
}
