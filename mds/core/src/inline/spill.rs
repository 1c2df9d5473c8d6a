//! Move of an inline body, or of shared objects, to objects of the file (R24, R106). On `NeedSpill` the shell commits the intent, writes the objects durably
//! under the new generation, and commits the end.

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::generation::{latest, vintage_of};
use pando_proto::mds::{PurgeRecord, SharedObjects};
use pando_proto::{Error, Ino, Reason};

use crate::Namespace;
use crate::api::{Change, Context};
use crate::cache::Slot;
use crate::files::block_reason::BlockReason;
use crate::files::data::use_objects;
use crate::files::object_history;
use crate::operation::interrupt::Interrupt;
use crate::operation::view::View;
use crate::store::inode::{Inode, encode, in_objects, is_file, raise_version, shared_objects};
use crate::store::records::Key;

/// The bytes that a spill writes.
#[derive(Clone, Debug, PartialEq)]
pub enum SpillContent {
    /// The inline body.
    Body(Bytes),
    /// These objects, up to the `max_size` of the intent. They have the same pool and size as the new ones.
    Objects(SharedObjects),
}

impl Namespace {
    /// Blocks the inode. Returns the intent to commit, and the content to write as objects. The objects carry the old
    /// generation + 1, and are below `max_size`.
    ///
    /// The intent also writes `p/<ino>`. If nobody finishes the spill, the next owner purges the objects.
    ///
    /// # Errors
    /// `Unavailable` if the inode or body is not in memory, if the inode is blocked, or if there is nothing to spill:
    /// apply the operation again.
    pub fn begin_spill(&mut self, ino: Ino, max_size: u64, ctx: &Context) -> Result<(Change, SpillContent), Error> {
        let busy = self.is_blocked(ino);
        let mut view = View::new(self, ctx);
        let inode = view.try_inode(ino).ok().flatten();
        let can_spill =
            |inode: &Inode| is_file(inode) && inode.size > 0 && (!in_objects(inode) || inode.origin.is_some());
        let Some(inode) = inode.filter(|inode| can_spill(inode) && !busy) else {
            return Err(not_spillable(ino));
        };
        let (body, pool, object_size) = match shared_objects(&inode) {
            Some(objects) => (SpillContent::Objects(objects), inode.pool, inode.object_size),
            None => {
                let body = view.body(ino, &inode).map_err(|stop| match stop {
                    Interrupt::Error(error) => *error,
                    _ => not_spillable(ino),
                })?;
                (SpillContent::Body(body), view.ns.config.data_pool.0, view.ns.config.object_size)
            }
        };
        let max_size = max_size.max(inode.size);
        let mut intent = (*inode).clone();
        intent.spill_generation = intent.generation + 1;
        intent.max_size = max_size;
        let purge = PurgeRecord {
            pool,
            object_size,
            max_size,
            from: 0,
            generation: intent.spill_generation + 1,
            subtree: view.ns.config.tag(),
        };
        // The layout is fixed now, because the settings may change before the spill ends.
        intent.pool = purge.pool;
        intent.object_size = purge.object_size;
        if !in_objects(&intent) {
            object_history::begin(&mut intent, view.ns.config.last_loss);
        }
        raise_version(&mut intent);
        view.put_inode(ino, Arc::new(intent));
        view.put_record(Key::Purge(ino), Some(encode(&purge)));
        view.set_block(ino, Some(BlockReason::Spill));
        view.take_change().map(|change| (change, body)).ok_or_else(|| not_spillable(ino))
    }

    /// Changes the layout after the objects are durable. Commit the change, then wake the operations that wait for the
    /// inode.
    ///
    /// # Errors
    /// `Internal` if no spill of the inode is under way.
    pub fn finish_spill(&mut self, ino: Ino) -> Result<Change, Error> {
        let ctx = Context::default();
        let inode = self.spilling_inode(ino)?;
        let mut view = View::new(self, &ctx);
        let mut done = (*inode).clone();
        let (pool, object_size, max_size) = (done.pool, done.object_size, done.max_size);
        use_objects(&view, &mut done);
        (done.pool, done.object_size, done.max_size) = (pool, object_size, max_size);
        // R125: a copy has the holes of its origin, and a loss during the spill may have hit the new objects.
        done.object_history = inode.object_history.clone();
        // R103: a snapshot has begun a vintage meanwhile, and the sweep may have passed the file before the objects existed.
        if vintage_of(done.spill_generation) < vintage_of(done.generation) {
            view.leave_content(ino);
        }
        done.generation = latest(done.generation, done.spill_generation);
        done.spill_generation = 0;
        raise_version(&mut done);
        view.put_inode(ino, Arc::new(done));
        view.put_body(ino, None);
        view.put_record(Key::Purge(ino), None);
        view.set_block(ino, None);
        view.take_change().ok_or_else(|| not_spillable(ino))
    }

    /// Leaves the content where it is, because the objects could not be written. Commit the change; its follow-up purges the
    /// objects that were written.
    ///
    /// # Errors
    /// `Internal` if no spill of the inode is under way.
    pub fn abort_spill(&mut self, ino: Ino) -> Result<Change, Error> {
        let ctx = Context::default();
        let inode = self.spilling_inode(ino)?;
        let mut view = View::new(self, &ctx);
        let mut done = (*inode).clone();
        let purge = PurgeRecord {
            pool: done.pool,
            object_size: done.object_size,
            max_size: done.max_size,
            from: 0,
            generation: done.spill_generation + 1,
            subtree: view.ns.config.tag(),
        };
        // The file's generation is above that of the purge.
        done.generation = latest(done.generation, done.spill_generation + 2);
        done.spill_generation = 0;
        done.max_size = 0;
        raise_version(&mut done);
        view.put_inode(ino, Arc::new(done));
        view.put_record(Key::Purge(ino), Some(encode(&purge)));
        view.set_block(ino, Some(BlockReason::Purge));
        view.follow_up(crate::api::FollowUp::Purge(ino, purge));
        view.take_change().ok_or_else(|| not_spillable(ino))
    }

    fn spilling_inode(&mut self, ino: Ino) -> Result<Arc<Inode>, Error> {
        let none = || Error::new(Reason::Internal, format!("no spill of inode {ino} is under way"));
        if self.blocked.get(&ino) != Some(&BlockReason::Spill) {
            return Err(none());
        }
        match self.cache.peek(ino).map(|node| &node.inode) {
            Some(Slot::Present(inode)) => Ok(Arc::clone(inode)),
            _ => Err(none()),
        }
    }
}

fn not_spillable(ino: Ino) -> Error {
    Error::new(Reason::Unavailable, format!("inode {ino} cannot be spilled now: apply the operation again"))
}
