//! State that the primary reads from its engine before it can decide on a request: fences, headers, session windows.

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_proto::{ClientId, Error, Reason};

use super::unreadable::{RetryState, Unreadable};
use super::{Pg, Primary, Stage};
use crate::fence::Fence;
use crate::journal::Journal;
use crate::request::{Action, Load, Loaded, Request, Token};
use crate::session::Window;
use crate::{ObjectHeader, keys};

impl Pg {
    /// Runs the request when the state was loaded.
    pub(super) fn load(&mut self, load: Load, token: Token, request: Request) {
        let ticket = self.ticket();
        let Some(primary) = self.primary() else { return };
        let (_, waiting) = primary.loading.entry(load).or_insert((RetryState::new(ticket), Vec::new()));
        waiting.push((token, request));
        if waiting.len() == 1 {
            self.actions.push(Action::Load { ticket, load });
        }
    }

    /// The shell has loaded state. Answers to questions of an earlier time as primary are ignored.
    pub fn loaded(&mut self, ticket: u64, load: Load, result: Result<Loaded, Error>) {
        let asked = |primary: &mut Primary| primary.loading.get(&load).map(|(reading, _)| *reading);
        let Some(mut reading) = self.primary().and_then(asked).filter(|reading| reading.ticket == ticket) else {
            return;
        };
        let read = result.map_err(|error| (error, Unreadable::Bytes));
        let decoded = read.and_then(|loaded| decode_loaded(load, loaded).map_err(|error| (error, Unreadable::Format)));
        if let Err((error, damage_kind)) = &decoded
            && !self.must_report_error(error, *damage_kind, &mut reading)
        {
            if let Some((entry, _)) = self.primary().and_then(|primary| primary.loading.get_mut(&load)) {
                *entry = reading;
            }
            return;
        }
        let Some((_, waiting)) = self.primary().and_then(|primary| primary.loading.remove(&load)) else { return };
        match decoded {
            Ok(state) => {
                self.cache_loaded(load, state);
                waiting.into_iter().for_each(|(token, request)| self.run_or_queue(token, request));
            }
            Err((error, _)) => waiting.into_iter().for_each(|(token, _)| self.reply(token, Err(error.clone()))),
        }
    }

    fn cache_loaded(&mut self, load: Load, state: Decoded) {
        let durable = self.durable;
        let Some(primary) = self.primary() else { return };
        match (load, state) {
            (Load::Fence(shard, subtree), Decoded::Fence(fence)) => {
                // The fence may be revealed only if it is on all members (R25). A loaded fence is: the cache keeps a
                // fence until the write that set it is decided.
                let decided = primary.decided;
                primary.fences.put((shard, subtree), fence, 0, decided);
            }
            (Load::Header(object), Decoded::Header(header)) => primary.headers.put(object, header, 0, durable),
            _ => {}
        }
    }

    /// Runs a request whose state was loaded, or queues it if writes are blocked by now.
    pub(super) fn run_or_queue(&mut self, token: Token, request: Request) {
        // The primary may have stopped serving meanwhile.
        if self.may_write() && self.status().active {
            self.run(token, request);
        } else if let Some(primary) = self.primary() {
            primary.queued.push_back((token, request));
        }
    }

    /// The shell has loaded the windows of the sessions, and the last row of the journal.
    pub fn sessions_loaded(&mut self, ticket: u64, mut result: Result<Vec<(Bytes, Bytes)>, Error>) {
        let tail = self.stored.position;
        let Some(primary) = self.primary() else { return };
        if primary.stage != Stage::Loading || primary.session_load.ticket != ticket {
            return;
        }
        let mut reading = primary.session_load;
        let last_row = result.as_mut().ok().and_then(|records| records.pop_if(|(key, _)| *key >= keys::JOURNAL));
        let read = result.map_err(|error| (error, Unreadable::Bytes));
        let windows = read.and_then(|records| decode_windows(records).map_err(|error| (error, Unreadable::Format)));
        let (error, damage_kind) = match windows {
            Ok(windows) => {
                primary.windows = Some(windows);
                primary.journal = Journal::resume(tail, last_row);
                return self.serve();
            }
            Err(error) => error,
        };
        let is_final = self.must_report_error(&error, damage_kind, &mut reading);
        let Some(primary) = self.primary() else { return };
        primary.session_load = reading;
        if is_final {
            // An engine that fails may recover. Damaged bytes stay damaged.
            match error.reason {
                Reason::Corrupt => primary.stage = Stage::NoCompleteCopy,
                _ => primary.session_load.retry_at_next_tick(),
            }
            self.refuse_queued(&error);
        }
    }
}

/// Loaded state in decoded form.
enum Decoded {
    Fence(Fence),
    Header(Option<ObjectHeader>),
}

fn decode_loaded(load: Load, loaded: Loaded) -> Result<Decoded, Error> {
    match (load, loaded) {
        (Load::Fence(shard, subtree), Loaded::Fence(value)) => {
            let message = || format!("the fence of {subtree} in {shard} has an unknown format");
            let fence = Fence::decode(value.as_deref());
            fence.map(Decoded::Fence).ok_or_else(|| Error::new(Reason::Corrupt, message()))
        }
        (Load::Header(_), Loaded::Header(header)) => Ok(Decoded::Header(header)),
        _ => Err(Error::new(Reason::Internal, "the engine returned another kind of state than requested")),
    }
}

/// Decodes the windows. No undecided write has changed them, so their number is 0.
fn decode_windows(records: Vec<(Bytes, Bytes)>) -> Result<BTreeMap<ClientId, (Window, u64)>, Error> {
    let window = |(key, value): (Bytes, Bytes)| {
        let (session, window) = (keys::parse_session(&key), Window::decode(value));
        let both = session.zip(window).map(|(session, window)| (session, (window, 0)));
        both.ok_or_else(|| Error::new(Reason::Corrupt, "the window of a session has an unknown format"))
    };
    records.into_iter().map(window).collect()
}
