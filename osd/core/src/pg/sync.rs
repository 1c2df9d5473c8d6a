//! Copying of the primary's content to another copy, part by part. The [`plan`] chooses the parts.
//!
//! A part travels in the same ordered stream as the writes, and has the effect of all writes before it. So an old part
//! never overwrites a later write.
//!
//! - Members are synced before the primary serves. A member stores all parts in one transaction at the end, so its
//!   content is complete at any time. A member that lacks too much for that becomes a joiner.
//! - Joiners are synced while writes go on. Their content is marked incomplete until the sync ends.
//! - A page or a body that stays unreadable is repaired, or sent as lost ([`damage`]).

mod damage;
mod plan;

use pando_proto::OsdId;

use self::plan::{Plan, Task};
use super::inspect::Inspection;
use super::peers::State;
use super::unreadable::{RepairState, Unreadable};
use super::{Pg, Primary, Role, Stage};
use crate::message::{Page, PageQuery, PageRange};
use crate::request::Action;
use crate::span::{self, Patch, Span};
use crate::tombstones::Tombstones;
use crate::{Body, Change, CopyStatus, Message, Part, Position};

/// A sync blocks new writes when writes have overtaken the read of a part this many times.
const MAX_OVERTAKEN_READS: u8 = 3;
/// The longest pause, in ticks, before an unreadable part is read again.
const MAX_PAUSE: u8 = 64;
/// A part that is still unreadable after a pause of this many ticks counts as damaged.
const DAMAGED_PAUSE: u8 = 4;
/// Bytes that a member may keep in memory until the end of its sync. A member that lacks more becomes a joiner.
const MAX_STAGED: usize = 32 << 20;
/// Bytes of later writes that a patch may repeat. With more, its spans are read again.
const MAX_REPEATED_BYTES: usize = 1 << 20;

/// Progress of the sync of one copy.
pub(super) struct Sync {
    /// The copy receives new writes during the sync, and its content is marked incomplete.
    is_live: bool,
    plan: Plan,
    /// The current step.
    step: Step,
    /// How often writes have overtaken the read of the current part.
    times_overtaken: u8,
    /// Bytes that were sent to the copy.
    staged: usize,
    /// The last write that was durable when the read of the part began. Later writes may be missing in what was read.
    read_after: u64,
    /// New writes wait until the part was read.
    pub blocks_writes: bool,
    /// The pause, in ticks, after the next error in reading the part.
    pause: u8,
    /// The repairs that have ended since the last part was sent.
    repairs: Vec<(PageRange, RepairState)>,
    /// The next read waits until this write, which may be a repair, is durable.
    repaired_at: u64,
}

/// The step of a sync for the current part. The numbers are tickets.
enum Step {
    /// The sync leaves the disks to more urgent work until the shell answers.
    Paused(u64, Task),
    /// The task runs next.
    Waiting(Task),
    /// The shell reads the own content.
    Reading(u64, Task),
    /// The own content cannot be read. The primary tries again after this many ticks.
    Unreadable(Task, u8),
    /// The other copy reads its journal.
    Asking(u64),
    /// The other copy compares the digest of this range with its own.
    Comparing(u64, PageRange),
    /// The other copy stores a range or a patch.
    Storing(u64),
    /// The other copy marks its content complete.
    Finishing(u64),
}

impl Sync {
    pub(super) fn is_finishing(&self, ticket: u64) -> bool {
        matches!(self.step, Step::Finishing(asked) if asked == ticket)
    }

    /// Returns true if the copy gets new writes.
    pub(super) fn receives_writes(&self) -> bool {
        self.is_live && self.plan.has_begun()
    }

    /// Takes the waiting task, if the writes that it needs are durable. Returns the action that begins it. `send` makes
    /// the action for a message to the other copy.
    fn begin_task(
        &mut self,
        ticket: u64,
        durable: u64,
        tail: Position,
        send: impl Fn(Body) -> Action,
    ) -> Option<Action> {
        let Step::Waiting(task) = &self.step else { return None };
        if durable < self.plan.needs_durable().max(self.repaired_at) {
            return None;
        }
        self.read_after = durable;
        let (step, start) = match task.clone() {
            Task::Finish => (Step::Finishing(ticket), send(Body::Finish { ticket, position: tail })),
            Task::AskJournal(query) => (Step::Asking(ticket), send(Body::Inspect { ticket, query })),
            Task::Patch(spans) => (Step::Reading(ticket, task.clone()), Action::ReadPatch { ticket, spans }),
            Task::ReadJournal(query) | Task::Compare(query) => {
                (Step::Reading(ticket, task.clone()), Action::Page { ticket, query })
            }
        };
        self.step = step;
        Some(start)
    }
}

impl Pg {
    /// Begins to make another copy equal to this one.
    pub(super) fn start_sync(&mut self, osd: OsdId, status: CopyStatus) {
        let mut plan = Plan::new(status, self.stored.position, self.configuration.max_journal_bytes > 0);
        let Some(primary) = self.primary() else { return };
        // While the primary does not serve, the other copy can store everything in one transaction at the end.
        let is_live = primary.stage == Stage::Active;
        let Some(peer) = primary.peers.get_mut(&osd) else { return };
        peer.acked = 0;
        peer.is_required &= peer.confirmation_requested;
        let step = Step::Waiting(plan.next_task());
        let sync = Sync {
            is_live,
            plan,
            step,
            times_overtaken: 0,
            staged: 0,
            read_after: 0,
            blocks_writes: false,
            pause: 1,
            repairs: Vec::new(),
            repaired_at: 0,
        };
        peer.state = State::Syncing(Box::new(sync));
        self.announce_sync(osd);
        self.resume_syncs();
    }

    /// Tells a joiner that its sync begins, if the plan has come so far.
    fn announce_sync(&mut self, osd: OsdId) {
        let position = self.stored.position;
        if let Some(sync) = self.sync_of(osd)
            && let Some(progress) = sync.plan.take_beginning()
            && sync.is_live
        {
            self.send(osd, Body::Begin { position, progress });
        }
    }

    /// Starts the next task of each sync that waits for one.
    pub(super) fn resume_syncs(&mut self) {
        let Role::Primary(primary) = &mut self.role else { return };
        for (osd, peer) in &mut primary.peers {
            let send = |body| Action::Send(*osd, Message { config: self.configuration.number, body });
            if let State::Syncing(sync) = &mut peer.state
                && let Some(start) = sync.begin_task(self.last_ticket + 1, self.durable, self.stored.position, send)
            {
                self.last_ticket += 1;
                self.actions.push(start);
            }
        }
    }

    fn sync_of(&mut self, osd: OsdId) -> Option<&mut Sync> {
        self.primary()?.sync_of(osd)
    }

    /// Returns the copy for which the shell has read with this ticket, and the task.
    fn reader_of(&mut self, ticket: u64) -> Option<(OsdId, Task)> {
        self.primary()?.peers.iter().find_map(|(osd, peer)| match &peer.state {
            State::Syncing(sync) => match &sync.step {
                Step::Reading(asked, task) if *asked == ticket => Some((*osd, task.clone())),
                _ => None,
            },
            _ => None,
        })
    }

    /// The shell has read a page of the own content. `None` means that the page is unreadable: no other copy may get
    /// it.
    pub fn page_read(&mut self, ticket: u64, page: Option<Page>) {
        if matches!(self.role, Role::Member(_)) {
            return self.member_page(ticket, page);
        }
        match (self.reader_of(ticket), page) {
            (Some((osd, Task::ReadJournal(_))), page @ Some(_)) => self.journal_read(osd, page),
            // The digest of a damaged page only makes the other copy ask for the content.
            (Some((osd, task)), Some(page)) => {
                let damaged = Vec::from_iter(page.part.iter().flat_map(Part::lost_places).map(PageRange::of_place));
                if damaged.is_empty() || self.handle_damage(osd, task, damaged) {
                    self.send_page(osd, page);
                }
            }
            (Some((osd, task)), _) => self.unreadable_for(osd, task),
            (None, page) => self.inspected(self.me, ticket, page),
        }
    }

    /// The shell has read a patch. `None` means that one of its spans is unreadable.
    pub fn patch_read(&mut self, ticket: u64, patch: Option<Patch>) {
        match (self.reader_of(ticket), patch) {
            (Some((osd, Task::Patch(spans))), Some(patch)) => {
                let damaged =
                    Vec::from_iter(patch.changes.iter().filter_map(Change::lost_place).map(PageRange::of_place));
                if damaged.is_empty() || self.handle_damage(osd, Task::Patch(spans.clone()), damaged) {
                    self.send_patch(osd, spans, patch);
                }
            }
            (Some((osd, task)), _) => self.unreadable_for(osd, task),
            (None, _) => {}
        }
    }

    /// Another copy has read a page of its content, for a sync or for a scrub.
    pub(super) fn peer_page(&mut self, from: OsdId, ticket: u64, page: Option<Page>) {
        match self.sync_of(from).map(|sync| &sync.step) {
            Some(Step::Asking(asked)) if *asked == ticket => self.journal_read(from, page),
            _ => self.inspected(from, ticket, page),
        }
    }

    fn journal_read(&mut self, osd: OsdId, page: Option<Page>) {
        let tail = self.stored.position;
        let rows = page.and_then(|page| page.part).map(|part| part.records).unwrap_or_default();
        let Some(sync) = self.sync_of(osd) else { return };
        sync.pause = 1;
        sync.plan.journal_read(&rows, tail);
        sync.step = Step::Waiting(sync.plan.next_task());
        self.announce_sync(osd);
        self.resume_syncs();
    }

    /// A part for another copy cannot be read. A new write may replace it, so writes are not blocked. If the part stays
    /// unreadable, another member takes over.
    fn unreadable_for(&mut self, osd: OsdId, task: Task) {
        let Some(sync) = self.sync_of(osd) else { return };
        let pause = sync.pause;
        sync.pause = (pause * 2).min(MAX_PAUSE);
        self.pause_sync(osd, task, pause);
        if pause >= DAMAGED_PAUSE {
            if self.step_down_damaged(Unreadable::Bytes) {
                return;
            }
            self.actions.extend((self.configuration.members.len() == 1).then_some(Action::ReportStuckSync));
        }
        self.run_queued();
    }

    /// Lets a task run again after some ticks, and writes go on meanwhile.
    fn pause_sync(&mut self, osd: OsdId, task: Task, ticks: u8) {
        let Some(primary) = self.primary() else { return };
        let Some(sync) = primary.sync_of(osd) else { return };
        sync.step = Step::Unreadable(task, ticks);
        sync.blocks_writes = false;
        primary.recount_write_blockers();
    }

    /// At a tick, reads parts again that could not be read.
    pub(super) fn retry_pages(&mut self) {
        let Some(primary) = self.primary() else { return };
        let mut waited = false;
        for peer in primary.peers.values_mut() {
            if let State::Syncing(sync) = &mut peer.state
                && let Step::Unreadable(task, ticks) = &mut sync.step
            {
                *ticks = ticks.saturating_sub(1);
                if *ticks == 0 {
                    sync.step = Step::Waiting(task.clone());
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
    fn send_page(&mut self, osd: OsdId, page: Page) {
        let ticket = self.ticket();
        let Some(read_after) = self.sync_of(osd).map(|sync| sync.read_after) else { return };
        if self.is_overtaken(&page.range, read_after) {
            let query = PageQuery::Range { range: page.range, content: page.part.is_some() };
            return self.read_again(osd, Task::Compare(query));
        }
        let Some(sync) = self.sync_of(osd) else { return };
        match page.part {
            Some(part) => {
                sync.plan.compared(page.range.next());
                self.send_part(osd, Step::Storing(ticket), part.weight(), Body::Install { ticket, part });
            }
            None => {
                let body = Body::Digest { ticket, range: page.range.clone(), digest: page.digest };
                self.send_part(osd, Step::Comparing(ticket, page.range), 0, body);
            }
        }
    }

    /// Sends a patch to another copy.
    ///
    /// Nearly each write changes a fence or a window, and so overtakes the read. The patch therefore ends with the
    /// changes of these writes. Each change sets fixed bytes, so it does no harm if the read has seen it already.
    fn send_patch(&mut self, osd: OsdId, spans: Vec<Span>, Patch { mut changes, rest }: Patch) {
        let ticket = self.ticket();
        let Some(read_after) = self.sync_of(osd).map(|sync| sync.read_after) else { return };
        let Some(later) = self.changes_to_repeat(&spans, read_after) else {
            return self.read_again(osd, Task::Patch(spans));
        };
        changes.extend(later);
        let Some(sync) = self.sync_of(osd) else { return };
        let progress = sync.plan.patched(rest);
        let bytes = changes.iter().map(Change::weight).sum();
        self.send_part(osd, Step::Storing(ticket), bytes, Body::Patch { ticket, changes, progress });
    }

    /// Returns the changes of the spans after the write `read_after`, or `None` if they cannot be repeated.
    fn changes_to_repeat(&self, spans: &[Span], read_after: u64) -> Option<Vec<Change>> {
        if !self.log.reaches_back_to(read_after, self.stored.position.seq) {
            return None;
        }
        let later = self.log.above(read_after).flat_map(|entry| entry.changes.iter());
        let changes: Vec<Change> = later.filter(|change| span::are_touched_by(spans, change)).cloned().collect();
        // A range would delete records outside of the spans, whose later changes are left out.
        let has_range = changes.iter().any(|change| matches!(change, Change::DeleteRange { .. }));
        (!has_range && changes.iter().map(Change::weight).sum::<usize>() <= MAX_REPEATED_BYTES).then_some(changes)
    }

    /// Reads an overtaken part again: now if all writes are durable, else when [`advance`](Self::advance) runs.
    fn read_again(&mut self, osd: OsdId, task: Task) {
        let Some(primary) = self.primary() else { return };
        let Some(sync) = primary.sync_of(osd) else { return };
        sync.step = Step::Waiting(task);
        sync.times_overtaken = sync.times_overtaken.saturating_add(1);
        sync.blocks_writes |= sync.times_overtaken >= MAX_OVERTAKEN_READS;
        primary.recount_write_blockers();
        if self.durable == self.stored.position.seq {
            self.resume_syncs();
        }
    }

    /// Sends a part that was read, and lets blocked writes go on.
    fn send_part(&mut self, osd: OsdId, step: Step, bytes: usize, body: Body) {
        let Some(primary) = self.primary() else { return };
        let Some(sync) = primary.sync_of(osd) else { return };
        sync.times_overtaken = 0;
        sync.repairs.clear();
        sync.pause = 1;
        sync.blocks_writes = false;
        if !sync.is_live && sync.staged > MAX_STAGED {
            return self.demote(osd);
        }
        sync.staged += bytes;
        sync.step = step;
        primary.recount_write_blockers();
        self.send(osd, body);
        self.run_queued();
    }

    /// Another copy has compared or stored a part.
    pub(super) fn synced(&mut self, from: OsdId, ticket: u64, equal: bool) {
        let new_ticket = self.ticket();
        let Some(sync) = self.sync_of(from) else { return };
        match &sync.step {
            Step::Comparing(asked, range) if *asked == ticket && !equal => {
                sync.step = Step::Waiting(Task::Compare(PageQuery::Range { range: range.clone(), content: true }));
                return self.resume_syncs();
            }
            Step::Comparing(asked, range) if *asked == ticket => sync.plan.compared(range.next()),
            Step::Storing(asked) if *asked == ticket => {}
            _ => return,
        }
        let task = sync.plan.next_task();
        if sync.is_live && task != Task::Finish {
            sync.step = Step::Paused(new_ticket, task);
            return self.actions.push(Action::PauseSync { ticket: new_ticket, joiner: from });
        }
        sync.step = Step::Waiting(task);
        self.resume_syncs();
    }

    /// Ends the pause that an [`Action::PauseSync`] has begun.
    pub fn continue_sync(&mut self, ticket: u64) {
        let Some(primary) = self.primary() else { return };
        for peer in primary.peers.values_mut() {
            if let State::Syncing(sync) = &mut peer.state
                && let Step::Paused(asked, task) = &sync.step
                && *asked == ticket
            {
                sync.step = Step::Waiting(task.clone());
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
