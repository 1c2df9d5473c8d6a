//! Own content that a primary cannot read or decode (I10).

use pando_osd_core::Purge;

use super::*;

fn corrupt() -> Error {
    Error::new(Reason::Corrupt, "a bit flipped")
}

fn failed() -> Error {
    Error::new(Reason::Storage, "the disk does not answer")
}

/// Returns a primary of `members` in configuration `number`. All members have reported the same position.
fn peered(stored: Stored, number: u64, members: &[u32]) -> Pg {
    let mut pg = Pg::new(PG, OsdId(0), stored.clone(), 16);
    configure_and_peer(&mut pg, number, members, stored.position);
    pg
}

fn configure_and_peer(pg: &mut Pg, number: u64, members: &[u32], position: Position) {
    pg.configure(configuration(number, members, &[], 1));
    pg.committed(1);
    for action in pg.take_actions() {
        if let Action::Send(from, Message { body: Body::Probe { ticket }, .. }) = action {
            pg.message(from, Message { config: number, body: position_reply(ticket, position, false) });
        }
    }
}

/// Expects that the only action loads the sessions, and returns its ticket.
fn asks_for_sessions(pg: &mut Pg) -> u64 {
    let actions = pg.take_actions();
    let [Action::LoadSessions(ticket)] = actions[..] else { panic!("{actions:?}") };
    ticket
}

fn asks_for_fence(pg: &mut Pg) -> (u64, Load) {
    let actions = pg.take_actions();
    let [Action::Load { ticket, load }] = actions[..] else { panic!("{actions:?}") };
    (ticket, load)
}

/// Expects that all requests are refused with a retryable error, and that the mon is asked for another primary.
fn assert_steps_down(pg: &mut Pg, tokens: &[Token]) {
    let mut actions = pg.take_actions();
    assert_eq!(actions.pop(), Some(Action::Demote(OsdId(0))), "{actions:?}");
    let status = actions.iter().map(|action| match action {
        Action::Reply(token, Err(error)) if error.reason == Reason::Unavailable => *token,
        other => panic!("{other:?}"),
    });
    assert_eq!(status.collect::<Vec<_>>(), tokens);
    assert!(!pg.status().active && pg.status().incomplete);
}

fn assert_refused(pg: &mut Pg, token: Token, reason: Reason) {
    let actions = pg.take_actions();
    assert!(
        matches!(&actions[..], [Action::Reply(status, Err(error))] if *status == token && error.reason == reason),
        "{actions:?}"
    );
}

/// Makes osd.1 the primary, which replaces all content of this copy.
fn replace(pg: &mut Pg, number: u64, position: Position) {
    pg.configure(configuration(number, &[1], &[0], 1));
    pg.message(OsdId(1), Message { config: number, body: Body::Probe { ticket: 1 } });
    pg.committed(1);
    let status = pg.take_actions().into_iter().find_map(|action| match action {
        Action::Send(OsdId(1), Message { body: Body::Position { status, .. }, .. }) => Some(status),
        _ => None,
    });
    assert!(
        status.as_ref().is_some_and(|status| status.incomplete),
        "the next primary must not count on what is here: {status:?}"
    );
    pg.message(OsdId(1), Message { config: number, body: Body::Begin { position, progress: Default::default() } });
    pg.message(OsdId(1), Message { config: number, body: Body::Finish { ticket: 2, position } });
    pg.committed(2);
    pg.take_actions();
    assert!(!pg.status().incomplete);
}

#[test]
fn a_primary_with_a_damaged_fence_steps_down() {
    let mut pg = peered(stored(1, 1, 3), 2, &[0, 1]);
    sessions(&mut pg);
    pg.request(1, Request::Commit(batch(1, b"a")));
    pg.request(2, Request::RaiseFence { shard: SHARD, subtree: ONE, epoch: 5 });
    pg.request(3, Request::Read(Reads::Objects));
    let actions = pg.take_actions();
    let [Action::Load { ticket, load }, Action::Fetch(3)] = actions[..] else { panic!("{actions:?}") };
    pg.loaded(ticket, load, Err(corrupt()));
    assert_steps_down(&mut pg, &[3, 1, 2]);
    pg.request(4, Request::Read(Reads::Objects));
    assert_refused(&mut pg, 4, Reason::Unavailable);
    replace(&mut pg, 3, Position { config: 1, seq: 3 });
}

#[test]
fn a_primary_with_damaged_session_windows_steps_down() {
    let mut pg = peered(stored(1, 1, 3), 2, &[0, 1, 2]);
    pg.request(1, Request::Read(Reads::Objects));
    let ticket = asks_for_sessions(&mut pg);
    pg.sessions_loaded(ticket, Err(corrupt()));
    assert_steps_down(&mut pg, &[1]);
}

#[test]
fn a_failed_read_of_a_client_makes_the_primary_step_down() {
    let mut pg = pair();
    pg.request(1, Request::Commit(batch(1, b"a")));
    pg.request(2, Request::Read(Reads::Objects));
    pg.take_actions();
    assert_eq!(pg.unreadable(2, &corrupt(), None), Verdict::Drop);
    assert_steps_down(&mut pg, &[1, 2]);
    assert_eq!(pg.fetched(2), Verdict::Drop);
    // The next primary may acknowledge that write. This copy has the write too, but must not count as complete.
    pg.committed(1);
    ack(&mut pg, 1, 1);
    assert_eq!(pg.take_actions(), []);
}

#[test]
fn a_primary_with_a_page_that_stays_unreadable_steps_down() {
    let mut pg = pair();
    pg.configure(configuration(1, &[0, 1], &[2], 2));
    let actions = pg.take_actions();
    let [Action::Send(OsdId(2), Message { body: Body::Probe { ticket }, .. })] = actions[..] else {
        panic!("{actions:?}")
    };
    // The log does not reach back so far.
    let position = Position { config: 1, seq: 9 };
    pg.message(OsdId(2), Message { config: 1, body: position_reply(ticket, position, false) });
    let mut actions = pg.take_actions();
    let mut failures = 0;
    for _ in 0..20 {
        for action in std::mem::take(&mut actions) {
            match action {
                Action::Page { ticket, .. } => {
                    failures += 1;
                    pg.page_read(ticket, None);
                }
                Action::Demote(OsdId(0)) => {
                    assert!(failures > 1, "a transient failure was not tried again");
                    return;
                }
                _ => {}
            }
        }
        pg.tick();
        actions = pg.take_actions();
    }
    panic!("the primary does not step down");
}

#[test]
fn a_read_is_repeated_after_a_short_failure_of_the_disk() {
    let mut pg = peered(stored(1, 1, 3), 2, &[0, 1]);
    let ticket = asks_for_sessions(&mut pg);
    pg.sessions_loaded(ticket, Err(failed()));
    assert_eq!(pg.take_actions(), [], "not in the same breath");
    pg.tick();
    sessions(&mut pg);
    pg.request(1, Request::RaiseFence { shard: SHARD, subtree: ONE, epoch: 0 });
    pg.request(2, Request::Read(Reads::Keys(Vec::new())));
    let actions = pg.take_actions();
    let [Action::Load { ticket, load }, Action::Fetch(2)] = actions[..] else { panic!("{actions:?}") };
    pg.loaded(ticket, load, Err(failed()));
    assert_eq!(pg.unreadable(2, &failed(), None), Verdict::Drop);
    assert_eq!(pg.take_actions(), []);
    pg.tick();
    assert!(pg.take_actions().contains(&Action::Fetch(2)));
    pg.loaded(ticket, load, Ok(Loaded::Fence(None)));
    assert_eq!(pg.take_actions(), [Action::Reply(1, Ok(Reply::Raised(Fence::default())))]);
    assert_eq!(pg.fetched(2), Verdict::Send);
    assert!(pg.status().active);
}

/// Expects that the only action lists objects, and returns its ticket.
fn asks_for_list(pg: &mut Pg) -> u64 {
    let actions = pg.take_actions();
    let [Action::ListObjects { ticket, after: None }] = actions[..] else { panic!("{actions:?}") };
    ticket
}

/// Runs a purge up to its list. Its floor is the first entry of the log.
fn purge(pg: &mut Pg, token: Token) -> u64 {
    let sessions = Sessions { epoch: Epoch(1), live: [ClientId(1)].into(), next_client_id: 2, ..Sessions::default() };
    pg.set_sessions(Arc::new(sessions));
    let (object, kind) = (ObjectKey { ino: Ino(0), index: 0 }, MutationKind::Delete);
    let first = Mutation {
        session: ClientId(1),
        sequence: 1,
        low_water: 1,
        generation: 2,
        token: Default::default(),
        object,
        kind,
    };
    pg.request(token, Request::Purge(Box::new(Purge::new(first))));
    let actions = pg.take_actions();
    let [Action::Load { ticket, load: load @ Load::Header(_) }] = actions[..] else { panic!("{actions:?}") };
    pg.loaded(ticket, load, Ok(Loaded::Header(None)));
    pg.take_actions();
    ack(pg, 1, 1);
    pg.committed(1);
    asks_for_list(pg)
}

#[test]
fn i10_a_primary_that_cannot_list_objects_for_a_purge_steps_down() {
    let mut pg = pair();
    let ticket = purge(&mut pg, 1);
    pg.objects_listed(ticket, Err(corrupt()));
    assert_steps_down(&mut pg, &[1]);

    let mut pg = alone();
    let ticket = purge(&mut pg, 1);
    pg.objects_listed(ticket, Err(corrupt()));
    assert_refused(&mut pg, 1, Reason::Corrupt);
    assert!(pg.status().active);
}

#[test]
fn i10_a_failed_list_for_a_purge_is_repeated_before_the_primary_steps_down() {
    // Returns the ticket of the next list, or `None` if the primary steps down instead.
    let fail = |pg: &mut Pg, ticket| {
        pg.objects_listed(ticket, Err(failed()));
        if pg.status().incomplete {
            return None;
        }
        assert_eq!(pg.take_actions(), [], "not in the same breath");
        pg.tick();
        let mut actions = pg.take_actions().into_iter();
        let again = actions.find_map(|action| match action {
            Action::ListObjects { ticket, after: None } => Some(ticket),
            _ => None,
        });
        Some(again.expect("another list"))
    };
    let mut pg = pair();
    let ticket = purge(&mut pg, 1);
    let ticket = fail(&mut pg, ticket).unwrap();
    pg.objects_listed(ticket, Ok((Vec::new(), false)));
    pg.take_actions();
    ack(&mut pg, 1, 2);
    pg.committed(1);
    assert_eq!(pg.take_actions(), [Action::Reply(1, Ok(Reply::Trimmed))]);

    let mut pg = pair();
    let mut ticket = purge(&mut pg, 1);
    for _ in 0..20 {
        match fail(&mut pg, ticket) {
            Some(next) => ticket = next,
            None => return assert_steps_down(&mut pg, &[1]),
        }
    }
    panic!("the primary does not step down");
}

#[test]
fn a_primary_whose_disk_keeps_failing_steps_down() {
    let mut pg = peered(stored(1, 1, 3), 2, &[0, 1]);
    let mut ticket = asks_for_sessions(&mut pg);
    for _ in 0..20 {
        pg.sessions_loaded(ticket, Err(failed()));
        let actions = pg.take_actions();
        if actions == [Action::Demote(OsdId(0))] {
            return;
        }
        assert_eq!(actions, []);
        pg.tick();
        ticket = asks_for_sessions(&mut pg);
    }
    panic!("the primary does not step down");
}

#[test]
fn the_only_copy_refuses_unreadable_content_and_serves_the_rest() {
    let mut pg = alone();
    pg.request(1, Request::Commit(batch(1, b"a")));
    let (ticket, load) = asks_for_fence(&mut pg);
    pg.loaded(ticket, load, Err(corrupt()));
    assert_refused(&mut pg, 1, Reason::Corrupt);
    pg.request(2, Request::Read(Reads::Objects));
    assert_eq!(pg.take_actions(), [Action::Fetch(2)]);
    assert_eq!(pg.unreadable(2, &corrupt(), None), Verdict::Send, "the error");
    assert!(pg.status().active);
    // The next read may succeed.
    pg.request(3, Request::Commit(batch(1, b"a")));
    no_fence(&mut pg);
    assert!(matches!(pg.take_actions()[..], [Action::Commit(_)]));

    let mut pg = Pg::new(PG, OsdId(0), stored(1, 1, 3), 16);
    pg.configure(configuration(2, &[0], &[], 1));
    pg.committed(1);
    for number in 0..10 {
        pg.request(number, Request::Read(Reads::Objects));
        let actions = pg.take_actions();
        let Some(Action::LoadSessions(ticket)) = actions.last().cloned() else { panic!("{actions:?}") };
        pg.sessions_loaded(ticket, Err(failed()));
        pg.tick();
    }
    let actions = pg.take_actions();
    assert!(
        actions.iter().any(|action| matches!(action, Action::Reply(_, Err(error)) if error.reason == Reason::Storage))
    );
    let Some(Action::LoadSessions(ticket)) = actions.last() else { panic!("{actions:?}") };
    pg.sessions_loaded(*ticket, Ok(Vec::new()));
    assert!(pg.status().active, "a disk may recover");
}

#[test]
fn i1_a_damaged_primary_steps_down_only_for_a_member_that_holds_all_writes() {
    let mut pg = pair();
    pg.request(1, Request::Read(Reads::Objects));
    assert_eq!(pg.take_actions(), [Action::Fetch(1)]);
    pg.peer_disconnected(OsdId(1));
    assert_eq!(pg.unreadable(1, &corrupt(), None), Verdict::Drop);
    assert_eq!(pg.take_actions(), [], "the other may be gone, and then this copy is the last");
    pg.tick();
    let actions = pg.take_actions();
    let [Action::Send(_, Message { body: Body::Probe { ticket }, .. }), Action::Fetch(1), ..] = actions[..] else {
        panic!("{actions:?}")
    };
    pg.message(OsdId(1), Message { config: 1, body: position_reply(ticket, Position::default(), false) });
    assert_eq!(pg.unreadable(1, &corrupt(), None), Verdict::Drop);
    assert_steps_down(&mut pg, &[1]);

    // The other member is removed. This copy stays primary, and reports the error.
    let mut pg = pair();
    pg.request(1, Request::Read(Reads::Objects));
    pg.peer_disconnected(OsdId(1));
    assert_eq!(pg.unreadable(1, &corrupt(), None), Verdict::Drop);
    pg.configure(configuration(2, &[0], &[], 1));
    pg.committed(1);
    pg.take_actions();
    pg.tick();
    assert_eq!(pg.take_actions()[0], Action::Fetch(1));
    assert_eq!(pg.unreadable(1, &corrupt(), None), Verdict::Send);
}

/// All copies have the same record. So they must not step down for each other again and again.
#[test]
fn an_unknown_format_that_all_copies_have_is_refused() {
    let position = Position { config: 1, seq: 3 };
    let nonsense = || Ok(Loaded::Fence(Some(Bytes::from_static(b"\xee?"))));
    let mut pg = peered(stored(1, 1, 3), 2, &[0, 1]);
    sessions(&mut pg);
    let ask = |pg: &mut Pg, token| {
        pg.request(token, Request::RaiseFence { shard: SHARD, subtree: ONE, epoch: 5 });
        let (ticket, load) = asks_for_fence(pg);
        pg.loaded(ticket, load, nonsense());
    };
    ask(&mut pg, 1);
    assert_steps_down(&mut pg, &[1]);
    // The mon has made another configuration instead, so no content was replaced yet.
    configure_and_peer(&mut pg, 3, &[0, 1], position);
    sessions(&mut pg);
    ask(&mut pg, 2);
    assert_steps_down(&mut pg, &[2]);
    replace(&mut pg, 4, position);
    configure_and_peer(&mut pg, 5, &[0, 1], position);
    sessions(&mut pg);
    ask(&mut pg, 3);
    assert_refused(&mut pg, 3, Reason::Corrupt);
    assert!(pg.status().active);
}
