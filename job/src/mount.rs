//! [`JobMount`]: the file system of one job. It reads a snapshot, and keeps all changes on this machine (R160).
//!
//! [`pando_job_tree`] decides. This shell has the requests of the kernel, those to the cluster, and the local disk.
//!
//! | file | contents |
//! |---|---|
//! | `names` | the requests for all names of the base |
//! | `filesystem`, `attributes` | the requests of the kernel, and attributes in its form |
//! | `contents` | the reads of the base's files |
//! | `prefetch_files` | the choice, the reading and the storing of prefetch files |
//! | `spill` | the local files for written bytes and for chunks |
//! | `upload` | the steps that give a clone the changes |

mod attributes;
mod contents;
mod filesystem;
mod names;
mod prefetch_files;
mod spill;
mod upload;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fuser::{Config, MountOption, Session, SessionACL};
use pando_client::internal::Node;
use pando_client::{Client, ClientBuilder};
use pando_disk_cache::{ContentStore as _, DiskCache};
use pando_fuse::shared::{JOB_SUBTYPE, Spinner, joined, kernel_options, mount_error, open_disk_cache};
use pando_fuse::{MountError, MountOptions, MountPoint};
use pando_job_tree::{Blocks, ChunkRoom, Loader, Tree};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use self::contents::BaseContents;
use self::filesystem::{JobFilesystem, Kernel};
pub use self::prefetch_files::PrefetchChoice;
use self::prefetch_files::PrefetchFiles;
use self::spill::SpillFile;
pub use self::upload::Stored;
pub use pando_job_tree::Owner;

/// The parts of the option `cache_bytes` for the names; for written bytes, and again for guesses; and for chunks that the
/// job has read or will read.
const NAMES_DIVISOR: u64 = 2;
const DATA_DIVISOR: u64 = 8;
const CHUNKS_DIVISOR: u64 = 4;
/// The part of the local disk's free room for further chunks. The job's own files need the rest.
const DISK_DIVISOR: u64 = 4;
/// The job can create an inode for so many bytes of the option. One with a few bytes takes about that memory.
const NEW_NODE_BYTES: u64 = 1 << 10;

/// The users who can enter a job's tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// All users for whom the permissions allow it. That is for a mount in the job's own namespace, or in a private directory.
    All,
    /// The user who mounts.
    Owner,
    /// That user, and root. The mount checks each path through the top directory, which costs a request.
    OwnerAndRoot,
}

/// The tree that a job starts from.
#[derive(Clone, Debug)]
pub struct JobSource {
    /// The user who reads the snapshot. Its deadline is the longest outage that the job survives.
    pub reader: Client,
    /// A directory in a snapshot.
    pub path: PathBuf,
    /// Set if the job takes the tree over, as a clone can. All files then show this local owner.
    pub only_owner: Option<Owner>,
    /// The prefetch files.
    pub prefetch: PrefetchChoice,
    /// The longest wait for a prefetch file, without which the job works too.
    pub prefetch_deadline: Duration,
}

/// The work of a job's mount so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobCounts {
    /// The entries of the base.
    pub entries: u64,
    /// The bytes that programs have waited for, and the reads for these.
    pub fetched_bytes: u64,
    /// See `fetched_bytes`.
    pub fetches: u64,
    /// The bytes that programs have read from the prefetch file.
    pub reused_bytes: u64,
    /// The requests of the kernel.
    pub requests: u64,
}

/// The disk cache of a job, if its options name one.
pub struct JobDiskCache(Option<Arc<DiskCache>>);

impl JobDiskCache {
    /// Opens the cache for a job whose tree is not mounted on `at` yet.
    ///
    /// # Errors
    /// The directory is refused.
    pub async fn open(options: &MountOptions, at: &Path) -> Result<Self, MountError> {
        open_disk_cache(options, Some(at)).await.map(Self).map_err(MountError::DiskCache)
    }

    /// Gives a session the cache, and the threads of the options.
    pub fn attach(&self, builder: ClientBuilder, options: &MountOptions) -> ClientBuilder {
        let builder = builder.data_threads(options.data_threads());
        self.0.iter().fold(builder, |builder, disk| builder.content_store(Arc::clone(disk) as _))
    }

    /// Waits for the writes to the cache. Returns the bytes that have come from it.
    pub async fn finish(&self) -> Option<u64> {
        let disk = self.0.as_ref()?;
        disk.flush().await;
        Some(disk.counters().hit_bytes.load(Relaxed))
    }
}

/// The tree, with what the shell notes about its use.
struct TreeState {
    tree: Tree,
    requests: u64,
    /// All changes fail, because the tree is being stored.
    is_frozen: bool,
    /// A page that a program has changed through a mapping could not be written.
    lost_write: Option<pando_proto::Errno>,
    /// A write has found the local disk full.
    has_lacked_disk: bool,
}

/// A job's tree that is ready to be mounted.
pub struct LoadedJob {
    state: Arc<Mutex<TreeState>>,
    /// Both are missing in a tree that has begun empty.
    contents: Option<Arc<BaseContents>>,
    files: Option<PrefetchFiles>,
    spill: Arc<std::fs::File>,
    entries: u64,
}

impl LoadedJob {
    /// Fetches all names of the base, and begins to fetch its prefetch file.
    ///
    /// # Errors
    /// The cluster refuses, the names exceed the memory, or the local disk takes no file.
    pub async fn load(source: JobSource, options: &MountOptions) -> Result<Self, MountError> {
        let memory = options.cache.bytes;
        let (mut loader, spill) = Self::loader(source.only_owner, options)?;
        let top = Node::at(&source.reader, &source.path)?.with_flags(|caller| caller.overrides_own_modes = true);
        let (_, place) = source.reader.find_with_place(&source.path).await?;
        let place = place.ok_or_else(|| MountError::NotADirectory(source.path.clone()))?;
        let chunk_file = SpillFile::create(options.cache_dir.as_deref())?.within_share(DISK_DIVISOR);
        let room = ChunkRoom::new(memory / CHUNKS_DIVISOR, Box::new(chunk_file));
        let contents = Arc::new(BaseContents::new(top.client().clone(), place, room, memory, memory / DATA_DIVISOR));
        let files = PrefetchFiles::new(source.reader.with_deadline(source.prefetch_deadline), source.prefetch);
        pando_rpc::spawn(files.clone().read_into(Arc::clone(&contents)));

        names::load(&top, &mut loader, source.only_owner.is_some(), memory / NAMES_DIVISOR).await?;
        Ok(Self { contents: Some(contents), files: Some(files), ..Self::of(loader, spill, options) })
    }

    /// Returns an empty tree of this user. With `is_only_owner`, it is as in [`JobSource::only_owner`].
    ///
    /// # Errors
    /// The local disk takes no file.
    pub fn empty(owner: Owner, is_only_owner: bool, options: &MountOptions) -> Result<Self, MountError> {
        let (mut loader, spill) = Self::loader(is_only_owner.then_some(owner), options)?;
        loader.add_empty_top(owner, attributes::now());
        Ok(Self::of(loader, spill, options))
    }

    /// Begins a tree, and returns the file for the written bytes that exceed its memory.
    fn loader(only_owner: Option<Owner>, options: &MountOptions) -> Result<(Loader, Arc<std::fs::File>), MountError> {
        let spill = SpillFile::create(options.cache_dir.as_deref())?;
        let file = spill.file();
        let blocks = Blocks::new(Box::new(spill), (options.cache.bytes / DATA_DIVISOR) as usize);
        let seed = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), std::process::id());
        Ok((Loader::new(blocks, only_owner, seed), file))
    }

    fn of(loader: Loader, spill: Arc<std::fs::File>, options: &MountOptions) -> Self {
        let tree = loader.finish((options.cache.bytes / NEW_NODE_BYTES) as usize);
        let entries = tree.node_count() as u64 - 1;
        let state = Arc::new(Mutex::new(TreeState {
            tree,
            requests: 0,
            is_frozen: false,
            lost_write: None,
            has_lacked_disk: false,
        }));
        Self { state, contents: None, files: None, spill, entries }
    }

    /// Mounts the tree on an absolute path. The table of mounts shows `shown_source`.
    ///
    /// # Errors
    /// The operating system refuses it.
    pub async fn mount(
        self: &Arc<Self>,
        at: &Path,
        shown_source: &str,
        audience: Audience,
        options: &MountOptions,
    ) -> Result<JobMount, MountError> {
        let mut config = Config::default();
        config.acl = if audience == Audience::Owner { SessionACL::Owner } else { SessionACL::All };
        config.mount_options = kernel_options(options, shown_source, JOB_SUBTYPE);
        config.mount_options.push(MountOption::NoAtime);
        let kernel = Arc::new(OnceLock::new());
        let admitted_user = (audience == Audience::OwnerAndRoot).then(|| rustix::process::geteuid().as_raw());
        let filesystem = JobFilesystem::new(Arc::clone(self), Arc::clone(&kernel), admitted_user);
        let place = at.to_owned();
        let mounting = move || Ok((Session::new(filesystem, &place, &config)?, MountPoint::new(place)));
        let mounted = joined(tokio::task::spawn_blocking(mounting).await);
        let (session, point) = mounted.map_err(|error| mount_error(at, error))?;
        kernel.get_or_init(|| Kernel { notifier: session.notifier(), spinner: Spinner::of(&session, options) });
        let served = tokio::task::spawn_blocking(move || session.run());
        Ok(JobMount { job: Arc::clone(self), point, served: Some(served) })
    }

    /// Returns a number that each change of the tree raises.
    pub fn change_count(&self) -> u64 {
        self.state.lock().tree.change_count()
    }

    /// Returns the work so far.
    pub fn counts(&self) -> JobCounts {
        let counts = JobCounts { entries: self.entries, requests: self.state.lock().requests, ..JobCounts::default() };
        self.contents.as_ref().map_or(counts, |contents| JobCounts {
            fetched_bytes: contents.fetched_bytes.load(Relaxed),
            fetches: contents.fetches.load(Relaxed),
            reused_bytes: contents.prefetched.lock().reused_bytes(),
            ..counts
        })
    }

    /// Returns the error after which the job cannot read its base any more.
    pub fn failure(&self) -> Option<pando_client::Error> {
        self.contents.as_ref()?.failure.borrow().clone()
    }

    /// Waits for that error.
    pub async fn await_failure(&self) -> pando_client::Error {
        let Some(contents) = &self.contents else { return std::future::pending().await };
        let mut failure = contents.failure.subscribe();
        loop {
            if let Some(error) = failure.borrow_and_update().clone() {
                return error;
            }
            let _ = failure.changed().await;
        }
    }

    /// Returns the error of the local disk, if that has lost a write to a mapped file. No program may have noticed it.
    pub fn lost_write(&self) -> Option<pando_proto::Errno> {
        self.state.lock().lost_write
    }

    /// Returns the cause and the cure, if a program has got ENOSPC.
    pub fn lack_of_room(&self) -> Option<&'static str> {
        let state = self.state.lock();
        if state.has_lacked_disk {
            return Some(
                "on the local disk: free space in TMPDIR or in the directory of `cache_dir`, or name another one",
            );
        }
        let text = "at its limit for new files: raise `-o cache_bytes`, of which each KiB allows one";
        state.tree.has_lacked_nodes().then_some(text)
    }

    /// Lets all further changes fail.
    pub fn freeze(&self) {
        self.state.lock().is_frozen = true;
    }

    /// Does so, and returns true, if the [`change_count`](Self::change_count) still has this value.
    pub fn freeze_if_unchanged(&self, change_count: u64) -> bool {
        let mut state = self.state.lock();
        let is_unchanged = state.tree.change_count() == change_count;
        state.is_frozen |= is_unchanged;
        is_unchanged
    }

    /// Gives the changes to a clone of the base. `maker` has made the clone. The outcome has no meaning if
    /// [`change_count`](Self::change_count) rises meanwhile.
    ///
    /// # Errors
    /// The cluster refuses a change, or the local disk fails. The clone then has some of the changes.
    pub async fn store_in(&self, maker: &Client, clone: &Path) -> pando_client::Result<Stored> {
        upload::store(&self.state, maker, clone).await
    }

    /// Returns the entries and the bytes that a quota will count for the changes.
    pub fn changes(&self) -> Stored {
        upload::measure(&self.state.lock().tree)
    }

    /// Frees room under a quota by removing the older prefetch files. Returns their number.
    pub async fn remove_prefetch_files(&self) -> usize {
        let Some(files) = &self.files else { return 0 };
        files.remove_older_half().await
    }

    /// Stores a prefetch file for the next job, if that is of use and allowed. Returns its size. The reads of a job that
    /// has failed or was discarded replace only an outdated file.
    pub async fn store_prefetch_file(&self, has_succeeded: bool) -> u64 {
        let (Some(contents), Some(files)) = (&self.contents, &self.files) else { return 0 };
        let may_replace = has_succeeded || contents.prefetched.lock().is_outdated();
        files.store(&contents.prefetched, may_replace).await
    }
}

/// The mount of a job. Dropping it does not end the mount.
pub struct JobMount {
    /// The tree.
    pub job: Arc<LoadedJob>,
    point: MountPoint,
    served: Option<JoinHandle<io::Result<()>>>,
}

impl JobMount {
    /// Returns the place of the mount.
    pub fn point(&self) -> &MountPoint {
        &self.point
    }

    /// Waits until the kernel has ended the mount.
    pub async fn ended(&mut self) {
        if let Some(served) = &mut self.served {
            let _ = served.await;
        }
        self.served = None;
    }
}
