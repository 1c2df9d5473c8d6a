//! Checks of the clients' calls: how long they wait, which errors they get, and what `pando status` says meanwhile.
//!
//! The monitor does no I/O. All times are arguments, and count from the start of the load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loadgen_harness::measure::Recorder;
use loadgen_harness::report::{Mismatch, Report};
use pando_proto::Errno;

use super::clients::files;
use super::messages::{CLIENTS, Event, MOUNTS, Operation, WorkerId, client_name};

/// Longest time for which `pando status` may call a cluster healthy while a call waits: 10 s, and 3 s for the report.
const MAX_UNNAMED_WAIT: Duration = Duration::from_secs(13);
/// `pando status` is asked when a call has waited this long.
const PROBED_WAIT: Duration = Duration::from_secs(5);
/// Time after a full disk got space again, in which calls may still fail with ENOSPC.
const SPACE_RETURN_TIME: Duration = Duration::from_secs(60);
/// Time after that in which the data of a mount may still wait for the space.
const WAITING_DATA_TIME: Duration = Duration::from_secs(10);
/// Time after a paused mount continued, in which the kernel may still answer from an outdated cache (R43).
const KERNEL_CACHE_TIME: Duration = Duration::from_secs(3);
const MAX_KEPT_MISMATCHES: usize = 20;
/// Number of the latest faults whose impact is remembered. Older ones ended longer ago than any of the times above.
const MAX_KEPT_IMPACTS: usize = 64;

/// Consequence of a fault that the clients have to accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impact {
    /// This client does not reach the cluster. Its calls wait, and may fail (R40).
    CutOff(usize),
    /// This mount does not run. The kernel may also answer from an outdated cache.
    Paused(usize),
    /// The process of this mount has died. Its changes, and its reads of damaged files, may fail until the loss is accepted
    /// (R141).
    Crashed(usize),
    /// Too few daemons work. All calls wait.
    Outage,
    /// A disk is full. Calls that need space may fail with ENOSPC.
    NoSpace,
}

impl Impact {
    fn isolates(self, client: usize) -> bool {
        self == Self::CutOff(client) || self == Self::Paused(client)
    }
}

struct ImpactPeriod {
    impact: Impact,
    /// The fault ended at this time. The value is `Duration::MAX` while the fault lasts.
    end: Duration,
}

struct Call {
    operation: Operation,
    path: String,
    start: Duration,
    /// A mismatch was recorded because the call waits too long.
    is_overdue: bool,
}

/// Judge of all calls of a run.
pub struct Monitor {
    stall_limit: Duration,
    running_calls: BTreeMap<WorkerId, Call>,
    /// Each client has begun so many writes.
    write_counts: [u64; CLIENTS],
    impacts: Vec<ImpactPeriod>,
    /// A fault may have made a mount lose changes with an errno. The mount has reported that for these paths since.
    reported_losses: BTreeMap<(usize, i32), BTreeSet<String>>,
    /// `pando status` named a problem, or got no answer, at this time at the latest.
    last_unhealthy: Duration,
    latencies: Recorder,
    pub mismatches: Vec<Mismatch>,
    pub mismatch_count: u64,
    synced_bytes: u64,
    verified_bytes: u64,
    accepted_errors: u64,
    /// `pando status` named a problem so often while a call waited.
    unhealthy_answers: u64,
    done_orders: usize,
}

impl Monitor {
    pub fn new(stall_limit: Duration) -> Self {
        Self {
            stall_limit,
            running_calls: BTreeMap::new(),
            write_counts: [0; CLIENTS],
            impacts: Vec::new(),
            reported_losses: BTreeMap::new(),
            last_unhealthy: Duration::ZERO,
            latencies: Recorder::default(),
            mismatches: Vec::new(),
            mismatch_count: 0,
            synced_bytes: 0,
            verified_bytes: 0,
            accepted_errors: 0,
            unhealthy_answers: 0,
            done_orders: 0,
        }
    }

    pub fn has_failed(&self) -> bool {
        self.mismatch_count > 0
    }

    /// Returns the number of orders that the clients have carried out.
    pub(crate) fn done_orders(&self) -> usize {
        self.done_orders
    }

    /// Returns the number of writes that a client has begun.
    pub(crate) fn write_count(&self, client: usize) -> u64 {
        self.write_counts[client]
    }

    /// Records a failed check. A check that concerns no client has the client 0.
    pub(crate) fn fail(&mut self, now: Duration, client: usize, subject: &str, expected: &str, got: String) {
        self.mismatch_count += 1;
        if self.mismatches.len() < MAX_KEPT_MISMATCHES {
            let operation = format!("at {:.1} s, {subject}", now.as_secs_f64());
            self.mismatches.push(Mismatch { client, line: 0, operation, expected: expected.to_owned(), got });
        }
    }

    /// Records the impact of a fault, before the fault begins.
    pub fn begin_impact(&mut self, impact: Impact) {
        if self.impacts.len() == MAX_KEPT_IMPACTS {
            self.impacts.remove(0);
        }
        for mount in 0..MOUNTS {
            if impact.isolates(mount) || impact == Impact::Crashed(mount) {
                self.reported_losses.insert((mount, Errno::EIO.0), BTreeSet::new());
            }
        }
        self.impacts.push(ImpactPeriod { impact, end: Duration::MAX });
    }

    /// Records that the current fault is over.
    pub fn end_impact(&mut self, now: Duration) {
        for period in &mut self.impacts {
            period.end = period.end.min(now);
        }
    }

    /// Returns how long ago the last of the chosen impacts ended, or zero while one lasts.
    fn time_since(&self, now: Duration, is_chosen: impl Fn(Impact) -> bool) -> Duration {
        let ends = self.impacts.iter().filter(|period| is_chosen(period.impact)).map(|period| period.end);
        ends.max().map_or(Duration::MAX, |end| now.saturating_sub(end))
    }

    pub fn handle_event(&mut self, now: Duration, event: Event) {
        match event {
            Event::CallBegan { worker, operation, path } => {
                if operation == Operation::Write {
                    self.write_counts[worker.client] += 1;
                }
                self.running_calls.insert(worker, Call { operation, path, start: now, is_overdue: false });
            }
            Event::CallReturned { worker } => {
                self.end_call(now, worker);
            }
            Event::CallFailed { worker, errno, message } => {
                let Some(call) = self.end_call(now, worker) else { return };
                if self.accepts_error(now, worker.client, &call, Errno(errno)) {
                    self.accepted_errors += 1;
                } else {
                    self.fail(now, worker.client, &describe(worker, &call), "success", message);
                }
            }
            Event::Synced { bytes } => self.synced_bytes += bytes,
            Event::Verified { bytes } => self.verified_bytes += bytes,
            Event::WrongResult { worker, path, took, violation } => {
                let since_pause = self.time_since(now, |impact| impact == Impact::Paused(worker.client));
                if since_pause > took + KERNEL_CACHE_TIME {
                    let subject = format!("read of {path} by {}", client_name(worker.client));
                    self.fail(now, worker.client, &subject, "the synced bytes, or newer ones", violation);
                }
            }
            Event::OrderDone => self.done_orders += 1,
        }
    }

    fn end_call(&mut self, now: Duration, worker: WorkerId) -> Option<Call> {
        self.check_stalls(now);
        let call = self.running_calls.remove(&worker)?;
        self.latencies.record(call.operation.name(), now.saturating_sub(call.start));
        Some(call)
    }

    fn accepts_error(&mut self, now: Duration, client: usize, call: &Call, errno: Errno) -> bool {
        let is_during_fault = if errno == Errno::ENOSPC {
            let since_full = self.time_since(now, |impact| impact == Impact::NoSpace);
            // R61: any call fails in a directory in which the changes of another mount wait for space.
            let may_meet_waiting = since_full <= WAITING_DATA_TIME && Self::may_meet_mount(client, call);
            // Below a snapshot, a delete or an open for writing stores a version (R104).
            let stores_version = matches!(call.operation, Operation::Unlink | Operation::Open)
                && call.path.starts_with(&files::subtree(files::KEPT_RANK));
            may_meet_waiting || since_full <= SPACE_RETURN_TIME && (call.operation.needs_space() || stores_version)
        } else {
            let may_be_loss = errno == Errno::EIO;
            self.time_since(now, |impact| impact.isolates(client) || may_be_loss && impact == Impact::Crashed(client))
                <= self.stall_limit
        };
        if is_during_fault {
            return true;
        }
        // R42: each file reports its lost changes once, at its next use. That may be much later.
        let Some(reported) = self.reported_losses.get_mut(&(client, errno.0)) else { return false };
        let reports_losses = matches!(call.operation, Operation::Sync | Operation::Close | Operation::Rename);
        reports_losses && reported.insert(call.path.clone())
    }

    /// Returns true if a call may need a directory in which another mount has changes. A writer has its own directories.
    fn may_meet_mount(client: usize, call: &Call) -> bool {
        !(0..files::RANKS).any(|rank| call.path.starts_with(&files::own_dir(rank, client)))
    }

    /// Fails for each call that has waited too long while its client could reach enough copies.
    pub fn check_stalls(&mut self, now: Duration) {
        let mut overdue = Vec::new();
        for (worker, call) in &self.running_calls {
            let unhindered = self.time_since(now, |impact| impact == Impact::Outage || impact.isolates(worker.client));
            if !call.is_overdue && now.saturating_sub(call.start).min(unhindered) > self.stall_limit {
                overdue.push(*worker);
            }
        }
        for worker in overdue {
            let Some(call) = self.running_calls.get_mut(&worker) else { continue };
            call.is_overdue = true;
            let subject = describe(worker, call);
            let got = format!("a stall of {:.1} s", now.saturating_sub(call.start).as_secs_f64());
            let expected = format!("an answer within {} s", self.stall_limit.as_secs());
            self.fail(now, worker.client, &subject, &expected, got);
        }
    }

    /// Returns the longest wait that the cluster can know of. A client that is cut off cannot report its waits.
    fn longest_known_wait(&self, now: Duration) -> Option<(Duration, WorkerId)> {
        let wait = |(worker, call): (&WorkerId, &Call)| {
            let connected = self.time_since(now, |impact| impact.isolates(worker.client));
            (now.saturating_sub(call.start).min(connected), *worker)
        };
        self.running_calls.iter().map(wait).max()
    }

    /// Returns true if a call waits so long that `pando status` has to be watched.
    pub fn needs_status(&self, now: Duration) -> bool {
        self.longest_known_wait(now).is_some_and(|(wait, _)| wait >= PROBED_WAIT)
    }

    /// Records that `pando status` has named a problem, or has found no mon.
    pub fn note_unhealthy_status(&mut self, now: Duration) {
        self.last_unhealthy = now;
        self.unhealthy_answers += 1;
    }

    /// Checks a verdict "healthy" of a `pando status` that began at `asked`.
    ///
    /// A call may consist of several requests, of which a later one begins when a named problem is over. So the time
    /// counts from the last named problem.
    pub fn check_healthy_status(&mut self, asked: Duration, verdict: &str) {
        let Some((wait, worker)) = self.longest_known_wait(asked) else { return };
        if wait.min(asked.saturating_sub(self.last_unhealthy)) < MAX_UNNAMED_WAIT {
            return;
        }
        let call = describe(worker, &self.running_calls[&worker]);
        let expected = format!("a problem, because the {call} has waited {:.1} s", wait.as_secs_f64());
        self.fail(asked, worker.client, "pando status", &expected, format!("\"{verdict}\""));
        self.last_unhealthy = asked;
    }

    /// Adds counts, latencies and failed checks to a report.
    pub(crate) fn fill_report(&self, report: &mut Report) {
        report.operations = self.latencies.total();
        report.latencies_us = self.latencies.latencies();
        report.bytes_written = self.synced_bytes;
        report.bytes_verified = self.verified_bytes;
        report.mismatches = self.mismatch_count;
        report.first_mismatches.clone_from(&self.mismatches);
        report.extra.insert("longest_stall_ms".into(), (self.latencies.longest().as_secs_f64() * 1000.0).into());
        report.extra.insert("accepted_errors".into(), self.accepted_errors.into());
        report.extra.insert("unhealthy_answers".into(), self.unhealthy_answers.into());
    }
}

fn describe(worker: WorkerId, call: &Call) -> String {
    format!("{} of {} by {}", call.operation.name(), call.path, client_name(worker.client))
}
