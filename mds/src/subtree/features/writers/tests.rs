//! The sessions that a cut fences. `EARLY` is older than the takeover, and `CLIENT` is younger.

use pando_mds_core::api::{Done, Outcome};
use pando_proto::mds::{DataHome, FileKind, InodeRecord, NameInsertion, TransactionRecord};

use super::*;
use crate::subtree::tests::rig::*;

const EARLY: ClientId = ClientId(1);
const NOW: Epoch = Epoch(10);

fn map_with_early() -> ClusterMap {
    let mut map = map();
    map.sessions.insert(EARLY, Session { since: Epoch(2), ..map.sessions[&CLIENT].clone() });
    map.sessions.insert(ClientId(2), Session { rank: Some(RANK), ..Session::default() });
    map
}

fn expired_before(epoch: u64) -> ClusterMap {
    let mut map = map_with_early();
    map.token_expiry.previous.epoch = Epoch(epoch);
    map
}

/// Returns the sessions for a subtree inside the snapshot, and for one outside.
fn sessions(writers: &Writers, map: &ClusterMap) -> [Vec<ClientId>; 2] {
    [true, false].map(|is_any| writers.sessions(map, is_any))
}

#[test]
fn r105_a_session_counts_from_its_token_until_that_is_fenced_or_has_expired() {
    let (tree, plain, linked) = Tree::with_files();
    let mut map = map_with_early();
    let mut writers = Writers::after_takeover(&map, OWN.subtree, false);
    assert_eq!(sessions(&writers, &map), [[EARLY], [EARLY]], "the earlier owner may have given a token");
    writers.note_token(CLIENT, plain, NOW, &tree.namespace);
    assert_eq!(sessions(&writers, &map), [vec![EARLY, CLIENT], vec![EARLY]]);
    writers.note_token(CLIENT, linked, NOW, &tree.namespace);
    assert_eq!(sessions(&writers, &map), [[EARLY, CLIENT], [EARLY, CLIENT]]);
    assert_eq!(sessions(&writers, &expired_before(10)), [[CLIENT], [CLIENT]]);
    assert_eq!(sessions(&writers, &expired_before(11)), [[], []]);
    for (fenced_at, expected) in [(10, vec![EARLY, CLIENT]), (11, vec![EARLY])] {
        map.sessions.entry(CLIENT).and_modify(|session| session.fenced_at = Epoch(fenced_at));
        assert_eq!(writers.sessions(&map, true), expected);
    }
}

#[test]
fn r105_a_linked_file_counts_as_written_while_a_token_or_a_lease_lasts() {
    let (mut tree, ..) = Tree::with_files();
    let mut writers = Writers::default();
    let mut note = |op| {
        writers.note_change(&tree.change(op), NOW);
        (writers.covers_linked(OWN.root), writers.has_linked())
    };
    assert_eq!(note(open_large("plain", 1)), (false, false));
    assert_eq!(note(write("linked", b"inline")), (true, false));
    assert_eq!(note(open_large("linked", 1)), (true, true));
    for (oldest_token, has_exclusive, expected) in [(10, false, true), (11, true, true), (11, false, false)] {
        writers.forget_ended(&expired_before(oldest_token), || has_exclusive);
        assert_eq!(writers.has_linked(), expected);
    }
}

#[test]
fn r105_all_directories_count_as_linked_after_old_leases_or_too_many() {
    let writers = Writers::after_takeover(&map(), OWN.subtree, true);
    assert!(writers.has_linked() && writers.covers_linked(Ino(9)));
    let mut writers = Writers::default();
    (1..=MAX_LINKED_DIRS as u64).for_each(|dir| writers.note_linked_dir(Ino(dir)));
    assert!(!writers.covers_linked(Ino(0)));
    writers.note_linked_dir(Ino(u64::MAX));
    assert!(writers.covers_linked(Ino(0)));
}

/// Returns the change by which a file with so many bytes in objects comes from another subtree.
fn arrival(max_size: u64) -> Change {
    let mut tree = Tree::new();
    let inode = InodeRecord {
        kind: FileKind::File.into(),
        home: DataHome::Objects.into(),
        nlink: 1,
        pool: 2,
        object_size: 10,
        max_size,
        ..InodeRecord::default()
    };
    let insertion = NameInsertion {
        dir: OWN.root.0,
        name: "moved".into(),
        ino: 9,
        kind: FileKind::File.into(),
        inode: encode(&inode),
        ..NameInsertion::default()
    };
    let record = TransactionRecord { insertion: Some(insertion), ..TransactionRecord::default() };
    match tree.namespace.apply_decision(&record, true, &Default::default(), &tree.context) {
        Outcome::Done(Done { change: Some(change), .. }) => change,
        other => panic!("{other:?}"),
    }
}

#[test]
fn r105_each_older_session_may_write_a_file_that_has_arrived_with_objects() {
    for (max_size, arrived_at, inside) in [(0, 5, vec![EARLY]), (1, 4, vec![EARLY]), (1, 5, vec![EARLY, CLIENT])] {
        let map = map_with_early();
        let mut writers = Writers::after_takeover(&map, OWN.subtree, false);
        writers.note_change(&arrival(max_size), Epoch(arrived_at));
        assert_eq!(sessions(&writers, &map), [inside, vec![EARLY]]);
        assert_eq!(sessions(&writers, &expired_before(6)), [[], []]);
    }
}

#[test]
fn r105_the_newest_token_of_a_session_counts_and_only_ended_ones_are_forgotten() {
    let (tree, plain, _) = Tree::with_files();
    let mut writers = Writers::after_takeover(&map(), OWN.subtree, false);
    for (client, token) in [(EARLY, 6), (EARLY, 8), (CLIENT, 7), (ClientId(99), 8)] {
        writers.note_token(client, plain, Epoch(token), &tree.namespace);
    }
    writers.forget_ended(&expired_before(7), || false);
    assert_eq!(writers.tokens, [(EARLY, Epoch(8)), (CLIENT, Epoch(7))].into());
    assert_eq!(writers.sessions(&expired_before(8), true), [EARLY]);
    writers.note_change(&arrival(1), Epoch(9));
    assert_eq!(writers.sessions(&expired_before(9), true), [EARLY, CLIENT]);
    writers.forget_ended(&expired_before(8), || false);
    assert_eq!(writers.tokens, [(EARLY, Epoch(8))].into());
}
