//! The socket on which a supervisor takes updates, and a workspace its commands.
//!
//! The name is abstract (unix(7)), so it needs no directory, and ends with the supervisor. It has the device number of the
//! mount, and a random part that no other user can take first. Each side checks the user of the other one.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use rustix::net::SocketAddrUnix;
use tokio::time::timeout;

use super::messages::{Answer, Update};
use crate::{Link, Listener, MountEntry};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Longest time for a caller to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts for a mount whose worker dies meanwhile.
const MAX_ATTEMPTS: usize = 3;
const NO_SUPERVISOR: &str = "this mount cannot hand over: it is of release 0.4 or older, has stopped, or is not from \
                             `pando mount`. Unmount, and mount again. If it only runs in another network namespace, \
                             use `nsenter --net`";

/// The result of a request for an update.
pub enum UpdateOutcome {
    /// The mount has this version now.
    Updated(String),
    /// The mount is none for this program, for this reason.
    Left(String),
}

pub(super) fn prefix(device: &str) -> String {
    format!("pando-mount-{device}-")
}

/// Opens the socket for the mount with this device number.
///
/// # Errors
/// The operating system refuses a socket.
pub fn listen(device: &str) -> io::Result<Listener> {
    let name = format!("{}{:016x}", prefix(device), RandomState::new().hash_one(()));
    Listener::bind(&SocketAddrUnix::new_abstract_name(name.as_bytes())?)
}

/// Waits for a caller who may update the mount. The new program gets the mount's credential, so nobody else may name one.
pub async fn next_caller(listener: &Listener) -> Link {
    let owner = rustix::process::geteuid().as_raw();
    loop {
        match listener.accept().await {
            Ok(caller) if caller.peer_uid().is_ok_and(|uid| uid == owner || uid == 0) => return caller,
            Ok(caller) => {
                let refusal = format!("the mount belongs to user {owner}: run the command as its owner, or as root");
                let _ = caller.send(&Answer::Refused(refusal), &[]).await;
            }
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

/// Asks a caller for its request and its program.
pub(super) async fn read_request(caller: &Link) -> Option<(Update, Option<OwnedFd>)> {
    caller.send(&Answer::Ready, &[]).await.ok()?;
    let (request, mut files) = timeout(REQUEST_TIMEOUT, caller.receive()).await.ok()?.ok()?;
    Some((request, files.pop()))
}

/// Connects to the supervisors with the device number of a mount. That of an earlier mount may not have ended yet.
pub fn connect(entry: &MountEntry) -> Vec<Link> {
    let names = pando_rpc::procfs::abstract_sockets();
    let connect = |name: String| Link::connect(&SocketAddrUnix::new_abstract_name(name.as_bytes()).ok()?).ok();
    let links = names.into_iter().filter(|name| name.starts_with(&prefix(&entry.device))).filter_map(connect);
    links.filter(|link| link.peer_uid().is_ok_and(|uid| Some(uid) == entry.owner || uid == 0)).collect()
}

/// Asks the supervisor of a mount for an update. `limit` is the longest wait for one that replaces its worker already.
///
/// # Errors
/// The text says why the mount keeps its program.
pub async fn request_update(
    entry: &MountEntry,
    request: &Update,
    program: &OwnedFd,
    limit: Duration,
) -> Result<UpdateOutcome, String> {
    let device = rustix::fs::fstat(program).map_err(|error| error.to_string())?.st_dev;
    if entry.device == format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device)) {
        return Err("the new program is on this mount, and would wait for itself: copy it to a local disk".to_owned());
    }
    let mut outcome = Ok(UpdateOutcome::Left(NO_SUPERVISOR.to_owned()));
    for supervisor in (0..MAX_ATTEMPTS).flat_map(|_| connect(entry)) {
        let greeting = timeout(limit, supervisor.receive()).await;
        let silent = |_| "the mount is stopped, or waits for the cluster: see `pando status`, and try again";
        let Ok((mut answer, _)) = greeting.map_err(silent)? else { continue };
        loop {
            match answer {
                Answer::Ready => drop(supervisor.send(request, &[program.as_fd()]).await),
                Answer::Updated { version } => return Ok(UpdateOutcome::Updated(version)),
                Answer::Skipped(path) => {
                    return Ok(UpdateOutcome::Left(format!("it runs another program, {}", path.display())));
                }
                Answer::Interrupted => {
                    outcome = Err("the mount or its process has stopped meanwhile: see its log".to_owned());
                    break;
                }
                Answer::Refused(reason) => return Err(reason),
            }
            answer = supervisor.receive().await.map_err(|_| "the mount has stopped meanwhile: see its log")?.0;
        }
    }
    outcome
}
