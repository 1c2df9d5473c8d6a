//! The parent of all mounts of a node. It runs in a pod of its own, which an update of the driver does not replace.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};

use crate::Result;
use crate::calls::{Locks, blocking, perform};
use crate::node::mounts::{self, Place};
use crate::proto::{self, mounter_server};
use crate::socket::Socket;

/// Pause between two looks at the mount table, while a mount starts.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time in which the process of an unmounted volume ends by itself, unless a container has a copy of the mount.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the mounter until `stop` is ready. Then ends all mounts, and waits until their changes are durable.
///
/// The credentials of the mounts are files in `credentials`, which should be in memory.
///
/// # Errors
/// The socket or the directory cannot be created.
pub async fn run_mounter(socket: &Path, credentials: PathBuf, stop: impl Future<Output = ()>) -> io::Result<()> {
    let explain = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", credentials.display()));
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&credentials).map_err(explain)?;
    let state = Arc::new(State { credentials, locks: Locks::default(), processes: Mutex::default() });
    let routes = Routes::new(mounter_server::MounterServer::new(Mounter(Arc::clone(&state))));
    let ended = tokio::select! {
        ended = Socket::bind(socket)?.serve(routes) => ended,
        () = stop => Ok(()),
    };
    let processes = std::mem::take(&mut *state.processes.lock());
    processes.values().for_each(Process::terminate);
    for process in processes.values() {
        process.ended().await;
    }
    ended
}

/// One `pando mount`.
#[derive(Clone)]
struct Process {
    child: Arc<Mutex<Child>>,
    /// The last line of its log, when it has ended.
    end: watch::Receiver<Option<String>>,
}

impl Process {
    fn spawn(request: &proto::StartRequest, credential: Option<&Path>) -> io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--json", "--mons", &request.mons]).env_remove("PANDO_CREDENTIAL");
        if let Some(path) = credential {
            command.arg("--credential").arg(path);
        }
        command.args([
            "mount",
            &format!("--options={}", request.options.join(",")),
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
            if let Ok(status) = reaped.lock().wait()
                && !status.success()
            {
                tracing::warn!(volume, %status, "the process of a mount has ended");
            }
            sender.send_replace(Some(last));
        })?;
        Ok(Self { child, end })
    }

    /// Waits for the end, and returns the last line of the log.
    async fn ended(&self) -> String {
        self.end.clone().wait_for(Option::is_some).await.ok().and_then(|line| line.clone()).unwrap_or_default()
    }

    /// Asks the process to end. It stores its changes first.
    fn terminate(&self) {
        // After its end, the id may belong to another process.
        let mut child = self.child.lock();
        if matches!(child.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&child), Signal::TERM);
        }
    }
}

/// Returns the status for the error that `pando --json mount` has printed.
fn status_of_failure(line: &str) -> Status {
    let failure: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    let message = failure["error"].as_str().unwrap_or(line);
    let code = match (failure["exit_code"].as_u64(), failure["errno"].as_str()) {
        (_, Some("EACCES")) => {
            let cure = "the credential is in the secret that the storage class or the volume names for staging";
            return Status::permission_denied(format!("{message}; {cure}"));
        }
        (Some(2), _) => Code::InvalidArgument,
        (Some(3), _) => Code::Unavailable,
        (_, Some("ENOENT" | "ENOTDIR")) => Code::NotFound,
        _ => Code::Internal,
    };
    Status::new(code, format!("the mount has failed: {message}"))
}

struct Mounter(Arc<State>);

struct State {
    credentials: PathBuf,
    locks: Locks,
    /// The processes by their directories.
    processes: Mutex<BTreeMap<String, Process>>,
}

impl State {
    fn credential_of(&self, dir: &str) -> PathBuf {
        self.credentials.join(format!("{:032x}.pem", xxhash_rust::xxh3::xxh3_128(dir.as_bytes())))
    }

    /// Replaces the credential of a mount all at once, because the mount reads it for each new connection.
    fn store_credential(&self, request: &proto::StartRequest) -> io::Result<()> {
        if request.credential.is_empty() {
            return Ok(());
        }
        let mut file = tempfile::NamedTempFile::new_in(&self.credentials)?;
        file.write_all(request.credential.as_bytes())?;
        file.persist(self.credential_of(&request.dir))?;
        Ok(())
    }

    async fn start(&self, request: proto::StartRequest) -> Result<proto::StartResponse> {
        let _lock = self.locks.lock(&request.dir).await?;
        let dir = Path::new(&request.dir);
        let place = mounts::look(dir, &request.source).await?;
        match place {
            Place::Foreign => return Err(mounts::occupied(dir)),
            Place::Missing => {
                return Err(Status::invalid_argument(format!("{} does not exist: create it", request.dir)));
            }
            _ => {}
        }
        self.store_credential(&request)
            .map_err(|error| Status::internal(format!("cannot store the credential: {error}")))?;
        if matches!(place, Place::Living { .. }) {
            return Ok(proto::StartResponse {});
        } else if place == Place::Dead {
            let dir = dir.to_owned();
            blocking(move || mounts::detach(&dir)).await?;
        }
        self.end_process(&request.dir).await;
        let credential = Some(self.credential_of(&request.dir)).filter(|path| path.exists());
        let process = Process::spawn(&request, credential.as_deref())
            .map_err(|error| Status::internal(format!("cannot start `pando mount`: {error}")))?;
        self.processes.lock().insert(request.dir.clone(), process.clone());
        while !matches!(mounts::look(dir, &request.source).await?, Place::Living { .. }) {
            if let Ok(line) = tokio::time::timeout(POLL_INTERVAL, process.ended()).await {
                self.processes.lock().remove(&request.dir);
                // A new credential comes with the next attempt. An earlier one is still needed then.
                if !request.credential.is_empty() {
                    self.remove_credential(&request.dir);
                }
                return Err(status_of_failure(&line));
            }
        }
        Ok(proto::StartResponse {})
    }

    /// Waits for the process of a directory that has no mount any more.
    async fn end_process(&self, dir: &str) {
        let Some(process) = self.processes.lock().get(dir).cloned() else { return };
        if tokio::time::timeout(END_TIMEOUT, process.ended()).await.is_err() {
            process.terminate();
            process.ended().await;
        }
        self.processes.lock().remove(dir);
    }

    fn remove_credential(&self, dir: &str) {
        let _ = std::fs::remove_file(self.credential_of(dir));
    }

    async fn release(&self, dir: &str) -> Result<proto::ReleaseResponse> {
        let _lock = self.locks.lock(dir).await?;
        // A start that an earlier node driver has asked for may have ended after the unmount.
        if pando_fuse::MountEntry::at(Path::new(dir)).is_ok_and(|entry| entry.is_some()) {
            return Err(Status::aborted("the volume was mounted meanwhile: unstage it again"));
        }
        self.end_process(dir).await;
        self.remove_credential(dir);
        Ok(proto::ReleaseResponse {})
    }
}

#[tonic::async_trait]
impl mounter_server::Mounter for Mounter {
    async fn start(&self, request: Request<proto::StartRequest>) -> Result<Response<proto::StartResponse>> {
        let state = Arc::clone(&self.0);
        let request = request.into_inner();
        perform("Start", request.source.clone(), async move { state.start(request).await }).await
    }

    async fn release(&self, request: Request<proto::ReleaseRequest>) -> Result<Response<proto::ReleaseResponse>> {
        let state = Arc::clone(&self.0);
        let dir = request.into_inner().dir;
        perform("Release", dir.clone(), async move { state.release(&dir).await }).await
    }
}
