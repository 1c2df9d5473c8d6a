//! The outcome of an operation, from its result and the view.

use std::mem::take;

use bytes::Bytes;
use pando_proto::mds::OperationResult;
use pando_proto::{Error, Ino};

use crate::api::{Done, Fetch, Outcome};
use crate::files::data::truncate_unreported_grant;
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::operation::view::View;
use crate::store::records::Key;

impl View<'_> {
    /// Replaces the staged change by a truncation, in a batch of its own. If both were in one batch, the `q/` record
    /// would answer a repeated request after a restart before the truncation was repeated.
    pub(crate) fn truncate_first(&mut self, ino: Ino) -> Outcome {
        let mut view = View::new(self.ns, self.ctx);
        let step = truncate_unreported_grant(&mut view, ino);
        match (step, view.take_change()) {
            (Ok(()), Some(change)) => Outcome::TruncateFirst(ino, change),
            (Err(Interrupt::Error(error)), _) => Outcome::Done(Done::unchanged(Err(*error), view.reads)),
            (Err(Interrupt::Missing), _) => Outcome::Missing(view.missing),
            _ => Outcome::Wait(ino),
        }
    }

    /// Counts the records that have to be fetched.
    pub(crate) fn count_misses(&mut self) {
        let counters = &mut self.ns.cache.counters;
        for fetch in &self.missing {
            match fetch {
                Fetch::Record(Key::Inode(_)) => counters.inodes.misses += 1,
                Fetch::Record(Key::Body(_) | Key::MovedBody(..) | Key::KeptBody { .. }) => counters.bodies.misses += 1,
                Fetch::Record(Key::Dentry(..)) | Fetch::Dentries { .. } | Fetch::Derived(_) => {
                    counters.names.misses += 1
                }
                Fetch::Record(_) | Fetch::BackLinks { .. } | Fetch::Fill(_) => {}
            }
        }
    }

    /// Counts what the operation read, or what it has to fetch before it runs again.
    fn count_lookups(&mut self, step: &OpResult<OperationResult>) {
        match step {
            Err(Interrupt::Missing) => self.count_misses(),
            Ok(_)
            | Err(Interrupt::Posix(_) | Interrupt::Error(_) | Interrupt::Continue(_))
            | Err(Interrupt::Cross | Interrupt::CrossSubtree(_)) => {
                self.ns.cache.count_lookups(self.lookups);
            }
            // The operation runs again later.
            Err(_) => {}
        }
    }

    /// The outcome of an operation, from its result.
    pub fn finish(&mut self, step: OpResult<OperationResult>, path: &Bytes) -> Outcome {
        // R127: a clone stores all that is going to change.
        let stored = match &step {
            Ok(_) => self.check_staged(),
            Err(Interrupt::NeedSpill(ino) | Interrupt::TruncateFirst(ino)) => self.check_changeable(*ino),
            Err(Interrupt::CrossSubtree(op)) => self.check_transaction(op),
            Err(_) => Ok(()),
        };
        match stored {
            Ok(()) => self.finish_unchecked(step, path),
            Err(stop) => self.finish_unchecked(Err(stop), path),
        }
    }

    /// The outcome of a step that may change an unfilled directory, as only a fill does.
    pub fn finish_unchecked(&mut self, step: OpResult<OperationResult>, path: &Bytes) -> Outcome {
        match step {
            Ok(_) => self.forget_unchanged_foreign(),
            Err(Interrupt::Missing) => {}
            Err(_) => self.forget_foreign(),
        }
        self.count_lookups(&step);
        let result = match step {
            Ok(result) => {
                let (change, written_file) = (self.take_change(), self.written_file);
                return Outcome::Done(Done { result: Ok(result), reads: take(&mut self.reads), change, written_file });
            }
            Err(Interrupt::Missing) => return Outcome::Missing(take(&mut self.missing)),
            Err(Interrupt::Wait(ino)) => return Outcome::Wait(ino),
            Err(Interrupt::AwaitAppends(ino, remaining)) => return Outcome::AwaitAppends(ino, remaining),
            Err(Interrupt::NeedInos(shard)) => return Outcome::NeedInos(shard),
            Err(Interrupt::NeedSpill(ino)) => return Outcome::NeedSpill(ino),
            Err(Interrupt::TruncateFirst(ino)) => return self.truncate_first(ino),
            Err(Interrupt::Cross) => {
                return Outcome::Cross { crossings: take(&mut self.crossings), reads: take(&mut self.reads) };
            }
            Err(Interrupt::NeedRoutes) => return Outcome::NeedRoutes(take(&mut self.routes)),
            Err(Interrupt::NeedMerge(child)) => return Outcome::NeedMerge(child),
            Err(Interrupt::CrossSubtree(op)) => return Outcome::CrossSubtree(op, take(&mut self.reads)),
            Err(Interrupt::Continue(task)) => return Outcome::Continue(task, take(&mut self.reads)),
            Err(Interrupt::Posix(errno)) => Error::posix(errno).at(path.as_ref()),
            Err(Interrupt::Error(error)) => *error,
        };
        Outcome::Done(Done::unchanged(Err(result), take(&mut self.reads)))
    }
}
