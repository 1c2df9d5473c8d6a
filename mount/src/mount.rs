//! Start and end of a mount.

mod take_over;

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use fuser::{Config, MountOption, Session, SessionACL};
use pando_client::{CacheOptions, Client, ClientBuilder, Error, Metadata, Reason, ReconnectingCache};
use pando_crash_records::{CrashRecords, Stored, kinds};
use pando_disk_cache::DiskCache;
use pando_rpc::{HttpPort, Retry};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

pub use self::take_over::TakeOver;
use crate::kernel_cache::KernelCache;
use crate::kernel_cache::name_table::NameTable;
use crate::losses::{LOSS_MESSAGE, Losses, MountCallbacks};
use crate::mount_point::{Guard, MountPoint};
use crate::mount_table::SUBTYPE;
use crate::mounted::Mounted;
use crate::options::MountOptions;
use crate::requests::call::may_write;
use crate::requests::filesystem::MountedFilesystem;
use crate::requests::spin::Spinner;
use crate::snapshots::frame::{FRAME_DIR, MountedFrame};
use crate::snapshots::nodes::Node;
use crate::snapshots::{Observer, lasting_number};

/// The kernel's limits for one request, in seconds. A mount that exceeds one is aborted. 0 means no limit.
const REQUEST_TIMEOUT_FILES: [&str; 2] = ["fs/fuse/max_request_timeout", "fs/fuse/default_request_timeout"];
/// The kernel checks its limit at these intervals, so an answer has to come so much earlier.
const REQUEST_TIMEOUT_MARGIN: Duration = Duration::from_secs(15);
/// Longest wait for the directory to mount. A mount that was killed may still have its lease (R40).
const ROOT_LIMIT: Duration = Duration::from_secs(20);
/// Pause before the start is repeated, while the cluster cannot be reached.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Longest time to look for a mon.
const CONNECT_LIMIT: Duration = Duration::from_secs(10);
/// Deadline of calls that wait until the servers are back.
const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 3600);
/// Type of a FUSE file system in statfs(2).
const FUSE_SUPER_MAGIC: rustix::fs::FsWord = 0x6573_5546;

/// Reason why a mount did not begin.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The cluster cannot be reached, or the directory in it does not exist.
    #[error(transparent)]
    Cluster(#[from] Error),
    /// The path in the cluster does not lead to a directory.
    #[error("{0} in the cluster is not a directory: name a directory to mount")]
    NotADirectory(PathBuf),
    /// The mount point does not exist.
    #[error("the mount point {0} does not exist: create it with mkdir")]
    NoMountPoint(PathBuf),
    /// The mount point is no directory.
    #[error("the mount point {0} is not a directory")]
    BadMountPoint(PathBuf),
    /// The mount point belongs to a mount that has lost its program.
    #[error("the mount point {0} belongs to a mount whose program has exited: run `pando umount {0}` first")]
    Abandoned(PathBuf),
    /// Another FUSE file system is mounted there.
    #[error("a file system is mounted on {0} already: run `pando umount {0}` first, or choose another directory")]
    InUse(PathBuf),
    /// The kernel has no FUSE.
    #[error(
        "this machine has no /dev/fuse: load the kernel module with `modprobe fuse`, or give the container access to it"
    )]
    NoFuse,
    /// This user may not mount.
    #[error(
        "this user may not mount {0}: run as root, or install fuse3 and give the user access to /dev/fuse. On Ubuntu, \
         use a directory in /mnt, or allow this one in /etc/apparmor.d/local/fusermount3"
    )]
    NotPermitted(PathBuf),
    /// The port for metrics cannot be opened.
    #[error("{0}")]
    Metrics(String),
    /// The directory of the disk cache is refused.
    #[error("{0}")]
    DiskCache(String),
    /// The names of a job's base exceed their part of the memory.
    #[error("the names of the base need more than half of `cache_bytes`: raise it with -o")]
    TooManyNames,
    /// The directory for the written bytes of a job takes no file.
    #[error("the job cannot keep its changes in {0}: {1}: set TMPDIR to a directory that you may write")]
    NoLocalRoom(PathBuf, io::Error),
    /// Any other error of the operating system.
    #[error("cannot mount {0}: {1}")]
    Io(PathBuf, io::Error),
}

/// Longest wait for the changed pages of mappings, before a mount that is in use ends.
const PAGES_TIMEOUT: Duration = Duration::from_secs(10);
const UNWRITTEN_PAGES: &str = "the kernel has not written the pages of open files in time, so changes through mmap(2) \
                               may be lost: check these files, and stop their programs before the next unmount";
/// Time between two checks whether a copy of an unmounted snapshot has open files.
const OPEN_FILES_INTERVAL: Duration = Duration::from_millis(20);

/// A mounted file system. Dropping it does not end the mount.
#[derive(Debug)]
pub struct Mount {
    point: MountPoint,
    mounted: Weak<Mounted>,
    stop_wait: Option<Duration>,
    guard_problem: Option<String>,
    /// This signal ends the session, although the kernel still has the file system.
    abandon: Arc<Notify>,
    ended: JoinHandle<io::Result<()>>,
}

impl Mount {
    /// Mounts the directory `source` of a cluster on the local directory `mount_point`. `mons` are the addresses of the
    /// cluster's mons, separated by commas. The present runtime answers the requests of the kernel, so no task may block
    /// it for long, nor use the mount itself.
    ///
    /// # Errors
    /// See [`MountError`].
    pub async fn start(
        mons: &str,
        source: &Path,
        mount_point: &Path,
        options: &MountOptions,
    ) -> Result<Self, MountError> {
        Self::start_with(mons, source, mount_point, options, CrashRecords::default()).await
    }

    /// Starts a mount that another process can [take over](Self::take_over).
    ///
    /// # Errors
    /// See [`MountError`].
    pub async fn start_lasting(
        mons: &str,
        source: &Path,
        mount_point: &Path,
        options: &MountOptions,
    ) -> Result<Self, MountError> {
        let records = CrashRecords::create().map_err(|error| MountError::Io(mount_point.to_owned(), error))?;
        Self::start_with(mons, source, mount_point, options, records).await
    }

    async fn start_with(
        mons: &str,
        source: &Path,
        mount_point: &Path,
        options: &MountOptions,
        records: CrashRecords,
    ) -> Result<Self, MountError> {
        let preparing = {
            let path = mount_point.to_owned();
            let options = options.clone();
            move || Ok(check_mount_point(&path).map(|()| guard(&path, &options)))
        };
        // The mount point may belong to another mount of this runtime.
        let (_guard, guard_problem) =
            joined(tokio::task::spawn_blocking(preparing).await).map_err(|error| mount_error(mount_point, error))??;
        let http = crate::metrics::bind(options).await.map_err(|error| MountError::Metrics(error.message))?;
        let place = std::path::absolute(mount_point).unwrap_or_else(|_| mount_point.to_owned());
        let disk_cache = crate::disk_cache::open(options, Some(&place)).await.map_err(MountError::DiskCache)?;
        let facts = records.add(&kinds::Mount::default());
        let mut setup = Setup { mons, source, place: place.clone(), options: options.clone(), records, disk_cache };
        let connect = || async {
            let client = setup.builder().connect().await?;
            Ok((find_root(&client, source).await?, client))
        };
        let began = Instant::now();
        let ((root, in_snapshot), client) = repeat_while_away(options.wait, connect).await?;
        root.is_dir().ok_or_else(|| MountError::NotADirectory(source.to_owned()))?;
        let read_only = options.read_only || !may_write(&client) || in_snapshot.is_some();
        // Only root may mount file systems with setuid programs and devices, and a snapshot gives nobody more rights.
        let is_plain = !rustix::process::geteuid().is_root() || in_snapshot.is_some();
        let no_suid = options.no_suid || is_plain;
        let no_dev = options.no_dev || is_plain;
        setup.options = MountOptions { read_only, no_suid, no_dev, ..options.clone() };
        let shows_one_snapshot = in_snapshot.as_ref().is_some_and(|path| !path.lists_snapshots());
        let frame = options.frame.clone();
        let top = if shows_one_snapshot { lasting_number(&root, frame.is_some()) } else { root.ino() };
        let kernel_root = if frame.is_some() { FRAME_DIR } else { top };
        let wait = options.wait.saturating_sub(began.elapsed());
        let mut mounted = setup.into_state(client, kernel_root, facts, wait).await?;
        let config = config(&mounted.options, &mounted.source);
        let has_acls = mounted.has_acls;
        mounted.facts.update(|facts| {
            *facts = kinds::Mount { top, has_acls, shows_one_snapshot, no_suid, no_dev, ..*facts };
            facts.folds_numbers = true;
            facts.claims_mappings = !options.shares_mappings;
        });
        mounted.snapshots.top = in_snapshot.clone().filter(|_| shows_one_snapshot);
        mounted.snapshots.frame = frame.map(|frame| MountedFrame { frame, top, made_at: SystemTime::now() });
        if let Some(path) = in_snapshot {
            mounted.snapshots.nodes.add(top, Node { path, parent: kernel_root });
        }
        let mounted = Arc::new(mounted);
        let filesystem = MountedFilesystem(Arc::clone(&mounted));
        let mounting = move || {
            let session = Session::new(filesystem, &place, &config)?;
            Ok((session.as_fd().try_clone_to_owned()?, session, MountPoint::new(place)))
        };
        let (device, session, point) = match joined(tokio::task::spawn_blocking(mounting).await) {
            Ok(started) => started,
            Err(error) => {
                mounted.connection.clone().close().await?;
                return Err(mount_error(mount_point, error));
            }
        };
        mounted.facts.update(|facts| facts.device_number = point.minor_number());
        Ok(Self { guard_problem, ..Self::serve(mounted, session, device, point, http) })
    }

    /// Begins to answer the requests of the kernel.
    fn serve(
        mounted: Arc<Mounted>,
        session: Session<MountedFilesystem>,
        device: OwnedFd,
        point: MountPoint,
        http: Option<HttpPort>,
    ) -> Self {
        let kernel = Arc::clone(&mounted.kernel);
        let connection = mounted.connection.clone();
        let stop_wait = mounted.options.stop_wait;
        let losses = Arc::clone(&mounted.aftermath.losses);
        kernel.connect(session.notifier());
        mounted.device.get_or_init(|| device);
        if let Some(spinner) = Spinner::of(&session, &mounted.options) {
            mounted.spinner.get_or_init(|| spinner);
        }
        let abandon = Arc::new(Notify::new());
        let abandoned = Arc::clone(&abandon);
        let aborted = point.clone();
        let state = Arc::downgrade(&mounted);
        let ended = pando_rpc::spawn(async move {
            let names = pando_rpc::spawn(Arc::clone(&kernel).watch_names());
            let pages = pando_rpc::spawn(Arc::clone(&kernel).watch_pages(connection.clone()));
            let sessions = pando_rpc::spawn(Arc::clone(&losses).forget_ended_sessions());
            let snapshot = crate::snapshots::watch::start(&mounted);
            let metrics = pando_rpc::spawn(serve_metrics(http, mounted));
            let served = tokio::select! {
                biased;
                served = tokio::task::spawn_blocking(move || session.run()) => joined(served),
                // A copy of the mount in another namespace would keep the session alive.
                () = abandoned.notified() => {
                    let written = tokio::time::timeout(PAGES_TIMEOUT, Arc::clone(&kernel).write_pages()).await;
                    aborted.abort().await;
                    written.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, UNWRITTEN_PAGES))
                }
            };
            for task in [names, pages, sessions, metrics].into_iter().chain(snapshot) {
                task.abort();
            }
            kernel.note_end();
            let closed = connection.close().await.map_err(Error::into_io_with_message);
            if losses.count() > 0 { Err(io::Error::other(LOSS_MESSAGE)) } else { closed.and(served) }
        });
        Self { point, mounted: state, stop_wait, guard_problem: None, abandon, ended }
    }

    /// Returns the reason why the option `guard` does not keep all writes from the bare directory.
    pub fn guard_problem(&self) -> Option<&str> {
        self.guard_problem.as_deref()
    }

    /// Returns the place of the mount.
    pub fn mount_point(&self) -> MountPoint {
        self.point.clone()
    }

    /// Waits until the file system is not mounted any more, for example because somebody has called umount(8).
    ///
    /// # Errors
    /// The kernel has ended the mount, or changes were lost.
    pub async fn ended(&mut self) -> io::Result<()> {
        joined((&mut self.ended).await)
    }

    /// Ends the mount when programs have left it, or after the option `stop_wait`. Waits until all changes are durable.
    ///
    /// # Errors
    /// The operating system refuses it, or changes were lost.
    pub async fn unmount(mut self) -> io::Result<()> {
        let orderly = async {
            tokio::select! {
                ended = &mut self.ended => return joined(ended),
                unmounted = self.point.unmount_when_idle() => unmounted?,
            }
            joined((&mut self.ended).await)
        };
        if let Ok(ended) = tokio::time::timeout(self.stop_wait.unwrap_or(UNLIMITED), orderly).await {
            return ended;
        }
        tracing::warn!("the mount is stopping although programs may use it: their calls fail from now on");
        self.abandon.notify_one();
        joined(self.ended.await)
    }

    /// Shows each thread that reads in a snapshot to a function, before the answer. Only the first function counts.
    pub fn observe_readers(&self, observer: Observer) {
        if let Some(mounted) = self.mounted.upgrade() {
            let _ = mounted.snapshots.observer.set(observer);
        }
    }

    /// Ends the mount of a snapshot when programs have left it, or after the option `stop_wait`. Returns true if a program
    /// was still reading then. A mere working directory does not count, nor a copy of the mount in another namespace.
    ///
    /// # Errors
    /// The operating system refuses it.
    pub async fn unmount_snapshot(self) -> io::Result<bool> {
        let reads = || self.mounted.upgrade().map(|mounted| mounted.snapshots.reads.load(Ordering::Relaxed));
        let has_open_files = || {
            let is_unused =
                |mounted: Arc<Mounted>| mounted.snapshots.files.is_empty() && mounted.directories.is_empty();
            !self.ended.is_finished() && !self.mounted.upgrade().is_none_or(is_unused)
        };
        let reads_before = reads();
        let orderly = async {
            self.point.unmount_when_idle().await?;
            while has_open_files() {
                tokio::time::sleep(OPEN_FILES_INTERVAL).await;
            }
            Ok(false)
        };
        let waited = tokio::time::timeout(self.stop_wait.unwrap_or(UNLIMITED), orderly).await;
        let was_read = waited.unwrap_or_else(|_| Ok(has_open_files() || reads() != reads_before));
        self.abandon.notify_one();
        joined(self.ended.await).and(was_read)
    }
}

/// Protects the bare directory while the start waits for the cluster, or for good. Also returns a gap in that protection.
fn guard(dir: &Path, options: &MountOptions) -> (Option<Guard>, Option<String>) {
    if !options.keeps_guard {
        return ((!options.wait.is_zero()).then(|| Guard::begin(dir, false).ok()).flatten(), None);
    }
    let has_files = std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
    let hidden = "the mount hides local files, and cannot guard them: unmount, run `chattr -i`, and move them away";
    match Guard::begin(dir, true) {
        Ok(guard) => (Some(guard), has_files.then(|| hidden.to_owned())),
        Err(error) => (None, Some(format!("programs can write to the bare directory: `chattr +i` fails: {error}"))),
    }
}

async fn serve_metrics(mut port: Option<HttpPort>, mounted: Arc<Mounted>) {
    // After a hand-over, the earlier process may have the port for a moment longer.
    let mut has_warned = false;
    while port.is_none() && mounted.metrics.is_some() {
        match crate::metrics::bind(&mounted.options).await {
            Ok(bound) => port = bound,
            Err(error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%error, "the mount serves no metrics yet, and keeps trying");
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
    let Some((port, metrics)) = port.zip(mounted.metrics.clone()) else { return };
    let routes = pando_metrics::routes(Arc::new(move |caller| {
        let waiting = mounted.waiting.lock().len();
        let mut scrape = metrics.scrape(caller, &mounted.connection.last_cache(), &mounted.snapshots.cache, waiting)?;
        if let Some(disk) = &mounted.disk_cache {
            crate::disk_cache::add_metrics(disk, &mut scrape);
        }
        Ok(scrape)
    }));
    port.serve(routes).await;
}

/// The parts of a mount that exist before its session.
struct Setup<'s> {
    mons: &'s str,
    source: &'s Path,
    place: PathBuf,
    options: MountOptions,
    records: CrashRecords,
    disk_cache: Option<Arc<DiskCache>>,
}

impl Setup<'_> {
    fn builder(&self) -> ClientBuilder {
        let builder =
            session_builder(self.mons, self.source, &self.place, &self.options).crash_records(self.records.clone());
        self.disk_cache.iter().fold(builder, |builder, disk| builder.content_store(Arc::clone(disk) as _))
    }

    /// Starts the caches, and waits so long for the mons. The kernel calls the inode `root` 1.
    async fn into_state(
        self,
        client: Client,
        root: u64,
        facts: Stored<kinds::Mount>,
        wait: Duration,
    ) -> Result<Mounted, Error> {
        let options = &self.options;
        // The rest of the memory is for the tables of the kernel's cache, for buffers, and for the allocator.
        let cache = CacheOptions { bytes: options.cache.bytes / 8 * 5, ..options.cache };
        let names = NameTable::new((options.cache.bytes / 32 * 3) as usize);
        let kernel = Arc::new(KernelCache::new(root, names, &self.records));
        let callbacks = Arc::new(MountCallbacks { kernel, losses: Arc::new(Losses::new(self.records.clone())) });
        let start =
            || ReconnectingCache::start(client.clone(), self.builder(), cache, Some(Arc::clone(&callbacks) as _));
        let connection = repeat_while_away(wait, start).await?;
        let [max, default] =
            REQUEST_TIMEOUT_FILES.map(|file| request_deadline(pando_rpc::procfs::read("sys", file).ok().as_deref()));
        let source = format!("{}:{}", self.mons, self.source.display());
        let mounted =
            Mounted::new(self.options, source, self.place, connection, &callbacks, max.min(default), self.records);
        Ok(Mounted { disk_cache: self.disk_cache, facts, ..mounted })
    }
}

/// Returns the settings of all sessions of a mount.
fn session_builder(mons: &str, source: &Path, place: &Path, options: &MountOptions) -> ClientBuilder {
    // Each request of the kernel names its own user and umask.
    let builder = Client::builder(mons)
        .root_user()
        .description(format!("mount of {} on {}", source.display(), place.display()))
        .mounted_path(source)
        .reduced_map(true)
        .data_threads(options.data_threads())
        .deadline(UNLIMITED)
        .connect_limit(CONNECT_LIMIT);
    options.credential.iter().fold(builder, ClientBuilder::credential)
}

/// Finds the directory to mount.
async fn find_root(client: &Client, source: &Path) -> Result<(Metadata, Option<pando_client::SnapshotPath>), Error> {
    client.with_deadline(ROOT_LIMIT).find_with_place(source).await
}

/// Repeats an attempt for the time `wait`, while servers are away.
async fn repeat_while_away<T, F: Future<Output = Result<T, Error>>>(
    wait: Duration,
    attempt: impl Fn() -> F,
) -> Result<T, Error> {
    let is_away = |error: &Error| matches!(error.reason(), Reason::Unavailable | Reason::Timeout);
    Retry::every(RETRY_DELAY).for_time(wait).run(is_away, attempt).await
}

/// Returns the outcome of a task, or its failure as an error.
pub fn joined<T>(outcome: Result<io::Result<T>, tokio::task::JoinError>) -> io::Result<T> {
    outcome.unwrap_or_else(|error| Err(io::Error::other(error)))
}

fn config(options: &MountOptions, source: &str) -> Config {
    let mut config = Config::default();
    config.acl = if options.allow_other { SessionACL::All } else { SessionACL::Owner };
    config.mount_options = kernel_options(options, options.shown_source.as_deref().unwrap_or(source), SUBTYPE);
    config
}

/// Returns the options for mount(2).
pub fn kernel_options(options: &MountOptions, source: &str, subtype: &str) -> Vec<MountOption> {
    // fuser passes `MountOption::Subtype` only to fusermount3, and not to mount(2).
    let mut list = vec![MountOption::FSName(source.to_owned()), MountOption::CUSTOM(format!("subtype={subtype}"))];
    // The kernel checks permissions itself, because it walks through cached names without a request (R43).
    list.push(MountOption::DefaultPermissions);
    let is_root = rustix::process::geteuid().is_root();
    let flags = [
        (options.read_only, MountOption::RO),
        (options.no_exec, MountOption::NoExec),
        (is_root, if options.no_suid { MountOption::NoSuid } else { MountOption::Suid }),
        (is_root, if options.no_dev { MountOption::NoDev } else { MountOption::Dev }),
    ];
    list.extend(flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, option)| option));
    list
}

fn check_mount_point(path: &Path) -> Result<(), MountError> {
    let is_mount_point =
        |found: &std::fs::Metadata| path.join("..").metadata().is_ok_and(|above| above.dev() != found.dev());
    // The kernel may answer a stat from its cache after the program of a mount has ended, but not a statfs.
    match rustix::fs::statfs(path).map_err(io::Error::from).and_then(|space| Ok((space.f_type, path.metadata()?))) {
        Ok((FUSE_SUPER_MAGIC, found)) if is_mount_point(&found) => Err(MountError::InUse(path.to_owned())),
        Ok((_, found)) if found.is_dir() => Ok(()),
        Ok(_) => Err(MountError::BadMountPoint(path.to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(MountError::NoMountPoint(path.to_owned())),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotConnected | io::ErrorKind::ConnectionAborted) => {
            Err(MountError::Abandoned(path.to_owned()))
        }
        Err(error) => Err(MountError::Io(path.to_owned(), error)),
    }
}

/// Explains why the kernel or fusermount3 has refused a mount on a path.
pub fn mount_error(path: &Path, error: io::Error) -> MountError {
    if !Path::new("/dev/fuse").exists() {
        return MountError::NoFuse;
    }
    match error.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound => MountError::NotPermitted(path.to_owned()),
        _ => MountError::Io(path.to_owned(), error),
    }
}

/// Returns the time in which each request has to be answered. `limit` is the content of one of
/// [`REQUEST_TIMEOUT_FILES`].
fn request_deadline(limit: Option<&str>) -> Duration {
    match limit.and_then(|text| text.trim().parse().ok()) {
        None | Some(0) => UNLIMITED,
        Some(seconds) => {
            let limit = Duration::from_secs(seconds);
            limit.saturating_sub(REQUEST_TIMEOUT_MARGIN).max(limit / 2)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_ends_before_the_kernel_ends_the_mount() {
        assert_eq!(request_deadline(None), UNLIMITED);
        assert_eq!(request_deadline(Some("0\n")), UNLIMITED);
        assert_eq!(request_deadline(Some("120\n")), Duration::from_secs(105));
        assert_eq!(request_deadline(Some("20")), Duration::from_secs(10));
    }
}
