//! The checks of the quotas in force in a subtree (R97).

use pando_cluster_map::ClusterMap;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{DraftKind, IndexHead, ReachedLimits};
use pando_proto::usage::Limit;
use pando_proto::{ClientId, Errno, Error, Ino, SubtreeId, shown};

use super::Room;
use crate::Namespace;
use crate::api::{Done, Outcome};
use crate::features::snapshots::MAX_SLICE_INODES;
use crate::store::inode::{has_counted_origin, unfilled};
use crate::subtree::cross_subtree::{CrossSubtreeOp, InsertMode};

impl Namespace {
    /// Returns each quota in force with the room that it leaves, the nearest one first.
    fn quota_rooms(&self, map: &ClusterMap) -> impl Iterator<Item = (SubtreeId, Room)> {
        let own = self.config.subtree;
        let quotas = self.ledger.is_counting().then(|| map.quotas_over(own)).into_iter().flatten();
        quotas.map(move |(id, subtree)| {
            // The subtree knows its own usage. Of the usage above, it only knows which limits are reached.
            let usage = if id == own { self.counted_usage() } else { None };
            (id, Room::under(&subtree.quota, usage, subtree.reached))
        })
    }

    /// Returns true if a quota leaves no room, so that the subtree grants no exclusive leases.
    pub fn is_over_quota(&self, map: &ClusterMap) -> bool {
        self.quota_rooms(map).any(|(_, room)| room.reached().is_any())
    }

    /// Refuses the outcome of a request that adds more than a quota allows. `spilling` has the files whose spills are
    /// under way.
    pub fn check_quotas(
        &self,
        map: &ClusterMap,
        client: ClientId,
        op: &Op,
        outcome: &Outcome,
        spilling: impl Iterator<Item = Ino>,
    ) -> Result<(), Error> {
        let growth = match outcome {
            Outcome::CrossSubtree(op, _) if op.refusal.is_none() => return self.check_quotas_for_transaction(map, op),
            _ if self.quota_rooms(map).next().is_none() => return Ok(()),
            // R130: the replaced tree ceases to count.
            _ if matches!(op, Op::CloneTree(request) if request.replaces.is_some()) => return Ok(()),
            _ if matches!(op, Op::CloneTree(request) if request.draft() == DraftKind::Replacement) => return Ok(()),
            Outcome::Done(Done { result: Ok(_), change, .. }) => self.growth(client, op, change.as_ref()),
            // R106: a shared content begins to count when it is copied. The copies under way need their room too.
            Outcome::NeedSpill(ino) if self.growth_by_copies([*ino]).bytes > 0 => {
                self.growth_by_copies(spilling.filter(|other| other != ino).chain([*ino]))
            }
            _ => return Ok(()),
        };
        let refusal = self.quota_rooms(map).find_map(|(id, room)| Some((id, room.refusing(&growth)?)));
        refusal.map_or(Ok(()), |(id, limit)| Err(map.quota_error(id, limit)))
    }

    fn check_quotas_for_transaction(&self, map: &ClusterMap, op: &CrossSubtreeOp) -> Result<(), Error> {
        let Some(there) = &op.remote_name else { return Ok(()) };
        match there.mode {
            // R98: the file has not counted anywhere.
            InsertMode::Link if !there.insertion.inode.is_empty() => {
                return map.check_quotas_for_rename(ROOT_SUBTREE, there.subtree);
            }
            // An inode that follows its remaining name is part of a delete. So the link before it is checked instead.
            InsertMode::Adopt => return Ok(()),
            InsertMode::Exchange => map.check_quotas_for_rename(there.subtree, self.config.subtree)?,
            InsertMode::Link | InsertMode::Replace | InsertMode::NoReplace => {}
        }
        map.check_quotas_for_rename(self.config.subtree, there.subtree)
    }

    /// Refuses to give a cloned directory its entries far beyond a limit for files.
    pub fn check_quotas_for_fill(&self, map: &ClusterMap, dir: Ino) -> Result<(), Error> {
        // R133: the usage has the entries of a counted origin already.
        let uncounted = self.cache.peek_inode(dir).filter(|inode| !has_counted_origin(inode));
        // The first slices of a directory that cannot fit would only use up the quota.
        let entries = uncounted.and_then(|inode| Some(inode.entries.saturating_sub(unfilled(inode)?.entries)));
        let needed = entries.filter(|entries| *entries > MAX_SLICE_INODES as u64).unwrap_or(1);
        let Some((id, _)) = self.quota_rooms(map).find(|(_, room)| !room.allows_fill(needed)) else { return Ok(()) };
        let error = map.quota_error(id, Limit::Files);
        Err(Error {
            message: format!(
                "{}. `pando rm -r` removes a clone without that room, if no file in it is open",
                error.message
            ),
            ..error
        })
    }

    /// Returns true if the first slice of a directory could pass a limit for files. An index spares that slice (R127).
    pub fn lacks_room_for_fill(&self, map: &ClusterMap, dir: Ino) -> bool {
        let Some(inode) = self.cache.peek_inode(dir) else { return false };
        let may_take_range = unfilled(inode).is_some_and(|origin| origin.after.is_empty() && origin.range.is_none());
        let inodes = inode.entries.max(MAX_SLICE_INODES as u64);
        may_take_range && self.quota_rooms(map).any(|(_, room)| !room.has_inodes(inodes))
    }

    /// Returns the reached limits of the root's own quota, if the map says something else.
    pub fn unreported_limits(&self, map: &ClusterMap) -> Option<ReachedLimits> {
        let (id, room) = self.quota_rooms(map).next().filter(|(id, _)| *id == self.config.subtree)?;
        let reached = room.reached();
        (reached != map.subtrees[&id].reached).then_some(reached)
    }
}

/// Returns the file whose size a refused request has reported. Its data are in objects already, where no quota would
/// count them, so [`Namespace::drop_unreported`] has to follow.
pub fn file_of_refused_report(op: &Op, outcome: &Outcome) -> Option<Ino> {
    let (Op::ReportSize(_) | Op::Close(_), Outcome::Done(done)) = (op, outcome) else { return None };
    done.change.as_ref()?.inodes().next().map(|(ino, _)| ino)
}

/// Returns true if a promotion of this subtree has to pass [`check_promoted_size`].
pub fn limits_promotions(map: &ClusterMap, subtree: SubtreeId) -> bool {
    map.quotas_over(subtree).any(|(_, above)| above.quota.bytes > 0 || above.quota.files > 0)
}

/// Refuses to promote a tree that alone exceeds a quota. Its job may have worked outside of that quota (R133).
///
/// # Errors
/// EDQUOT, with the cure.
pub fn check_promoted_size(map: &ClusterMap, subtree: SubtreeId, tree: &IndexHead) -> Result<(), Error> {
    for (id, above) in map.quotas_over(subtree) {
        for (unit, count, limit) in
            [("bytes", tree.bytes, above.quota.bytes), ("files", tree.descendants, above.quota.files)]
        {
            if limit > 0 && count > limit {
                let path = shown(&map.path_of(id));
                let cure = format!("make it smaller, or ask an administrator for `pando quota set --{unit}`");
                let text = format!("the quota of {path} has no room for a tree of {count} {unit}: {cure}");
                return Err(Error::explained(Errno::EDQUOT, text));
            }
        }
    }
    Ok(())
}
