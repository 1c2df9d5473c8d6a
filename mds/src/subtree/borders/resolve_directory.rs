//! Search for the directory at which a subtree is to be split. The search runs also while the subtree is frozen.

use std::collections::BTreeSet;

use pando_mds_core::api::{Fetch, Located, Outcome as Decided};
use pando_proto::{ClientId, Error, Ino, Reason, SubtreeId};
use smallvec::SmallVec;

use crate::results::crossings_to_proto;
use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::{Job, ReplyTo, Work};
use crate::subtree::actor::messages::{DirectoryLocation, ResolveDirectory, SplitPoint};

impl Subtree {
    /// Queues a search for a directory.
    pub(in crate::subtree) fn resolve_directory(&mut self, ResolveDirectory { target, reply }: ResolveDirectory) {
        let job = self.new_job(Work::ResolveDirectory(target), ClientId(0), 0, ReplyTo::Finder(reply));
        self.jobs.push_priority(job);
    }

    /// Searches for the directory that a job names. Returns the job if records are missing; otherwise the job was
    /// answered.
    pub(in crate::subtree) fn run_resolve_directory(&mut self, job: Job) -> Option<(Job, Decided)> {
        let Work::ResolveDirectory(target) = &job.work else { return None };
        let context = self.context(&job);
        let (found, job) = match self.namespace.locate(target, &context) {
            Located::Missing(fetches) => return Some((job, Decided::Missing(fetches))),
            Located::Refused(error) => (Err(error), job),
            Located::Cross(crossings) => match crossings_to_proto(&self.view.map, &crossings).into_iter().next() {
                Some(crossing) => (Ok(DirectoryLocation::Elsewhere(crossing)), job),
                None => (Err(Error::new(Reason::Internal, "a crossing that leads nowhere")), job),
            },
            Located::Directory { ino, parent_dir, name, path_hint, .. } => match self.contents_below(ino) {
                Ok((adopted, open_inodes)) => {
                    let own_path = self.view.map.subtrees.get(&self.own.subtree).map_or(&b""[..], |own| &own.path_hint);
                    let path_hint = [own_path.strip_suffix(b"/").unwrap_or(own_path), b"/", &path_hint[..]].concat();
                    let split_point =
                        SplitPoint { ino, parent_dir, name, path_hint: path_hint.into(), adopted, open_inodes };
                    (Ok(DirectoryLocation::Here(split_point)), job)
                }
                Err(fetches) => return Some((job, Decided::Missing(fetches))),
            },
        };
        self.end_job(&job);
        if let ReplyTo::Finder(reply) = job.to {
            let _ = reply.send(found);
        }
        None
    }

    /// Returns the child subtrees and the open inodes below a directory, or the records that are missing.
    fn contents_below(&mut self, dir: Ino) -> Result<(Vec<SubtreeId>, BTreeSet<Ino>), SmallVec<Fetch, 2>> {
        Ok((self.namespace.children_below(dir)?, self.namespace.open_inodes_below(dir)?))
    }
}
