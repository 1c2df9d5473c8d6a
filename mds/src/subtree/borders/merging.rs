//! Merge of a child subtree whose root directory is to be removed (R21). If the directory is empty, the child becomes
//! part of this subtree again, and the operation finds a plain directory.

use std::rc::Rc;

use pando_proto::{Errno, Error, Reason, SubtreeId};

use crate::backends::Backends;
use crate::subtree::ActorDeps;
use crate::subtree::actor::Subtree;
use crate::subtree::actor::errors::retry_now;
use crate::subtree::actor::job::Job;
use crate::subtree::actor::jobs::WaitFor;
use crate::subtree::actor::messages::Event;

impl Subtree {
    /// Parks a job until a child subtree is merged into this one.
    pub(in crate::subtree) fn need_merge(&mut self, job: Job, child: SubtreeId) {
        let is_first = !self.jobs.is_awaited(WaitFor::Merge(child));
        if !self.wait_for(WaitFor::Merge(child), job) || !is_first {
            return;
        }
        let merging = merge(Rc::clone(&self.deps), child);
        self.tasks.spawn(async move { Event::Merged(child, merging.await) });
    }

    /// Answers the jobs that wait for a merge. If the merge succeeded, this actor usually ends before, and the clients
    /// repeat their requests.
    pub(in crate::subtree) fn merged(&mut self, child: SubtreeId, outcome: Result<(), Error>) {
        let repeat = retry_now("the directory is part of this subtree again: repeat the request");
        self.resume_jobs(WaitFor::Merge(child), outcome.and(Err(repeat)));
    }
}

/// Moves a child subtree to this rank, and merges it into its parent subtree, if its root is empty.
async fn merge(deps: Rc<ActorDeps>, child: SubtreeId) -> Result<(), Error> {
    let ActorDeps { backends: Backends { mons, peers, .. }, maps, .. } = &*deps;
    let rank = deps.rank;
    // R14: the right may have been withdrawn a moment ago.
    if maps.current().check_not_fixed(child).is_err() {
        mons.await_newest_map().await?;
    }
    let map = maps.current();
    let Some(subtree) = map.subtrees.get(&child) else {
        return Err(retry_now("the subtree in this directory was merged"));
    };
    map.check_not_fixed(child)?;
    // Subtrees below the child need no check: each of them has a name in the root, or below a directory in the root.
    // Besides, the map of this rank may not show yet that the last of them was renamed to another place.
    let owner = map.owner(child).ok_or_else(|| retry_now("no rank serves the subtree in this directory"))?;
    if peers.entries(owner.1.to_owned(), subtree.root).await? > 0 {
        return Err(Error::posix(Errno::ENOTEMPTY));
    }
    if owner.0 != rank {
        mons.fetch_subtree(child, rank).await.map_err(|error| match error.reason {
            // A rank that is drained gets no subtrees. The client repeats the request, and finds the next owner.
            Reason::InvalidRequest => retry_now(&error.message),
            _ => error,
        })?;
    }
    let own = map.ranks.get(&rank).map(|info| info.address.clone()).unwrap_or_default();
    peers.merge(own, child).await.map_err(|error| match error.reason {
        // The child is being split, merged or moved, or was a moment ago.
        Reason::InUse | Reason::StaleEpoch | Reason::UnknownId | Reason::NotOwner => retry_now(&error.message),
        _ => error,
    })
}
