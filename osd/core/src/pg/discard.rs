//! Deletion of a copy that other OSDs have taken over, in steps of bounded size (R85).
//!
//! 1. The copy is marked incomplete. So an interrupted deletion leaves a copy that nobody trusts.
//! 2. Each step lists some names, and deletes them. The next step begins when that commit is durable.
//! 3. The last commit makes the copy an empty, complete one.

use bytes::Bytes;

use super::{OnDurable, Pg, Role};
use crate::request::Action;
use crate::{Cursor, Names, PageRange, Position, Progress, Stored, keys};

/// Ticks before a failed listing is repeated. Damage may last.
const RETRY_TICKS: u32 = 120;

/// State of a copy whose content is being deleted. Each change of the role ends the deletion.
pub(super) struct Discard {
    /// The part of the records, or of the objects, that is still there.
    rest: PageRange,
    /// The ticket of the listing that is under way.
    listing: Option<u64>,
    /// Ticks until the next listing may begin.
    pause: u32,
}

impl Pg {
    /// Returns whether this copy has content but is not in the configuration. The shell may then discard the content,
    /// if the map shows that other OSDs hold the PG.
    pub fn is_leftover(&self) -> bool {
        let content = self.stored.position != Position::default() || self.stored.incomplete;
        matches!(self.role, Role::NonMember) && self.configuration.number >= self.stored.promised && content
    }

    /// Begins to delete the content of a copy that [`is_leftover`](Self::is_leftover).
    pub fn discard(&mut self) {
        if !self.is_leftover() {
            return;
        }
        self.log.clear();
        self.stored.incomplete = true;
        self.stored.progress = Progress::default();
        self.stored.last_whole = None;
        let rest = PageRange::Records { start: keys::REPLICATED, end: Bytes::new() };
        self.role = Role::Discarding(Discard { rest, listing: None, pause: 0 });
        self.commit(vec![self.stored.to_change()], OnDurable::Nothing);
    }

    /// Begins the next step, if all earlier commits are durable.
    pub(super) fn resume_discard(&mut self) {
        if !self.pending.is_empty() || !matches!(self.role, Role::Discarding(Discard { listing: None, pause: 0, .. })) {
            return;
        }
        let ticket = self.ticket();
        if let Role::Discarding(discard) = &mut self.role {
            discard.listing = Some(ticket);
            self.actions.push(Action::ListNames { ticket, range: discard.rest.clone() });
        }
    }

    /// At a tick, shortens the pause after a failed listing.
    pub(super) fn retry_discard(&mut self) {
        if let Role::Discarding(discard) = &mut self.role {
            discard.pause = discard.pause.saturating_sub(1);
            self.resume_discard();
        }
    }

    /// The shell has listed the first names of a range. `None` means that they are unreadable.
    pub fn names_listed(&mut self, ticket: u64, names: Option<Names>) {
        let Role::Discarding(discard) = &mut self.role else { return self.member_names(ticket, names) };
        if discard.listing.take_if(|asked| *asked == ticket).is_none() {
            return;
        }
        let Some(names) = names else {
            discard.pause = RETRY_TICKS;
            return;
        };
        let mut changes = names.deletion();
        match names.range.next() {
            Cursor::Records(start) => discard.rest = PageRange::Records { start, end: Bytes::new() },
            Cursor::Objects(after) => discard.rest = PageRange::Objects { after, through: None },
            Cursor::End => {
                self.role = Role::NonMember;
                self.stored = Stored { promised: self.stored.promised, ..Stored::default() };
                self.durable = 0;
                changes.push(self.stored.to_change());
            }
        }
        self.commit(changes, OnDurable::Nothing);
    }
}
