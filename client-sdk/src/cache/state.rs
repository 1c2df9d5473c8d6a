//! State of a cache, and the checks that a call may use the copy.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lru::LruCache;
use pando_mds_core::api::BatchId;
use pando_mds_core::leases::{LeasedCopy, covering_dir};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::{Acquire, DirectoryLease, InodeRecord, Placement, WantedRecords};
use pando_proto::{Errno, Ino, Rank, SubtreeId};
use tonic::transport::Channel;

use super::recall::CHECK_INTERVAL;
use super::stream::Stream;
use super::write_back::DirtyFile;
use super::{CacheOptions, Coverage};
use crate::session::{ReadHandle, Session};

/// Number of inodes whose subtree the cache remembers.
const MAX_HINTS: NonZeroUsize = NonZeroUsize::new(16 * 1024).unwrap();
/// Number of closed files whose lost changes the cache remembers.
const MAX_CLOSED_LOSSES: NonZeroUsize = NonZeroUsize::new(16 * 1024).unwrap();

/// Reason why a call cannot be answered from the copy now.
pub(super) enum Need {
    /// The call needs a lease or records.
    Lease(Acquire),
    /// The call waits for work that is under way.
    Progress,
    /// The rank has to know that this file is open (R33).
    Handle(SubtreeId, Ino),
    /// The call has to go to the rank.
    Rank,
}

/// A lease on a directory.
#[derive(Clone, Copy)]
pub(super) struct Lease {
    pub subtree: SubtreeId,
    pub grant: DirectoryLease,
    /// The lease is ending, and allows reads until this time at most.
    pub ends_at: Option<Duration>,
    pub used_at: Duration,
    pub changed_at: Duration,
}

/// A file that is open through the cache.
#[derive(Default)]
pub(super) struct OpenInode {
    /// The number of opens.
    pub count: usize,
    /// The handle that keeps the file after its removal, once no lease does that (R33).
    pub handle: Option<Arc<ReadHandle>>,
    /// The number of times that changes were lost, and the last reason (R42).
    pub losses: Option<(u64, Errno)>,
    /// The value of `losses` that a caller has seen. Later opens do not report these losses.
    pub reported_losses: u64,
    /// A lock on the file was lost with a log.
    pub has_lost_locks: bool,
}

impl OpenInode {
    pub fn unreported_loss(&self) -> Option<(u64, Errno)> {
        self.losses.filter(|(count, _)| *count > self.reported_losses)
    }
}

/// State of a cache. All calls and tasks share it under one lock.
pub(super) struct State {
    pub session: Arc<Session>,
    pub options: CacheOptions,
    /// The records that the leases cover.
    pub copy: LeasedCopy,
    /// The leases by directory.
    pub leases: BTreeMap<Ino, Lease>,
    /// The number of running recalls of each directory. Such a directory takes no changes and no grants.
    pub recalls: BTreeMap<Ino, usize>,
    /// The number of times that leases have stopped covering answers.
    pub invalidations: u64,
    /// The streams to the owners of subtrees.
    pub streams: BTreeMap<SubtreeId, Stream>,
    /// The number of the last stream.
    pub last_stream: u64,
    /// The connections that carry the streams, each with the incarnation of its rank.
    pub channels: BTreeMap<Rank, (u64, Channel)>,
    /// The time until which the cache does not ask again for a denied lease, by inode and exclusiveness.
    pub denials: BTreeMap<(Ino, bool), Duration>,
    /// The subtrees in which inodes were seen last.
    pub hints: LruCache<Ino, SubtreeId>,
    /// The number of the last entry of all logs.
    pub last_batch: BatchId,
    /// The open files.
    pub open: BTreeMap<Ino, OpenInode>,
    /// The files with data that are neither in the log nor in objects.
    pub dirty: BTreeMap<Ino, DirtyFile>,
    /// The bytes of these data.
    pub dirty_bytes: usize,
    /// Closed files with lost changes. The next open reports the loss.
    pub closed_losses: LruCache<Ino, Errno>,
    /// The reason of a loss that no sync of the whole cache has reported.
    pub unreported_loss: Option<Errno>,
    /// Changes were lost at some time.
    pub has_had_losses: bool,
    /// The data pool may refuse writes soon, so they are not buffered (R42).
    pub is_space_low: bool,
    /// The cache has given up its leases for good.
    pub is_closed: bool,
}

impl State {
    pub fn new(session: Arc<Session>, options: CacheOptions) -> Self {
        Self {
            copy: LeasedCopy::new(session.client, options.bytes / 2),
            session,
            options,
            leases: BTreeMap::new(),
            recalls: BTreeMap::new(),
            invalidations: 0,
            streams: BTreeMap::new(),
            last_stream: 0,
            channels: BTreeMap::new(),
            denials: BTreeMap::new(),
            hints: LruCache::new(MAX_HINTS),
            last_batch: BatchId(0),
            open: BTreeMap::new(),
            dirty: BTreeMap::new(),
            dirty_bytes: 0,
            closed_losses: LruCache::new(MAX_CLOSED_LOSSES),
            unreported_loss: None,
            has_had_losses: false,
            is_space_low: false,
            is_closed: false,
        }
    }

    /// Frees the records and leases of a session that has ended. Open files may keep the state for a long time.
    pub fn clear(&mut self) {
        self.copy = LeasedCopy::new(self.session.client, 0);
        self.leases.clear();
        self.streams.clear();
        self.channels.clear();
    }

    pub fn now(&self) -> Duration {
        self.session.clock.boottime()
    }

    /// Returns the memory for written data, and again for the leases and their index, in bytes.
    pub fn eighth_of_budget(&self) -> usize {
        usize::try_from(self.options.bytes / 8).unwrap_or(usize::MAX)
    }

    /// Returns the lease that covers an inode of the copy. The lease may have ended by time.
    pub fn lease_of(&self, ino: Ino) -> Option<Lease> {
        self.leases.get(&self.copy.covering_dir(ino)?).copied()
    }

    /// Returns the subtree of the first of these inodes whose subtree is known, or else the root subtree.
    pub fn subtree_of(&mut self, inodes: &[Ino]) -> SubtreeId {
        let mut find =
            |ino: &Ino| self.lease_of(*ino).map(|lease| lease.subtree).or_else(|| self.hints.get(ino).copied());
        let known = inodes.iter().find_map(&mut find);
        known.and_then(|subtree| self.session.map.current().successor(subtree)).unwrap_or(ROOT_SUBTREE)
    }

    /// Checks that the leases on these directories allow a read. The caller has read the copy before (R31).
    pub fn check_read(&mut self, dirs: &[Ino]) -> Result<Option<Coverage>, Need> {
        let (now, mut is_covered) = (self.now(), true);
        for dir in dirs {
            let lease = self.leases.get_mut(dir).ok_or(Need::Rank)?;
            let stream = self.streams.get(&lease.subtree).ok_or(Need::Rank)?;
            if lease.ends_at.is_some_and(|end| now >= end) || lease.grant.exclusive && now >= stream.exclusive_until {
                return Err(Need::Progress);
            }
            if !lease.grant.exclusive && now >= stream.shared_until {
                return Err(Need::Rank);
            }
            lease.used_at = now;
            is_covered &= lease.ends_at.is_none() && now + CHECK_INTERVAL < stream.shared_until;
        }
        if dirs.is_empty() { Err(Need::Rank) } else { Ok(is_covered.then_some(Coverage(self.invalidations))) }
    }

    /// Checks that the leases on these directories, and the log, allow a change. Returns the subtree of the log.
    pub fn check_change(&mut self, dirs: &[Ino]) -> Result<SubtreeId, Need> {
        self.check_read(dirs)?;
        let subtree = self.leases[&dirs[0]].subtree;
        if !self.options.writes_back || dirs.iter().any(|dir| self.leases[dir].subtree != subtree) {
            return Err(Need::Rank);
        }
        for dir in dirs {
            let lease = self.leases.get_mut(dir).ok_or(Need::Rank)?;
            if self.recalls.contains_key(dir) {
                return Err(Need::Progress);
            }
            if !lease.grant.exclusive {
                return Err(Need::Lease(Acquire { ino: dir.0, exclusive: true, ..Acquire::default() }));
            }
            lease.changed_at = lease.used_at;
        }
        self.check_log_room().map(|()| subtree)
    }

    /// Returns an inode that a lease covers, and the leased directory.
    pub fn leased_inode(&mut self, ino: Ino) -> Result<(Arc<InodeRecord>, Ino), Need> {
        let inode = self.copy.inode(ino).ok_or(Need::Lease(Acquire { ino: ino.0, ..Acquire::default() }))?;
        let dir = covering_dir(ino, &inode).ok_or(Need::Rank)?;
        self.check_read(&[dir])?;
        Ok((inode, dir))
    }

    /// Returns the placement of a file in objects, with the token of the stream whose lease covers the file (R54).
    pub fn object_placement(&self, subtree: SubtreeId, inode: &InodeRecord) -> Option<Placement> {
        let placement = LeasedCopy::object_placement(inode)?;
        let token_epoch = self.streams.get(&subtree).map_or(0, |stream| stream.token_epoch);
        Some(Placement { token_epoch, ..placement })
    }

    /// Returns the inline body of a file. The body of a file in objects is empty.
    pub fn inline_body(&mut self, ino: Ino, inode: &InodeRecord) -> Result<Bytes, Need> {
        if inode.size == 0 || LeasedCopy::object_placement(inode).is_some() {
            return Ok(Bytes::new());
        }
        let request = Acquire { ino: ino.0, wanted: WantedRecords::Body.into(), ..Acquire::default() };
        self.copy.body(ino).ok_or(Need::Lease(request))
    }

    /// Returns true if changes of an inode were lost, and no call has reported that.
    pub fn has_unreported_loss(&self, ino: Ino) -> bool {
        self.has_had_losses
            && (self.closed_losses.contains(&ino)
                || self.open.get(&ino).is_some_and(|open| open.unreported_loss().is_some()))
    }

    /// Returns the reason of an inode's unreported loss, and counts the loss as reported.
    pub fn report_loss(&mut self, ino: Ino) -> Option<Errno> {
        let Some(open) = self.open.get_mut(&ino) else { return self.closed_losses.pop(&ino) };
        let (count, errno) = open.unreported_loss()?;
        open.reported_losses = count;
        Some(errno)
    }

    /// Records that changes of an inode were lost (R42).
    pub fn note_loss(&mut self, ino: Ino, errno: Errno) {
        self.unreported_loss = Some(errno);
        self.has_had_losses = true;
        match self.open.get_mut(&ino) {
            Some(open) => open.losses = Some((open.losses.map_or(1, |(count, _)| count + 1), errno)),
            None => drop(self.closed_losses.put(ino, errno)),
        }
    }
}
