//! Actors that only count their turns, on a runtime like that of a rank.

use std::future::poll_fn;
use std::io::Write as _;
use std::task::Poll;
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_local};

use super::*;

/// The turns so far, each as the letter of its actor. The last turn of a quantum has a capital letter.
type Turns = Rc<RefCell<String>>;

fn run(test: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build_local(tokio::runtime::LocalOptions::default()).unwrap();
    runtime
        .block_on(async { tokio::time::timeout(Duration::from_secs(10), test).await })
        .expect("no actor is left waiting");
}

/// Starts an actor with a backlog for so many turns. It calls `on_turn` in each of them.
fn start(scheduler: &Scheduler, mut backlog: usize, mut on_turn: impl FnMut(Allowance) + 'static) -> JoinHandle<()> {
    let registration = scheduler.register();
    spawn_local(poll_fn(move |context| {
        let allowance = registration.allowance();
        if allowance.runs_backlog {
            backlog -= 1;
            on_turn(allowance);
        }
        registration.end_turn(backlog > 0, context.waker());
        if backlog > 0 { Poll::Pending } else { Poll::Ready(()) }
    }))
}

fn note(turns: &Turns, letter: char) -> impl FnMut(Allowance) + use<> {
    let turns = Rc::clone(turns);
    move |allowance| turns.borrow_mut().push(if allowance.continues { letter } else { letter.to_ascii_uppercase() })
}

#[test]
fn r27_each_actor_with_a_backlog_gets_a_quantum_in_each_round() {
    run(async {
        let (scheduler, turns) = (Scheduler::default(), Turns::default());
        let actors =
            [('a', 18), ('b', 3), ('c', 9)].map(|(letter, backlog)| start(&scheduler, backlog, note(&turns, letter)));
        futures_util::future::try_join_all(actors).await.unwrap();
        assert_eq!(*turns.borrow(), ["aaaaaaaA", "bbb", "cccccccC", "aaaaaaaA", "c", "aa"].concat());
    });
}

#[test]
fn r27_the_network_is_polled_between_two_turns_for_a_backlog() {
    run(async {
        let (scheduler, turns) = (Scheduler::default(), Turns::default());
        let (mut client, server) = std::os::unix::net::UnixStream::pair().unwrap();
        server.set_nonblocking(true).unwrap();
        let server = tokio::net::UnixStream::from_std(server).unwrap();
        let seen = Rc::clone(&turns);
        let turns_before_request = spawn_local(async move {
            server.readable().await.unwrap();
            seen.borrow().len()
        });
        let mut note_turn = note(&turns, 'a');
        start(&scheduler, 100, move |allowance| {
            client.write_all(b"request").unwrap();
            note_turn(allowance);
        });
        for _ in 0..24 {
            start(&scheduler, 100, note(&turns, 'b'));
        }
        assert_eq!(turns_before_request.await.unwrap(), 1);
    });
}

#[test]
fn r27_the_next_actor_continues_when_the_first_one_has_ended() {
    run(async {
        let (scheduler, turns) = (Scheduler::default(), Turns::default());
        let first = scheduler.register();
        first.end_turn(true, Waker::noop());
        let second = start(&scheduler, 2, note(&turns, 'b'));
        while !first.allowance().runs_backlog {
            tokio::task::yield_now().await;
        }
        assert_eq!(*turns.borrow(), "");
        drop(first);
        second.await.unwrap();
        assert_eq!(*turns.borrow(), "bb");
    });
}

#[test]
fn r27_a_turn_for_urgent_work_changes_nothing_for_the_backlogs() {
    let mut rotation = Rotation::default();
    let backlog = Some(Waker::noop());
    assert!(!rotation.end_turn(1, None), "an actor without a backlog causes no poll");
    assert!(rotation.end_turn(1, backlog));
    for actor in [2, 1, 3, 2, 1].repeat(9) {
        assert_eq!(rotation.allowance(actor), Allowance { runs_backlog: false, continues: actor == 1 });
        assert!(!rotation.end_turn(actor, backlog));
    }
    assert!(!rotation.end_turn(2, None));
    assert_eq!(Vec::from_iter(rotation.waiting.iter().map(|(actor, _)| *actor)), [1, 3]);
    assert_eq!(rotation.turns, 1);
}
