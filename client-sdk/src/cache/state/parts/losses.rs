//! Changes that had succeeded and could not be stored, until calls have reported them (R42).

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroUsize;

use lru::LruCache;
use pando_crash_records::{CrashRecords, Stored, kinds};
use pando_proto::{Errno, Ino};

use crate::Error;

/// Number of closed files whose lost changes the cache remembers.
const MAX_CLOSED_FILES: NonZeroUsize = NonZeroUsize::new(16 * 1024).unwrap();
/// The key of the crash record about a loss that no sync of the whole cache has reported.
const WHOLE_CACHE: Ino = Ino(0);

/// Step at which a buffer could not become an entry of the log. Each of them breaks an invariant of the cache.
#[derive(Debug)]
pub(in crate::cache) enum SealError {
    /// The copy lacks the inode, although the buffer has pinned it.
    NoInode,
    /// The lease on the file's directory has ended before its data were stored.
    NoLease,
    /// The copy lacks the inline body, although the buffer has pinned it.
    NoBody,
    /// The copy has refused the entry, with this outcome.
    Refused(String),
}

/// Cause of a loss.
#[derive(Debug)]
pub(in crate::cache) enum LossReason {
    SessionEnded,
    /// An earlier process has ended before the rank confirmed the change (R141).
    Crash,
    SubtreeRemoved,
    /// The rank has refused the log, with this explanation (R40).
    Revoked(String),
    /// The file was removed while it was open, and its data waited for space (R61).
    RemovedWhileFull,
    /// An OSD has refused the data for good.
    WriteFailed(Error),
    Seal(SealError),
}

impl LossReason {
    /// Returns the error that programs get.
    pub fn errno(&self) -> Errno {
        match self {
            Self::RemovedWhileFull => Errno::ENOSPC,
            _ => Errno::EIO,
        }
    }
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SessionEnded => f.write_str("the session has expired or was closed"),
            Self::Crash => f.write_str("the process of the mount has died before the cluster confirmed them"),
            Self::SubtreeRemoved => f.write_str("the subtree does not exist any more"),
            Self::Revoked(explanation) => f.write_str(explanation),
            Self::RemovedWhileFull => f.write_str("the cluster is full, and the file was removed"),
            Self::WriteFailed(error) => write!(f, "an OSD has refused data: {error}"),
            Self::Seal(SealError::NoInode) => f.write_str("the cache lacks the inode"),
            Self::Seal(SealError::NoLease) => f.write_str("the lease was lost too early"),
            Self::Seal(SealError::NoBody) => f.write_str("the cache lacks the former content"),
            Self::Seal(SealError::Refused(outcome)) => write!(f, "the cache has refused its own change: {outcome}"),
        }
    }
}

/// Returns the error with which a call reports a loss.
pub(in crate::cache) fn lost_changes(errno: Errno) -> Error {
    Error::with_message(errno, "changes that had succeeded could not be stored: check the files, and write them again")
}

/// The losses of an open file.
#[derive(Clone, Copy)]
struct OpenLosses {
    /// The number of times that changes were lost.
    count: u64,
    /// The value of `count` that a caller has seen. Later opens do not report these losses.
    reported: u64,
    /// The error of the last loss.
    errno: Errno,
}

/// See the [module](self).
pub(in crate::cache) struct Losses {
    open: BTreeMap<Ino, OpenLosses>,
    /// The next open of such a file reports the loss.
    closed: LruCache<Ino, Errno>,
    /// The error of a loss that no sync of the whole cache has reported.
    unreported: Option<Errno>,
    pub crash_records: CrashRecords,
    /// The crash records of all unreported losses.
    recorded: BTreeMap<Ino, Stored<kinds::Unreported>>,
}

impl Losses {
    pub fn new() -> Self {
        Self {
            open: BTreeMap::new(),
            closed: LruCache::new(MAX_CLOSED_FILES),
            unreported: None,
            crash_records: CrashRecords::default(),
            recorded: BTreeMap::new(),
        }
    }

    /// Returns true if no file has losses.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.closed.is_empty()
    }

    /// Records and logs that changes of a file are lost.
    pub fn add(&mut self, ino: Ino, name: &[u8], is_open: bool, reason: &LossReason) {
        let name = String::from_utf8_lossy(name);
        tracing::error!(ino = ino.shown(), ?name, %reason, "changes of a file are lost: write the file again");
        // Nobody expects the data of a removed file after a sync.
        if !matches!(reason, LossReason::RemovedWhileFull) {
            self.add_to_cache(reason.errno());
        }
        self.add_to_file(ino, is_open, reason.errno());
    }

    fn record(&mut self, ino: Ino, errno: Errno) {
        self.recorded.insert(ino, self.crash_records.add(&kinds::Unreported { ino: ino.0, errno: errno.0 }));
    }

    fn add_to_cache(&mut self, errno: Errno) {
        self.unreported = Some(errno);
        self.record(WHOLE_CACHE, errno);
    }

    fn add_to_closed(&mut self, ino: Ino, errno: Errno) {
        if let Some((forgotten, _)) = self.closed.push(ino, errno).filter(|(other, _)| *other != ino) {
            self.recorded.remove(&forgotten);
        }
    }

    fn add_to_file(&mut self, ino: Ino, is_open: bool, errno: Errno) {
        self.record(ino, errno);
        if is_open {
            let losses = self.open.entry(ino).or_insert(OpenLosses { count: 0, reported: 0, errno });
            losses.count += 1;
            losses.errno = errno;
        } else {
            self.add_to_closed(ino, errno);
        }
    }

    /// Takes over the unreported losses of another cache.
    pub fn inherit(&mut self, other: &mut Self, is_open: impl Fn(Ino) -> bool) {
        let open = other.open.iter().filter(|(_, losses)| losses.count > losses.reported);
        for (ino, errno) in other.closed.iter().chain(open.map(|(ino, losses)| (ino, &losses.errno))) {
            self.add_to_file(*ino, is_open(*ino), *errno);
        }
        if let Some(errno) = other.unreported {
            self.add_to_cache(errno);
        }
        other.recorded.clear();
    }

    /// Takes over the unreported losses of an earlier process.
    pub fn inherit_crash_records(&mut self, is_open: impl Fn(Ino) -> bool) {
        for kinds::Unreported { ino, errno } in self.crash_records.inherited() {
            match Ino(ino) {
                WHOLE_CACHE => self.add_to_cache(Errno(errno)),
                ino => self.add_to_file(ino, is_open(ino), Errno(errno)),
            }
        }
    }

    /// Notes an open of a file. Returns the number of its losses that this open need not report.
    pub fn open(&mut self, ino: Ino) -> u64 {
        // This open has to report a loss that no call has reported so far.
        if let Some(errno) = self.closed.pop(&ino) {
            self.add_to_file(ino, true, errno);
        }
        self.open.get(&ino).map_or(0, |losses| losses.reported)
    }

    /// Notes the end of the last open of a file.
    pub fn close(&mut self, ino: Ino) {
        if let Some(losses) = self.open.remove(&ino).filter(|losses| losses.count > losses.reported) {
            self.add_to_closed(ino, losses.errno);
        } else {
            self.remove_record(ino);
        }
    }

    /// Removes the crash record of a file whose opens have all reported its losses.
    pub fn remove_record(&mut self, ino: Ino) {
        self.recorded.remove(&ino);
    }

    /// Returns true if changes of an inode were lost, and no call has reported that.
    pub fn is_unreported(&self, ino: Ino) -> bool {
        self.closed.contains(&ino) || self.open.get(&ino).is_some_and(|losses| losses.count > losses.reported)
    }

    /// Returns the number of losses of an open file with the last error, and counts them as reported.
    pub fn report_open(&mut self, ino: Ino) -> Option<(u64, Errno)> {
        let losses = self.open.get_mut(&ino)?;
        losses.reported = losses.count;
        Some((losses.count, losses.errno))
    }

    /// Returns the error of an inode's unreported loss, and counts the loss as reported.
    pub fn report(&mut self, ino: Ino) -> Option<Errno> {
        if !self.is_unreported(ino) {
            return None;
        }
        self.closed
            .pop(&ino)
            .inspect(|_| self.remove_record(ino))
            .or_else(|| self.report_open(ino).map(|(_, errno)| errno))
    }

    /// Returns the error of the last loss since the previous call.
    pub fn report_all(&mut self) -> Option<Errno> {
        self.recorded.remove(&WHOLE_CACHE);
        self.unreported.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Ino = Ino(7);

    #[test]
    fn r42_a_loss_outlives_closes_until_it_is_reported() {
        let mut losses = Losses::new();
        losses.add(FILE, b"f", true, &LossReason::RemovedWhileFull);
        losses.close(FILE);
        assert_eq!(losses.open(FILE), 0);
        assert_eq!(losses.report_open(FILE), Some((1, Errno::ENOSPC)));
        assert_eq!(losses.open(FILE), 1, "a later open does not report the loss");
        losses.close(FILE);
        assert!(losses.is_empty());
    }

    #[test]
    fn r42_the_file_and_the_whole_cache_report_a_loss_once_each() {
        let mut losses = Losses::new();
        losses.add(FILE, b"f", false, &LossReason::SessionEnded);
        assert_eq!([losses.report(FILE), losses.report(FILE)], [Some(Errno::EIO), None]);
        assert_eq!([losses.report_all(), losses.report_all()], [Some(Errno::EIO), None]);
    }

    #[test]
    fn r42_the_next_session_inherits_only_unreported_losses() {
        let mut ended = Losses::new();
        for ino in [FILE, Ino(8)] {
            ended.add(ino, b"f", true, &LossReason::SessionEnded);
        }
        ended.report_open(Ino(8));
        let mut next = Losses::new();
        next.inherit(&mut ended, |_| false);
        assert_eq!([FILE, Ino(8)].map(|ino| next.is_unreported(ino)), [true, false]);
        assert_eq!(next.report_all(), Some(Errno::EIO));
    }
}
