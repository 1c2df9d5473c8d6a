//! [`End`]: the source or the target of a mirror, and its snapshots.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use pando_client::Client;
use pando_client::internal::{Node, uid_of};
use pando_cluster_map::mirrors::{EndId, Mark, MarkKind, MirrorStatus, Role, millis_of};
use pando_proto::mds::change_snapshot_request::Change;
use pando_proto::mds::{CreateSnapshot, SnapshotInfo};
use pando_proto::snapshots::{DIRECTORY, name_of};
use pando_proto::{Errno, Error, Ino, Reason, shown};
use pando_rpc::{Clock as _, Retry, SystemClock};

use crate::entry::Entry;
use crate::error::{MirrorError, Refusal, Result};
use crate::request::{call, request, wrong_answer};

/// A busy cluster may be too slow for a snapshot.
const BUSY_RETRY: Retry = Retry::every(Duration::from_millis(500)).for_attempts(3);

/// See the [module](self).
#[derive(Clone, Debug)]
pub struct End {
    pub(crate) dir: Node,
    path: PathBuf,
    /// The interval of the mirror. The snapshots tell it to their cluster.
    pub(crate) interval: Option<Duration>,
}

/// The named snapshots of a directory, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshots {
    pub all: Vec<SnapshotInfo>,
    /// The time of the list in nanoseconds, by the clock of the cluster if its rank tells that.
    pub now: i64,
}

impl Snapshots {
    pub async fn of(dir: &Node) -> pando_client::Result<Self> {
        let list = call!(dir, ListSnapshots, ListSnapshotsRequest {})?;
        Ok(Self { all: list.snapshots, now: if list.now == 0 { SystemClock.wall_nanos() } else { list.now } })
    }

    pub fn now_millis(&self) -> u64 {
        millis_of(self.now)
    }

    pub fn marks(&self) -> impl Iterator<Item = Mark> {
        self.all.iter().filter_map(|snapshot| Mark::parse(&snapshot.name))
    }

    pub fn find(&self, mark: Mark) -> Option<&SnapshotInfo> {
        let name = mark.to_string();
        self.all.iter().find(|snapshot| snapshot.name == name)
    }

    pub fn has(&self, mark: Mark, kind: MarkKind) -> bool {
        self.find(mark.with_kind(kind)).is_some()
    }

    /// Returns true if a mirror writes the directory.
    pub fn is_target(&self, own: EndId) -> bool {
        self.last_received(own).is_some_and(|status| status.role != Role::Promoted)
    }

    /// Returns the mirror that has written to the directory last, unless it runs in the other direction now.
    pub fn last_received(&self, own: EndId) -> Option<MirrorStatus> {
        let all = MirrorStatus::all(own, &self.all);
        let last = self.marks().filter(|mark| mark.id.target == own).last()?;
        all.into_iter().find(|status| status.newest.id == last.id)
    }
}

impl End {
    /// Finds a directory. Errors show `cluster` before its paths.
    ///
    /// # Errors
    /// The directory is missing, or no mirror can use it.
    pub async fn open(client: &Client, cluster: &str, path: &Path) -> Result<Self> {
        let label = [cluster.as_bytes(), path.as_os_str().as_bytes()].concat();
        if uid_of(client) != 0 {
            return Err(Refusal::NotRoot(shown(&label)).into());
        }
        let dir = client.open_dir(path).await.map_err(|error| Error::from(error).at(&label[..]))?;
        let dir = Node::from(dir).shown_as(&label);
        if Ino(dir.ino()).is_in_snapshot() {
            return Err(Refusal::InSnapshot(shown(&label)).into());
        }
        Ok(Self { dir, path: path.to_owned(), interval: None })
    }

    /// Finds the directory again, so that requests go straight to its subtree. Fails if its path leads elsewhere now.
    pub(crate) async fn refresh(&mut self) -> Result<()> {
        let label = self.dir.shown_path();
        let found = self.dir.client().open_dir(&self.path).await.map_err(|error| Error::from(error).at(label))?;
        if found.ino() != self.dir.ino() {
            return Err(Error::explained(Errno::ESTALE, "is another directory now".to_owned()).at(label).into());
        }
        self.dir = Node::from(found).shown_as(label);
        Ok(())
    }

    pub(crate) fn id(&self) -> EndId {
        self.dir.client().map().end_id(Ino(self.dir.ino()))
    }

    pub(crate) async fn snapshots(&self) -> Result<Snapshots> {
        Ok(Snapshots::of(&self.dir).await?)
    }

    /// Makes a snapshot that lasts, and returns its number.
    pub(crate) async fn keep(&self, name: impl ToString) -> Result<u32> {
        self.create(CreateSnapshot { name: name.to_string(), ..CreateSnapshot::default() }).await
    }

    /// Makes a snapshot that ends with the session, and returns its number.
    pub(crate) async fn hold(&self, name: &str) -> Result<u32> {
        self.create(CreateSnapshot { name: name.to_owned(), is_temporary: true, ..CreateSnapshot::default() }).await
    }

    async fn create(&self, create: CreateSnapshot) -> Result<u32> {
        let create = &CreateSnapshot { mirror_interval_seconds: self.interval.map_or(0, |it| it.as_secs()), ..create };
        let dir = &self.dir.with_flags(|caller| caller.uses_reserve = true);
        let attempt = || async move {
            request!(dir, ChangeSnapshot, ChangeSnapshotRequest { change: Some(Change::Create(create.clone())) })
        };
        let answer = BUSY_RETRY.run(|error: &MirrorError| error.reason() == Some(Reason::InUse), attempt).await?;
        Ok(answer.created.ok_or_else(wrong_answer)?.number)
    }

    pub(crate) async fn remove(&self, number: u32) -> Result<()> {
        let change = Some(Change::Remove(name_of(number)));
        request!(&self.dir, ChangeSnapshot, ChangeSnapshotRequest { change }).map(drop)
    }

    /// Removes the snapshots of some marks, unless they are locked.
    pub(crate) async fn remove_marks(&self, all: &Snapshots, is_due: impl Fn(Mark) -> bool) -> Result<()> {
        let mut due = Vec::from_iter(all.marks().filter(|mark| is_due(*mark)));
        // An unfinished state goes before the mark that says so, and keeps that mark while it is locked.
        due.sort_by_key(|mark| mark.kind != MarkKind::State);
        for mark in due {
            let state = mark.with_kind(MarkKind::State);
            let is_needed =
                mark.kind == MarkKind::Unfinished && is_due(state) && all.find(state).is_some_and(|it| it.is_locked);
            if let Some(snapshot) = all.find(mark).filter(|snapshot| !snapshot.is_locked && !is_needed) {
                self.remove(snapshot.number).await?;
            }
        }
        Ok(())
    }

    /// Returns the top directory of a snapshot. Errors show the paths of the living tree.
    pub(crate) async fn top(&self, number: u32) -> Result<Rc<Entry>> {
        let top = self.dir.below(format!("{DIRECTORY}/{}", name_of(number)).as_bytes()).found_again().await?;
        Entry::of(&top.shown_as(self.dir.shown_path())).await
    }

    /// Returns the top directory of a state, if there is one.
    pub(crate) async fn top_of(&self, all: &Snapshots, state: Option<Mark>) -> Result<Option<Rc<Entry>>> {
        match state.and_then(|state| all.find(state)) {
            Some(snapshot) => self.top(snapshot.number).await.map(Some),
            None => Ok(None),
        }
    }
}
