//! Checker for linearizability (I5): the search of Wing and Gong (J. Parallel Distrib. Comput. 17, 1993), with Lowe's
//! improvement that no state is tried twice.
//!
//! The state is a few names, in one or several directories. Each name is absent or has a value. Each value is written
//! only once, so names with the same value belong to one file. An operation with an unknown outcome may take effect at
//! any time after its beginning, or never.

use std::collections::HashSet;

/// Maximum number of names.
pub const NAMES: usize = 4;
/// Maximum number of states that a search tries. Then the result is [`Verdict::Undecided`].
const MAX_STATES: usize = 2_000_000;

/// Operation on names, which are indices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Creates a file with a value. Fails if the name exists.
    Create(usize, u64),
    /// Writes a value to the file with this name. Creates the file if the name does not exist.
    Put(usize, u64),
    /// Removes a name.
    Remove(usize),
    /// Renames the first name to the second, and replaces a file there. Nothing happens if both are names of one file
    /// (rename(2)).
    Rename(usize, usize),
    /// Exchanges the files of two names.
    Exchange(usize, usize),
    /// Creates the second name for the file of the first one. Fails if the second name exists.
    Link(usize, usize),
    /// Reads the value of a name.
    Read(usize),
    /// Counts the names of the file with this name.
    Count(usize),
    /// Lists the existing names among those with these bits.
    List(u8),
}

/// Answer to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The operation was done.
    Done,
    /// The name exists.
    Exists,
    /// The name does not exist.
    Absent,
    /// The value of the file.
    Value(u64),
    /// The number of names.
    Count(u32),
    /// The existing names, one bit for each.
    Names(u8),
}

/// One operation of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    /// Number of the client.
    pub client: u64,
    /// The operation.
    pub call: Call,
    /// Time when the client sent the operation. Times are numbers in the order of events.
    pub begun: u64,
    /// Time of the answer, and the answer. `None` if the outcome is unknown.
    pub ended: Option<(u64, Answer)>,
}

type State = [Option<u64>; NAMES];

/// Returns the right answer to a call in a state, and the state after the call.
fn step(state: State, call: Call) -> (Answer, State) {
    let mut after = state;
    let answer = match call {
        Call::Create(name, _) if state[name].is_some() => Answer::Exists,
        Call::Put(name, value) if state[name].is_some() => {
            after.iter_mut().filter(|held| **held == state[name]).for_each(|held| *held = Some(value));
            Answer::Done
        }
        Call::Create(name, value) | Call::Put(name, value) => {
            after[name] = Some(value);
            Answer::Done
        }
        Call::Remove(name) | Call::Rename(name, _) | Call::Link(name, _) if state[name].is_none() => Answer::Absent,
        Call::Exchange(one, other) if state[one].is_none() || state[other].is_none() => Answer::Absent,
        Call::Remove(name) => {
            after[name] = None;
            Answer::Done
        }
        Call::Rename(from, to) if state[from] == state[to] => Answer::Done,
        Call::Link(_, new) if state[new].is_some() => Answer::Exists,
        Call::Link(name, new) => {
            after[new] = after[name];
            Answer::Done
        }
        Call::Rename(from, to) => {
            after[to] = after[from].take();
            Answer::Done
        }
        Call::Exchange(one, other) => {
            after.swap(one, other);
            Answer::Done
        }
        Call::Read(name) => state[name].map_or(Answer::Absent, Answer::Value),
        Call::Count(name) if state[name].is_none() => Answer::Absent,
        Call::Count(name) => Answer::Count(state.iter().filter(|held| **held == state[name]).count() as u32),
        Call::List(of) => {
            Answer::Names((0..NAMES).filter(|name| state[*name].is_some()).fold(0, |bits, at| bits | 1 << at) & of)
        }
    };
    (answer, after)
}

/// Result of the check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is an order in which all answers are right.
    Linearizable,
    /// There is no such order. The text contains the longest order that was found, and the events that cannot follow.
    Not(String),
    /// The search took too long.
    Undecided,
}

/// Point that a search has visited: the chosen events, the state after them, and the latest events without an answer.
type Tried = (Vec<u64>, State, Vec<Lost>);

/// An event without an answer, and the state before it.
type Lost = (usize, State);

struct Search<'a> {
    events: &'a [Event],
    tried: HashSet<Tried>,
    /// Number of events with an answer.
    answered: usize,
    /// Longest order that was found, for the error message.
    longest: Vec<usize>,
}

/// Current point of a search.
#[derive(Clone)]
struct Point {
    done: Vec<u64>,
    state: State,
    answered: usize,
    /// Events without an answer that were chosen after the last event with one.
    lost: Vec<Lost>,
}

/// Searches for an order of all events that explains every answer.
pub fn check(events: &[Event]) -> Verdict {
    let mut events = events.to_vec();
    events.sort_by_key(|event| event.begun);
    let answered = events.iter().filter(|event| event.ended.is_some()).count();
    let mut search = Search { events: &events, tried: HashSet::new(), answered, longest: Vec::new() };
    let mut order: Vec<usize> = Vec::new();
    let mut point =
        Point { done: vec![0; events.len().div_ceil(64)], state: [None; NAMES], answered: 0, lost: Vec::new() };
    // Each entry is a chosen event with the point before it. The search returns there if no event can follow.
    let mut stack: Vec<(usize, Point)> = Vec::new();
    let mut behind = None;
    loop {
        if point.answered == search.answered {
            return Verdict::Linearizable;
        }
        if search.tried.len() > MAX_STATES {
            return Verdict::Undecided;
        }
        match search.next(&point, behind) {
            Some((at, after)) => {
                stack.push((at, std::mem::replace(&mut point, after)));
                behind = None;
                order.push(at);
                if order.len() > search.longest.len() {
                    search.longest.clone_from(&order);
                }
            }
            None => match stack.pop() {
                Some((at, before)) => {
                    (point, behind) = (before, Some(search.search_order(at)));
                    order.pop();
                }
                None => return Verdict::Not(search.explain()),
            },
        }
    }
}

fn is_done(done: &[u64], at: usize) -> bool {
    done[at / 64] & (1 << (at % 64)) != 0
}

impl Search<'_> {
    /// Returns the position of an event in the search. Events without an answer come last.
    fn search_order(&self, at: usize) -> (bool, usize) {
        (self.events[at].ended.is_none(), at)
    }

    /// Chooses the next event after `behind` that may follow: no other event has ended before it began, and its answer
    /// is right.
    fn next(&mut self, point: &Point, behind: Option<(bool, usize)>) -> Option<(usize, Point)> {
        let mut first_end = u64::MAX;
        let mut candidates = Vec::new();
        // The events are in order of their beginnings. So after the first one that began too late, all others did too.
        for (at, event) in self.events.iter().enumerate().filter(|(at, _)| !is_done(&point.done, *at)) {
            if event.begun > first_end {
                break;
            }
            candidates.push(at);
            first_end = first_end.min(event.ended.map_or(u64::MAX, |(ended, _)| ended));
        }
        candidates.retain(|at| {
            self.events[*at].begun < first_end && behind.is_none_or(|behind| self.search_order(*at) > behind)
        });
        candidates.sort_unstable_by_key(|at| self.search_order(*at));
        for at in candidates {
            let event = self.events[at];
            let (answer, after) = step(point.state, event.call);
            let is_lost = event.ended.is_none();
            if event.ended.is_some_and(|(_, seen)| seen != answer) || (is_lost && after == point.state) {
                continue;
            }
            if (0..point.lost.len()).any(|which| self.comes_later(point, which, at, answer, after)) {
                continue;
            }
            let mut next = point.clone();
            next.done[at / 64] |= 1 << (at % 64);
            next.state = after;
            match is_lost {
                true => next.lost.push((at, point.state)),
                false => {
                    next.answered += 1;
                    next.lost.clear();
                }
            }
            if self.tried.insert((next.done.clone(), after, next.lost.clone())) {
                return Some((at, next));
            }
        }
        None
    }

    /// Returns true if an event without an answer could also come later, after the events up to `at`, or not at all.
    /// The search then skips this order, because it also tries the later one.
    fn comes_later(&self, point: &Point, which: usize, at: usize, answer: Answer, after: State) -> bool {
        let (lost, before) = point.lost[which];
        let others = point.lost[which + 1..].iter();
        let state = others.fold(before, |state, (other, _)| step(state, self.events[*other].call).1);
        let (without, state) = step(state, self.events[at].call);
        let is_lost = self.events[at].ended.is_none();
        if !is_lost && without != answer {
            return false;
        }
        // Two events without an answer that can be exchanged are tried in one order only.
        let may_change_places = !is_lost || (which + 1 == point.lost.len() && lost > at);
        state == after || (may_change_places && step(state, self.events[lost].call).1 == after)
    }

    fn explain(&self) -> String {
        let mut state: State = [None; NAMES];
        for at in &self.longest {
            state = step(state, self.events[*at].call).1;
        }
        let taken = self.longest.iter().rev().take(12).rev().map(|at| format!("  {:?}", self.events[*at]));
        let left = (0..self.events.len()).filter(|at| !self.longest.contains(at)).take(8);
        let left = left.map(|at| format!("  {:?}", self.events[at]));
        format!(
            "not linearizable: after {} of {} events, the last of which are\n{}\nthe names hold {state:?}, and none of these can follow:\n{}",
            self.longest.len(),
            self.events.len(),
            taken.collect::<Vec<_>>().join("\n"),
            left.collect::<Vec<_>>().join("\n"),
        )
    }
}

#[cfg(test)]
mod tests;
