//! Decisions on the earlier contents of a file: which object has a vintage (R102), and what `Thin` frees (R103).

use std::collections::BTreeSet;

use pando_proto::Ino;
use pando_proto::generation::vintage_of;
use pando_proto::osd::ThinRequest;

use crate::{ObjectHeader, ObjectKey, VintageChange, VintageStep};

/// Returns the object, or its copy, that has the content of a vintage. `None` is a hole. `header` is that of the object,
/// and `next_after` returns the first object of the PG after a key.
///
/// # Errors
/// The error of `next_after`.
pub fn find_kept<E>(
    object: ObjectKey,
    header: Option<ObjectHeader>,
    vintage: u32,
    next_after: impl FnOnce(ObjectKey) -> Result<Option<(ObjectKey, ObjectHeader)>, E>,
) -> Result<Option<(ObjectKey, ObjectHeader)>, E> {
    let has_begun = |header: &ObjectHeader| !header.deleted && vintage_of(header.generation) <= vintage;
    if let Some(header) = header.filter(has_begun) {
        return Ok(Some((object, header)));
    }
    let next_copy = next_after(object.copy_before(vintage))?;
    Ok(next_copy.filter(|(copy, header)| copy.original().is_some_and(|(of, _)| of == object) && has_begun(header)))
}

/// The progress of a `Thin` request. The caller lists each [next page](Self::next_page), and makes its steps.
#[derive(Clone, Debug)]
pub struct Thinning {
    first: ObjectKey,
    read: BTreeSet<u32>,
    /// The vintage of the living file. For a file that has ended, it is above all vintages.
    present: u32,
    has_ended: bool,
    next_page: Option<ObjectKey>,
    /// The present walk through the objects has found a step.
    has_worked: bool,
}

impl Thinning {
    /// Begins a request. The returned step comes before the first page: it keeps late writes from creating objects.
    pub fn begin(request: &ThinRequest) -> (Self, Option<VintageChange>) {
        let ThinRequest { generation, has_ended, .. } = *request;
        let first = ObjectKey { ino: Ino(request.object.unwrap_or_default().ino), index: 0 };
        let present = if has_ended { u32::MAX } else { vintage_of(generation) };
        let read = request.read_vintages.iter().copied().collect();
        let floor = has_ended.then_some(VintageChange { object: first, generation, step: VintageStep::SetFloor });
        (Self { first, read, present, has_ended, next_page: Some(first), has_worked: false }, floor)
    }

    /// Returns the key with which the next page begins, or `None` at the end.
    pub fn next_page(&self) -> Option<ObjectKey> {
        self.next_page
    }

    /// Returns the steps for that page, which has no tombstones. `rest` is the next key with the same inode number.
    pub fn plan_page(&mut self, page: &[(ObjectKey, ObjectHeader)], rest: Option<ObjectKey>) -> Vec<VintageChange> {
        let steps: Vec<_> = page.iter().filter_map(|(object, header)| self.step_for(*object, header)).collect();
        self.has_worked |= !steps.is_empty();
        // The objects come before the copies, because a write copies each object that is not raised. A late write may
        // also come between a page and its steps, so the objects are listed until none needs a step.
        let lists_copies = self.next_page.is_some_and(|key| key.original().is_some());
        self.next_page = if rest.is_some() || lists_copies {
            rest
        } else if std::mem::take(&mut self.has_worked) {
            Some(self.first)
        } else {
            Some(self.first.copy_before(0))
        };
        steps
    }

    fn step_for(&self, object: ObjectKey, header: &ObjectHeader) -> Option<VintageChange> {
        let from = vintage_of(header.generation);
        let (until, step) = match object.original() {
            Some((_, until)) => (until, VintageStep::Forget),
            None if self.has_ended => (self.present, VintageStep::Forget),
            None => (self.present, VintageStep::Raise(self.present)),
        };
        // A copy from after the request may belong to a snapshot that the request does not know.
        let is_unread = from < until && until <= self.present && self.read.range(from..until).next().is_none();
        is_unread.then_some(VintageChange { object, generation: header.generation, step })
    }
}
