//! The times for which a request waits at a rank, by their causes. All points in time are boottime.

use std::time::Duration;

use pando_proto::activity::WAIT_CAUSES;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{Acquire, Grant, LogEntry, Operation, OperationResult};
use pando_proto::mon::{WaitTimes, Work};
use pando_proto::{ClientId, shown_end};

/// Bytes at the end of a path that a trace keeps.
const MAX_PATH_BYTES: usize = 120;

/// The cause of a wait, in the order of [`WAIT_CAUSES`]. [`WaitTimes`] describes each one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Cause {
    #[default]
    Queue,
    Fetch,
    Recall,
    Commit,
    Move,
    Other,
}

/// The waits of a request so far. Each moment since its arrival belongs to one cause.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stopwatch {
    /// The cause of the present wait, and its beginning in microseconds.
    cause: Cause,
    since_micros: u64,
    /// The earlier waits. Each sum stops at 71 minutes.
    micros: [u32; WAIT_CAUSES.len()],
    /// The session whose lease the request has waited for last; 0 if there was none.
    pub lease_holder: ClientId,
}

impl Stopwatch {
    /// Begins with a wait in the queue.
    pub fn start(arrival: Duration) -> Self {
        Self { since_micros: arrival.as_micros() as u64, ..Self::default() }
    }

    /// Returns the stopwatch of a later request that had to wait for this one. Its wait has the same causes, in the same
    /// proportions.
    pub fn of_successor(&self, arrival: Duration) -> Self {
        let arrival_micros = arrival.as_micros() as u64;
        let total: u64 = self.micros.iter().copied().map(u64::from).sum();
        let common = self.since_micros.saturating_sub(arrival_micros).min(total);
        let share = common as f64 / total.max(1) as f64;
        let micros = self.micros.map(|micros| (f64::from(micros) * share).round() as u32);
        Self { cause: self.cause, since_micros: arrival_micros + common, micros, lease_holder: ClientId(0) }
    }

    /// Ends the present wait, and begins the next one.
    pub fn switch(&mut self, cause: Cause, now: Duration) {
        let now_micros = now.as_micros() as u64;
        let waited = u32::try_from(now_micros.saturating_sub(self.since_micros)).unwrap_or(u32::MAX);
        let sum = &mut self.micros[self.cause as usize];
        *sum = sum.saturating_add(waited);
        self.cause = cause;
        self.since_micros = now_micros;
    }

    /// Returns all waits, with the present one until now.
    pub fn read(mut self, now: Duration) -> WaitTimes {
        self.switch(self.cause, now);
        self.micros.map(u64::from).into()
    }
}

/// A request that has its outcome.
pub(crate) struct Trace {
    pub operation: &'static str,
    pub client: ClientId,
    pub stopwatch: Stopwatch,
    pub work: Work,
    /// True for a reclaim without open files. Sessions send one after a move, and no application waits for its answer.
    pub is_background: bool,
    /// The inode of the request, or the directory where its path begins; 0 if the request names none.
    ino: u64,
    /// A copy of the end of the path. A slice would keep the whole frame of the request in memory.
    path: Box<[u8]>,
}

impl Trace {
    fn new(operation: &'static str, client: ClientId, stopwatch: Stopwatch, ino: u64, path: &[u8]) -> Self {
        // One more byte shows that the path was longer.
        let path = path[path.len().saturating_sub(MAX_PATH_BYTES + 1)..].into();
        let work = Work { requests: 1, ..Work::default() };
        Self { operation, client, stopwatch, work, is_background: false, ino, path }
    }

    fn of_request(client: ClientId, stopwatch: Stopwatch, operation: &Operation) -> Self {
        let [target, _] = operation.targets();
        let (ino, path) = target.map_or((0, &[][..]), |target| (target.base, &target.path));
        Self::new(operation.name(), client, stopwatch, ino, path)
    }

    /// Returns the trace of an ordinary request.
    pub fn of_operation(
        client: ClientId,
        stopwatch: Stopwatch,
        operation: &Operation,
        result: &OperationResult,
    ) -> Self {
        let mut trace = Self::of_request(client, stopwatch, operation);
        trace.is_background = matches!(&operation.op, Some(Op::Reclaim(reclaim)) if reclaim.handles.is_empty());
        let length = |body: &Option<bytes::Bytes>| body.as_ref().map_or(0, |body| body.len() as u64);
        match &result.result {
            Some(Reply::ReadFile(reply)) => trace.work.read_bytes = length(&reply.body),
            Some(Reply::Open(reply)) => trace.work.read_bytes = length(&reply.body),
            Some(Reply::Read(reply)) => trace.work.read_bytes = length(&reply.data),
            Some(Reply::Readdir(page)) => trace.work.read_bytes = page.entries.iter().map(|it| length(&it.body)).sum(),
            Some(Reply::Write(reply)) if !reply.written => {}
            Some(Reply::Write(_) | Reply::WriteFile(_) | Reply::PutFile(_)) => {
                trace.work.written_bytes = operation.data_bytes() as u64
            }
            _ => {}
        }
        trace
    }

    /// Returns the trace of a request for a lease.
    pub fn of_acquire(client: ClientId, stopwatch: Stopwatch, request: &Acquire, grant: &Grant) -> Self {
        let mut trace = Self::new("lease", client, stopwatch, request.ino, &request.name);
        let bodies = grant.more_bodies.iter().map(|file| &file.record).chain(&grant.body);
        trace.work.read_bytes = bodies.map(|body| body.len() as u64).sum();
        trace
    }

    /// Returns the trace of an entry of a log.
    pub fn of_entry(client: ClientId, stopwatch: Stopwatch, entry: &LogEntry) -> Self {
        let of_inode = |operation, ino| Self::new(operation, client, stopwatch, ino, &[]);
        let mut trace = match &entry.action {
            Some(Action::Operation(operation)) => Self::of_request(client, stopwatch, operation),
            Some(Action::StoreBody(body)) => of_inode("store_body", body.ino),
            Some(Action::ReserveObjects(reservation)) => of_inode("reserve_objects", reservation.ino),
            Some(Action::ObjectsWritten(report)) => of_inode("objects_written", report.ino),
            Some(Action::GetPlacement(ino)) => of_inode("get_placement", *ino),
            Some(Action::LeaseFile(ino)) => of_inode("lease_file", *ino),
            Some(Action::TakeInos(_)) => of_inode("take_inos", 0),
            None => of_inode("unknown", 0),
        };
        trace.work.written_bytes = match &entry.action {
            Some(Action::StoreBody(body)) => body.data.len() as u64,
            Some(Action::Operation(Operation { op: Some(Op::WriteFile(request)) })) => request.data.len() as u64,
            _ => 0,
        };
        trace.work.written_bytes += entry.later_changes.iter().map(|change| change.body.len() as u64).sum::<u64>();
        trace
    }

    /// Returns the path or the inode of the request, as text.
    pub fn target(&self) -> String {
        if self.path.is_empty() && self.ino != 0 {
            return format!("inode {}", self.ino);
        }
        shown_end(&self.path, MAX_PATH_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_behind_another_one_has_the_causes_of_that_one() {
        let at = Duration::from_micros;
        let mut first = Stopwatch::start(at(0));
        first.switch(Cause::Fetch, at(0));
        first.switch(Cause::Commit, at(200));
        let waits = [0, 150, 210].map(|arrival| first.of_successor(at(arrival)).read(at(230)).micros());
        assert_eq!(waits, [[0, 200, 0, 30, 0, 0], [0, 50, 0, 30, 0, 0], [0, 0, 0, 20, 0, 0]]);
    }

    #[test]
    fn each_moment_belongs_to_one_cause() {
        let mut stopwatch = Stopwatch::start(Duration::from_micros(100));
        for (cause, at) in [(Cause::Fetch, 101), (Cause::Queue, 111), (Cause::Recall, 113), (Cause::Commit, 213)] {
            stopwatch.switch(cause, Duration::from_micros(at));
        }
        let expected = WaitTimes {
            queue_micros: 3,
            fetch_micros: 10,
            recall_micros: 100,
            commit_micros: 7,
            ..WaitTimes::default()
        };
        assert_eq!(stopwatch.read(Duration::from_micros(220)), expected);
    }
}
