//! Own content that the primary needs and cannot read. The primary tries again if that may help, and repairs a damaged
//! object or record from the other members. Otherwise a member with the same content becomes primary and replaces this
//! copy (I10).

use pando_proto::mon::DamageCause;
use pando_proto::{Error, Reason};

use super::peers::State;
use super::{Damage, Pg, Primary, Read, Role, Stage};
use crate::message::PageRange;
use crate::request::{Action, Load, Token, Verdict};
use crate::scrub::ScrubOutcome;

/// After this many failed reads, one per tick, the copy counts as damaged.
const MAX_READ_FAILURES: u8 = 3;
/// After this many attempts at repairs for one read, the copy counts as damaged too.
const MAX_REPAIRS: u8 = 16;

/// Retries of one read from the engine.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RetryState {
    /// The ticket of the current read. Answers with other tickets are late.
    pub ticket: u64,
    /// How often the read has failed.
    failures: u8,
    /// The read is repeated at the next tick.
    is_waiting: bool,
}

/// The repairs of the objects and records that a client's read needs.
#[derive(Debug, Default)]
pub(super) struct Repair {
    /// The place at which the read has failed last.
    place: Option<PageRange>,
    state: RepairState,
    /// The attempts at all places.
    attempts: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RepairState {
    #[default]
    Untried,
    /// If the read fails again, another primary may still help.
    Tried,
    /// No member has a good copy. If each stepped down in turn, the last one could take no writes.
    Impossible,
}

impl RepairState {
    /// Returns the state after a repair, unless that has to be repeated.
    pub(super) fn after(outcome: &ScrubOutcome) -> Option<Self> {
        match outcome {
            ScrubOutcome::Busy => None,
            ScrubOutcome::Damaged(DamageCause::NoGoodCopy | DamageCause::CopiesDiffer) => Some(Self::Impossible),
            _ => Some(Self::Tried),
        }
    }
}

/// The kind of damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unreadable {
    /// The bytes are damaged. Other copies have the right ones.
    Bytes,
    /// The bytes are intact, but their format is unknown. Other copies most likely have the same bytes.
    Format,
}

/// The consequence for the requests that need the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The content is read again at the next tick.
    Retry,
    /// Another member takes over. The clients were told to ask it.
    SteppedDown,
    /// The clients get the error, because no other member can help.
    Refuse,
}

impl RetryState {
    pub(super) fn new(ticket: u64) -> Self {
        Self { ticket, ..Self::default() }
    }

    /// Repeats the read at the next tick.
    pub(super) fn retry_at_next_tick(&mut self) {
        self.is_waiting = true;
    }

    /// Returns the ticket if the read has to be repeated now.
    pub(super) fn take_due(&mut self) -> Option<u64> {
        std::mem::take(&mut self.is_waiting).then_some(self.ticket)
    }
}

impl Pg {
    /// Handles a failed read. Returns true if the clients that need the content get the error now.
    pub(super) fn must_report_error(
        &mut self,
        error: &Error,
        damage_kind: Unreadable,
        reading: &mut RetryState,
    ) -> bool {
        let outcome = self.step_down_unreadable(error, damage_kind, reading.failures);
        reading.failures = reading.failures.saturating_add(1);
        reading.is_waiting = outcome == Outcome::Retry;
        outcome == Outcome::Refuse
    }

    /// Reports that a client's read failed because the own content cannot be read. `place` is the unreadable object or
    /// record, if it is known. [`Verdict::Send`] means that no other copy can help, so the error is the answer.
    pub fn unreadable(&mut self, token: Token, error: &Error, place: Option<PageRange>) -> Verdict {
        let has_others = self.configuration.members.len() > 1;
        let may_repair = self.may_repair();
        let Some(primary) = self.primary() else { return Verdict::Drop };
        primary.executing.retain(|executing| *executing != token);
        let Some(read) = primary.reads.get_mut(&token) else { return Verdict::Drop };
        read.is_overtaken = false;
        // A new write may replace the damaged content.
        read.blocks_writes = false;
        if read.repair.place != place {
            read.repair = Repair { place: place.clone(), state: RepairState::Untried, ..read.repair };
        }
        let Repair { state, attempts, .. } = read.repair;
        let mut reading = read.reading;
        // A disk that has failed once may answer the next read.
        let is_lasting = error.reason == Reason::Corrupt || reading.failures > 0;
        let has_chance = has_others && is_lasting && state == RepairState::Untried && attempts < MAX_REPAIRS;
        let is_final = if has_chance && let Some(place) = place {
            reading.is_waiting = true;
            if may_repair {
                self.repair_for_reads(place);
            } else {
                read.repair.attempts += 1;
            }
            false
        } else {
            state == RepairState::Impossible || self.must_report_error(error, Unreadable::Bytes, &mut reading)
        };
        let Some(primary) = self.primary() else { return Verdict::Drop };
        if is_final {
            primary.reads.remove(&token);
        } else if let Some(read) = primary.reads.get_mut(&token) {
            read.reading = reading;
        }
        primary.recount_write_blockers();
        self.run_queued();
        if is_final { Verdict::Send } else { Verdict::Drop }
    }

    /// Repeats the failed reads after the repair of a range. Those of other places have waited for their turn.
    pub(super) fn retry_after_repair(&mut self, range: &PageRange, outcome: &ScrubOutcome) {
        let Some(primary) = self.primary() else { return };
        let mut due = Vec::new();
        for (token, Read { repair, reading, .. }) in &mut primary.reads {
            if repair.place.is_none() || reading.take_due().is_none() {
                continue;
            }
            due.push(*token);
            if repair.place.as_ref() == Some(range) {
                repair.attempts = repair.attempts.saturating_add(1);
                repair.state = RepairState::after(outcome).unwrap_or(repair.state);
            }
        }
        due.into_iter().for_each(|token| self.try_read(token));
        self.note_repair_for_syncs(range, outcome);
    }

    /// At a tick, repeats the reads that have failed.
    pub(super) fn retry_failed_reads(&mut self) {
        let Some(primary) = self.primary() else { return };
        if primary.stage == Stage::Loading
            && let Some(ticket) = primary.session_load.take_due()
        {
            self.actions.push(Action::LoadSessions(ticket));
        }
        let Some(primary) = self.primary() else { return };
        let loading = primary.loading.iter_mut();
        let waiting = loading.filter_map(|(load, (reading, _))| reading.take_due().map(|ticket| (ticket, *load)));
        let mut loads: Vec<(u64, Load)> = waiting.collect();
        loads.sort_unstable_by_key(|(ticket, _)| *ticket);
        let reads = primary.reads.iter_mut();
        let reads: Vec<Token> = reads.filter_map(|(token, read)| read.reading.take_due().map(|_| *token)).collect();
        self.actions.extend(loads.into_iter().map(|(ticket, load)| Action::Load { ticket, load }));
        for token in reads {
            self.try_read(token);
        }
        self.retry_listings();
    }

    /// Lets another member take over, if one is known to hold all acknowledged writes (I1).
    fn step_down_unreadable(&mut self, error: &Error, damage_kind: Unreadable, failures: u8) -> Outcome {
        let no_other_can_help =
            self.configuration.members.len() < 2 || damage_kind == Unreadable::Format && self.stepped_down_for_format;
        let Some(primary) = self.primary() else { return Outcome::Refuse };
        match primary.stage {
            Stage::Loading | Stage::Active => {}
            // The primary does not know yet which member holds which writes.
            Stage::Promising | Stage::Peering => return Outcome::Retry,
            Stage::SteppingDown | Stage::NoCompleteCopy => return Outcome::Refuse,
        }
        if error.reason != Reason::Corrupt && failures < MAX_READ_FAILURES {
            return Outcome::Retry;
        }
        if no_other_can_help {
            return Outcome::Refuse;
        }
        // If no such member is connected, the map shows soon which members leave the configuration.
        if self.step_down_damaged(damage_kind) { Outcome::SteppedDown } else { Outcome::Retry }
    }

    /// Asks the mon to make another member primary, because the content of this copy is damaged. The new primary
    /// replaces all content of this copy. Returns false if no other member holds everything.
    pub(super) fn step_down_damaged(&mut self, damage_kind: Unreadable) -> bool {
        let (me, config, headers) = (self.me, self.configuration.number, self.headers_capacity);
        let Some(primary) = self.primary() else { return false };
        if !matches!(primary.stage, Stage::Loading | Stage::Active) || !primary.has_complete_follower() {
            return false;
        }
        self.damage = Damage::Unreported;
        self.damaged_in_config = config;
        self.stepped_down_for_format |= damage_kind == Unreadable::Format;
        let mut stopped = Box::new(Primary::new(headers));
        stopped.stage = Stage::SteppingDown;
        if let Role::Primary(primary) = std::mem::replace(&mut self.role, Role::Primary(stopped)) {
            let error = self.no_complete_copy();
            self.fail_pending(*primary, &error);
        }
        self.actions.push(Action::Demote(me));
        true
    }
}

impl Primary {
    /// Returns whether another member holds all writes that may have been acknowledged.
    fn has_complete_follower(&self) -> bool {
        let decided = self.decided;
        self.peers
            .values()
            .any(|peer| peer.is_member && matches!(peer.state, State::Following) && peer.acked >= decided)
    }
}
