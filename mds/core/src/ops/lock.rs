//! flock(2), and record locks of fcntl(2). The locks are part of the inode's record (R49).

use std::sync::Arc;

use pando_proto::mds::{FileLock, LockKind, LockRequest, LockResponse};
use pando_proto::{ClientId, Errno, Ino};

use crate::Namespace;
use crate::api::LockLimit;
use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::permission::Credentials;
use crate::operation::resolve::find;
use crate::operation::view::View;

/// Largest number of locked ranges of a file (ENOLCK beyond). One user may have half of them (R88).
const MAX_LOCKS: usize = 2048;

pub(crate) fn run(view: &mut View<'_>, request: &LockRequest) -> OpResult<LockResponse> {
    let is_by_number = request.target.as_ref().is_some_and(|target| target.path.is_empty());
    let is_valid = |lock: &FileLock| lock.start <= lock.end && LockKind::try_from(lock.kind).is_ok();
    let Some(wanted) = request.lock.filter(|lock| is_valid(lock) && is_by_number && view.ctx.client != ClientId(0))
    else {
        return Err(invalid("a lock needs a session, an inode number without a path, a kind and a range"));
    };
    let wanted = FileLock { client_id: view.ctx.client.0, ..wanted };
    let (ino, inode) = find(view, Credentials::new(None), request.target.as_ref(), false)?;
    let mut locks = inode.locks.clone();
    locks.retain(|lock| !view.ctx.ended_sessions.contains(&ClientId(lock.client_id)));
    let before = locks.len();
    let conflict = locks.iter().find(|held| conflicts(held, &wanted)).copied();
    match conflict {
        _ if request.announces_close => {
            for held in locks.iter_mut().filter(|held| has_same_owner(held, &wanted)) {
                held.may_be_closed = true;
                held.closes = wanted.closes;
            }
        }
        _ if request.is_test => return Ok(LockResponse { conflict }),
        None => set_range(&mut locks, wanted),
        // As in Linux, a conversion drops the old lock first. Otherwise two readers that convert wait for each other.
        Some(_) if wanted.is_flock => locks.retain(|held| !has_same_owner(held, &wanted)),
        Some(_) => {}
    }
    let exceeds = |limit: &LockLimit| {
        locks.iter().filter(|lock| limit.sessions.contains(&ClientId(lock.client_id))).count() > limit.ranges
    };
    if locks.len() > before && (locks.len() > MAX_LOCKS || view.ctx.lock_limit.as_ref().is_some_and(exceeds)) {
        return Err(Errno::ENOLCK.into());
    }
    if locks != inode.locks {
        view.put_inode(ino, Arc::new(crate::store::inode::Inode { locks, ..(*inode).clone() }));
    }
    Ok(LockResponse { conflict })
}

fn has_same_owner(one: &FileLock, other: &FileLock) -> bool {
    (one.client_id, one.owner, one.is_flock) == (other.client_id, other.owner, other.is_flock)
}

fn conflicts(held: &FileLock, wanted: &FileLock) -> bool {
    let excludes = matches!((held.kind(), wanted.kind()), (_, LockKind::Write) | (LockKind::Write, LockKind::Read));
    let overlaps = held.start <= wanted.end && wanted.start <= held.end;
    excludes && overlaps && held.is_flock == wanted.is_flock && !has_same_owner(held, wanted)
}

/// Replaces the owner's locks in a range. Adjacent ranges of the same kind become one.
fn set_range(locks: &mut Vec<FileLock>, wanted: FileLock) {
    let mut merged = wanted;
    for held in std::mem::take(locks) {
        let is_apart = held.end.saturating_add(1) < wanted.start || wanted.end.saturating_add(1) < held.start;
        if is_apart || !has_same_owner(&held, &wanted) {
            locks.push(held);
        } else if held.kind == wanted.kind {
            (merged.start, merged.end) = (merged.start.min(held.start), merged.end.max(held.end));
        } else {
            locks.extend((held.start < wanted.start).then(|| FileLock { end: wanted.start - 1, ..held }));
            locks.extend((held.end > wanted.end).then(|| FileLock { start: wanted.end + 1, ..held }));
        }
    }
    locks.extend((wanted.kind() != LockKind::Unspecified).then_some(merged));
}

impl Namespace {
    /// Returns the sessions that have locks on an inode, if the inode is in memory.
    pub fn lock_holders(&self, ino: Ino) -> impl Iterator<Item = ClientId> {
        self.cache.peek_inode(ino).into_iter().flat_map(|inode| &inode.locks).map(|lock| ClientId(lock.client_id))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ranges_agree_with_one_lock_for_each_byte(
            steps in prop::collection::vec((0..2_usize, 0..3_i32, 0..12_usize, 0..12_usize), 1..40),
        ) {
            let (mut locks, mut bytes) = (Vec::new(), [[0; 12]; 2]);
            for (owner, kind, one, other) in steps {
                let (start, end) = (one.min(other), one.max(other));
                let wanted =
                    FileLock { owner: owner as u64, kind, start: start as u64, end: end as u64, ..FileLock::default() };
                let is_refused = bytes[1 - owner][start..=end].iter().any(|held| held + kind > 2);
                prop_assert_eq!(locks.iter().any(|held| conflicts(held, &wanted)), is_refused);
                if !is_refused {
                    set_range(&mut locks, wanted);
                    bytes[owner][start..=end].fill(kind);
                }
                let mut found = [[0; 12]; 2];
                for lock in &locks {
                    found[lock.owner as usize][lock.start as usize..=lock.end as usize].fill(lock.kind);
                }
                prop_assert_eq!(found, bytes);
                let runs = bytes.iter().flat_map(|bytes| bytes.chunk_by(i32::eq)).filter(|run| run[0] != 0);
                prop_assert_eq!(locks.len(), runs.count());
            }
        }
    }
}
