//! Freeze of a subtree for a split, merge or move, and the copy of its cache (R11, R12).

use pando_mds_core::Namespace;
use pando_mds_core::api::{Located, Outcome as Decided};
use pando_proto::{ClientId, Error, Reason};

use super::actor::Subtree;
use super::errors::RETRY_IMMEDIATELY;
use super::job::{Job, ReplyTo, Work};
use super::leases::LeaseEvent;
use super::messages::{
    DirectoryLocation, Export, ExportStep, Freeze, Part, Release, Released, ResolveDirectory, SplitPoint, Thaw,
};
use super::run_state::{CacheCopy, RunState};
use crate::results::crossings_to_proto;

impl Subtree {
    /// Begins to drain the subtree, or refuses to.
    pub(super) fn freeze(&mut self, freeze: Freeze) {
        if self.stop_reason.is_some() || !matches!(self.run_state, RunState::Running) {
            let message = format!("{} is being split, merged or moved: try again afterwards", self.own.subtree);
            let _ = freeze.reply.send(Err(Error::new(Reason::InUse, message)));
        } else if !self.can_freeze(freeze.purges_may_go_on) {
            // A spill or truncate may take long. Nothing could be served until it ends, so the freeze is refused.
            let message = format!(
                "{} has files that are being moved to objects, truncated or purged: try again later",
                self.own.subtree
            );
            let _ = freeze.reply.send(Err(Error::new(Reason::Unavailable, message)));
        } else if !self.leases.is_empty() {
            self.run_state = RunState::Recalling(freeze);
            self.drive_leases(LeaseEvent::RecallAll);
        } else {
            self.run_state = RunState::Draining(freeze);
            self.refuse_queued_prepares();
        }
    }

    /// True if no file is blocked by a spill, truncate or purge. Purges of whole files do not count if they may go on.
    fn can_freeze(&self, purges_may_go_on: bool) -> bool {
        if purges_may_go_on { self.namespace.is_unblocked_except_purges() } else { self.namespace.is_unblocked() }
    }

    /// Ends the freeze that has this token.
    pub(super) fn thaw(&mut self, Thaw(token): Thaw) {
        let has_token = match &self.run_state {
            RunState::Running => false,
            RunState::Recalling(freeze) | RunState::Draining(freeze) => freeze.token.is(&token),
            RunState::Frozen(current) => current.is(&token),
        };
        if has_token {
            self.run_state = RunState::Running;
            self.rename_root_if_due();
        }
    }

    /// Freezes a draining subtree when everything that ran is durable. Called at the end of each turn.
    pub(super) fn check_drained(&mut self) {
        if matches!(self.run_state, RunState::Recalling(_))
            && self.leases.is_empty()
            && let RunState::Recalling(freeze) = std::mem::take(&mut self.run_state)
        {
            self.freeze(freeze);
        }
        let RunState::Draining(freeze) = &self.run_state else { return };
        let is_busy = self.stop_reason.is_some()
            || !self.commits.are_drained()
            || !self.events.is_empty()
            || !self.can_freeze(freeze.purges_may_go_on)
            || self.transactions.is_busy();
        if is_busy {
            return;
        }
        if let RunState::Draining(freeze) = std::mem::take(&mut self.run_state)
            // If the caller has given up, the subtree serves again.
            && freeze.reply.send(Ok(())).is_ok()
        {
            self.run_state = RunState::Frozen(freeze.token);
        }
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self.run_state, RunState::Running | RunState::Recalling(_))
    }

    /// True if everything that ran is durable, and nothing runs.
    pub(super) fn is_frozen(&self) -> bool {
        matches!(self.run_state, RunState::Frozen(_))
    }

    /// Returns the cache of a frozen subtree, and ends the actor.
    pub(super) fn release_cache(&mut self, Release(reply): Release) {
        if !matches!(self.run_state, RunState::Frozen(_)) || self.stop_reason.is_some() {
            return;
        }
        let config = self.namespace.config().clone();
        let namespace = std::mem::replace(&mut self.namespace, Namespace::new(config));
        let _ = reply.send(Released { own: self.own, namespace });
        let message = "the subtree continues under another epoch";
        self.stop(Error::new(Reason::Unavailable, message).retry_after(RETRY_IMMEDIATELY));
    }

    /// Queues a search for a directory.
    pub(super) fn resolve_directory(&mut self, ResolveDirectory { target, reply }: ResolveDirectory) {
        let job = self.new_job(Work::ResolveDirectory(target), ClientId(0), 0, ReplyTo::Finder(reply));
        self.jobs.push_priority(job);
    }

    /// Searches for the directory that a job names. Returns the job if records are missing; otherwise the job was
    /// answered.
    pub(super) fn run_resolve_directory(&mut self, job: Job) -> Option<(Job, Decided)> {
        let Work::ResolveDirectory(target) = &job.work else { return None };
        let context = self.context(&job);
        let (found, job) = match self.namespace.locate(target, &context) {
            Located::Missing(fetches) => return Some((job, Decided::Missing(fetches))),
            Located::Refused(error) => (Err(error), job),
            Located::Cross(crossings) => match crossings_to_proto(&self.map, &crossings).into_iter().next() {
                Some(crossing) => (Ok(DirectoryLocation::Elsewhere(crossing)), job),
                None => (Err(Error::new(Reason::Internal, "a crossing that leads nowhere")), job),
            },
            Located::Directory { ino, parent_dir, name, path_hint, .. } => match self.namespace.children_below(ino) {
                Ok(adopted) => {
                    let own_path = self.map.subtrees.get(&self.own.subtree).map_or(&b""[..], |own| &own.path_hint);
                    let path_hint = [own_path.strip_suffix(b"/").unwrap_or(own_path), b"/", &path_hint[..]].concat();
                    let split_point = SplitPoint { ino, parent_dir, name, path_hint: path_hint.into(), adopted };
                    (Ok(DirectoryLocation::Here(split_point)), job)
                }
                Err(fetches) => return Some((job, Decided::Missing(fetches))),
            },
        };
        if job.fetch_rounds > 0 {
            self.namespace.unpin(job.id);
        }
        self.close_job(&job);
        if let ReplyTo::Finder(reply) = job.to {
            let _ = reply.send(found);
        }
        None
    }

    /// Returns the next part of the cache copy for a move (R12).
    pub(super) fn export(&mut self, Export(step, reply): Export) {
        let items = match step {
            ExportStep::Slice { bytes, has_bodies } => {
                if matches!(self.cache_copy, CacheCopy::None) {
                    let export = self.namespace.begin_export();
                    self.cache_copy = CacheCopy::Whole(if has_bodies { export } else { export.without_bodies() });
                }
                match &mut self.cache_copy {
                    CacheCopy::Whole(export) => self.namespace.export_slice(export, bytes),
                    _ => None,
                }
            }
            ExportStep::Round(bytes) => match &mut self.cache_copy {
                CacheCopy::Whole(export) => self.namespace.export_round(export, bytes),
                _ => None,
            },
            ExportStep::Delta(bytes) => {
                self.cache_copy = match std::mem::take(&mut self.cache_copy) {
                    CacheCopy::Whole(export) => CacheCopy::Delta(self.namespace.export_delta(export)),
                    other => other,
                };
                match &mut self.cache_copy {
                    CacheCopy::Delta(slices) => slices.next(&mut self.namespace, bytes),
                    _ => None,
                }
            }
            ExportStep::Look => None,
            ExportStep::Cancel => {
                if let CacheCopy::Whole(export) = std::mem::take(&mut self.cache_copy) {
                    self.namespace.cancel_export(export);
                }
                None
            }
        };
        let _ = reply.send(Part { items, pending_changes: self.namespace.pending_changes() });
    }
}
