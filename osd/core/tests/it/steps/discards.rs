//! Deletion in steps: of a leftover copy, and of the surplus in a range of a sync.

use super::*;

fn records_from(start: Bytes) -> PageRange {
    PageRange::Records { start, end: Bytes::new() }
}

/// Returns a copy that has left its group, with the ticket of its first listing.
fn discarding() -> (Pg, u64) {
    let mut pg = member();
    pg.committed(1);
    pg.configure(configuration(5, &[0, 2], &[], 2));
    pg.take_actions();
    pg.discard();
    assert_eq!(pg.take_actions(), [with(Vec::new(), Stored { incomplete: true, ..stored(4, 3, 7) })]);
    pg.committed(1);
    let ticket = names_asked(&mut pg, &records_from(keys::REPLICATED));
    (pg, ticket)
}

#[test]
fn r85_a_copy_is_empty_only_after_the_last_step_of_its_deletion() {
    let (mut pg, mut ticket) = discarding();
    let key = keys::record(SHARD, b"m");
    let object = ObjectKey { ino: Ino(9), index: 3 };
    let objects = |after, through| PageRange::Objects { after, through };
    for (range, objects, rest) in [
        (PageRange::Records { start: keys::REPLICATED, end: key.clone() }, vec![], records_from(key.clone())),
        (records_from(key), vec![], objects(None, None)),
        (objects(None, Some(object)), vec![object], objects(Some(object), None)),
    ] {
        let names = Names { range, objects };
        pg.names_listed(ticket, Some(names.clone()));
        assert_eq!(pg.take_actions(), [Action::Commit(names.deletion())]);
        pg.committed(1);
        ticket = names_asked(&mut pg, &rest);
    }
    pg.names_listed(ticket, Some(Names { range: objects(Some(object), None), objects: Vec::new() }));
    assert_eq!(pg.take_actions(), [with(Vec::new(), stored(4, 0, 0))]);
    assert!(!pg.is_leftover());
}

#[test]
fn r85_a_copy_that_joins_again_deletes_no_more_and_stays_incomplete() {
    let (mut pg, ticket) = discarding();
    pg.configure(configuration(5, &[0, 2], &[1], 2));
    pg.message(OsdId(0), Message { config: 5, body: Body::Probe { ticket: 1 } });
    pg.take_actions();
    pg.names_listed(ticket, Some(Names { range: records_from(keys::REPLICATED), objects: Vec::new() }));
    assert_eq!(pg.take_actions(), []);
    assert!(pg.status().incomplete);
}

#[test]
fn r85_a_failed_listing_is_repeated_after_a_pause() {
    let (mut pg, ticket) = discarding();
    pg.names_listed(ticket, None);
    (1..120).for_each(|_| pg.tick());
    assert!(!pg.is_leftover() && pg.take_actions().is_empty());
    pg.tick();
    names_asked(&mut pg, &records_from(keys::REPLICATED));
}

/// Returns a joiner that has got all records of its primary, `a` and `z`, with the ticket of its first listing.
fn installing() -> (Pg, u64) {
    let mut pg = Pg::new(PG, OsdId(1), stored(3, 3, 7), 16);
    pg.configure(Configuration { max_journal_bytes: 1 << 20, ..configuration(4, &[0], &[1], 1) });
    let records = [b"a", b"z"].map(|key| (keys::record(SHARD, key), Bytes::new())).into();
    let part = Part { records, ..Part::empty(records_from(keys::REPLICATED)) };
    let begin = Body::Begin { position: Position { config: 4, seq: 9 }, progress: Default::default() };
    for body in [Body::Probe { ticket: 1 }, begin] {
        pg.message(OsdId(0), Message { config: 4, body });
        pg.committed(1);
    }
    pg.take_actions();
    pg.message(OsdId(0), Message { config: 4, body: Body::Install { ticket: 5, part } });
    let ticket = names_asked(&mut pg, &records_from(keys::REPLICATED));
    (pg, ticket)
}

/// Reports that the own names fill a step before `m`. Returns the actions.
fn list_until_m(pg: &mut Pg, ticket: u64) -> Vec<Action> {
    let range = PageRange::Records { start: keys::REPLICATED, end: keys::record(SHARD, b"m") };
    pg.names_listed(ticket, Some(Names { range, objects: Vec::new() }));
    pg.take_actions()
}

#[test]
fn r85_each_step_of_a_sync_stores_the_records_and_the_progress_of_its_part() {
    let (mut pg, ticket) = installing();
    let middle = keys::record(SHARD, b"m");
    let actions = list_until_m(&mut pg, ticket);
    let [Action::Commit(changes)] = &actions[..] else { panic!("{actions:?}") };
    let [deletion, put, Change::Put { value: state, .. }] = &changes[..] else { panic!("{changes:?}") };
    assert_eq!(*deletion, Change::DeleteRange { start: keys::REPLICATED, end: middle.clone() });
    assert_eq!(*put, Change::Put { key: keys::record(SHARD, b"a"), value: Bytes::new() });
    let cursor = Stored::decode(Some(state.clone())).unwrap().progress.cursor;
    assert_eq!(cursor, pando_osd_core::Cursor::Records(middle.clone()));
    pg.committed(1);
    names_asked(&mut pg, &records_from(middle));
}

#[test]
fn r85_a_copy_whose_writes_pile_up_between_steps_lets_its_primary_ask_again() {
    let large = Bytes::from(vec![0; 1 << 20]);
    for (writes, value) in [(65, large), (9000, Bytes::new())] {
        let (mut pg, ticket) = installing();
        for seq in 10..10 + writes {
            let put = Change::Put { key: keys::record(SHARD, b"k"), value: value.clone() };
            pg.message(OsdId(0), Message { config: 4, body: append(entry(4, seq, (4, seq - 1), vec![put])) });
        }
        let actions = list_until_m(&mut pg, ticket);
        let [Action::Commit(_), answer] = &actions[..] else { panic!("{} actions", actions.len()) };
        assert_eq!(*answer, send(0, 4, Body::Refused { promised: 4 }));
        pg.committed(1);
        assert_eq!(pg.take_actions(), []);
    }
}
