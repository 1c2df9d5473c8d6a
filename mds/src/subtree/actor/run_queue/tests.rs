//! The order in which requests and the entries of logs run.

use super::*;

/// An item of the session with this letter.
#[derive(Clone, Copy)]
enum Item {
    Request(char),
    /// The first of so many entries of a log.
    Log(char, usize),
}

#[derive(Default)]
struct Rig(RunQueue<Item>);

impl Rig {
    fn requests(&mut self, sessions: &str) {
        for session in sessions.chars() {
            self.0.push(ClientId(session.into()), Item::Request(session));
        }
    }

    fn log(&mut self, session: char, entries: usize) {
        self.0.push_log_entry(ClientId(session.into()), Item::Log(session, entries), entries);
    }

    /// Runs one item, and returns its session. A log then queues its next entry, as it does in the actor.
    fn step(&mut self, with_backlog: bool) -> Option<char> {
        let item = self.0.pop(with_backlog)?;
        if let Item::Log(session, entries @ 2..) = item {
            self.log(session, entries - 1);
        }
        let (Item::Request(session) | Item::Log(session, _)) = item;
        Some(session)
    }

    fn run(&mut self, items: usize) -> String {
        std::iter::from_fn(|| self.step(true)).take(items).collect()
    }
}

/// Returns the sessions in their order, each with the number of its items in a row.
fn runs(order: &str) -> Vec<(char, usize)> {
    order.as_bytes().chunk_by(u8::eq).map(|run| (run[0].into(), run.len())).collect()
}

#[test]
fn r27_sessions_take_turns_and_each_keeps_its_order() {
    let mut queue = RunQueue::default();
    for (client, item) in [(1, "a1"), (1, "a2"), (1, "a3"), (2, "b1"), (2, "b2")] {
        queue.push(ClientId(client), item);
    }
    queue.push_front("resumed");
    assert_eq!(queue.take_all(), ["resumed", "a1", "b1", "a2", "b2", "a3"]);
    assert!(!queue.has_urgent() && !queue.has_backlog());
}

#[test]
fn r27_long_logs_run_in_rounds() {
    let mut rig = Rig::default();
    rig.log('a', 100);
    rig.log('b', 150);
    rig.log('c', 16);
    assert_eq!(runs(&rig.run(1000)), [('a', 64), ('b', 64), ('c', 16), ('a', 36), ('b', 86)]);
}

#[test]
fn r27_a_quiet_session_waits_for_no_log() {
    let mut rig = Rig::default();
    rig.log('a', 1000);
    rig.log('b', 1000);
    for _ in 0..5 {
        assert_eq!(rig.run(10), "aaaaaaaaaa");
        rig.requests("q");
        assert_eq!(rig.run(1), "q");
    }
    rig.log('s', 3);
    rig.requests("qq");
    assert_eq!(rig.run(5), "sqsqs", "a short log is quiet too");
    assert_eq!(runs(&rig.run(15)), [('a', 14), ('b', 1)], "the interrupted log has kept its place");
}

#[test]
fn r27_a_session_with_many_requests_goes_first_only_once() {
    let mut rig = Rig::default();
    rig.log('a', 1000);
    rig.requests("mmmmmmmm");
    assert_eq!(runs(&rig.run(131)), [('m', 1), ('a', 64), ('m', 1), ('a', 64), ('m', 1)]);
}

#[test]
fn r27_quiet_sessions_do_not_starve_the_busy_ones() {
    let mut rig = Rig::default();
    rig.log('a', 1000);
    rig.log('b', 1000);
    rig.requests("q");
    let mut order = String::new();
    while order.len() < 320 {
        order += &rig.run(1);
        if order.ends_with('q') {
            rig.requests("q");
        }
    }
    let expected = [('q', 64), ('a', 1), ('q', 64), ('a', 63), ('b', 1), ('q', 64), ('b', 63)];
    assert_eq!(runs(&order), expected);
}

#[test]
fn r27_only_quiet_sessions_are_served_while_the_backlog_waits() {
    let mut rig = Rig::default();
    rig.log('a', 100);
    assert_eq!(rig.run(2), "aa");
    for _ in 0..2 * MAX_QUIET_IN_A_ROW {
        rig.requests("q");
        assert_eq!([rig.step(false), rig.step(false)], [Some('q'), None]);
    }
    assert_eq!(rig.0.iter_mut().count(), 1);
    assert_eq!(runs(&rig.run(1000)), [('a', 98)]);
}

#[test]
fn r32_requests_do_not_overtake_the_logs_for_which_a_freeze_waits() {
    let mut rig = Rig::default();
    rig.0.favors_quiet = false;
    rig.log('a', 16);
    rig.log('b', 3);
    rig.requests("q");
    assert_eq!(runs(&rig.run(1000)), [('a', 16), ('b', 3), ('q', 1)]);
}
