//! [`Turn`]: jobs that share this machine's sockets use a path one after the other (R177).

use std::io;
use std::path::Path;
use std::time::Duration;

use pando_grammar::duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

use crate::error::text_of;
use crate::error::{JobError, Result};
use crate::report::Report;

/// The time between two attempts, and the time after which a job says that it waits.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);
const QUIET_TIME: Duration = Duration::from_secs(1);
const CURE: &str = "to run jobs at once, give them different paths, or use `pando run --isolate`";

/// The right to run a job at a path. It is an abstract socket, so it ends with its process, and holds for all users of a network.
pub struct Turn {
    _socket: UnixListener,
}

impl Turn {
    /// Waits until no other job has the turn for an absolute path.
    pub async fn take(at: &Path, max_wait: Duration, report: &dyn Report) -> Result<Self> {
        let name = format!("\0pando-job-at-{:032x}", xxh3_128(at.as_os_str().as_encoded_bytes()));
        let began = Instant::now();
        let mut has_told = false;
        loop {
            match UnixListener::bind(&name) {
                Ok(socket) => return Ok(Self { _socket: socket }),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(JobError::Local(format!("{}: {error}", text_of(at)))),
            }
            if began.elapsed() >= max_wait {
                let time = duration::show(max_wait);
                let holder = holder(&name).await;
                let text = format!("{}: this job has waited {time} (--max-wait) for {holder}: {CURE}", text_of(at));
                return Err(JobError::Local(text));
            }
            if !has_told && began.elapsed() >= QUIET_TIME {
                report.note(&format!("{}: this job waits for {}: {CURE}", text_of(at), holder(&name).await));
                has_told = true;
            }
            tokio::time::sleep(ATTEMPT_INTERVAL).await;
        }
    }
}

/// Describes the job that has a turn.
async fn holder(name: &str) -> String {
    let Ok(peer) = UnixStream::connect(name).await.and_then(|stream| stream.peer_cred()) else {
        return "another job".to_owned();
    };
    match peer.pid() {
        Some(process @ 1..) => format!("the job of user {} with process {process}", peer.uid()),
        _ => format!("the job of user {} in another container", peer.uid()),
    }
}
