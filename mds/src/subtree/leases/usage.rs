//! The report about the leases of a subtree, and about the sessions that wait for them.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_proto::ClientId;
use pando_proto::mon::LeaseWait;

use super::Leases;
use crate::activity::LeaseUse;
use crate::subtree::actor::jobs::{Jobs, WaitFor};

impl Leases {
    /// Returns the number of recalls since the takeover.
    pub fn recall_count(&self) -> u64 {
        self.last_recall
    }

    /// Returns another session whose lease delays an event, if there is one.
    pub fn holder_behind(&self, event: WaitFor, waiter: ClientId) -> Option<ClientId> {
        match event {
            WaitFor::Recall(dir) => self.table.holders_of(dir).find(|holder| *holder != waiter),
            WaitFor::LeaseHolders => self.awaited.iter().copied().find(|holder| *holder != waiter),
            _ => None,
        }
    }

    /// Returns the report. Each waiting job notes a holder that is left, because the others have answered meanwhile.
    pub fn usage(&self, jobs: &mut Jobs, now: Duration) -> LeaseUse {
        let mut longest = BTreeMap::new();
        for (event, waiting) in jobs.waiting_mut() {
            for job in waiting {
                let Some(holder) = self.holder_behind(event, job.client) else { continue };
                job.stopwatch.lease_holder = holder;
                let millis = longest.entry((job.client.0, holder.0)).or_insert(0);
                *millis = (job.stopwatch.read(now).recall_micros / 1000).max(*millis);
            }
        }
        let to_wait = |((client, holder), millis)| LeaseWait { client, holder, subtree: self.subtree.0, millis };
        LeaseUse { counts: self.table.counts().collect(), waits: longest.into_iter().map(to_wait).collect() }
    }
}
