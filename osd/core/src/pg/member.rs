//! A copy that follows a primary.

use std::collections::VecDeque;

use pando_proto::OsdId;

use super::{Damage, OnDurable, Pg, Role};
use crate::message::{CopyStatus, Entry, ObjectCopy, Page, PageQuery, PageRange, Part};
use crate::request::Action;
use crate::{Body, Change, Message, Names, ObjectKey, Position, Progress};

/// Messages that may wait behind one that takes long. Further messages are dropped, and the primary probes again.
const MAX_INBOX: usize = 16 << 10;
/// Messages, and bytes of writes, that may wait while a range is replaced in steps.
const MAX_BACKLOG_MESSAGES: usize = MAX_INBOX / 2;
const MAX_BACKLOG_BYTES: usize = 64 << 20;

/// State of a copy that follows a primary.
#[derive(Default)]
pub(super) struct Member {
    /// The OSD that this copy has promised to follow. No other OSD orders writes here.
    primary: Option<OsdId>,
    /// Messages that wait until the current one is done.
    inbox: VecDeque<(OsdId, Message)>,
    /// The message that blocks the inbox.
    blocked: Option<Blocked>,
    /// Changes that are committed together at the end of the sync.
    staged: Vec<Change>,
}

impl Member {
    /// A member that has promised to follow this primary.
    pub(super) fn of(primary: OsdId) -> Self {
        Self { primary: Some(primary), ..Self::default() }
    }

    fn has_backlog(&self) -> bool {
        let bytes = |(_, message): &(OsdId, Message)| match &message.body {
            Body::Append(entry, _) => entry.changes.iter().map(Change::weight).sum(),
            _ => 0,
        };
        self.inbox.len() > MAX_BACKLOG_MESSAGES || self.inbox.iter().map(bytes).sum::<usize>() > MAX_BACKLOG_BYTES
    }
}

/// A message that is not done yet.
struct Blocked {
    from: OsdId,
    message: Message,
    wait: Wait,
}

/// The event that a blocked message waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// Earlier commits become durable, before the own content is read.
    Commits,
    /// The shell lists the own names, with this ticket.
    Names(u64),
    /// The shell reads a page of the own content, with this ticket.
    Page(u64),
}

impl Pg {
    /// Handles a message from a primary.
    pub(super) fn handle_primary_message(&mut self, from: OsdId, message: Message) {
        if let Body::Probe { ticket } = message.body {
            return self.promise(from, message.config, ticket);
        }
        if message.config != self.stored.promised {
            let promised = self.stored.promised.max(self.configuration.number);
            if promised > message.config {
                self.answer(from, Body::Refused { promised });
            }
            return;
        }
        let begins = matches!(&message.body, Body::Begin { progress, .. } if !progress.has_begun());
        if self.damage == Damage::Unreported || self.damage == Damage::Reported && !begins {
            // The message continues content that was lost here.
            let promised = self.stored.promised;
            return self.answer(from, Body::Refused { promised });
        }
        let Role::Member(member) = &mut self.role else { return };
        if member.primary != Some(from) {
            // Each primary has to ask for the promise first.
            return;
        }
        if member.blocked.is_none() {
            self.handle_message(from, message);
        } else if member.inbox.len() < MAX_INBOX {
            member.inbox.push_back((from, message));
        }
    }

    /// Sends an answer to a primary, with the number of the promised configuration.
    pub(super) fn answer(&mut self, to: OsdId, body: Body) {
        let config = self.stored.promised;
        self.actions.push(Action::Send(to, Message { config, body }));
    }

    /// Returns the answer to a primary that asked for the position. The answer may be sent when all commits up to now
    /// are durable.
    pub(super) fn position_reply(&self, ticket: u64) -> Message {
        let incomplete = self.stored.incomplete || self.damage != Damage::None;
        let (position, decided) = (self.stored.position, self.stored.decided);
        // Nobody knows which part is damaged.
        let is_known = self.stored.incomplete && self.damage == Damage::None;
        let progress = if is_known { self.stored.progress.clone() } else { Progress::default() };
        let status = CopyStatus { position, decided, incomplete, progress, fullness: self.own_fullness };
        let body = Body::Position { ticket, status };
        Message { config: self.stored.promised, body }
    }

    /// Tells the primary at once that the own disk became full or has space again. The next acknowledgement could not
    /// do this, because the primary refuses writes while a disk is full (I9).
    pub(super) fn report_space(&mut self) {
        if let Role::Member(member) = &self.role
            && let Some(primary) = member.primary
        {
            let nothing = Position::default();
            self.answer(primary, Body::Ack { position: nothing, fullness: self.own_fullness });
        }
    }

    /// Tells the primary that this copy is damaged, until the primary asks for the position.
    pub(super) fn report_damage(&mut self) {
        let promised = self.stored.promised;
        let known = promised == self.configuration.number && matches!(self.role, Role::Member(_));
        if let Some(primary) = self.configuration.members.first().copied()
            && known
            && self.damage == Damage::Unreported
        {
            self.answer(primary, Body::Refused { promised });
        }
    }

    fn handle_message(&mut self, from: OsdId, message: Message) {
        match message.body {
            Body::Append(entry, decided) => {
                self.stored.decided = self.stored.decided.max(decided);
                self.append(from, entry);
            }
            Body::Begin { position, progress } => {
                self.mark_incomplete(progress);
                self.stored.position = position;
                // A damaged copy accepts only a sync that replaces all content.
                self.damage = Damage::None;
                self.log.clear();
                let mut changes = self.take_staged();
                changes.push(self.stored.to_change());
                self.commit(changes, OnDurable::Nothing);
            }
            Body::Finish { ticket, position } => {
                if !self.stored.incomplete {
                    self.stored.position = position;
                    self.log.clear();
                }
                self.stored.incomplete = false;
                self.stored.progress = Progress::default();
                self.stored.last_whole = None;
                let mut changes = self.take_staged();
                changes.push(self.stored.to_change());
                let then = OnDurable::Send(from, self.position_reply(ticket));
                self.commit(changes, then);
            }
            Body::Patch { ticket, changes, progress } => {
                if let Some(progress) = progress.filter(|_| self.stored.incomplete) {
                    self.stored.progress = progress;
                }
                self.store_part(from, ticket, changes);
            }
            Body::Pull { ticket, after } => {
                let entries = self.log.after(after).unwrap_or_default();
                self.answer(from, Body::Entries { ticket, entries });
            }
            Body::Digest { .. } | Body::Install { .. } | Body::Inspect { .. } => {
                self.block(Blocked { from, message, wait: Wait::Commits });
                self.resume_blocked();
            }
            _ => {}
        }
    }

    /// Notes in the state record that the content may be wrong, apart from `progress`.
    pub(super) fn mark_incomplete(&mut self, progress: Progress) {
        let has_journal = self.configuration.max_journal_bytes > 0;
        self.stored.last_whole = Some(self.stored.whole_through()).filter(|whole| has_journal && whole.seq > 0);
        self.stored.progress = progress;
        self.stored.incomplete = true;
    }

    fn append(&mut self, from: OsdId, entry: Entry) {
        if entry.previous == self.stored.position && entry.position > entry.previous {
            let position = entry.position;
            self.adopt(entry, OnDurable::Applied(from, position));
        } else if entry.position > self.stored.position {
            let promised = self.stored.promised;
            self.answer(from, Body::Refused { promised });
        }
        // Else the entry has arrived before, and the acknowledgement is on its way.
    }

    /// Applies an entry of another copy's log.
    pub(super) fn adopt(&mut self, entry: Entry, then: OnDurable) {
        self.stored.position = entry.position;
        let mut all = Vec::with_capacity(entry.changes.len() + 1);
        all.extend(entry.changes.iter().cloned());
        all.push(self.stored.to_change());
        self.log.push(entry);
        // A member does not know what is decided. It keeps the newest entries, because a new primary may ask for them.
        self.log.trim(u64::MAX);
        self.commit(all, then);
    }

    fn take_staged(&mut self) -> Vec<Change> {
        match &mut self.role {
            Role::Member(member) => std::mem::take(&mut member.staged),
            _ => Vec::new(),
        }
    }

    fn block(&mut self, blocked: Blocked) {
        if let Role::Member(member) = &mut self.role {
            member.blocked = Some(blocked);
        }
    }

    /// Takes the blocked message, if it waits for this event.
    fn take_blocked(&mut self, event: Wait) -> Option<Blocked> {
        let Role::Member(member) = &mut self.role else { return None };
        member.blocked.take_if(|blocked| blocked.wait == event)
    }

    /// Continues a blocked message, if all earlier commits are durable.
    pub(super) fn resume_blocked(&mut self) {
        if !self.pending.is_empty() {
            return;
        }
        let Some(blocked) = self.take_blocked(Wait::Commits) else { return };
        match &blocked.message.body {
            Body::Inspect { query, .. } => self.read_page(query.clone(), blocked),
            Body::Digest { range, .. } | Body::Install { part: Part { range, .. }, .. } => {
                // The primary has chosen the range by its own content. This copy may have any amount in it (R85).
                let ticket = self.ticket();
                self.actions.push(Action::ListNames { ticket, range: range.clone() });
                self.block(Blocked { wait: Wait::Names(ticket), ..blocked });
            }
            _ => {}
        }
    }

    fn read_page(&mut self, query: PageQuery, blocked: Blocked) {
        let ticket = self.ticket();
        self.block(Blocked { wait: Wait::Page(ticket), ..blocked });
        self.actions.push(Action::Page { ticket, query });
    }

    /// The shell has listed the first own names in the range of the blocked message.
    pub(super) fn member_names(&mut self, ticket: u64, names: Option<Names>) {
        let Some(mut blocked) = self.take_blocked(Wait::Names(ticket)) else { return };
        let from = blocked.from;
        match (&mut blocked.message.body, names) {
            (Body::Digest { range, .. }, Some(names)) if names.range == *range => {
                self.read_page(PageQuery::Range { range: names.range, content: false }, blocked);
            }
            // A range with far more names than a page is replaced without a comparison, and so is a damaged one.
            (Body::Digest { ticket, .. }, _) => self.answer(from, Body::Synced { ticket: *ticket, equal: false }),
            (Body::Install { part, .. }, Some(names)) if names.range != part.range => {
                let changes = self.replace(part.take_first(&names), &names.objects);
                self.store_changes(changes, OnDurable::Nothing);
                self.continue_install(blocked);
            }
            // Objects that the primary lacks have to be deleted here (R26), and this copy cannot tell which ones. So the
            // primary has to begin again. Records can be replaced without their names.
            (Body::Install { part: Part { range: PageRange::Objects { .. }, .. }, .. }, None) => {
                self.answer(from, Body::Refused { promised: self.stored.promised });
            }
            (_, names) => self.install(blocked, &names.map(|names| names.objects).unwrap_or_default()),
        }
        self.process_inbox();
    }

    /// Goes on with the rest of a range. Writes wait in the inbox meanwhile. If they become too many, this copy drops
    /// them. The primary then starts another sync, for which the finished steps count (R79).
    fn continue_install(&mut self, blocked: Blocked) {
        let Role::Member(member) = &mut self.role else { return };
        if self.stored.incomplete && member.has_backlog() {
            **member = Member::default();
            return self.answer(blocked.from, Body::Refused { promised: self.stored.promised });
        }
        self.block(Blocked { wait: Wait::Commits, ..blocked });
        self.resume_blocked();
    }

    /// The shell has read the own content for the blocked message.
    pub(super) fn member_page(&mut self, ticket: u64, page: Option<Page>) {
        let Some(Blocked { from, message, .. }) = self.take_blocked(Wait::Page(ticket)) else { return };
        match message.body {
            Body::Digest { ticket, digest, range } => {
                // A damaged range is replaced.
                let equal = page.is_some_and(|page| page.digest == digest);
                if equal && self.pass(&range) {
                    self.commit(vec![self.stored.to_change()], OnDurable::Nothing);
                }
                self.answer(from, Body::Synced { ticket, equal });
            }
            Body::Inspect { ticket, .. } => self.answer(from, Body::Inspected { ticket, page: page.map(Box::new) }),
            _ => {}
        }
        self.process_inbox();
    }

    /// Handles waiting messages, until one of them blocks the inbox.
    fn process_inbox(&mut self) {
        loop {
            let Role::Member(member) = &mut self.role else { return };
            if member.blocked.is_some() {
                return;
            }
            let Some((from, message)) = member.inbox.pop_front() else { return };
            self.handle_message(from, message);
        }
    }

    /// Notes that a range is equal to that of the primary (R79). Returns true if the state record has changed.
    fn pass(&mut self, range: &PageRange) -> bool {
        let is_tracked = self.stored.incomplete && self.configuration.max_journal_bytes > 0;
        let is_next = is_tracked && self.stored.progress.cursor == range.start();
        if is_next {
            self.stored.progress.cursor = range.next();
        }
        is_next
    }

    /// Returns the changes that replace a range with the own objects `present`, and notes that the range is right.
    fn replace(&mut self, part: Part, present: &[ObjectKey]) -> Vec<Change> {
        self.pass(&part.range);
        install_changes(part, present)
    }

    /// Stores the range of a blocked message, or the last part of that range.
    fn install(&mut self, Blocked { from, message, .. }: Blocked, present: &[ObjectKey]) {
        let Body::Install { ticket, part } = message.body else { return };
        let changes = self.replace(part, present);
        self.store_part(from, ticket, changes);
    }

    /// Stores a range or a patch, and answers when the primary may send the next one.
    fn store_part(&mut self, from: OsdId, ticket: u64, changes: Vec<Change>) {
        self.store_changes(changes, OnDurable::Installed(from, ticket));
        if !self.stored.incomplete {
            self.answer(from, Body::Synced { ticket, equal: true });
        }
    }

    /// Commits changes of a sync: now if the content is marked incomplete, else at the end of the sync and without `then`.
    fn store_changes(&mut self, mut changes: Vec<Change>, then: OnDurable) {
        if self.stored.incomplete {
            changes.push(self.stored.to_change());
            self.commit(changes, then);
        } else if let Role::Member(member) = &mut self.role {
            member.staged.append(&mut changes);
        }
    }
}

/// Returns the changes that replace a whole range. Content that the primary lacks is deleted (R26).
pub fn install_changes(part: Part, present: &[ObjectKey]) -> Vec<Change> {
    let mut changes = Vec::new();
    if let PageRange::Records { start, end } = part.range {
        changes.push(Change::DeleteRange { start, end });
    }
    changes.extend(part.records.into_iter().map(|(key, value)| Change::Put { key, value }));
    changes.extend(present.iter().map(|object| Change::Forget { object: *object }));
    for ObjectCopy { object, header, pieces, lost_pages } in part.objects {
        changes.extend(pieces.into_iter().map(|(offset, data)| Change::write(object, offset, data)));
        if !header.deleted {
            changes.push(Change::Truncate { object, size: header.size });
        }
        changes.extend(lost_pages.into_iter().map(|offset| Change::Lose { object, offset }));
        changes.push(Change::SetHeader {
            object,
            generation: header.generation,
            deleted: header.deleted,
            sessions_before: header.sessions_before,
        });
    }
    changes.extend(part.seals.into_iter().map(Change::Keep));
    changes
}
