use std::sync::Arc;

use pando_proto::ClientId;
use pando_proto::mds::Request;
use pando_rpc::queue;

use super::*;
use crate::session::Connection;

fn submit(requests: usize) -> Submit {
    let (sender, _) = queue::coalescing(1, 1);
    let queued_bytes = pando_rpc::StreamBudget::default().of_stream(Default::default());
    let connection = Arc::new(Connection::new(ClientId(1), sender, queued_bytes));
    let requests = (1..=requests as u64).map(|id| Request { id, ..Request::default() }).collect();
    Submit { connection, lowest_unanswered: 0, requests, stopwatch: crate::trace::Stopwatch::start(Duration::ZERO) }
}

fn sizes(submits: Vec<Submit>) -> Vec<usize> {
    submits.into_iter().map(|submit| submit.requests.len()).collect()
}

#[test]
fn requests_leave_the_queue_in_order_or_after_the_timeout() {
    let (pending, one, two) = (PendingRequests::default(), SubtreeId(1), SubtreeId(2));
    let first = pending.push(one, submit(3)).ok().flatten().expect("the first of its subtree");
    assert!(matches!(pending.push(one, submit(1)), Ok(None)));
    let other = pending.push(two, submit(2)).ok().flatten().expect("the first of its subtree");
    assert_ne!(first, other);
    assert_eq!(sizes(pending.take(one)), [3, 1]);
    let second = pending.push(one, submit(4)).ok().flatten().expect("a new queue");
    assert_eq!(sizes(pending.give_up(one, first)), [0; 0], "these have left the queue; the others still wait");
    assert_eq!(sizes(pending.give_up(one, second)), [4]);
    assert_eq!(sizes(pending.give_up(two, other)), [2]);
}

#[test]
fn i8_the_number_of_pending_requests_is_limited() {
    let pending = PendingRequests::default();
    let half = MAX_REQUESTS / 2;
    for subtree in 1..=2 {
        assert!(pending.push(SubtreeId(subtree), submit(half)).is_ok());
    }
    let back = pending.push(SubtreeId(3), submit(1)).expect_err("the limit is reached");
    assert_eq!(back.requests.len(), 1);
    assert_eq!(pending.take(SubtreeId(1)).len(), 1);
    assert!(pending.push(SubtreeId(3), submit(half)).is_ok(), "there is space again");
}
