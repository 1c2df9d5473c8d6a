//! One step of a scrub at the primary: all members read the same page, and a good copy replaces the others (R65). A
//! client's read of a damaged object or record causes the same step (I10).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_proto::OsdId;
use pando_proto::mon::DamageCause;
use pando_proto::osd::Fullness;

use super::peers::State;
use super::unreadable::Unreadable;
use super::{Pg, Primary, Role, Stage, install_changes};
use crate::message::{Page, PageQuery, PageRange};
use crate::request::{Action, Token};
use crate::scrub::{Answer, ScrubOutcome, choose_good, combine, is_outvoted, judge};
use crate::{Body, Change};

/// Ticks after which a step ends without all answers.
const MAX_TICKS: u8 = 20;

/// Who waits for a step.
enum Owner {
    Scrubber(Token),
    /// The reads of clients, or of syncs, that have failed in this range.
    Reads(PageRange),
}

/// A step that is under way.
pub(super) struct Inspection {
    owner: Owner,
    query: PageQuery,
    /// The ticket of the reads; `None` until they have begun.
    ticket: Option<u64>,
    /// All copies had the writes up to this number when the reads began.
    read_after: u64,
    answers: BTreeMap<OsdId, Answer>,
    ticks: u8,
}

impl Inspection {
    /// Returns whether the step may end with a repair. New writes wait for such a step.
    pub fn repairs(&self) -> bool {
        matches!(self.query, PageQuery::Range { content: true, .. })
    }
}

impl Primary {
    fn members(&self) -> impl Iterator<Item = OsdId> {
        self.peers.iter().filter(|(_, peer)| peer.is_member).map(|(osd, _)| *osd)
    }

    fn repairs_for_reads(&self) -> bool {
        self.inspection.as_ref().is_some_and(|step| matches!(step.owner, Owner::Reads(_)))
    }

    fn may_inspect(&self) -> bool {
        let mut members = self.peers.values().filter(|peer| peer.is_member);
        self.stage == Stage::Active
            && !self.is_stepping_down
            && members.all(|peer| matches!(peer.state, State::Following))
    }
}

impl Pg {
    /// Begins to check the page at a cursor, or to repair a range whose content the query asks for. An
    /// [`Action::Scrubbed`] follows, unless the configuration changes or the next step begins.
    pub fn scrub(&mut self, token: Token, query: PageQuery) {
        if !self.may_repair() || self.primary().is_some_and(|primary| primary.repairs_for_reads()) {
            return self.actions.push(Action::Scrubbed(token, ScrubOutcome::Busy));
        }
        self.inspect(Owner::Scrubber(token), query);
    }

    /// Returns true if all members can take part in a step, and in its write.
    pub(super) fn may_repair(&mut self) -> bool {
        !self.has_too_few_members() && self.primary().is_some_and(|primary| primary.may_inspect())
    }

    /// Begins to repair a range that a client or a sync cannot read, unless such a repair runs. The scrubber repeats its step.
    pub(super) fn repair_for_reads(&mut self, range: PageRange) {
        let Some(primary) = self.primary().filter(|primary| !primary.repairs_for_reads()) else { return };
        if let Some(Inspection { owner: Owner::Scrubber(token), .. }) = primary.inspection.take() {
            self.actions.push(Action::Scrubbed(token, ScrubOutcome::Busy));
        }
        self.inspect(Owner::Reads(range.clone()), PageQuery::Range { range, content: true });
    }

    fn inspect(&mut self, owner: Owner, query: PageQuery) {
        let Some(primary) = self.primary() else { return };
        primary.inspection =
            Some(Inspection { owner, query, ticket: None, read_after: 0, answers: BTreeMap::new(), ticks: 0 });
        primary.recount_write_blockers();
        self.begin_inspection();
        self.run_queued();
    }

    /// Stores the result or the checkpoint of a scrub on all members, if writes are possible now.
    pub fn store_scrub_record(&mut self, key: Bytes, value: Bytes) {
        if self.status().active && self.may_write() && !self.has_too_few_members() {
            self.submit(vec![Change::Put { key, value }], None);
        }
    }

    /// Sends the query to all members. A repair waits until all writes are decided.
    pub(super) fn begin_inspection(&mut self) {
        let Role::Primary(primary) = &mut self.role else { return };
        let is_quiet = primary.decided == self.stored.position.seq;
        let is_due = |step: &&mut Inspection| step.ticket.is_none() && (is_quiet || !step.repairs());
        let Some(step) = primary.inspection.as_mut().filter(is_due) else { return };
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        step.ticket = Some(ticket);
        step.read_after = self.durable;
        let query = step.query.clone();
        for osd in primary.members().collect::<Vec<_>>() {
            self.send(osd, Body::Inspect { ticket, query: query.clone() });
        }
        self.actions.push(Action::Page { ticket, query });
    }

    /// A member, or this copy, has read the page.
    pub(super) fn inspected(&mut self, from: OsdId, ticket: u64, page: Option<Page>) {
        let me = self.me;
        let Some(primary) = self.primary() else { return };
        let copies: Vec<OsdId> = primary.members().chain([me]).collect();
        let Some(step) = primary.inspection.as_mut().filter(|step| step.ticket == Some(ticket)) else { return };
        if copies.contains(&from) {
            step.answers.insert(from, page);
        }
        let Some(step) = primary.inspection.take_if(|step| step.answers.len() == copies.len()) else { return };
        let repairs = step.repairs();
        let own = step.answers.keys().position(|osd| *osd == me).unwrap_or_default();
        let answers: Vec<Answer> = step.answers.into_values().collect();
        let is_wrong = || choose_good(&answers).is_ok_and(|(good, _)| is_outvoted(&answers[own], good));
        let outcome = match &step.query {
            PageQuery::Range { .. } if repairs && self.stored.position.seq == step.read_after && is_wrong() => {
                // The headers, fences and windows in memory may stem from the wrong content.
                self.step_down_damaged(Unreadable::Bytes);
                ScrubOutcome::Busy
            }
            PageQuery::Range { range, .. } if repairs => self.repair(range, &answers, step.read_after),
            _ => {
                let is_changed = |page: &Page| self.is_overtaken(&page.range, step.read_after);
                judge(&answers, answers.iter().flatten().any(is_changed))
            }
        };
        self.end_inspection(step.owner, outcome);
    }

    /// Replaces a range on all copies by one ordinary write.
    fn repair(&mut self, range: &PageRange, answers: &[Answer], read_after: u64) -> ScrubOutcome {
        if self.stored.position.seq != read_after || self.primary().is_none_or(|primary| !primary.may_inspect()) {
            return ScrubOutcome::Busy;
        }
        let (part, bad_copies) = match choose_good(answers) {
            Ok((_, 0)) => return ScrubOutcome::Repaired(0),
            Ok((Page { part: Some(part), .. }, bad_copies)) if part.range == *range => (part.clone(), bad_copies),
            Ok(_) => return ScrubOutcome::Busy,
            // Only this level makes a damaged copy name its lost pages.
            Err(DamageCause::NoGoodCopy)
                if self.configuration.has_lost_pages
                    && let Some(part) = combine(range, answers) =>
            {
                (part, answers.len() as u64)
            }
            Err(cause) => return ScrubOutcome::Damaged(cause),
        };
        if self.fullness() != Fullness::NotFull {
            return ScrubOutcome::Damaged(DamageCause::NoSpace);
        }
        let mut present: BTreeSet<_> = answers.iter().flatten().flat_map(|page| &page.objects).copied().collect();
        // An unreadable copy has not said whether it has the object.
        if let PageRange::Objects { through: Some(object), .. } = range {
            present.insert(*object);
        }
        self.submit(install_changes(part, &Vec::from_iter(present)), None);
        ScrubOutcome::Repaired(bad_copies)
    }

    /// At a tick, ends a step for which a member will not answer.
    pub(super) fn check_inspection(&mut self) {
        let Some(primary) = self.primary() else { return };
        let may_continue = primary.may_inspect();
        let Some(step) = &mut primary.inspection else { return };
        step.ticks += 1;
        if let Some(step) = primary.inspection.take_if(|step| step.ticks > MAX_TICKS || !may_continue) {
            self.end_inspection(step.owner, ScrubOutcome::Busy);
        }
    }

    fn end_inspection(&mut self, owner: Owner, outcome: ScrubOutcome) {
        if let Some(primary) = self.primary() {
            primary.recount_write_blockers();
        }
        match owner {
            Owner::Scrubber(token) => self.actions.push(Action::Scrubbed(token, outcome)),
            Owner::Reads(range) => self.retry_after_repair(&range, &outcome),
        }
        self.run_queued();
    }
}
