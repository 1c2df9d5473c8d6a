//! The rights of users to subtrees (R74). A right also covers the subtrees below, so it follows the map alone.

use std::sync::Arc;

use pando_proto::SubtreeId;
use pando_proto::access::{ANONYMOUS, Role};
use pando_proto::rights::{Right, User};

use crate::map::ClusterMap;

impl ClusterMap {
    /// Returns the user whose rights limit the identity of a session, or `None` if the identity may do everything with
    /// all files. An unknown identity may do nothing.
    pub fn limits_of(&self, identity: &str) -> Option<Arc<User>> {
        let name = match identity {
            "" if !self.access.is_secured => return None,
            "" => ANONYMOUS,
            name => name,
        };
        match self.access.users.get(name) {
            Some(user) => user.is_limited().then(|| Arc::clone(user)),
            None if matches!(Role::in_name(name), Ok(Some(_))) => None,
            None => Some(Arc::new(User::without_rights(Role::Client))),
        }
    }

    /// Returns the right of a user in a subtree: the highest of those to it and to the subtrees above.
    pub fn right_of(&self, user: &User, subtree: SubtreeId) -> Right {
        let subtree = self.successor(subtree).unwrap_or(subtree);
        self.with_ancestors(subtree).filter_map(|id| user.rights.get(&id).copied()).max().unwrap_or(Right::None)
    }

    /// Returns true if a user has a right in a subtree, or in one below it.
    pub fn leads_to_right(&self, user: &User, subtree: SubtreeId) -> bool {
        self.right_of(user, subtree) > Right::None
            || user.rights.keys().any(|permitted| self.with_ancestors(*permitted).any(|above| above == subtree))
    }

    /// Returns a subtree, and then those above it.
    pub fn with_ancestors(&self, subtree: SubtreeId) -> impl Iterator<Item = SubtreeId> {
        // The parents form no cycle (R17), but a map from another process could contain one.
        std::iter::successors(Some(subtree), |id| self.subtrees.get(id)?.parent).take(self.subtrees.len())
    }
}
