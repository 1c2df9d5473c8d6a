use pando_cluster_map::{Command, Mon, PreviousLeaseLength, SetSetting, settings};
use pando_rpc::SystemClock;
use proptest::prelude::*;
use raft::Storage as _;
use raft::eraftpb::{Entry, HardState, Message, MessageType, Snapshot};

use super::*;
use crate::input::RaftState;
use crate::peers::Senders;

/// Mon 1 of three. The others cannot be reached.
fn config(dir: &std::path::Path) -> Config {
    let mut config = Config::new(1, ([127, 0, 0, 1], 0).into(), crate::Storage::Dir(dir.to_owned()));
    config.peers = (1..=3).map(|id| (id, format!("127.0.0.1:{id}"))).collect();
    config
}

fn open(dir: &std::path::Path) -> RaftStorage {
    RaftStorage::open(&config(dir), crate::Storage::Dir(dir.to_owned()), || 1).unwrap()
}

/// The state of a group with the Raft ids 1, 2 and 3.
fn snapshot() -> Snapshot {
    let mons = (1..=3).map(|id| (id, Mon::legacy(id, format!("127.0.0.1:{id}")))).collect();
    let map = ClusterMap { cluster_id: [5; 16], epoch: pando_proto::Epoch(1), mons, ..ClusterMap::default() };
    let mut snapshot = Snapshot { data: crate::storage::write_map(&map).into(), ..Snapshot::default() };
    let metadata = snapshot.mut_metadata();
    (metadata.index, metadata.term) = (5, 2);
    metadata.mut_conf_state().voters = vec![1, 2, 3];
    snapshot
}

fn node(dir: &std::path::Path) -> Node {
    let mut storage = open(dir);
    let hard_state = HardState { term: 2, commit: 5, ..HardState::default() };
    storage.persist(vec![], Some(&hard_state), &snapshot()).unwrap();
    node_on(storage, dir)
}

fn node_on(storage: RaftStorage, dir: &std::path::Path) -> Node {
    let senders = Senders {
        id: 1,
        raft_id: 1,
        address: String::new(),
        net: Arc::new(pando_rpc::TcpNet),
        cluster: watch::channel([5; 16]).1,
        inputs: mpsc::channel(1).0,
        shutdown: Shutdown::default(),
    };
    let config = Config { peers: BTreeMap::new(), election_seed: Some(1), ..config(dir) };
    Node::new(&config, Arc::new(SystemClock), storage, Peers::new(senders), watch::Sender::default()).unwrap()
}

fn message(kind: MessageType, from: u64, term: u64) -> Message {
    Message { msg_type: kind, from, to: 1, term, ..Message::default() }
}

fn deliver(node: &mut Node, message: Message) {
    let sender = message.from;
    node.handle(Input::Message { message, sender });
    node.process_ready().unwrap();
}

/// The two commands in flight are valid, but the map after both of them is not: a bug.
#[tokio::test]
async fn a_command_that_would_break_an_invariant_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = node(dir.path());
    let change = Command::SetSetting(SetSetting { name: settings::INLINE_LIMIT.into(), value: "0".into() });
    node.check_result(&change).unwrap();
    let mut broken = ClusterMap::clone(&node.map);
    broken.longer_lease = Some(PreviousLeaseLength { millis: 1, since: pando_proto::Epoch(u64::MAX) });
    node.planned = Some(broken.clone());
    node.check_result(&change).expect("without commands in flight, only the map counts");
    node.planned = Some(broken.clone());
    node.pending.insert(1, Pending { reply: None, frozen: None });
    assert!(node.check_result(&change).unwrap_err().name.contains("lease"));
    node.map = Arc::new(broken);
    node.check_result(&change).expect("a damaged map can still be repaired");
}

#[tokio::test]
async fn r45_a_mon_that_lacks_confirmed_entries_does_not_vote() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = node(dir.path());
    let from_leader = |commit| Message { commit, ..message(MessageType::MsgHeartbeat, 2, 7) };
    deliver(&mut node, from_leader(9));
    assert_eq!(node.members.take_questions(), [2].into(), "the heartbeat may be forged");
    node.handle(Input::PeerState(RaftState { term: 7, confirmed_index: 9 }));
    deliver(&mut node, from_leader(9));
    let campaign = Message { index: 9, log_term: 7, ..message(MessageType::MsgRequestVote, 3, 8) };
    deliver(&mut node, campaign.clone());
    (0..100).for_each(|_| node.on_tick());
    assert_eq!((node.raw.raft.vote, node.raw.raft.state), (0, StateRole::Follower));
    assert!(node.leadership.borrow().lacks_confirmed_entries, "the others hear of it");
    // A new leader does not know what the mon has confirmed, and sends the missing entries again.
    deliver(&mut node, from_leader(5));
    assert!(!node.leadership.borrow().lacks_confirmed_entries);
    (0..100).for_each(|_| node.on_tick());
    deliver(&mut node, campaign);
    assert_eq!(node.raw.raft.vote, 3);
}

#[tokio::test]
async fn r56_a_mon_stops_at_a_committed_command_that_it_does_not_know() {
    let raise = Command::RaiseFeatureLevel(pando_cluster_map::RaiseFeatureLevel { level: FEATURE_LEVEL + 1 });
    for data in [vec![1, 0xfa, 0x3f, 0], raise.to_bytes()] {
        let dir = tempfile::tempdir().unwrap();
        let mut node = node(dir.path());
        let entries = vec![Entry { index: 6, term: 2, data: data.into(), ..Entry::default() }].into();
        let append = Message { index: 5, log_term: 2, commit: 6, entries, ..message(MessageType::MsgAppend, 2, 2) };
        node.handle(Input::Message { message: append, sender: 2 });
        let error = node.process_ready().unwrap_err();
        assert!(matches!(error, crate::Error::UnknownCommand { index: 6 }), "{error}");
        assert_eq!(node.applied.index, 5);
    }
}

#[tokio::test]
async fn without_a_feature_level_the_configuration_has_to_name_the_mons_of_the_map() {
    let dir = tempfile::tempdir().unwrap();
    drop(node(dir.path()));
    let alone = Config { peers: BTreeMap::new(), ..config(dir.path()) };
    let opened = RaftStorage::open(&alone, crate::Storage::Dir(dir.path().to_owned()), || 1);
    assert!(matches!(opened, Err(crate::Error::OtherMembers { .. })));
}

/// Such a heartbeat once stopped all mons of a cluster, also after a restart.
#[tokio::test]
async fn a_forged_term_is_refused_and_never_stored() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = node(dir.path());
    for kind in [MessageType::MsgHeartbeat, MessageType::MsgRequestPreVote, MessageType::MsgAppendResponse] {
        deliver(&mut node, message(kind, 2, u64::MAX));
    }
    (0..100).for_each(|_| node.on_tick());
    node.process_ready().unwrap();
    drop(node);
    assert!(open(dir.path()).initial_state().unwrap().hard_state.term < 10);
}

/// Such a heartbeat once made the mon ignore the real leader for ever.
#[tokio::test]
async fn r45_a_forged_term_does_not_keep_a_new_mon_out() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = node_on(open(dir.path()), dir.path());
    deliver(&mut node, message(MessageType::MsgHeartbeat, 9, 1 << 62));
    let mut from_leader = message(MessageType::MsgSnapshot, 2, 7);
    from_leader.set_snapshot(snapshot());
    deliver(&mut node, from_leader);
    assert!(node.map.exists() && node.raw.raft.term == 7);
}

/// A cluster can be older than 10,000 elections when a mon joins it.
#[tokio::test]
async fn a_mon_believes_a_distant_term_only_after_it_asked_the_sender() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = node_on(open(dir.path()), dir.path());
    let heartbeat = message(MessageType::MsgHeartbeat, 2, 5_000_000);
    deliver(&mut node, heartbeat.clone());
    assert_eq!((node.raw.raft.term, node.members.take_questions()), (0, [2].into()));
    node.handle(Input::PeerState(RaftState { term: 5_000_000, confirmed_index: 0 }));
    deliver(&mut node, heartbeat);
    assert_eq!((node.raw.raft.term, node.raw.raft.leader_id), (5_000_000, 2));
    node.handle(Input::PeerState(RaftState { term: u64::MAX, confirmed_index: 0 }));
    assert!(node.raw.raft.term < 1 << 33, "one answer has a limited effect");
}

#[tokio::test]
async fn r45_a_snapshot_that_cannot_be_of_this_group_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = node(dir.path());
    let mut deliver_snapshot = |from: u64, voters: Vec<u64>, change: &dyn Fn(&mut ClusterMap)| {
        let mut map = (*node.map).clone();
        map.next_client_id += 1;
        change(&mut map);
        let mut snapshot = Snapshot { data: crate::storage::write_map(&map).into(), ..snapshot() };
        snapshot.mut_metadata().index = 50;
        snapshot.mut_metadata().mut_conf_state().voters = voters;
        let mut forged = message(MessageType::MsgSnapshot, from, 3);
        forged.set_snapshot(snapshot);
        deliver(&mut node, forged);
        *node.map == map
    };
    let all = || vec![1, 2, 3];
    let accept = |_: &mut ClusterMap| {};
    assert!(!deliver_snapshot(9, all(), &accept), "the sender is no member");
    assert!(!deliver_snapshot(9, vec![1, 2, 9], &accept), "the map knows no member 9");
    assert!(!deliver_snapshot(2, all(), &|map| map.epoch.0 = 0), "the map is older");
    assert!(!deliver_snapshot(2, all(), &|map| map.cluster_id = [6; 16]), "another cluster");
    assert!(!deliver_snapshot(2, all(), &|map| drop(map.mons.insert(4, Mon::legacy(4, String::new())))), "other mons");
    let broken = |map: &mut ClusterMap| {
        let grant = pando_cluster_map::InoGrant {
            nonce: vec![],
            first: pando_proto::Ino(1),
            count: u64::MAX,
            rank: pando_proto::Rank(0),
            incarnation: 1,
        };
        map.ino_grants.push(grant);
    };
    assert!(!deliver_snapshot(2, all(), &broken), "the map breaks an invariant");
    assert!(deliver_snapshot(2, all(), &accept));
}

/// Each of these messages once stopped a mon, or prevented its work.
#[tokio::test]
async fn leader_and_follower_survive_forged_messages() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = node(dir.path());
    deliver(&mut node, message(MessageType::MsgHeartbeat, 2, 3));
    let read = Message { entries: vec![Entry::default()].into(), ..message(MessageType::MsgReadIndex, 3, 3) };
    deliver(&mut node, read);
    assert_eq!(node.raw.raft.leader_id, 2);
    (0..25).for_each(|_| node.on_tick());
    node.process_ready().unwrap();
    for kind in [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse] {
        deliver(&mut node, message(kind, 2, 4));
    }
    assert!(node.is_leader());
    for term in [1, 4] {
        deliver(&mut node, Message { commit: 100, ..message(MessageType::MsgHeartbeat, 77, term) });
    }
    assert!(node.is_leader() && !node.members.lacks_confirmed_entries());
}

fn number() -> impl Strategy<Value = u64> {
    prop_oneof![6 => 0..12u64, 1 => Just(u64::MAX), 1 => Just(u64::MAX / 2), 1 => any::<u64>()]
}

fn entries() -> impl Strategy<Value = Vec<Entry>> {
    let kind = prop_oneof![
        Just(raft::eraftpb::EntryType::EntryNormal),
        Just(raft::eraftpb::EntryType::EntryConfChange),
        Just(raft::eraftpb::EntryType::EntryConfChangeV2)
    ];
    let any_entry = (number(), number(), kind, prop::collection::vec(any::<u8>(), 0..6)).prop_map(
        |(index, term, entry_type, data)| Entry { index, term, entry_type, data: data.into(), ..Entry::default() },
    );
    let in_order = (0..9u64, 2..5u64, 1..4u64).prop_map(|(first, term, count)| {
        (1..=count).map(|at| Entry { index: first + at, term, ..Entry::default() }).collect()
    });
    prop_oneof![Just(vec![]), in_order, prop::collection::vec(any_entry, 1..3)]
}

fn any_message() -> impl Strategy<Value = Message> {
    let kinds: Vec<MessageType> = (0..19).filter_map(protobuf::ProtobufEnum::from_i32).collect();
    let numbers = (number(), number(), number(), number(), number(), number());
    let snapshots = prop_oneof![
        Just(Snapshot::default()),
        Just(snapshot()),
        number().prop_map(|index| {
            let mut snapshot = snapshot();
            snapshot.mut_metadata().index = index;
            snapshot
        })
    ];
    let rest = (prop::sample::select(kinds), 1..5u64, any::<bool>(), entries(), snapshots);
    (rest, numbers, prop::collection::vec(any::<u8>(), 0..3)).prop_map(
        |(
            (kind, from, reject, entries, snapshot),
            (term, index, log_term, commit, reject_hint, commit_term),
            context,
        )| {
            let mut message = message(kind, from, term);
            (message.index, message.log_term, message.commit) = (index, log_term, commit);
            (message.reject, message.reject_hint, message.commit_term) = (reject, reject_hint, commit_term);
            message.entries = entries.into();
            message.context = context.into();
            message.set_snapshot(snapshot);
            message
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// The sender controls every byte of a message. It may mislead the mon, but must not stop it.
    #[test]
    #[ignore = "slow: .ci/run runs it"]
    fn no_sequence_of_messages_ends_a_mon(
        is_newcomer in any::<bool>(),
        messages in prop::collection::vec(any_message(), 1..40),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let dir = tempfile::tempdir().unwrap();
            let mut node = if is_newcomer { node_on(open(dir.path()), dir.path()) } else { node(dir.path()) };
            for (count, message) in messages.into_iter().enumerate() {
                deliver(&mut node, message);
                // Elections in between make the mon a candidate and a leader too.
                if count % 3 == 0 {
                    (0..25).for_each(|_| node.on_tick());
                    node.process_ready().unwrap();
                }
            }
        });
    }
}
