//! Choice of, and search for, the directories at which a subtree is to be split. The search runs also while the subtree is frozen.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_mds_core::Piece;
use pando_mds_core::api::{Context, Fetch, Located, Outcome as Decided};
use pando_proto::{ClientId, Error, Ino, Reason};
use smallvec::SmallVec;

use crate::results::crossings_to_proto;
use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::{Job, ReplyTo, Work};
use crate::subtree::actor::messages::{DirectoryLocation, ResolveDirectory, SplitPoint};

impl Subtree {
    /// Chooses the directories that give other ranks these parts of the load.
    pub(in crate::subtree) fn choose_deal(&mut self, shares: &[f64]) -> Vec<Piece> {
        let now = self.deps.clock.wall_nanos();
        self.namespace.age_traffic(now);
        self.namespace.choose_deal(shares, &Context { now, ..Context::default() })
    }

    /// Queues a search for a directory.
    pub(in crate::subtree) fn resolve_directory(
        &mut self,
        ResolveDirectory { target, others, reply }: ResolveDirectory,
    ) {
        let job = self.new_job(Work::ResolveDirectory(target, others), ClientId(0), 0, ReplyTo::Finder(reply));
        self.jobs.push_priority(job);
    }

    /// Searches for the directory that a job names. Returns the job if records are missing; otherwise the job was
    /// answered.
    pub(in crate::subtree) fn run_resolve_directory(&mut self, job: Job) -> Option<(Job, Decided)> {
        let Work::ResolveDirectory(target, others) = &job.work else { return None };
        let context = self.context(&job);
        let (found, job) = match self.namespace.locate(target, &context) {
            Located::Missing(fetches) => return Some((job, Decided::Missing(fetches))),
            Located::Refused(error) => (Err(error), job),
            Located::Cross(crossings) => match crossings_to_proto(&self.view.map, &crossings).into_iter().next() {
                Some(crossing) => (Ok(DirectoryLocation::Elsewhere(crossing)), job),
                None => (Err(Error::new(Reason::Internal, "a crossing that leads nowhere")), job),
            },
            Located::Directory { ino, parent_dir, name, path_hint, .. } => {
                match self.split_point(ino, parent_dir, name, &path_hint, others.clone()) {
                    Ok(split_point) => (Ok(DirectoryLocation::Here(split_point)), job),
                    Err(fetches) => return Some((job, Decided::Missing(fetches))),
                }
            }
        };
        self.end_job(&job);
        if let ReplyTo::Finder(reply) = job.to {
            let _ = reply.send(found);
        }
        None
    }

    /// Describes a directory and what is below it, or returns the records that are missing.
    fn split_point(
        &mut self,
        ino: Ino,
        parent_dir: Ino,
        name: Bytes,
        path: &[u8],
        others: Option<BTreeSet<Ino>>,
    ) -> Result<SplitPoint, SmallVec<Fetch, 2>> {
        let own_path = self.view.map.subtrees.get(&self.own.subtree).map_or(&b""[..], |own| &own.path_hint);
        Ok(SplitPoint {
            ino,
            parent_dir,
            name,
            path_hint: [own_path.strip_suffix(b"/").unwrap_or(own_path), b"/", path].concat().into(),
            above: self.namespace.directories_above(ino)?,
            adopted: self.namespace.children_below(ino)?,
            open_inodes: match others {
                Some(others) => self.namespace.open_inodes_below(&others.into_iter().chain([ino]).collect())?,
                None => BTreeMap::new(),
            },
        })
    }
}
