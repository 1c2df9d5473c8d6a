//! Copying of the primary's content to another copy, range by range.
//!
//! The primary reads a range while no write to it is under way. The range travels in the same ordered stream as the
//! writes, so an old range never overwrites a later write.
//!
//! - Members are synced before the primary serves. A member stores all ranges in one transaction at the end, so its
//!   content is complete at any time. A member that lacks too much for that becomes a joiner.
//! - Joiners are synced while writes go on. Their content is marked incomplete until the sync ends.

use pando_proto::OsdId;

use super::inspect::Inspection;
use super::peers::State;
use super::unreadable::Unreadable;
use super::{Pg, Primary, Role, Stage};
use crate::message::{Cursor, Page, PageQuery, PageRange};
use crate::position::Position;
use crate::request::Action;
use crate::tombstones::Tombstones;
use crate::{Body, keys};

/// A sync blocks new writes when writes have overtaken the read of a range this many times.
const MAX_OVERTAKEN_READS: u8 = 3;
/// The longest pause, in ticks, before an unreadable page is read again.
const MAX_PAUSE: u8 = 64;
/// A page that is still unreadable after a pause of this many ticks counts as damaged.
const DAMAGED_PAUSE: u8 = 4;
/// Bytes that a member may keep in memory until the end of its sync. A member that lacks more becomes a joiner.
const MAX_STAGED: usize = 32 << 20;

/// Progress of the sync of one copy.
pub(super) struct Sync {
    /// The copy receives new writes during the sync, and its content is marked incomplete.
    pub is_live: bool,
    /// The copy is empty, so the primary sends all content without comparing it first.
    is_blank: bool,
    /// The start of the current range.
    cursor: Cursor,
    /// The current step.
    step: Step,
    /// How often writes have overtaken the read of the current range.
    times_overtaken: u8,
    /// Bytes that were sent to the copy.
    staged: usize,
    /// The last write that was durable when the read of the range began. Later writes may be missing in what was read.
    read_after: u64,
    /// New writes wait until the range was read.
    pub blocks_writes: bool,
    /// The pause, in ticks, after the next error in reading the page.
    pause: u8,
}

/// The step of a sync for the current range.
enum Step {
    /// The sync leaves the disks to clients until the shell answers this ticket.
    Paused(u64, PageQuery),
    /// The primary reads its own content next.
    Waiting(PageQuery),
    /// The shell reads the own content, with this ticket.
    Reading(u64, PageQuery),
    /// The own content cannot be read. The primary tries again after this many ticks.
    Unreadable(PageQuery, u8),
    /// The other copy compares the digest of this range with its own.
    Comparing(u64, PageRange),
    /// The other copy stores the range; the next one begins at the cursor.
    Installing(u64, Cursor),
    /// The other copy marks its content complete.
    Finishing(u64),
}

impl Sync {
    pub(super) fn is_finishing(&self, ticket: u64) -> bool {
        matches!(self.step, Step::Finishing(asked) if asked == ticket)
    }
}

impl Pg {
    /// Begins to copy all content to another copy.
    pub(super) fn start_sync(&mut self, osd: OsdId, position: Position, incomplete: bool) {
        let tail = self.stored.position;
        let blank = position == Position::default() && !incomplete;
        let Some(primary) = self.primary() else { return };
        // While the primary does not serve, the other copy can store everything in one transaction at the end.
        let live = primary.stage == Stage::Active;
        let Some(peer) = primary.peers.get_mut(&osd) else { return };
        let cursor = Cursor::Records(keys::REPLICATED);
        let query = PageQuery::From { cursor: cursor.clone(), content: blank };
        peer.acked = 0;
        peer.is_required &= peer.confirmation_requested;
        peer.state = State::Syncing(Box::new(Sync {
            is_live: live,
            is_blank: blank,
            cursor,
            step: Step::Waiting(query),
            times_overtaken: 0,
            staged: 0,
            read_after: 0,
            blocks_writes: false,
            pause: 1,
        }));
        if live {
            self.send(osd, Body::Begin { position: tail });
        }
        self.resume_syncs();
    }

    /// Starts the next read of each sync that waits for one.
    pub(super) fn resume_syncs(&mut self) {
        let durable = self.durable;
        let mut last_ticket = self.last_ticket;
        let Role::Primary(primary) = &mut self.role else { return };
        for peer in primary.peers.values_mut() {
            if let State::Syncing(sync) = &mut peer.state
                && let Step::Waiting(query) = &sync.step
            {
                let query = query.clone();
                last_ticket += 1;
                sync.read_after = durable;
                sync.step = Step::Reading(last_ticket, query.clone());
                self.actions.push(Action::Page { ticket: last_ticket, query });
            }
        }
        self.last_ticket = last_ticket;
    }

    /// The shell has read a page of the own content. `None` means that the page is unreadable: no other copy may get
    /// it.
    pub fn page_read(&mut self, ticket: u64, page: Option<Page>) {
        match &mut self.role {
            Role::Member(_) => self.member_page(ticket, page),
            Role::Primary(primary) => {
                let reading = |state: &State| match state {
                    State::Syncing(sync) => matches!(sync.step, Step::Reading(asked, _) if asked == ticket),
                    _ => false,
                };
                let found = primary.peers.iter().find(|(_, peer)| reading(&peer.state)).map(|(osd, _)| *osd);
                match (found, page) {
                    (Some(osd), Some(page)) => self.primary_page(osd, page),
                    (Some(osd), None) => self.unreadable_for(osd),
                    (None, page) => self.inspected(self.me, ticket, page),
                }
            }
            Role::NonMember => {}
        }
    }

    /// A page for another copy cannot be read. A new write may replace it, so writes are not blocked. If the page stays
    /// unreadable, another member takes over.
    fn unreadable_for(&mut self, osd: OsdId) {
        let Some(primary) = self.primary() else { return };
        let Some(peer) = primary.peers.get_mut(&osd) else { return };
        let State::Syncing(sync) = &mut peer.state else { return };
        let Step::Reading(_, query) = &sync.step else { return };
        let damaged = sync.pause >= DAMAGED_PAUSE;
        sync.step = Step::Unreadable(query.clone(), sync.pause);
        sync.pause = (sync.pause * 2).min(MAX_PAUSE);
        sync.blocks_writes = false;
        primary.recount_write_blockers();
        if damaged && self.step_down_damaged(Unreadable::Bytes) {
            return;
        }
        self.run_queued();
    }

    /// At a tick, reads pages again that could not be read.
    pub(super) fn retry_pages(&mut self) {
        let Some(primary) = self.primary() else { return };
        let mut waited = false;
        for peer in primary.peers.values_mut() {
            if let State::Syncing(sync) = &mut peer.state
                && let Step::Unreadable(query, ticks) = &mut sync.step
            {
                *ticks = ticks.saturating_sub(1);
                if *ticks == 0 {
                    sync.step = Step::Waiting(query.clone());
                    waited = true;
                }
            }
        }
        if waited {
            self.resume_syncs();
        }
    }

    /// Sends a page, or its digest, to another copy. If a write has overtaken the read, the primary reads the range
    /// again.
    fn primary_page(&mut self, osd: OsdId, page: Page) {
        let ticket = self.ticket();
        let Some(read_after) = self.primary().and_then(|primary| primary.sync_of(osd)).map(|sync| sync.read_after)
        else {
            return;
        };
        let overtaken = self.is_overtaken(&page.range, read_after);
        let Role::Primary(primary) = &mut self.role else { return };
        let Some(sync) = primary.sync_of(osd) else { return };
        if overtaken {
            let content = page.part.is_some();
            sync.step = Step::Waiting(PageQuery::Range { range: page.range, content });
            sync.times_overtaken = sync.times_overtaken.saturating_add(1);
            sync.blocks_writes |= sync.times_overtaken >= MAX_OVERTAKEN_READS;
            primary.recount_write_blockers();
            return self.resume_when_durable();
        }
        sync.times_overtaken = 0;
        sync.pause = 1;
        sync.blocks_writes = false;
        if !sync.is_live && sync.staged > MAX_STAGED {
            return self.demote(osd);
        }
        let body = match page.part {
            Some(part) => {
                sync.staged += part.weight();
                sync.step = Step::Installing(ticket, page.range.next());
                Body::Install { ticket, part }
            }
            None => {
                sync.step = Step::Comparing(ticket, page.range.clone());
                Body::Digest { ticket, range: page.range, digest: page.digest }
            }
        };
        primary.recount_write_blockers();
        self.send(osd, body);
        self.run_queued();
    }

    /// Reads the range again: now if all writes are durable, else when [`advance`](Self::advance) runs.
    fn resume_when_durable(&mut self) {
        if self.durable == self.stored.position.seq {
            self.resume_syncs();
        }
    }

    /// Another copy has compared or stored a range.
    pub(super) fn synced(&mut self, from: OsdId, ticket: u64, equal: bool) {
        let new_ticket = self.ticket();
        let position = self.stored.position;
        let may_pause = self.configuration.has_all_members;
        let Some(sync) = self.primary().and_then(|primary| primary.sync_of(from)) else { return };
        match &sync.step {
            Step::Comparing(asked, range) if *asked == ticket && !equal => {
                let range = range.clone();
                sync.step = Step::Waiting(PageQuery::Range { range, content: true });
                return self.resume_syncs();
            }
            Step::Comparing(asked, range) if *asked == ticket => sync.cursor = range.next(),
            Step::Installing(asked, next) if *asked == ticket => sync.cursor = next.clone(),
            _ => return,
        }
        if sync.cursor == Cursor::End {
            sync.step = Step::Finishing(new_ticket);
            return self.send(from, Body::Finish { ticket: new_ticket, position });
        }
        let query = PageQuery::From { cursor: sync.cursor.clone(), content: sync.is_blank };
        if may_pause && sync.is_live {
            sync.step = Step::Paused(new_ticket, query);
            return self.actions.push(Action::PauseMove(new_ticket));
        }
        sync.step = Step::Waiting(query);
        self.resume_syncs();
    }

    /// Ends the pause that an [`Action::PauseMove`] has begun.
    pub fn continue_move(&mut self, ticket: u64) {
        let Some(primary) = self.primary() else { return };
        for peer in primary.peers.values_mut() {
            if let State::Syncing(sync) = &mut peer.state
                && let Step::Paused(asked, query) = &sync.step
                && *asked == ticket
            {
                sync.step = Step::Waiting(query.clone());
            }
        }
        self.resume_syncs();
    }
}

impl Primary {
    fn sync_of(&mut self, osd: OsdId) -> Option<&mut Sync> {
        match &mut self.peers.get_mut(&osd)?.state {
            State::Syncing(sync) => Some(sync),
            _ => None,
        }
    }

    /// Counts the reads, syncs and repairs that block new writes.
    pub(super) fn recount_write_blockers(&mut self) {
        let syncing = |state: &State| matches!(state, State::Syncing(sync) if sync.blocks_writes);
        let syncs = self.peers.values().filter(|peer| syncing(&peer.state)).count();
        let reads = self.reads.values().filter(|read| read.blocks_writes).count();
        self.write_blockers = syncs + reads + usize::from(self.inspection.as_ref().is_some_and(Inspection::repairs));
    }

    /// Clears everything that is cached of the content.
    pub(super) fn forget_caches(&mut self) {
        self.fences.clear();
        self.headers.clear();
        self.windows = None;
        self.tombstones = Tombstones::new();
    }
}
