use pando_rpc::{Net, TcpNet};
use raft::eraftpb::Entry;

use super::*;

const LIMIT: Duration = Duration::from_secs(20);
const PEER: u64 = 2;

/// A queue to a mon that does not listen. Its task does not run before the test waits.
fn to_nobody() -> (Peers, mpsc::Receiver<Input>) {
    let net: Arc<dyn Net> = Arc::new(TcpNet);
    let (inputs, reports) = mpsc::channel(MAX_QUEUED_MESSAGES);
    let senders = Senders {
        id: 1,
        raft_id: 1,
        address: String::new(),
        net,
        cluster: watch::channel([0; 16]).1,
        inputs,
        shutdown: Shutdown::default(),
    };
    let mut peers = Peers::new(senders);
    peers.connect(&BTreeMap::from([(PEER, "127.0.0.1:1")]));
    (peers, reports)
}

fn append() -> Message {
    let entry = Entry { data: vec![0; 8].into(), ..Entry::default() };
    Message { msg_type: MessageType::MsgAppend, to: PEER, entries: vec![entry].into(), ..Message::default() }
}

fn snapshot(bytes: usize) -> Message {
    let mut message = Message { msg_type: MessageType::MsgSnapshot, to: PEER, ..Message::default() };
    message.mut_snapshot().data = vec![0; bytes].into();
    message
}

/// Waits for the report of a lost snapshot, and returns the number of its receiver.
async fn lost(reports: &mut mpsc::Receiver<Input>) -> u64 {
    loop {
        match tokio::time::timeout(LIMIT, reports.recv()).await.expect("a report") {
            Some(Input::SnapshotSent { to, arrived: false }) => return to,
            Some(Input::MonUnreachable(PEER)) => {}
            _ => panic!("another report"),
        }
    }
}

#[tokio::test]
async fn a_snapshot_that_meets_a_full_queue_is_reported() {
    let (peers, _reports) = to_nobody();
    for _ in 0..MAX_QUEUED_MESSAGES {
        assert!(peers.send(PEER, append()));
    }
    assert!(!peers.send(PEER, snapshot(8)));
    assert!(!peers.send(77, snapshot(8)), "nobody is there");
}

#[tokio::test]
async fn a_snapshot_dropped_with_an_earlier_call_is_reported() {
    let (peers, mut reports) = to_nobody();
    // Both messages leave the queue together, but the snapshot does not fit into the call of the first one.
    assert!(peers.send(PEER, append()));
    assert!(peers.send(PEER, snapshot(MAX_CALL_BYTES)));
    assert_eq!(lost(&mut reports).await, PEER);
}

#[tokio::test]
async fn a_snapshot_whose_call_fails_is_reported() {
    let (peers, mut reports) = to_nobody();
    assert!(peers.send(PEER, snapshot(8)));
    assert_eq!(lost(&mut reports).await, PEER);
}
