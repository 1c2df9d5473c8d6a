//! [`ClientBuilder`]: the settings of a client.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pando_crash_records::CrashRecords;
use pando_disk_cache::{ContentStore, DiskCache};
use pando_mon_client::MonClient;
use pando_proto::Errno;
use pando_proto::mds::Caller;
use pando_rpc::tls::TlsNet;
use pando_rpc::{Clock, Net, Shutdown, SystemClock, TcpNet};

use crate::disk::SessionDisk;
use crate::identity::{PERMISSION_BITS, SERVICE_UMASK, process_umask, process_user};
use crate::session::{EarlierSession, Session};
use crate::{Client, Error, ReconnectingClient, Result};

/// Deadline of a call, unless the caller sets another one.
pub(crate) const DEFAULT_DEADLINE: Duration = Duration::from_secs(30);

/// Settings of a [`Client`] before it connects.
///
/// ```no_run
/// # async fn example() -> Result<(), pando_client::Error> {
/// let client = pando_client::Client::builder("10.0.0.1:7100,10.0.0.2:7100")
///     .user(1000, 1000, [27])
///     .deadline(std::time::Duration::from_secs(5))
///     .description("nightly backup")
///     .connect()
///     .await?;
/// # drop(client); Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a builder does nothing until `connect`"]
pub struct ClientBuilder {
    mons: Vec<String>,
    net: Arc<dyn Net>,
    credential: Option<PathBuf>,
    clock: Arc<dyn Clock>,
    caller: Caller,
    umask: u32,
    deadline: Duration,
    connect_limit: Option<Duration>,
    description: String,
    mounted_path: PathBuf,
    wants_reduced_map: bool,
    data_threads: usize,
    cache_dir: Option<(PathBuf, Option<u64>)>,
    /// The open disk cache. The later sessions of a reconnecting client share it.
    store: Arc<OnceLock<Arc<dyn ContentStore>>>,
    crash_records: CrashRecords,
}

impl ClientBuilder {
    pub(crate) fn new(mons: Vec<String>) -> Self {
        Self {
            mons,
            net: Arc::new(TcpNet),
            credential: None,
            clock: Arc::new(SystemClock),
            mounted_path: PathBuf::new(),
            wants_reduced_map: false,
            data_threads: 0,
            cache_dir: None,
            store: Arc::default(),
            crash_records: CrashRecords::default(),
            caller: process_user(),
            umask: process_umask(),
            deadline: DEFAULT_DEADLINE,
            connect_limit: None,
            description: format!("pando-client pid {}", std::process::id()),
        }
    }

    /// Sets the user on whose behalf calls are made. The default is the effective user of this process, with its groups.
    /// The cluster checks permission bits against it. If the credential may not act as this user, the client uses the one
    /// that the cluster names.
    pub fn user(mut self, uid: u32, gid: u32, groups: impl IntoIterator<Item = u32>) -> Self {
        self.caller = Caller { uid, gid, groups: groups.into_iter().collect(), ..Caller::default() };
        self
    }

    /// Sets the permission bits that new files and directories do not get, unless the call names a mode or their directory
    /// has a default ACL. The default is the umask that this process has when the builder is created.
    pub fn umask(self, umask: u32) -> Self {
        Self { umask: umask & PERMISSION_BITS, ..self }
    }

    /// Makes the client act as root with the umask 022, whoever runs the program.
    pub fn root_user(self) -> Self {
        self.user(0, 0, []).umask(SERVICE_UMASK)
    }

    /// Names the file with the credential for a secured cluster. The client then connects only with TLS. It reads the file
    /// again for new connections, so a renewal needs no restart.
    pub fn credential(self, path: impl Into<PathBuf>) -> Self {
        Self { credential: Some(path.into()), ..self }
    }

    /// Sets the longest time that a call may take, with its retries. The default is 30 s.
    pub fn deadline(self, deadline: Duration) -> Self {
        Self { deadline, ..self }
    }

    /// Sets the longest time to look for a mon that answers. The default is the deadline.
    pub fn connect_limit(self, limit: Duration) -> Self {
        Self { connect_limit: Some(limit), ..self }
    }

    /// Sets the description that the list of sessions shows for this client.
    pub fn description(self, description: impl Into<String>) -> Self {
        Self { description: description.into(), ..self }
    }

    /// Tells the cluster that this client serves a directory to other programs, as a mount does. The driver for Kubernetes
    /// deletes no volume while it is mounted.
    pub fn mounted_path(self, dir: impl AsRef<Path>) -> Self {
        Self { mounted_path: Path::new("/").join(dir), ..self }
    }

    /// Follows a cluster map without the sessions of other clients. The client then gets no message when others start or
    /// end, which matters with thousands of them. [`Client::map`] shows only what the client itself needs; ask
    /// [`Client::session_has_ended`] about other sessions.
    pub fn reduced_map(self, is_reduced: bool) -> Self {
        Self { wants_reduced_map: is_reduced, ..self }
    }

    /// Lets up to so many threads of the client carry its reads and writes from 256 KiB on, each with its own connections.
    /// The OSDs then use further threads too. The default is 0, and more than 64 count as 64.
    pub fn data_threads(self, count: usize) -> Self {
        Self { data_threads: count, ..self }
    }

    /// Keeps the contents that the client reads in a local directory, which other processes may share. Reads by path use
    /// it for files in objects, and a [`Cache`](crate::Cache) for all files. Without `bytes`, the cache keeps its size, or
    /// begins with 10 GiB. [`connect`](Self::connect) fails with EINVAL for a directory that others can write to.
    pub fn cache_dir(mut self, dir: impl Into<PathBuf>, bytes: Option<u64>) -> Self {
        self.cache_dir = Some((dir.into(), bytes));
        self.store = Arc::default();
        self
    }

    /// Uses an open disk cache, or a simulated one. This call is internal to Pando.
    #[doc(hidden)]
    pub fn content_store(mut self, store: Arc<dyn ContentStore>) -> Self {
        self.store = Arc::new(store.into());
        self
    }

    /// Keeps the records with which another process can continue the session, and continues the one that they name (R139).
    /// Only mounts use this call, and it may change in any release.
    #[doc(hidden)]
    pub fn crash_records(self, crash_records: CrashRecords) -> Self {
        Self { crash_records, ..self }
    }

    /// Replaces TCP by another network, for simulations.
    pub fn net(self, net: Arc<dyn Net>) -> Self {
        Self { net, ..self }
    }

    /// Replaces the clock of the machine, for simulations.
    pub fn clock(self, clock: Arc<dyn Clock>) -> Self {
        Self { clock, ..self }
    }

    /// Registers a session with the mons. Then follows the cluster map and keeps the session alive in the background.
    ///
    /// Errors: no mon answers, or an address is no `host:port`. EACCES if the credential is missing, invalid or revoked.
    pub async fn connect(mut self) -> Result<Client> {
        if self.mons.is_empty() {
            let help = "no mon was named: give at least one address of the form host:port";
            return Err(Error::new(pando_proto::Reason::InvalidRequest, help));
        }
        let mut identity = Vec::new();
        if let Some(path) = &self.credential {
            let net = TlsNet::open(self.net, path)?;
            identity = net.lasting_identity();
            self.net = Arc::new(net);
        }
        if let Some((dir, bytes)) = &self.cache_dir
            && self.store.get().is_none()
        {
            let opened = DiskCache::open(dir, *bytes, None).await;
            let _ = self.store.set(opened.map_err(|error| Error::with_message(Errno::EINVAL, error.to_string()))?);
        }
        let mon =
            MonClient::new(Arc::clone(&self.net), self.mons)?.with_limit(self.connect_limit.unwrap_or(self.deadline));
        let mounted_path = self.mounted_path.as_os_str().as_encoded_bytes();
        let earlier = EarlierSession::find(&self.crash_records);
        let nonce = earlier.as_ref().map(|earlier| earlier.nonce.clone());
        let (client, map) =
            mon.register_with_nonce(nonce, &self.description, mounted_path, self.wants_reduced_map).await?;
        let is_continued = earlier.map_or(Ok(false), |earlier| earlier.is_continued_by(client, &map))?;
        let shutdown = Shutdown::default();
        let map = mon.watch(map, shutdown.clone());
        let mut session = Session::new(client, self.net, self.clock, map, Some(mon), shutdown);
        session.disk =
            self.store.get().map(|store| SessionDisk::new(Arc::clone(store), &identity, session.map.clone()));
        session.keep_crash_records(self.crash_records, is_continued);
        session.objects.allow_data_threads(self.data_threads);
        let client = Client::new(session, self.caller, self.umask, self.deadline);
        client.session().spawn_background();
        Ok(client)
    }

    /// Connects like [`connect`](Self::connect), and connects again each time the session has ended.
    ///
    /// Errors: as [`connect`](Self::connect).
    pub async fn connect_reconnecting(self) -> Result<ReconnectingClient> {
        Ok(ReconnectingClient::new(self.clone().connect().await?, self))
    }
}

/// Reads `UID:GID[,GID...]`. The error is the cure.
pub fn parse_posix_user(text: &str) -> Result<Caller, String> {
    let parse = || {
        let (uid, groups) = text.split_once(':')?;
        let mut groups = groups.split(',').map(|group| group.trim().parse().ok());
        let gid = groups.next()??;
        Some(Caller { uid: uid.trim().parse().ok()?, gid, groups: groups.collect::<Option<_>>()?, ..Caller::default() })
    };
    parse().ok_or_else(|| "use numbers, as in 1000:1000 or 1000:1000,27; `id NAME` prints them".to_owned())
}

/// Addresses of mons: one address, several separated by commas, or a list.
pub trait Mons {
    /// The addresses.
    fn into_addresses(self) -> Vec<String>;
}

fn split(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|address| !address.is_empty()).map(str::to_owned).collect()
}

impl Mons for &str {
    fn into_addresses(self) -> Vec<String> {
        split(self)
    }
}
impl Mons for &String {
    fn into_addresses(self) -> Vec<String> {
        split(self)
    }
}
impl Mons for String {
    fn into_addresses(self) -> Vec<String> {
        split(&self)
    }
}
impl<S: AsRef<str>> Mons for &[S] {
    fn into_addresses(self) -> Vec<String> {
        self.iter().flat_map(|address| split(address.as_ref())).collect()
    }
}
impl<S: AsRef<str>> Mons for Vec<S> {
    fn into_addresses(self) -> Vec<String> {
        self.as_slice().into_addresses()
    }
}
impl<S: AsRef<str>> Mons for &Vec<S> {
    fn into_addresses(self) -> Vec<String> {
        self.as_slice().into_addresses()
    }
}
impl<S: AsRef<str>, const N: usize> Mons for [S; N] {
    fn into_addresses(self) -> Vec<String> {
        self.as_slice().into_addresses()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_mons_may_be_text_or_a_list() {
        assert_eq!("a:1, b:2,".into_addresses(), ["a:1", "b:2"]);
        assert_eq!(vec!["a:1", "b:2"].into_addresses(), ["a:1", "b:2"]);
        assert_eq!(["a:1".to_owned()].into_addresses(), ["a:1"]);
    }
}
