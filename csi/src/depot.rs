//! [`Depot`]: copies of the descriptors of a node's mounts, which let these outlive a mounter (R142).
//!
//! The node driver and each mounter have one, with a socket beside that of the mounter. In an *exchange*, two depots give
//! each other all their copies. A process does that at its start, and a mounter also after each new mount, and at its end.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use pando_fuse::{KeptMount, Link, Listener};
use parking_lot::Mutex;
use rustix::net::SocketAddrUnix;
use serde::{Deserialize, Serialize};
use tempfile::TempPath;

use crate::proto;

const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two checks for mounts that have ended. Their calls fail only when the last copy is closed.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The facts with which a mounter continues a mount. Later versions only add fields.
#[derive(Clone, Deserialize, Serialize)]
pub struct Staged {
    pub dir: String,
    pub mons: String,
    pub source: String,
    pub options: Vec<String>,
    /// The content of the credential. The files of a mounter end with its pod.
    pub credential: String,
    /// The inode number that the volume had at the start.
    pub ino: u64,
    pub device: String,
    /// The description of a mount with the higher revision has the newer credential.
    pub revision: u64,
}

impl Staged {
    pub(crate) fn new(request: proto::StartRequest, ino: u64) -> Self {
        let proto::StartRequest { dir, mons, source, options, credential } = request;
        Self { dir, mons, source, options, credential, ino, device: String::new(), revision: 0 }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub enum Role {
    NodeDriver,
    Mounter,
}

#[derive(Deserialize, Serialize)]
pub enum Message {
    /// The descriptors come along.
    Mount(Staged),
    End(Role),
}

/// See the [module](self).
pub struct Depot {
    role: Role,
    /// The path of this depot's socket: that of the mounter, with a random extension.
    socket: TempPath,
    /// The mounts by their directories.
    mounts: Mutex<BTreeMap<String, (Staged, Arc<KeptMount>)>>,
}

impl Depot {
    /// Begins to accept exchanges, until the depot is dropped.
    pub fn open(mounter: &Path, role: Role) -> io::Result<Arc<Self>> {
        let socket = std::path::absolute(mounter)?
            .with_added_extension(format!("{:06x}", RandomState::new().hash_one(()) >> 40));
        let bind = || {
            socket.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            Listener::bind(&SocketAddrUnix::new(&socket)?)
        };
        let listener =
            bind().inspect_err(|error| tracing::warn!(%error, ?socket, "mounts may stop with their mounter")).ok();
        let depot = Arc::new(Self { role, socket: TempPath::try_from_path(socket)?, mounts: Mutex::default() });
        let weak = Arc::downgrade(&depot);
        tokio::spawn(async move {
            loop {
                let accepting = async { listener.as_ref()?.accept().await.ok() };
                let link = tokio::select! {
                    Some(link) = accepting => Some(link),
                    () = tokio::time::sleep(CHECK_INTERVAL) => None,
                };
                let Some(depot) = weak.upgrade() else { return };
                depot.drop_ended();
                if let Some(link) = link {
                    tokio::spawn(async move { depot.exchange_with(link).await });
                }
            }
        });
        Ok(depot)
    }

    fn drop_ended(&self) {
        self.mounts.lock().retain(|_, (_, kept)| !kept.has_ended());
    }

    /// Returns the mounts that have not ended.
    pub fn mounts(&self) -> Vec<(Staged, Arc<KeptMount>)> {
        self.drop_ended();
        self.mounts.lock().values().cloned().collect()
    }

    pub fn find(&self, dir: &str) -> Option<(Staged, Arc<KeptMount>)> {
        self.mounts.lock().get(dir).cloned().filter(|(_, kept)| !kept.has_ended())
    }

    pub fn add(&self, staged: Staged, kept: Arc<KeptMount>) {
        if !kept.has_ended() && self.find(&staged.dir).is_none_or(|(known, _)| known.revision < staged.revision) {
            self.mounts.lock().insert(staged.dir.clone(), (staged, kept));
        }
    }

    /// Exchanges the copies with all other depots. Returns the roles of those that have them now.
    pub async fn exchange(&self) -> Vec<Role> {
        let entries = self.socket.parent().and_then(|dir| dir.read_dir().ok()).into_iter().flatten().flatten();
        let sockets =
            entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_socket())).map(|entry| entry.path());
        let is_peer = |path: &PathBuf| {
            *path != *self.socket && path.file_stem() == self.socket.file_stem() && path.extension().is_some()
        };
        let connect = |path: PathBuf| {
            let link = Link::connect(&SocketAddrUnix::new(&path).ok()?);
            // The process of that socket was killed.
            if link.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
                let _ = std::fs::remove_file(path);
            }
            link.ok()
        };
        let links: Vec<Link> = sockets.filter(is_peer).filter_map(connect).collect();
        join_all(links.into_iter().map(|link| self.exchange_with(link))).await.into_iter().flatten().collect()
    }

    async fn exchange_with(&self, link: Link) -> Option<Role> {
        // The messages contain credentials.
        link.peer_uid().ok().filter(|uid| *uid == rustix::process::geteuid().as_raw())?;
        let giving = async {
            for (staged, kept) in self.mounts() {
                link.send(&Message::Mount(staged), &kept.files()).await?;
            }
            link.send(&Message::End(self.role), &[]).await
        };
        let taking = async {
            loop {
                match link.receive().await? {
                    (Message::Mount(staged), files) => {
                        self.add(staged, KeptMount::from_files(files).ok_or(io::ErrorKind::InvalidData)?.into());
                    }
                    (Message::End(role), _) => return Ok(role),
                }
            }
        };
        let both = futures_util::future::try_join(giving, taking);
        tokio::time::timeout(EXCHANGE_TIMEOUT, both).await.ok()?.ok().map(|((), role)| role)
    }
}
