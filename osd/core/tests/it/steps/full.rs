//! Full disks (I9).

use super::*;

#[test]
fn i9_a_full_disk_refuses_batches_that_free_no_space() {
    let mut pg = alone();
    pg.set_fullness(Fullness::Exhausted);
    pg.request(1, Request::Commit(batch(1, b"a")));
    no_fence(&mut pg);
    let actions = pg.take_actions();
    let [Action::Reply(1, Err(error))] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!(error.reason, Reason::NoSpace);
    // Each batch deletes records of answered requests. That does not free space for long.
    let mut create = batch(1, b"a");
    create.changes.push(Change::Delete { key: keys::record(SHARD, b"gone") });
    pg.request(2, Request::Commit(create.clone()));
    assert_no_space(&mut pg, 2);
    let unlink = Batch { uses_reserve: true, ..create };
    pg.request(3, Request::Commit(unlink));
    assert!(matches!(pg.take_actions()[..], [Action::Commit(_)]));
}

#[test]
fn i9_a_disk_that_is_full_and_not_exhausted_accepts_batches_and_no_objects() {
    let mut pg = alone();
    with_session(&mut pg);
    pg.take_actions();
    pg.set_fullness(Fullness::Full);
    pg.request(1, write(1));
    no_header(&mut pg);
    assert_no_space(&mut pg, 1);
    pg.request(2, Request::Commit(batch(1, b"a")));
    no_fence(&mut pg);
    assert!(matches!(pg.take_actions()[..], [Action::Commit(_)]));
}

#[test]
fn r144_an_exhausted_disk_refuses_only_the_holes_that_may_take_space() {
    let holes = [(1, 100, true), (0, 100, false), (1, 4095, false), (1, 300_000, false), (999_000, 1004, false)];
    for (offset, length, is_refused) in holes {
        let mut pg = alone();
        with_session(&mut pg);
        pg.take_actions();
        let Request::Mutate(first) = write(1) else { unreachable!() };
        pg.request(
            1,
            Request::Mutate(Mutation {
                kind: MutationKind::Write { offset: 1_000_000, data: "last".into(), checksums: Default::default() },
                ..first
            }),
        );
        no_header(&mut pg);
        pg.set_fullness(Fullness::Exhausted);
        pg.take_actions();
        let Request::Mutate(second) = write(2) else { unreachable!() };
        pg.request(2, Request::Mutate(Mutation { kind: MutationKind::Zero { offset, length }, ..second }));
        assert_eq!(matches!(pg.take_actions()[..], [Action::Reply(2, Err(_))]), is_refused, "{offset} {length}");
    }
}

#[test]
fn i9_a_burst_of_writes_ends_where_the_disk_will_be_full() {
    let mut pg = alone();
    with_session(&mut pg);
    pg.take_actions();
    pg.set_room(pando_osd_core::Room { until_full: 1, until_exhausted: 1 << 20 });
    pg.request(1, write(1));
    no_header(&mut pg);
    assert!(matches!(pg.take_actions()[..], [Action::Commit(_)]));
    pg.request(2, write(2));
    assert_no_space(&mut pg, 2);
}

fn fullness(is_exhausted: bool) -> Fullness {
    if is_exhausted { Fullness::Exhausted } else { Fullness::NotFull }
}

/// The member reports its space, without a new acknowledgement.
fn report_space(pg: &mut Pg, full: bool) {
    let body = Body::Ack { position: Position::default(), fullness: fullness(full) };
    pg.message(OsdId(1), Message { config: 1, body });
}

fn write(sequence: u64) -> Request {
    let object = ObjectKey { ino: Ino(7), index: 0 };
    let kind = MutationKind::Write { offset: 0, data: Bytes::from_static(b"data"), checksums: Default::default() };
    Request::Mutate(Mutation {
        session: ClientId(1),
        sequence,
        low_water: 0,
        generation: 0,
        token: Default::default(),
        object,
        kind,
    })
}

fn with_session(pg: &mut Pg) {
    let sessions = Sessions { epoch: Epoch(1), live: [ClientId(1)].into(), next_client_id: 2, ..Sessions::default() };
    pg.set_sessions(Arc::new(sessions));
}

/// Answers that neither the object nor a floor of its file exists.
fn no_header(pg: &mut Pg) {
    let actions = pg.take_actions();
    assert_eq!(actions.len(), 2, "{actions:?}");
    for action in actions {
        let Action::Load { ticket, load: load @ Load::Header(_) } = action else { panic!("{action:?}") };
        pg.loaded(ticket, load, Ok(Loaded::Header(None)));
    }
}

fn assert_no_space(pg: &mut Pg, token: Token) {
    let actions = pg.take_actions();
    let [Action::Reply(status, Err(error))] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!((*status, error.reason), (token, Reason::NoSpace));
}

fn assert_accepted(pg: &mut Pg) {
    let actions = pg.take_actions();
    let [Action::Send(OsdId(1), Message { body: Body::Append(..), .. }), Action::Commit(_)] = actions[..] else {
        panic!("{actions:?}")
    };
}

#[test]
fn i9_the_primary_refuses_writes_while_the_disk_of_a_member_is_full() {
    let mut pg = pair();
    with_session(&mut pg);
    report_space(&mut pg, true);
    pg.request(1, Request::Commit(batch(1, b"a")));
    assert_no_space(&mut pg, 1);
    pg.request(2, write(1));
    no_header(&mut pg);
    assert_no_space(&mut pg, 2);
    // Deletes are accepted, and so are later parts of a batch that was accepted (R5). The sender marks them.
    pg.request(3, Request::Commit(Batch { uses_reserve: true, ..batch(1, b"a") }));
    assert_accepted(&mut pg);
    pg.request(4, Request::RaiseFence { shard: SHARD, subtree: ONE, epoch: 2 });
    assert_accepted(&mut pg);
    pg.committed(2);
    let full = |seq| Body::Ack { position: Position { config: 1, seq }, fullness: Fullness::Exhausted };
    pg.message(OsdId(1), Message { config: 1, body: full(2) });
    assert_eq!(pg.take_actions().len(), 2, "both are answered");
    report_space(&mut pg, false);
    pg.request(5, write(2));
    assert_accepted(&mut pg);
    // A report within an acknowledgement, or after a reconnection, has the same effect.
    pg.message(OsdId(1), Message { config: 1, body: full(3) });
    pg.request(6, write(3));
    assert_no_space(&mut pg, 6);
    report_space(&mut pg, false);
    pg.peer_connected(OsdId(1));
    let actions = pg.take_actions();
    let [Action::Send(_, Message { body: Body::Probe { ticket }, .. })] = actions[..] else { panic!("{actions:?}") };
    let position = Position { config: 1, seq: 3 };
    let status = CopyStatus {
        position,
        decided: Position::default(),
        incomplete: false,
        fullness: Fullness::Exhausted,
        ..Default::default()
    };
    pg.message(OsdId(1), Message { config: 1, body: Body::Position { ticket, status } });
    pg.take_actions();
    pg.request(7, write(4));
    assert_no_space(&mut pg, 7);
}

#[test]
fn a_member_reports_a_full_disk_at_once_and_with_each_acknowledgement() {
    let mut pg = member();
    // The disk becomes full before the promise is durable. The answer must show the newest state.
    pg.set_fullness(Fullness::Exhausted);
    let nothing = |full| send(0, 4, Body::Ack { position: Position::default(), fullness: fullness(full) });
    assert_eq!(pg.take_actions(), [nothing(true)]);
    pg.committed(1);
    let position = Position { config: 3, seq: 7 };
    let status = CopyStatus {
        position,
        decided: Position::default(),
        incomplete: false,
        fullness: Fullness::Exhausted,
        ..Default::default()
    };
    assert_eq!(pg.take_actions(), [send(0, 4, Body::Position { ticket: 9, status })]);
    pg.message(OsdId(0), Message { config: 4, body: append(entry(4, 8, (3, 7), changes(1, b"a"))) });
    pg.committed(1);
    let actions = pg.take_actions();
    let position = Position { config: 4, seq: 8 };
    assert_eq!(actions.last(), Some(&send(0, 4, Body::Ack { position, fullness: Fullness::Exhausted })));
    pg.set_fullness(Fullness::Exhausted);
    assert_eq!(pg.take_actions(), []);
    pg.set_fullness(Fullness::NotFull);
    assert_eq!(pg.take_actions(), [nothing(false)], "nobody would hear of it otherwise: nothing is written any more");
}

/// A joiner whose disk is full does not prevent writes, and is not filled until its OSD stops.
#[test]
fn a_joiner_with_a_full_disk_is_not_synced_and_blocks_no_writes() {
    let probed = |pg: &mut Pg| {
        let actions = pg.take_actions();
        let [Action::Send(OsdId(1), Message { body: Body::Probe { ticket }, .. })] = actions[..] else {
            panic!("{actions:?}")
        };
        ticket
    };
    let tell = |pg: &mut Pg, ticket, incomplete, full| {
        // The log does not reach back so far.
        let position = Position { config: 1, seq: 9 };
        let status = CopyStatus {
            position,
            decided: Position::default(),
            incomplete,
            fullness: fullness(full),
            ..Default::default()
        };
        pg.message(OsdId(1), Message { config: 1, body: Body::Position { ticket, status } });
    };
    let begins = |pg: &mut Pg| {
        let actions = pg.take_actions();
        let Action::Send(OsdId(1), Message { body: Body::Begin { .. }, .. }) = actions[0] else {
            panic!("{actions:?}")
        };
    };
    let mut pg = alone();
    with_session(&mut pg);
    pg.request(1, write(1));
    no_header(&mut pg);
    pg.committed(1);
    pg.take_actions();
    pg.configure(configuration(1, &[0], &[1], 1));
    let ticket = probed(&mut pg);
    tell(&mut pg, ticket, false, true);
    assert_eq!(pg.take_actions(), []);
    report_space(&mut pg, false);
    begins(&mut pg);
    report_space(&mut pg, true);
    let ticket = probed(&mut pg);
    tell(&mut pg, ticket, true, true);
    pg.request(2, write(2));
    assert!(matches!(pg.take_actions()[..], [Action::Commit(_)]), "for the only member, and not sent to the joiner");
    pg.committed(1);
    assert!(matches!(pg.take_actions()[..], [Action::Reply(2, Ok(_))]));
    report_space(&mut pg, false);
    begins(&mut pg);
}

/// The joiner was away for a moment. Without it there may be too few members for a delete.
#[test]
fn i9_a_joiner_with_a_full_disk_still_gets_log_entries() {
    for seq in [0, 1] {
        let mut pg = alone();
        with_session(&mut pg);
        pg.request(1, write(1));
        no_header(&mut pg);
        pg.committed(1);
        pg.take_actions();
        pg.configure(configuration(1, &[0], &[1], 1));
        let actions = pg.take_actions();
        let [Action::Send(OsdId(1), Message { body: Body::Probe { ticket }, .. })] = actions[..] else {
            panic!("{actions:?}")
        };
        let position = if seq == 0 { Position::default() } else { Position { config: 1, seq } };
        let status = CopyStatus {
            position,
            decided: Position::default(),
            incomplete: false,
            fullness: Fullness::Exhausted,
            ..Default::default()
        };
        pg.message(OsdId(1), Message { config: 1, body: Body::Position { ticket, status } });
        let mut actions = pg.take_actions();
        if seq == 0 {
            let [Action::Send(OsdId(1), Message { body: Body::Append(..), .. })] = actions[..] else {
                panic!("{actions:?}")
            };
            let body = Body::Ack { position: Position { config: 1, seq: 1 }, fullness: Fullness::Exhausted };
            pg.message(OsdId(1), Message { config: 1, body });
            actions = pg.take_actions();
        }
        assert_eq!(actions, [Action::Confirm(OsdId(1))], "it lacked {}", 1 - seq);
        pg.request(2, write(2));
        assert_no_space(&mut pg, 2);
    }
}
