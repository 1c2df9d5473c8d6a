//! The part of expiry that the owner of a subtree decides by the map.

use pando_cluster_map::{ClusterMap, expiry};
use pando_proto::mds::{ExpiredFile, Expiry, GetExpiryResponse, SetExpiryRequest};
use pando_proto::{Epoch, Errno, Error, Ino, Reason, SubtreeId};

use crate::Namespace;

/// Returns the answer to a `GetExpiry` that has found `dir`, in a subtree with this epoch.
pub fn complete_answer(map: &ClusterMap, namespace: &Namespace, dir: Ino, epoch: Epoch, now: i64) -> GetExpiryResponse {
    let subtree = namespace.config.subtree;
    let is_root = dir == namespace.config.root;
    let rule = if is_root { map.subtrees.get(&subtree).and_then(|it| it.expiry.as_deref()) } else { None };
    GetExpiryResponse {
        ino: dir.0,
        subtree: subtree.0,
        expiry: rule.cloned().map(Box::new),
        obstacle: expiry::obstacle(map, subtree, rule.unwrap_or(&Expiry::default())).unwrap_or_default(),
        spared_subtrees: expiry::spared_below(map, subtree).into_iter().map(|id| id.0).collect(),
        usage: if is_root { namespace.counted_usage() } else { None },
        change_mark: [subtree.0, epoch.0].into_iter().chain(namespace.ledger.change_mark()).collect(),
        now,
    }
}

/// Returns the rule that a request makes of the `present` one. `author` is the name in its credential.
///
/// # Errors
/// The rule exceeds a limit.
pub fn new_rule(present: Option<&Expiry>, request: &SetExpiryRequest, author: String) -> Result<Option<Expiry>, Error> {
    let present = present.cloned().unwrap_or_default();
    let caller = request.caller.clone().unwrap_or_default();
    // With the permissions of root, the part that stays would remove more than before.
    let keeps_part =
        request.ages.is_none() && !present.ages.is_empty() || request.max_bytes.is_none() && present.max_bytes > 0;
    let usual_remover = if keeps_part && caller.uid == 0 { present.caller() } else { caller };
    let author = if author.is_empty() { request.author.clone() } else { author };
    let ages = request.ages.as_ref().map_or(present.ages, |ages| ages.list.clone());
    let max_bytes = request.max_bytes.unwrap_or(present.max_bytes);
    if ages.is_empty() && max_bytes == 0 {
        return Ok(None);
    }
    let remover = request.remover.clone().unwrap_or(usual_remover);
    let rule = Expiry { ages, max_bytes, uid: remover.uid, gid: remover.gid, groups: remover.groups, author };
    expiry::check(&rule).map_err(|text| Error::explained(Errno::EINVAL, text))?;
    Ok(Some(rule))
}

/// Refuses the removal of an expired file, unless its rule is in force in this subtree, and the subtree is in its place.
///
/// # Errors
/// `StaleRoute`.
pub fn check_place(map: &ClusterMap, subtree: SubtreeId, expired: &ExpiredFile) -> Result<(), Error> {
    let is_in_place =
        subtree.0 == expired.subtree && map.subtrees.get(&subtree).is_some_and(|it| it.route == expired.route);
    let is_in_force = expiry::rule_over(map, subtree).is_some_and(|(top, rule)| {
        map.subtrees[&top].expiry_since.0 == expired.rule_since && expiry::obstacle(map, subtree, rule).is_none()
    });
    if is_in_place && is_in_force {
        return Ok(());
    }
    Err(Error::new(Reason::StaleRoute, "a directory or an expiry rule has changed since the listing"))
}
