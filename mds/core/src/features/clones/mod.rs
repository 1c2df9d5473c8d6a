//! The list of clones, their ends (R128), and the clones that replace a tree (R130).
//!
//! | file | contents |
//! |---|---|
//! | this one | the end in the top directory of a clone, and the records that lead to it |
//! | `drafts` | clones that get their hard links before anybody uses them |
//! | `eviction` | the bases of branches that may end early |
//! | `list` | the readers that find the clones, and their places |
//! | `old_trees` | the refusal of new data in a replaced tree |
//! | `pace` | [`EndPace`]: the ends that are due, and the time of the next pass |
//! | `removal` | [`Removal`]: the operations that remove one clone |
//! | `replacement` | a clone in the place of a tree, and the remains of that tree |

pub(crate) mod clone_state;
pub(crate) mod clone_tree;
pub(crate) mod drafts;
mod eviction;
mod list;
pub(super) mod old_trees;
mod pace;
mod removal;
pub(crate) mod replacement;

use bytes::Bytes;
use pando_proto::mds::{Caller, CloneEnd, CloneLifetime, CloneState};
use pando_proto::{ClientId, Errno, Error, Ino};

pub use self::eviction::check_unused;
pub use self::list::{ClonePlace, read_clones, read_place};
pub use self::pace::EndPace;
pub use self::removal::Removal;
pub use self::replacement::{Clearing, after_clearing, check_replaceable, check_without_remains};
use crate::api::Context;
pub use crate::config::OldTrees;
pub use crate::files::data::guarded_link_error;
use crate::operation::interrupt::{OpResult, invalid};
use crate::store::inode::{Inode, encode};
use crate::store::records::Key;

/// A renewed end is later than asked for by one part in so many.
const RENEWAL_MARGIN_DIVISOR: u64 = 16;

fn after_seconds(now: i64, seconds: u64) -> i64 {
    now.saturating_add(seconds.cast_signed().saturating_mul(1_000_000_000))
}

/// Returns the end of a clone that has the name of `top`.
pub(crate) fn new_end(
    ctx: &Context,
    lifetime: CloneLifetime,
    caller: Option<&Caller>,
    top: &Inode,
) -> OpResult<CloneEnd> {
    let CloneLifetime { seconds, follows_session, is_renewable, gives_way } = lifetime;
    if seconds > pando_cluster_map::MAX_TRASH_TIME.as_secs() {
        let text = "an expiry is at most 10 years away: choose an earlier one, or none";
        return Err(Error::explained(Errno::EINVAL, text.to_owned()).into());
    }
    if follows_session && ctx.client == ClientId(0) {
        return Err(invalid("a clone can expire with its session only if the request has a session"));
    }
    let end = CloneEnd { remover: caller.cloned(), parent: top.parent, name: top.name.clone(), ..CloneEnd::default() };
    Ok(match follows_session {
        true => CloneEnd { holder: ctx.client.0, seconds, ..end },
        false if is_renewable => renewed(CloneEnd { at: ctx.now, seconds, gives_way, ..end }, ctx.now),
        false => CloneEnd { at: after_seconds(ctx.now, seconds), ..end },
    })
}

/// Lets a renewable lifetime begin again. That is a change of the tree for the next job (R129), so the end gets a margin,
/// within which further uses change nothing.
pub(crate) fn renewed(end: CloneEnd, now: i64) -> CloneEnd {
    if end.holder != 0 || end.seconds == 0 || end.at >= after_seconds(now, end.seconds) {
        return end;
    }
    CloneEnd { at: after_seconds(now, end.seconds + end.seconds / RENEWAL_MARGIN_DIVISOR), ..end }
}

/// Lets an end that follows the session of the caller come after some seconds instead.
pub(crate) fn released(end: CloneEnd, ctx: &Context, seconds: u64) -> CloneEnd {
    if end.holder == 0 || end.holder != ctx.client.0 {
        return end;
    }
    let seconds = seconds.min(pando_cluster_map::MAX_TRASH_TIME.as_secs());
    CloneEnd { holder: 0, seconds: 0, at: after_seconds(ctx.now, seconds), ..end }
}

/// Returns an end as it is at a time, when a session has ended.
pub(crate) fn advanced(mut end: CloneEnd, ended_session: u64, now: i64) -> CloneEnd {
    if end.holder != 0 && end.holder == ended_session {
        end = CloneEnd { holder: 0, seconds: 0, at: after_seconds(now, end.seconds), ..end };
    }
    end.has_come |= end.holder == 0 && end.at <= now;
    end
}

/// Returns true for the top of a clone whose end no use postpones. The base of a branch is none.
pub(crate) fn is_temporary_clone(inode: &Inode) -> bool {
    let end = inode.clone_state.as_ref().and_then(|state| state.end.as_ref());
    end.is_some_and(|end| end.holder != 0 || end.seconds == 0 || end.has_come)
}

/// Returns true if the top of a clone has another name than its end knows.
pub(crate) fn is_renamed(inode: &Inode) -> bool {
    let end = inode.clone_state.as_ref().and_then(|state| state.end.as_ref());
    end.is_some_and(|end| end.parent != inode.parent || end.name != inode.name)
}

/// Cancels the end of a clone that was renamed. A draft gets its final one. A tree that may be half removed keeps its end.
pub(crate) fn follow_rename(inode: &mut Inode) {
    if let Some(state) = &mut inode.clone_state {
        let moved = |end| CloneEnd { parent: inode.parent, name: inode.name.clone(), ..end };
        let final_end = state.final_end.take().map(|end| *end);
        state.end = state.end.take().filter(|end| end.has_come).or(final_end).map(moved);
        state.is_draft = false;
    }
}

/// Returns the changes of the records `t/2` and `t/3` of an inode. Those of a foreign one are not known, and are all written.
pub(crate) fn changed_records(
    ino: Ino,
    before: Option<&Inode>,
    after: Option<&Inode>,
    is_foreign: bool,
) -> impl Iterator<Item = (Key, Option<Bytes>)> + use<> {
    fn state_of(inode: Option<&Inode>) -> Option<&CloneState> {
        inode.filter(|inode| !inode.dead)?.clone_state.as_deref()
    }
    let is_unknown = is_foreign && after.is_some_and(|inode| inode.clone_state.is_some());
    let [before, after] = [before, after].map(state_of);
    let [end_before, end_after] = [before, after].map(|state| state?.end.as_ref());
    let listed = (is_unknown || before.is_some() != after.is_some())
        .then(|| (Key::Clone(ino), after.map(|_| encode(&CloneEnd::default()))));
    let ending = (is_unknown || end_before != end_after).then(|| (Key::CloneEnd(ino), end_after.map(encode)));
    listed.into_iter().chain(ending)
}
