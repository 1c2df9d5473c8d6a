//! The list of clones, and their ends (R128).

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pando_proto::Errno;
use pando_proto::mds::change_clone_request::Change;
use pando_proto::mds::{self, ChangeCloneRequest, ListClonesRequest};
use pando_rpc::ParallelWalk;

use crate::client::{call, request};
use crate::path::check;
use crate::types::from_nanos;
use crate::{Client, Dir, Error, FileKind, ReadDirOptions, Result};

/// Directories of one clone that are listed at the same time.
const PARALLEL_DIRS: usize = 16;

/// The time for which a clone stays. It counts in whole seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CloneLifetime {
    /// So long from now on.
    For(Duration),
    /// So long after the end of this session. A session also ends if its program is killed.
    AfterSession(Duration),
    /// So long after the last job that has used the clone as its base.
    Unused(Duration),
}

impl CloneLifetime {
    pub(super) fn to_proto(self) -> mds::CloneLifetime {
        let (Self::For(time) | Self::AfterSession(time) | Self::Unused(time)) = self;
        let seconds = time.as_secs().saturating_add((time.subsec_nanos() > 0).into());
        mds::CloneLifetime {
            seconds,
            follows_session: matches!(self, Self::AfterSession(_)),
            is_renewable: matches!(self, Self::Unused(_)),
            gives_way: false,
        }
    }
}

/// The end of a clone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CloneEnd {
    /// The clone stays until somebody removes it.
    Never,
    /// The cluster removes the clone at this time, or has begun to.
    At(SystemTime),
    /// The cluster removes the clone some time after the end of a session.
    AfterSession {
        /// The id of the session.
        session: u64,
        /// The time.
        delay: Duration,
    },
}

impl CloneEnd {
    fn from_proto(end: Option<mds::CloneEnd>) -> Self {
        match end {
            None => Self::Never,
            Some(end) if end.holder == 0 => Self::At(from_nanos(end.at)),
            Some(end) => Self::AfterSession { session: end.holder, delay: Duration::from_secs(end.seconds) },
        }
    }
}

/// One clone of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CloneInfo {
    /// The present path.
    pub path: PathBuf,
    /// The path of the source, as its maker has named it. A client of release 0.4 names none.
    pub source: Option<PathBuf>,
    /// The moment at which the clone was made.
    pub created: SystemTime,
    /// The user of the credential that has made it. `None` for an administrator, and in an open cluster.
    pub creator: Option<String>,
    /// The owner of the top directory.
    pub uid: u32,
    /// The end.
    pub end: CloneEnd,
}

impl CloneInfo {
    fn from_proto(info: mds::CloneInfo) -> Self {
        let path_of = |bytes: &[u8]| Path::new("/").join(OsStr::from_bytes(bytes));
        let state = info.state.unwrap_or_default();
        Self {
            path: path_of(&info.path),
            source: (!state.source.is_empty()).then(|| path_of(&state.source)),
            created: from_nanos(state.created),
            creator: Some(state.creator).filter(|name| !name.is_empty()),
            uid: info.uid,
            end: CloneEnd::from_proto(state.end),
        }
    }
}

impl Client {
    /// Returns the clones in and below a directory, sorted by path. A user other than root gets only its own. The list
    /// lacks the clones that ranks of release 0.4 have made.
    ///
    /// Errors: ENOENT, ENOTDIR, EACCES.
    pub async fn clones(&self, dir: impl AsRef<Path>) -> Result<Vec<CloneInfo>> {
        let dir = &check(dir.as_ref())?;
        let mut clones = Vec::new();
        let mut after = 0;
        loop {
            let request = request!(self, dir, ListClonesRequest { after, ..Default::default() });
            let page = call!(self, dir, ListClones, request)?;
            clones.extend(page.clones.into_iter().map(CloneInfo::from_proto));
            after = page.next;
            if after == 0 {
                clones.sort_by(|one, other| one.path.cmp(&other.path));
                return Ok(clones);
            }
        }
    }

    /// Lets the cluster remove a clone after a time, or with `None` lets it stay. A rename of the clone also lets it stay.
    ///
    /// The cluster removes the entries as the user of this call. It leaves a directory with a quota, a trash, snapshots or
    /// a right.
    ///
    /// Errors: EINVAL if the path is not the top of a clone; EPERM for others than its owner; ESTALE if its removal has
    /// begun.
    pub async fn set_clone_lifetime(
        &self,
        clone: impl AsRef<Path>,
        lifetime: Option<CloneLifetime>,
    ) -> Result<CloneEnd> {
        let change = lifetime.map_or(Change::Lasts(true), |lifetime| Change::Lifetime(lifetime.to_proto()));
        self.change_clone(clone.as_ref(), change).await
    }

    /// Lets a clone whose end follows this session end after `delay` instead. Any other end stays. A success shows that the
    /// cluster has removed nothing of the clone so far.
    ///
    /// Errors: as [`set_clone_lifetime`](Self::set_clone_lifetime).
    pub async fn release_clone(&self, clone: impl AsRef<Path>, delay: Duration) -> Result<CloneEnd> {
        self.change_clone(clone.as_ref(), Change::Release(CloneLifetime::For(delay).to_proto().seconds)).await
    }

    /// Returns the sizes of the files in a clone that share no content. Without a counted [`usage`](Self::usage), the call
    /// lists the directories that the clone has copied. It skips those that the user may not read.
    ///
    /// Errors: ENOENT, ENOTDIR, EACCES.
    pub async fn own_bytes(&self, clone: impl AsRef<Path>) -> Result<u64> {
        let clone = clone.as_ref();
        if let Some(usage) = self.usage(clone).await?.filter(|usage| usage.is_complete) {
            return Ok(usage.bytes);
        }
        let top = self.open_dir(clone).await?;
        let tops = Vec::from_iter((!top.was_unfilled_clone()).then_some(top));
        let is_out_of_reach = |error: &Error| matches!(error.errno(), Errno::EACCES | Errno::ENOENT | Errno::ESTALE);
        let mut bytes = 0u64;
        let mut walk = ParallelWalk::new(PARALLEL_DIRS, tops, own_entries);
        while let Some(found) = walk.next().await {
            let (own_bytes, subdirs) = match found {
                Err(error) if is_out_of_reach(&error) && !self.is_ended() => continue,
                found => found?,
            };
            bytes = bytes.saturating_add(own_bytes);
            walk.add(subdirs);
        }
        Ok(bytes)
    }

    /// Changes the end of the clone whose top is `clone`.
    async fn change_clone(&self, clone: &Path, change: Change) -> Result<CloneEnd> {
        let clone = &check(clone)?;
        let request = request!(self, clone, ChangeCloneRequest { change: Some(change) });
        Ok(CloneEnd::from_proto(call!(self, clone, ChangeClone, request)?.end))
    }
}

/// Returns the bytes of the files in a directory that share nothing, and the subdirectories that may have more.
async fn own_entries(dir: Dir) -> Result<(u64, Vec<Dir>)> {
    let mut listing = dir.read_dir_with(ReadDirOptions { metadata: true, ..Default::default() }).await?;
    let mut bytes = 0u64;
    let mut subdirs = Vec::new();
    while let Some(entry) = listing.next_entry().await? {
        match (entry.kind(), entry.metadata().map(|found| found.as_proto())) {
            (FileKind::File, Some(attr)) if !attr.is_shared => bytes = bytes.saturating_add(attr.size),
            (FileKind::Directory, attr) if attr.is_none_or(|attr| !attr.is_unfilled) => {
                subdirs.push(dir.child(entry.name(), entry.ino()));
            }
            _ => {}
        }
    }
    Ok((bytes, subdirs))
}
