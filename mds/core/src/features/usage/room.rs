//! The room that a quota leaves, and the growth that needs it (R97, R119).

use pando_proto::mds::operation::Op;
use pando_proto::mds::{Quota, ReachedLimits, Usage};
use pando_proto::usage::Limit;
use pando_proto::{ClientId, Ino};

use crate::Namespace;
use crate::api::{Change, Context};
use crate::files::data::truncate_unreported_grant;
use crate::operation::view::View;
use crate::store::inode::{counted_size, in_objects, touch_content};

/// The usage that an operation adds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Growth {
    /// The bytes by which files grow. A grant to write objects beyond the end of a file counts as one byte (R23).
    pub bytes: u64,
    /// The bytes by which files without a name grow.
    pub unnamed_bytes: u64,
    /// The number of files and directories that are added.
    pub inodes: u64,
    /// The operation writes into a file with holes. Its size counts already, but the cluster may store more.
    pub fills_holes: bool,
    /// The inodes take the place of others, and so have the room of a fill.
    pub replaces_files: bool,
}

/// The usage that may still be added under one quota. Each number is `u64::MAX` without a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    bytes: u64,
    unnamed_bytes: u64,
    inodes: u64,
    /// The limit for bytes that the usage has passed. A file that was preallocated within the quota may be filled.
    exceeded: Option<Limit>,
    /// The inodes that fills may add until the files are twice their limit.
    fill_inodes: u64,
}

impl Room {
    /// Returns the room under a quota. Only the owner of its root knows the `usage`. Until that is complete, the limits
    /// that were `reported` as reached stay so.
    pub fn under(quota: &Quota, usage: Option<Usage>, reported: ReachedLimits) -> Self {
        let usage = usage.unwrap_or_default();
        let reported = if usage.is_complete { ReachedLimits::default() } else { reported };
        let room = |limit: u64, used: u64, is_reached: bool| match limit {
            0 => u64::MAX,
            _ if is_reached => 0,
            _ => limit.saturating_sub(used),
        };
        let passes =
            |limit: u64, used: u64, is_reached: bool| limit > 0 && (used > limit || is_reached && reported.is_exceeded);
        let exceeded = if passes(quota.bytes, usage.bytes, reported.bytes) {
            Some(Limit::Bytes)
        } else {
            passes(quota.unnamed_bytes, usage.unnamed_bytes, reported.unnamed_bytes).then_some(Limit::UnnamedBytes)
        };
        Self {
            bytes: room(quota.bytes, usage.bytes, reported.bytes),
            unnamed_bytes: room(quota.unnamed_bytes, usage.unnamed_bytes, reported.unnamed_bytes),
            inodes: room(quota.files, usage.inodes(), reported.files),
            exceeded,
            fill_inodes: room(quota.files.saturating_mul(2), usage.inodes(), reported.files_doubled),
        }
    }

    /// Returns true if so many further inodes fit.
    pub fn has_inodes(&self, count: u64) -> bool {
        self.inodes >= count
    }

    /// Returns the limits that leave no room.
    pub fn reached(&self) -> ReachedLimits {
        ReachedLimits {
            bytes: self.bytes == 0,
            files: self.inodes == 0,
            unnamed_bytes: self.unnamed_bytes == 0,
            is_exceeded: self.exceeded.is_some(),
            files_doubled: self.fill_inodes == 0,
        }
    }

    /// Returns true if a cloned directory may get so many entries. Reads and deletes need that, so it works beyond the limit.
    pub fn allows_fill(&self, entries: u64) -> bool {
        self.fill_inodes >= entries
    }

    /// Returns the limit that refuses a growth.
    pub fn refusing(&self, growth: &Growth) -> Option<Limit> {
        if growth.bytes > self.bytes {
            Some(Limit::Bytes)
        } else if growth.inodes > if growth.replaces_files { self.fill_inodes } else { self.inodes } {
            Some(Limit::Files)
        } else if growth.unnamed_bytes > self.unnamed_bytes || growth.bytes > 0 && self.unnamed_bytes == 0 {
            // A delete always works, so each file that grows may lose its name next.
            Some(Limit::UnnamedBytes)
        } else {
            self.exceeded.filter(|_| growth.fills_holes)
        }
    }
}

impl Namespace {
    /// Returns the truncation of the objects beyond the size of a file, for a report that a quota has refused. The
    /// file gets new times, because the writer may have changed bytes within its size too.
    pub fn drop_unreported(&mut self, ino: Ino, ctx: &Context) -> Option<Change> {
        let mut view = View::new(self, ctx);
        truncate_unreported_grant(&mut view, ino).ok()?;
        let mut inode = (*view.inode(ino).ok()?).clone();
        touch_content(&mut inode, ctx.now);
        view.put_inode(ino, inode.into());
        view.take_change()
    }

    /// Returns the usage that an operation of a session adds with its change.
    pub fn growth(&self, client: ClientId, op: &Op, change: Option<&Change>) -> Growth {
        let replaces_files = op.root_caller().is_some_and(|caller| caller.replaces_files);
        let fills_holes = self.fills_holes(client, op, change);
        let mut growth = Growth { fills_holes, replaces_files, ..Growth::default() };
        for (ino, after) in change.into_iter().flat_map(Change::inodes) {
            let Some(after) = after else { continue };
            // The first name of a file brings all its bytes into the totals (R98).
            let before = self.cache.peek_inode(ino).filter(|before| !before.dead || after.dead);
            growth.inodes += u64::from(before.is_none());
            // A small file of a clone gets a body of its own when it is shortened. That works like a delete.
            if before.is_some_and(|before| after.size < before.size) {
                continue;
            }
            let (size, max_size) = before.map_or((0, 0), |inode| (counted_size(inode), inode.max_size));
            let is_granted = after.max_size > max_size.max(after.size);
            let added = counted_size(after).saturating_sub(size);
            // A file without a name is not in the totals, so all of it has to fit whenever it grows.
            let bytes = if after.dead && added > 0 { counted_size(after) } else { added };
            growth.bytes = growth.bytes.saturating_add(bytes.max(is_granted.into()));
            if after.dead {
                growth.unnamed_bytes = growth.unnamed_bytes.saturating_add(added);
            }
        }
        growth
    }

    fn fills_holes(&self, client: ClientId, op: &Op, change: Option<&Change>) -> bool {
        let handle = match op {
            Op::Write(request) => request.handle,
            Op::GrantSize(request) => request.handle,
            Op::ReportSize(request) => request.handle,
            Op::Close(request) if request.report.is_some() => request.handle,
            _ => return false,
        };
        let Some(ino) = self.handles.get(client, handle).map(|handle| handle.ino) else { return false };
        // The last close of a file without a name deletes it.
        let is_deleted = change.is_some_and(|change| change.inodes().any(|(it, after)| it == ino && after.is_none()));
        !is_deleted && self.cache.peek_inode(ino).is_some_and(|inode| inode.hole_bytes > 0)
    }

    /// Returns the usage that files add when they get their own copies of shared objects (R106).
    pub fn growth_by_copies(&self, files: impl IntoIterator<Item = Ino>) -> Growth {
        let inodes = files.into_iter().filter_map(|ino| self.cache.peek_inode(ino)).filter(|inode| in_objects(inode));
        let bytes = inodes.fold(0u64, |sum, inode| sum.saturating_add(inode.size.saturating_sub(counted_size(inode))));
        Growth { bytes, ..Growth::default() }
    }
}
