//! Changes of the configuration (R25, R26).

use super::*;

#[test]
fn r25_a_member_applies_in_order_and_refuses_older_configurations() {
    let mut pg = Pg::new(PG, OsdId(1), stored(3, 3, 7), 16);
    let message = |config, body| Message { config, body };
    pg.message(OsdId(0), message(4, Body::Probe { ticket: 9 }));
    assert_eq!(pg.take_actions(), [with(Vec::new(), stored(4, 3, 7))]);
    pg.committed(1);
    let position = Position { config: 3, seq: 7 };
    assert_eq!(pg.take_actions(), [send(0, 4, position_reply(9, position, false))]);
    let put = || changes(1, b"a");
    // An entry after a gap is refused, so that the primary asks for the position again.
    pg.message(OsdId(0), message(4, append(entry(4, 9, (4, 8), put()))));
    assert_eq!(pg.take_actions(), [send(0, 4, Body::Refused { promised: 4 })]);
    pg.message(OsdId(0), message(4, append(entry(4, 8, (3, 7), put()))));
    pg.message(OsdId(0), message(4, append(entry(4, 9, (4, 8), put()))));
    assert_eq!(pg.take_actions(), [with(put(), stored(4, 4, 8)), with(put(), stored(4, 4, 9))]);
    pg.committed(2);
    assert_eq!(pg.take_actions(), [send(0, 4, acked(Position { config: 4, seq: 9 }))]);
    // The old primary learns of the new configuration.
    pg.message(OsdId(2), message(3, append(entry(3, 8, (3, 7), put()))));
    assert_eq!(pg.take_actions(), [send(2, 4, Body::Refused { promised: 4 })]);
    pg.message(OsdId(2), message(3, Body::Probe { ticket: 1 }));
    assert_eq!(pg.take_actions(), [send(2, 4, Body::Refused { promised: 4 })]);
}

#[test]
fn r25_a_write_waits_for_all_members_of_the_new_configuration() {
    let mut pg = pair();
    pg.request(1, Request::Commit(batch(1, b"a")));
    pg.take_actions();
    pg.committed(1);
    // The other member is replaced.
    pg.configure(configuration(2, &[0, 2], &[], 2));
    let actions = pg.take_actions();
    let [commit, Action::Send(OsdId(2), Message { config: 2, body: Body::Probe { ticket } })] = &actions[..] else {
        panic!("{actions:?}")
    };
    assert_eq!(*commit, with(Vec::new(), stored(2, 1, 1)));
    ack(&mut pg, 1, 1);
    pg.committed(1);
    assert_eq!(pg.take_actions(), [], "an acknowledgement of the old configuration does not count");
    let body = position_reply(*ticket, Position::default(), false);
    pg.message(OsdId(2), Message { config: 2, body });
    let missing = entry(1, 1, (0, 0), changes(1, b"a"));
    assert_eq!(pg.take_actions(), [send(2, 2, append(missing))]);
    let body = acked(Position { config: 1, seq: 1 });
    pg.message(OsdId(2), Message { config: 2, body });
    assert_eq!(pg.take_actions(), [Action::Reply(1, Ok(Reply::Committed { fence_epoch: 1 }))]);
}

#[test]
fn r26_a_write_under_way_is_not_acknowledged_by_fewer_than_min_size() {
    let mut pg = pair();
    pg.request(1, Request::Commit(batch(1, b"a")));
    pg.take_actions();
    pg.committed(1);
    // The other member is down. It may lack the write.
    pg.configure(configuration(2, &[0], &[], 2));
    assert_eq!(pg.take_actions(), [with(Vec::new(), stored(2, 1, 1))]);
    pg.committed(1);
    let actions = pg.take_actions();
    let [Action::Reply(1, Err(error))] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!(error.reason, Reason::Unavailable, "I1: {error}");
    // The other member is back and holds everything, so the repeated request is answered.
    pg.configure(configuration(3, &[0, 1], &[], 2));
    let actions = pg.take_actions();
    let [_, Action::Send(OsdId(1), Message { config: 3, body: Body::Probe { ticket } })] = &actions[..] else {
        panic!("{actions:?}")
    };
    pg.committed(1);
    let body = position_reply(*ticket, Position { config: 1, seq: 1 }, false);
    pg.message(OsdId(1), Message { config: 3, body });
    pg.request(2, Request::Commit(batch(1, b"a")));
    assert_eq!(pg.take_actions(), [Action::Reply(2, Ok(Reply::Committed { fence_epoch: 1 }))]);
}

/// The next primary may have acknowledged a write before this OSD has the map (R25).
#[test]
fn r25_a_primary_that_steps_down_answers_no_reads_before_the_next_map() {
    let mut pg = pair();
    let read = || Request::Read(Reads::Keys(vec![keys::record(SHARD, b"a")]));
    pg.request(1, read());
    assert_eq!(pg.take_actions(), [Action::Fetch(1)]);
    assert!(pg.step_down() && !pg.step_down(), "the mon is asked once");
    assert_eq!(pg.fetched(1), Verdict::Drop, "it was evaluated before, but would be told now");
    pg.request(2, read());
    assert_eq!(pg.take_actions(), []);
    pg.configure(configuration(2, &[1], &[0], 1));
    let refused = |action: &Action| match action {
        Action::Reply(token, Err(error)) if error.reason == Reason::NotOwner => *token,
        other => panic!("{other:?}"),
    };
    assert_eq!(pg.take_actions().iter().map(refused).collect::<Vec<_>>(), [1, 2]);
    assert!(!pg.step_down(), "a member need not");
}

#[test]
fn a_primary_stops_when_a_member_promised_a_higher_configuration() {
    let mut pg = pair();
    pg.request(1, Request::Commit(batch(1, b"a")));
    pg.request(2, Request::Read(Reads::Keys(Vec::new())));
    pg.take_actions();
    pg.message(OsdId(1), Message { config: 2, body: Body::Refused { promised: 2 } });
    let actions = pg.take_actions();
    let [Action::Reply(1, Err(first)), Action::Reply(2, Err(second))] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!((first.reason, second.reason), (Reason::NotOwner, Reason::NotOwner));
    assert_eq!(pg.fetched(2), Verdict::Drop);
    assert!(!pg.status().active);
}

#[test]
fn r22_tombstones_and_windows_are_deleted_after_the_last_older_session() {
    let sessions_of = |epoch, live: &[u64]| {
        let live = live.iter().copied().map(ClientId).collect();
        Arc::new(Sessions { epoch: Epoch(epoch), live, next_client_id: 3, ..Sessions::default() })
    };
    let object = ObjectKey { ino: Ino(9), index: 0 };
    let mut pg = alone();
    pg.set_sessions(sessions_of(2, &[1, 2]));
    pg.tick();
    let actions = pg.take_actions();
    let [Action::ListTombstones { ticket, after: None }] = actions[..] else { panic!("{actions:?}") };
    // The tombstone was written before this copy became primary. The list may be outdated, so the header is loaded
    // again.
    pg.tombstones_listed(ticket, vec![(object, 3)], None);
    pg.tick();
    assert_eq!(pg.take_actions(), []);
    pg.set_sessions(sessions_of(3, &[]));
    let actions = pg.take_actions();
    let [Action::Load { ticket, load }] = actions[..] else { panic!("{actions:?}") };
    let header = ObjectHeader { size: 0, generation: 4, deleted: true, sessions_before: 3 };
    pg.loaded(ticket, load, Ok(Loaded::Header(Some(header))));
    assert_eq!(pg.take_actions(), [with(vec![Change::Forget { object }], stored(1, 1, 1))]);
}

#[test]
fn an_object_that_was_created_again_is_not_deleted_as_a_tombstone() {
    let object = ObjectKey { ino: Ino(9), index: 0 };
    let mut pg = alone();
    pg.tick();
    let actions = pg.take_actions();
    let [Action::ListTombstones { ticket, .. }] = actions[..] else { panic!("{actions:?}") };
    pg.tombstones_listed(ticket, vec![(object, 0)], None);
    pg.tick();
    let actions = pg.take_actions();
    let [Action::Load { ticket, load }] = actions[..] else { panic!("{actions:?}") };
    pg.loaded(ticket, load, Ok(Loaded::Header(Some(ObjectHeader { size: 5, ..ObjectHeader::default() }))));
    assert_eq!(pg.take_actions(), []);
}

#[test]
fn r25_no_reads_between_the_confirmation_of_a_joiner_and_the_next_map() {
    let mut pg = alone();
    pg.configure(configuration(1, &[0], &[1], 1));
    let actions = pg.take_actions();
    let [Action::Send(OsdId(1), Message { config: 1, body: Body::Probe { ticket } })] = &actions[..] else {
        panic!("{actions:?}")
    };
    let body = position_reply(*ticket, Position::default(), false);
    pg.message(OsdId(1), Message { config: 1, body });
    assert_eq!(pg.take_actions(), [Action::Confirm(OsdId(1))], "it holds the same: nothing");
    // The mon may have made a configuration without this OSD, in which another primary takes writes.
    pg.request(1, Request::Read(Reads::Keys(Vec::new())));
    assert_eq!(pg.take_actions(), []);
    pg.configure(configuration(2, &[1], &[], 1));
    let actions = pg.take_actions();
    let [Action::Reply(1, Err(error))] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!(error.reason, Reason::NotOwner);
}

#[test]
fn r25_a_reported_position_includes_no_later_commits() {
    let mut pg = member();
    pg.message(OsdId(0), Message { config: 4, body: append(entry(4, 8, (3, 7), changes(1, b"a"))) });
    pg.take_actions();
    // The promise is durable, the entry is not.
    pg.committed(1);
    let position = Position { config: 3, seq: 7 };
    assert_eq!(pg.take_actions(), [send(0, 4, position_reply(9, position, false))]);
    pg.committed(1);
    let finish = Body::Finish { ticket: 10, position: Position { config: 4, seq: 8 } };
    pg.message(OsdId(0), Message { config: 4, body: finish });
    pg.message(OsdId(0), Message { config: 4, body: append(entry(4, 9, (4, 8), changes(2, b"b"))) });
    pg.take_actions();
    pg.committed(1);
    let position = Position { config: 4, seq: 8 };
    assert_eq!(pg.take_actions(), [send(0, 4, position_reply(10, position, false))]);
    pg.committed(1);
    assert_eq!(pg.take_actions(), [send(0, 4, acked(Position { config: 4, seq: 9 }))]);
}
