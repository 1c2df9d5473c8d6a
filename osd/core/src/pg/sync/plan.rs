//! The plan of a sync: which parts of another copy have to get the primary's content, and in which order (R78, R79).
//!
//! 1. The primary looks in its journal for a write that both copies hold. That is the last write of the other copy,
//!    unless that copy has writes which were never decided. Then it is the last write that the copy knows as decided,
//!    and the copy's own journal names the spans to take back.
//! 2. The primary reads its journal from there on, a page at a time, and patches the spans that the page names.
//! 3. The primary compares the content that an earlier sync has not reached. Without a common write, or with a gap in
//!    the journal, that is all content.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::journal::Row;
use crate::pg::MAX_IN_FLIGHT;
use crate::span::{self, Span};
use crate::{CopyStatus, Cursor, PageQuery, PageRange, Position, Progress, keys};

/// Spans that one read gets.
const MAX_SPANS_PER_PATCH: usize = 2048;

/// The next thing to do in a sync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// The primary reads rows of its own journal.
    ReadJournal(PageQuery),
    /// The other copy reads rows of its journal.
    AskJournal(PageQuery),
    /// The primary reads these spans, and sends them as a patch.
    Patch(Vec<Span>),
    /// The primary reads a page, and sends the page or its digest.
    Compare(PageQuery),
    /// The other copy marks its content complete.
    Finish,
}

enum Phase {
    /// The primary checks that the write at this position is one of its own.
    Locating(Position),
    /// The other copy names the spans of its undecided writes.
    Undoing,
    /// The spans are those of the journal's rows up to `reached`, as far as they are not patched yet.
    Patching { reached: Position, spans: VecDeque<Span> },
    /// The primary compares the content from the cursor on.
    Comparing,
}

/// See the [module](self).
pub(super) struct Plan {
    phase: Phase,
    /// The last write of the other copy before the sync.
    position: Position,
    /// The last write that the other copy knew as decided.
    decided: Position,
    /// The parts that may differ, apart from the spans of undecided writes.
    progress: Progress,
    /// The other copy gets all writes after this one as log entries.
    until: Position,
    /// The progress with which the other copy begins, until it is sent.
    beginning: Option<Progress>,
}

impl Plan {
    /// Plans the sync of a copy with this status. `tail` is the primary's last write.
    pub fn new(status: CopyStatus, tail: Position, has_journal: bool) -> Self {
        let CopyStatus { position, decided, incomplete, progress, .. } = status;
        let is_blank = position == Position::default() && !incomplete;
        let progress = if incomplete { progress } else { Progress::COMPLETE };
        let mut plan =
            Self { phase: Phase::Locating(position), position, decided, progress, until: tail, beginning: None };
        if is_blank || !has_journal || !plan.progress.has_begun() {
            plan.compare_all(tail);
            plan.progress.is_blank = is_blank;
            plan.beginning = Some(plan.progress.clone());
        } else {
            plan.locate(position, tail);
        }
        plan
    }

    /// Returns true if the other copy may get new writes, because it has the position after which they follow.
    pub fn has_begun(&self) -> bool {
        !matches!(self.phase, Phase::Locating(_) | Phase::Undoing)
    }

    /// Returns the number of the write that has to be durable here before the next read.
    pub fn needs_durable(&self) -> u64 {
        if matches!(self.phase, Phase::Comparing) { 0 } else { self.until.seq }
    }

    /// Returns the progress with which the other copy begins, once for each beginning.
    pub fn take_beginning(&mut self) -> Option<Progress> {
        self.beginning.take()
    }

    /// Returns the next task. The spans of a patch leave the plan.
    pub fn next_task(&mut self) -> Task {
        let rows = |after: Position, through: u64| {
            let range = PageRange::Records { start: keys::journal(after.seq + 1), end: keys::journal(through + 1) };
            PageQuery::Range { range, content: true }
        };
        match &mut self.phase {
            Phase::Locating(candidate) => Task::ReadJournal(rows(*candidate, candidate.seq + 1)),
            Phase::Undoing => Task::AskJournal(rows(self.decided, self.position.seq)),
            Phase::Patching { spans, .. } if !spans.is_empty() => {
                Task::Patch(spans.drain(..spans.len().min(MAX_SPANS_PER_PATCH)).collect())
            }
            Phase::Patching { reached, .. } if *reached != self.until => {
                let cursor = Cursor::Records(keys::journal(reached.seq + 1));
                Task::ReadJournal(PageQuery::From { cursor, content: true })
            }
            Phase::Patching { .. } | Phase::Comparing => {
                self.phase = Phase::Comparing;
                match self.progress.cursor.clone() {
                    Cursor::End => Task::Finish,
                    cursor => Task::Compare(PageQuery::From { cursor, content: self.progress.is_blank }),
                }
            }
        }
    }

    /// Takes the answer to [`Task::ReadJournal`] or [`Task::AskJournal`]. `tail` is the primary's last write.
    pub fn journal_read(&mut self, records: &[(Bytes, Bytes)], tail: Position) {
        match self.phase {
            Phase::Locating(candidate) if Row::chain(records, candidate).is_empty() => self.reject(candidate, tail),
            Phase::Locating(candidate) => self.accept(candidate, tail),
            Phase::Undoing => {
                let rows = Row::chain(records, self.decided);
                if rows.last().is_some_and(|row| row.position == self.position) {
                    self.begin_patching(self.decided, spans_of(rows), tail);
                } else {
                    self.compare_all(tail);
                }
            }
            Phase::Patching { reached, .. } => {
                let mut rows = Row::chain(records, reached);
                rows.retain(|row| row.position.seq <= self.until.seq);
                match rows.last().map(|row| row.position) {
                    Some(reached) => self.phase = Phase::Patching { reached, spans: spans_of(rows) },
                    None => self.compare_all(tail),
                }
            }
            Phase::Comparing => {}
        }
    }

    /// Takes back the spans that did not fit into a patch. Returns the progress if the patch completes some rows.
    pub fn patched(&mut self, rest: Vec<Span>) -> Option<Progress> {
        let Phase::Patching { reached, spans } = &mut self.phase else { return None };
        for span in rest.into_iter().rev() {
            spans.push_front(span);
        }
        if !spans.is_empty() {
            return None;
        }
        self.progress.missed_after = Some(*reached).filter(|reached| *reached != self.until);
        Some(self.progress.clone())
    }

    /// Notes that the content before the cursor is equal.
    pub fn compared(&mut self, next: Cursor) {
        self.progress.cursor = next;
    }

    /// Begins to check a write, or judges it at once if the journal cannot have a later one.
    fn locate(&mut self, candidate: Position, tail: Position) {
        self.phase = Phase::Locating(candidate);
        self.until = tail;
        if candidate == tail {
            self.accept(candidate, tail);
        } else if candidate.seq >= tail.seq {
            self.reject(candidate, tail);
        }
    }

    fn accept(&mut self, common: Position, tail: Position) {
        if common == self.position {
            self.begin_patching(common, VecDeque::new(), tail);
        } else {
            self.phase = Phase::Undoing;
        }
    }

    fn reject(&mut self, candidate: Position, tail: Position) {
        let undecided = self.position.seq.saturating_sub(self.decided.seq);
        if candidate == self.position && (1..=2 * MAX_IN_FLIGHT).contains(&undecided) {
            self.locate(self.decided, tail);
        } else {
            self.compare_all(tail);
        }
    }

    fn begin_patching(&mut self, common: Position, spans: VecDeque<Span>, tail: Position) {
        let reached = self.progress.missed_after.filter(|missed| missed.seq < common.seq).unwrap_or(common);
        self.progress.missed_after = Some(reached).filter(|reached| *reached != tail);
        // New writes overwrite the rows that name the spans to take back. Until these are patched, nothing is known.
        self.beginning = Some(if spans.is_empty() { self.progress.clone() } else { Progress::default() });
        self.phase = Phase::Patching { reached, spans };
        self.until = tail;
    }

    fn compare_all(&mut self, tail: Position) {
        self.progress = Progress::default();
        self.phase = Phase::Comparing;
        self.until = tail;
        self.beginning = Some(Progress::default());
    }
}

fn spans_of(rows: Vec<Row>) -> VecDeque<Span> {
    let mut spans: Vec<Span> = rows.into_iter().flat_map(|row| row.spans).collect();
    spans.retain(|span| !matches!(span, Span::Records { start, end } if start == end));
    span::merge(&mut spans);
    spans.into()
}
