//! The task that fills the history. The leader records it, and the other mons copy it, so that it outlasts the leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use pando_mon_client::CLUSTER_HEADER;
use pando_proto::MAX_MESSAGE_BYTES;
use pando_proto::mon::admin_service_client::AdminServiceClient;
use pando_proto::mon::{GetHistoryRequest, GetHistoryResponse};
use tokio::time::{MissedTickBehavior, timeout};
use tonic::Request;
use tonic::metadata::MetadataValue;

use super::admin::ClusterState;
use crate::mon::Mon;
use crate::observer::{EventWatch, SAMPLE_INTERVAL};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
const LOOKS_PER_SAMPLE: u64 = SAMPLE_INTERVAL.as_secs() / LOOK_INTERVAL.as_secs();
/// So many looks in sequence without a leader are more than an election.
const LOOKS_WITHOUT_QUORUM: u64 = 3;
/// The problems during the first looks of a mon are no events, because the other daemons may be starting too.
const STARTING_LOOKS: u64 = 5;

struct Recorder {
    mon: Arc<Mon>,
    /// The watch is set while this mon leads.
    events: Option<EventWatch>,
    /// The names of the tasks at the last look.
    tasks: BTreeSet<String>,
    /// The term of the leader from which the history was copied, and the time up to which the copy is complete.
    copied: (u64, i64),
}

/// Runs until the mon stops.
pub(crate) async fn keep_history(mon: Arc<Mon>) {
    let shutdown = mon.shutdown.clone();
    tokio::select! {
        biased;
        () = shutdown.stopped() => {}
        () = Recorder { mon, events: None, tasks: BTreeSet::new(), copied: (0, 0) }.run() => {}
    }
}

impl Recorder {
    async fn run(mut self) {
        let mut ticker = tokio::time::interval(LOOK_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut looks_without_leader = 0;
        for look in 1..=u64::MAX {
            ticker.tick().await;
            let is_sample_due = look.is_multiple_of(LOOKS_PER_SAMPLE);
            let leader = self.mon.leadership.borrow().leader;
            looks_without_leader = if leader == 0 { looks_without_leader + 1 } else { 0 };
            if leader == self.mon.id {
                if self.events.is_none() {
                    self.collect().await;
                }
                self.record(is_sample_due, look <= STARTING_LOOKS).await;
                continue;
            }
            self.events = None;
            if looks_without_leader == LOOKS_WITHOUT_QUORUM {
                let text = format!("mon {} found no quorum", self.mon.id);
                self.mon.observer.lock().history.add_event(self.mon.wall_millis(), &text, true);
            } else if leader != 0 && is_sample_due {
                self.copy(leader).await;
            }
        }
    }

    async fn record(&mut self, is_sample_due: bool, is_starting: bool) {
        let map = Arc::clone(&self.mon.map.borrow());
        let Ok(ClusterState { map, known, status, .. }) = ClusterState::of(&self.mon, map).await else { return };
        let now = self.mon.clock.boottime();
        let at_millis = self.mon.wall_millis();
        let mut observer = self.mon.observer.lock();
        observer.history.forget_future(at_millis);
        if self.events.is_none() {
            observer.history.add_event(at_millis, &format!("mon {} leads the mons", self.mon.id), false);
            observer.tasks = Default::default();
            self.tasks.clear();
        }
        let watch = self.events.get_or_insert_with(|| EventWatch::new(&map));
        let problems = if is_starting { Vec::new() } else { status.health.unwrap_or_default().problems };
        for (text, is_problem) in watch.look(&map, &problems) {
            observer.history.add_event(at_millis, &text, is_problem);
        }
        observer.expire(&map, now);
        let tasks: BTreeSet<_> =
            observer.tasks.update(&map, &known.storage, now).into_iter().map(|it| it.name).collect();
        for name in tasks.symmetric_difference(&self.tasks) {
            let state = if tasks.contains(name) { "is under way" } else { "has finished" };
            observer.history.add_event(at_millis, &format!("the {name} {state}"), false);
        }
        self.tasks = tasks;
        if is_sample_due && let Some(traffic) = observer.recent.traffic() {
            observer.history.add_sample(at_millis, traffic);
        }
    }

    /// Copies the new entries of the leader. The next call makes up for a failure.
    async fn copy(&mut self, leader: u64) {
        let term = self.mon.leadership.borrow().term;
        let after_millis = if self.copied.0 == term { self.copied.1 } else { 0 };
        let Some(history) = self.fetch(leader, after_millis).await else { return };
        // The next answer overlaps in the last sample. An answer without it shows that the leader's clock was set back.
        self.copied = (term, history.samples.last().map_or(0, |sample| sample.at_millis - 1));
        self.mon.observer.lock().import(history, true);
    }

    /// Adds the copies of all other mons to that of a new leader, which may just have started.
    async fn collect(&self) {
        let others: Vec<u64> = self.mon.channels.borrow().keys().copied().collect();
        for history in join_all(others.into_iter().map(|other| self.fetch(other, 0))).await.into_iter().flatten() {
            self.mon.observer.lock().import(history, false);
        }
    }

    async fn fetch(&self, other: u64, after_millis: i64) -> Option<GetHistoryResponse> {
        let mut client =
            AdminServiceClient::new(self.mon.channel_to(other)?).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let message = GetHistoryRequest { after_millis, max_age_millis: 0, slow_requests: u32::MAX, is_local: true };
        let mut request = Request::new(message);
        request.metadata_mut().insert_bin(CLUSTER_HEADER, MetadataValue::from_bytes(&self.mon.cluster_id_bytes()));
        Some(timeout(FETCH_TIMEOUT, client.get_history(request)).await.ok()?.ok()?.into_inner())
    }
}
