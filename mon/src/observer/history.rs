//! [`History`]: the traffic and the slowest requests of the last hour, and the latest events. Its size does not depend on
//! that of the cluster. An entry that is added twice counts once, so a follower can copy the leader's at any time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_proto::mon::{ClusterEvent, GetHistoryRequest, GetHistoryResponse, SlowRequest, Traffic, TrafficSample};

/// The time that one sample covers.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const KEPT_MILLIS: i64 = 3_600_000;
const MAX_SAMPLES: usize = KEPT_MILLIS as usize / SAMPLE_INTERVAL.as_millis() as usize;
/// The history has the slowest requests of each period of this length.
const PERIOD_MILLIS: i64 = 10_000;
const MAX_PERIODS: usize = (KEPT_MILLIS / PERIOD_MILLIS) as usize;
const REQUESTS_PER_PERIOD: usize = 20;
/// Largest number of events about problems, and also of others. So many moves cannot displace the problems.
const MAX_EVENTS: usize = 200;
const MAX_EVENT_CHARS: usize = 1000;
/// Entries that lie further in the future stem from a wrong clock.
const MAX_SKEW_MILLIS: i64 = 60_000;

/// See the [module](self). All times are milliseconds since the Unix epoch.
#[derive(Default)]
pub(crate) struct History {
    samples: BTreeMap<i64, Traffic>,
    problems: BTreeSet<(i64, String)>,
    other_events: BTreeSet<(i64, String)>,
    /// The requests by the number of their period, slowest first.
    slow_requests: BTreeMap<i64, Vec<SlowRequest>>,
}

impl History {
    pub fn add_sample(&mut self, at_millis: i64, traffic: Traffic) {
        self.samples.insert(at_millis, traffic);
        if self.samples.len() > MAX_SAMPLES {
            self.samples.pop_first();
        }
    }

    pub fn add_event(&mut self, at_millis: i64, text: &str, is_problem: bool) {
        let events = if is_problem { &mut self.problems } else { &mut self.other_events };
        events.insert((at_millis, text.chars().take(MAX_EVENT_CHARS).collect()));
        if events.len() > MAX_EVENTS {
            events.pop_first();
        }
    }

    pub fn add_slow_request(&mut self, request: SlowRequest) {
        let requests = self.slow_requests.entry(request.at_millis / PERIOD_MILLIS).or_default();
        if !requests.contains(&request) {
            requests.insert(requests.partition_point(|other| other.total_micros >= request.total_micros), request);
            requests.truncate(REQUESTS_PER_PERIOD);
        }
        if self.slow_requests.len() > MAX_PERIODS {
            self.slow_requests.pop_first();
        }
    }

    /// Adds the entries of another mon.
    pub fn merge(&mut self, other: GetHistoryResponse) {
        for sample in other.samples {
            self.add_sample(sample.at_millis, sample.traffic.unwrap_or_default());
        }
        for event in other.events {
            self.add_event(event.at_millis, &event.text, event.is_problem);
        }
        for request in other.slow_requests {
            self.add_slow_request(request);
        }
    }

    /// Removes the entries from before the clock was set back. They would displace all new ones.
    pub fn forget_future(&mut self, now_millis: i64) {
        let limit = now_millis + MAX_SKEW_MILLIS;
        self.samples.split_off(&limit);
        self.problems.split_off(&(limit, String::new()));
        self.other_events.split_off(&(limit, String::new()));
        self.slow_requests.split_off(&(limit / PERIOD_MILLIS));
    }

    pub fn read(&self, request: GetHistoryRequest, now_millis: i64) -> GetHistoryResponse {
        let mut from = request.after_millis.saturating_add(1);
        if request.max_age_millis != 0 {
            from = from.max(now_millis.saturating_sub_unsigned(request.max_age_millis));
        }
        let mut events = Vec::new();
        for (list, is_problem) in [(&self.problems, true), (&self.other_events, false)] {
            let later = list.range((from, String::new())..).cloned();
            events.extend(later.map(|(at_millis, text)| ClusterEvent { at_millis, text, is_problem }));
        }
        events.sort_by_key(|event| event.at_millis);

        let from = from.max(now_millis - KEPT_MILLIS);
        let samples =
            self.samples.range(from..).map(|(at, traffic)| TrafficSample { at_millis: *at, traffic: Some(*traffic) });
        let in_periods = self.slow_requests.range(from / PERIOD_MILLIS..).flat_map(|(_, requests)| requests);
        let mut slow: Vec<_> = in_periods.filter(|slow| slow.at_millis >= from).collect();
        slow.sort_by_key(|slow| Reverse(slow.total_micros));
        let slow_requests = slow.into_iter().take(request.slow_requests as usize).cloned().collect();
        GetHistoryResponse { samples: samples.collect(), events, slow_requests, targets: Vec::new() }
    }
}
