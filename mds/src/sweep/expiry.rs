//! The job that removes the files which have expired by the rules of their directories (R164).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use pando_cluster_map::ClusterMap;
use pando_mds_core::expiry::{Expirer, Slots};
use pando_proto::{Error, SubtreeId, shown};
use tokio::time::{sleep, timeout};

use super::Sweep;
use crate::background::{ClusterJob, Job, JobStatus, within_page_time};
use crate::results::not_served;

/// A rule without work asks again after this time. A pass takes as long, and so finds new rules.
const IDLE_PAUSE: Duration = Duration::from_millis(100);

/// The rules that run, each with the error of its last round.
type Running = RefCell<BTreeMap<SubtreeId, Option<Error>>>;

/// The work of a rule outlasts the passes, so that one that waits for a rank holds no other one up.
pub(super) struct ExpiryJob<'a> {
    sweep: &'a Sweep,
    running: Rc<Running>,
    slots: Slots,
    work: FuturesUnordered<LocalBoxFuture<'a, ()>>,
}

impl<'a> ExpiryJob<'a> {
    pub fn new(sweep: &'a Sweep) -> Self {
        Self { sweep, running: Rc::default(), slots: Slots::default(), work: FuturesUnordered::new() }
    }
}

/// Carries a rule out for as long as it is in force.
async fn run_rule(sweep: &Sweep, top: SubtreeId, mut expirer: Expirer, running: Rc<Running>, status: JobStatus) {
    let deps = &sweep.deps;
    loop {
        let map = deps.map.current();
        if !expirer.is_in_force(&map) {
            running.borrow_mut().remove(&top);
            return;
        }
        let now = sweep.now();
        let round = expirer.next_round(&map, now);
        if round.is_empty() {
            if !expirer.awaits_retry(now) {
                running.borrow_mut().insert(top, None);
            }
            sleep(IDLE_PAUSE).await;
            continue;
        }
        let call = async |(subtree, op)| {
            let (_, address) = map.owner(subtree).ok_or_else(not_served)?;
            within_page_time(deps.backends.peers.run(address.to_owned(), op)).await
        };
        let results = join_all(round.into_iter().map(call)).await;
        let mut failure = expirer.take(&deps.map.current(), sweep.now(), results).err().map(|error| {
            let message = format!("files in {} cannot expire: {}", shown(&map.path_of(top)), error.message);
            Error { message, ..error }
        });
        // The expirer has skipped a file or a directory with a lasting error, so that stalls nothing.
        if let Some(skipped) = failure.take_if(|error| !error.is_retryable()) {
            status.note_failure(&skipped);
        }
        running.borrow_mut().insert(top, failure);
    }
}

impl ClusterJob for ExpiryJob<'_> {
    const JOB: Job = Job::Expiry;
    const INTERVAL: Duration = Duration::ZERO;

    fn is_needed(map: &ClusterMap) -> bool {
        map.subtrees.values().any(|subtree| subtree.expiry.is_some())
    }

    async fn pass(&mut self, map: &Arc<ClusterMap>, status: &JobStatus) -> bool {
        for top in map.subtrees.keys().copied() {
            if !self.running.borrow().contains_key(&top)
                && let Some(expirer) = Expirer::new(map, top, &self.slots)
            {
                self.running.borrow_mut().insert(top, None);
                self.work.push(Box::pin(run_rule(self.sweep, top, expirer, Rc::clone(&self.running), status.clone())));
            }
        }
        let working = async {
            while self.work.next().await.is_some() {}
            std::future::pending::<()>().await;
        };
        let _ = timeout(IDLE_PAUSE, working).await;
        let failure = self.running.borrow().values().flatten().next().cloned();
        status.note(failure.map_or(Ok(()), Err)).is_ok()
    }
}
