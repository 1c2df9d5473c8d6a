//! Calls on snapshots and clones (R104 to R107).
//!
//! | file | contents |
//! |---|---|
//! | `mod` | the snapshots and the schedule of a directory |
//! | `clone` | clones |
//! | `clone_list` | the list of clones, and their ends |
//! | `diff` | the differences between two trees |
//! | `index` | the index of a snapshot |
//! | `links` | the hard links of a clone |
//! | `locks` | the locks of an administrator |
//! | `replace` | rollbacks and promotions |
//! | `versions` | the snapshots that have a path |
//! | `path` | reads in a snapshot, name by name, as a mount needs them |
//! | `by_number` | the place of an inode in a snapshot, for a file handle |

mod by_number;
mod clone;
mod clone_list;
mod diff;
mod harm;
mod index;
mod links;
mod locks;
mod path;
mod replace;
mod summary;
mod versions;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_proto::mds::change_snapshot_request::Change;
use pando_proto::mds::{self, ChangeSnapshotRequest, CreateSnapshot, ListSnapshotsRequest};
use pando_proto::snapshots::{DIRECTORY, JOB_PREFIX, name_of};
use pando_proto::{Errno, SubtreeId};

pub use self::clone::{CloneOptions, giving_way, guarding_links};
pub use self::clone_list::{CloneEnd, CloneInfo, CloneLifetime};
pub use self::diff::{Difference, DifferenceKind};
pub use self::path::SnapshotPath;
pub use self::replace::{Promoted, promote_guarded};
pub use self::versions::{SnapshotVersion, SnapshotVersions};
use crate::client::{call, request};
use crate::path::{Base, Checked, check};
use crate::types::from_nanos;
use crate::{Client, Error, Result};

/// Subtrees that are asked for their snapshots at the same time.
const PARALLEL_LISTS: usize = 16;

/// The state of a directory tree at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Snapshot {
    /// The name below `.snapshots`.
    pub name: String,
    /// No other snapshot of the cluster ever has this number.
    pub number: u32,
    /// The moment.
    pub created: SystemTime,
    /// The time at which the cluster removes the snapshot.
    pub expires: Option<SystemTime>,
    /// The snapshot ends with the session that has made it.
    pub is_temporary: bool,
    /// The number of its files that were changed or removed since. It lags by about a minute.
    pub held_files: u64,
    /// The sizes of these files in the snapshot. Its removal frees at most so much.
    pub held_bytes: u64,
    /// An administrator has locked the snapshot, or its schedule. So nobody can remove it.
    pub is_locked: bool,
}

impl Snapshot {
    /// Returns the path that leads to this snapshot of `dir`, and never to a later one of the same name.
    pub fn path_in(&self, dir: impl AsRef<Path>) -> PathBuf {
        path_of_snapshot(dir.as_ref(), self.number)
    }

    /// Returns true for a snapshot `run-N` that jobs share, unless it is locked. A user's snapshot of such a name has no
    /// time at which it expires.
    pub(crate) fn is_only_for_jobs(&self) -> bool {
        self.name.starts_with(JOB_PREFIX) && self.expires.is_some() && !self.is_temporary && !self.is_locked
    }
}

fn path_of_snapshot(dir: &Path, number: u32) -> PathBuf {
    dir.join(DIRECTORY).join(name_of(number))
}

impl From<mds::SnapshotInfo> for Snapshot {
    fn from(info: mds::SnapshotInfo) -> Self {
        let holding = info.holding.unwrap_or_default();
        Self {
            name: info.name,
            number: info.number,
            created: from_nanos(info.created),
            expires: (info.expires > 0).then(|| from_nanos(info.expires)),
            is_temporary: info.is_temporary,
            held_files: holding.files,
            held_bytes: holding.bytes,
            is_locked: info.is_locked,
        }
    }
}

/// The rule by which the cluster makes and removes snapshots of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotSchedule {
    /// The time between two snapshots.
    pub every: Duration,
    /// The time after which each one is removed.
    pub keep: Duration,
}

impl SnapshotSchedule {
    /// Returns a schedule. Both times count in whole seconds.
    pub fn new(every: Duration, keep: Duration) -> Self {
        Self { every, keep }
    }
}

/// The snapshots of one directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotList {
    /// The path of the directory. It may contain `...` if the user may not read the directories above.
    pub path: PathBuf,
    /// The snapshots, oldest first.
    pub snapshots: Vec<Snapshot>,
    /// The schedule, if there is one.
    pub schedule: Option<SnapshotSchedule>,
    /// An administrator has locked the schedule. So nobody can change or end it.
    pub is_schedule_locked: bool,
    /// The cause and the cure, if a snapshot of the schedule is overdue.
    pub schedule_failure: Option<String>,
}

impl Client {
    /// Makes a snapshot of a directory with all below it. All calls that read then find it as `DIR/.snapshots/NAME`.
    ///
    /// The snapshot has all changes that any client has completed before. The directory becomes a subtree, and cannot be
    /// removed while it has snapshots.
    ///
    /// ```
    /// # use pando_local_cluster::{LocalCluster, Options};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let options = Options { osds: 1, replicas: 1, ..Options::default() };
    /// # let cluster = LocalCluster::start(options.memory()).await?;
    /// # let client = pando_client::Client::connect(&cluster.mon_addresses()).await?;
    /// client.create_dir("/base").await?;
    /// client.write("/base/file", "first").await?;
    /// client.create_snapshot("/base", "v1").await?;
    /// client.write("/base/file", "second").await?;
    /// assert_eq!(client.read("/base/.snapshots/v1/file").await?, "first");
    ///
    /// client.clone_tree("/base/.snapshots/v1", "/job").await?;
    /// assert_eq!(client.read("/job/file").await?, "first");
    /// # cluster.shutdown().await;
    /// # Ok(()) }
    /// ```
    ///
    /// Errors: EPERM for others than the owner of the directory; EEXIST; EINVAL for an impossible name; ENOSPC; EBUSY if
    /// a rank or an OSD is away; EMLINK if there are too many snapshots.
    pub async fn create_snapshot(&self, dir: impl AsRef<Path>, name: &str) -> Result<Snapshot> {
        self.take_snapshot(&check(dir.as_ref())?, CreateSnapshot { name: name.to_owned(), ..Default::default() }).await
    }

    /// Makes a snapshot that ends with this session, also if the program is killed. With an empty name, it is not listed.
    ///
    /// Errors: as [`create_snapshot`](Self::create_snapshot).
    pub async fn create_temporary_snapshot(&self, dir: impl AsRef<Path>, name: &str) -> Result<Snapshot> {
        let create = CreateSnapshot { name: name.to_owned(), is_temporary: true, ..Default::default() };
        self.take_snapshot(&check(dir.as_ref())?, create).await
    }

    /// Returns a snapshot with the present state of a directory, as the source of clones. All callers get the same one while
    /// the tree does not change, and so share its index.
    ///
    /// The cluster removes the snapshot after a week, or 10 s after this call has made the next one.
    ///
    /// Errors: as [`create_snapshot`](Self::create_snapshot).
    pub async fn present_snapshot(&self, dir: impl AsRef<Path>) -> Result<Snapshot> {
        let dir = check(dir.as_ref())?;
        let found = self.change_snapshot(&dir, Change::Present(mds::PresentSnapshot {})).await?;
        found.map(Snapshot::from).ok_or_else(|| Error::protocol("no snapshot"))
    }

    /// Removes the snapshots that jobs share, if a directory has no others and no schedule. Returns true if it had any.
    pub(crate) async fn remove_snapshots_of_jobs(&self, dir: &Checked) -> Result<bool> {
        let SnapshotList { snapshots, schedule, .. } = self.snapshots_at(dir, PathBuf::new()).await?;
        if snapshots.is_empty() || schedule.is_some() || !snapshots.iter().all(Snapshot::is_only_for_jobs) {
            return Ok(false);
        }
        for snapshot in snapshots {
            match self.change_snapshot(dir, Change::Remove(name_of(snapshot.number))).await {
                // The snapshot has expired meanwhile.
                Err(error) if error.errno() == Errno::ESTALE && !self.is_ended() => {}
                outcome => drop(outcome?),
            }
        }
        Ok(true)
    }

    async fn take_snapshot(&self, dir: &Checked, create: CreateSnapshot) -> Result<Snapshot> {
        let created = self.change_snapshot(dir, Change::Create(create)).await?;
        created.map(Snapshot::from).ok_or_else(|| Error::protocol("no snapshot"))
    }

    async fn change_snapshot(&self, dir: &Checked, change: Change) -> Result<Option<mds::SnapshotInfo>> {
        let request = request!(self, dir, ChangeSnapshotRequest { change: Some(change), is_forced: false });
        Ok(call!(self, dir, ChangeSnapshot, request)?.created)
    }

    /// Removes a snapshot by its name, or by `@` and its number. Its clones stay whole. The space becomes free in the
    /// background.
    ///
    /// Errors: EPERM for others than the owner of the directory, and for a locked snapshot; ENOENT for an unknown name;
    /// EBUSY for the last state of a mirror's target.
    pub async fn remove_snapshot(&self, dir: impl AsRef<Path>, name: &str) -> Result<()> {
        self.change_snapshot(&check(dir.as_ref())?, Change::Remove(name.to_owned())).await.map(drop)
    }

    /// Sets the schedule of a directory, or with `None` ends it. Present snapshots keep their times.
    ///
    /// Errors: EPERM for others than the owner of the directory, and for a locked schedule; EINVAL if the schedule would
    /// keep too many snapshots.
    pub async fn schedule_snapshots(&self, dir: impl AsRef<Path>, schedule: Option<SnapshotSchedule>) -> Result<()> {
        let wanted = schedule
            .map(|it| mds::SnapshotSchedule { every_seconds: it.every.as_secs(), keep_seconds: it.keep.as_secs() });
        if wanted.is_some_and(|wanted| wanted.every_seconds == 0) {
            return Err(Error::with_message(Errno::EINVAL, "a schedule needs at least 1 s between two snapshots"));
        }
        self.change_snapshot(&check(dir.as_ref())?, Change::Schedule(wanted.unwrap_or_default())).await.map(drop)
    }

    /// Returns the snapshots and the schedule of a directory.
    ///
    /// Errors: ENOENT, ENOTDIR, EACCES.
    pub async fn snapshots(&self, dir: impl AsRef<Path>) -> Result<SnapshotList> {
        self.snapshots_at(&check(dir.as_ref())?, dir.as_ref().to_owned()).await
    }

    async fn snapshots_at(&self, dir: &Checked, path: PathBuf) -> Result<SnapshotList> {
        let found = call!(self, dir, ListSnapshots, request!(self, dir, ListSnapshotsRequest {}))?;
        let schedule = found.schedule.map(|it| {
            SnapshotSchedule::new(Duration::from_secs(it.every_seconds), Duration::from_secs(it.keep_seconds))
        });
        Ok(SnapshotList {
            path,
            snapshots: found.snapshots.into_iter().map(Snapshot::from).collect(),
            schedule,
            is_schedule_locked: found.is_schedule_locked,
            schedule_failure: Some(found.schedule_failure).filter(|cause| !cause.is_empty()),
        })
    }

    /// Returns all directories with snapshots or a schedule that the user may read, sorted by path.
    ///
    /// Errors: the cluster cannot be reached.
    pub async fn all_snapshots(&self) -> Result<Vec<SnapshotList>> {
        let map = self.map();
        let of_subtree = async |(subtree, ino): (SubtreeId, u64)| {
            let root = Checked::default().relative_to(Base { ino, subtree });
            let list = match self.snapshots_at(&root, OsString::from_vec(map.path_of(subtree)).into()).await {
                Err(error) if matches!(error.errno(), Errno::EACCES | Errno::ESTALE) && !self.is_ended() => {
                    return Ok(None);
                }
                list => list?,
            };
            if list.snapshots.is_empty() && list.schedule.is_none() {
                return Ok(None);
            }
            Ok::<_, Error>(Some(SnapshotList {
                path: self.path_of_subtree(subtree).await.unwrap_or(list.path),
                ..list
            }))
        };
        let lists: Vec<_> = map.subtrees.iter().map(|(id, subtree)| of_subtree((*id, subtree.root.0))).collect();
        let lists: Vec<_> = stream::iter(lists).buffered(PARALLEL_LISTS).try_collect().await?;
        let mut lists: Vec<SnapshotList> = lists.into_iter().flatten().collect();
        lists.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(lists)
    }
}
