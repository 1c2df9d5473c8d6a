//! The state of subtrees below a directory whose tree is replaced (R132).

use pando_proto::SubtreeId;

use crate::map::ClusterMap;

/// The relation of a subtree to a rollback or a promotion above it. A later variant overrules an earlier one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// A path leads to the subtree.
    #[default]
    Living,
    /// Changes wait for the outcome of the replacement with this number, which is neither 0 nor 2^64 - 1.
    Held(u64),
    /// The subtree is a part of the old tree, and takes no new data.
    Replaced,
}

impl From<u64> for Standing {
    fn from(value: u64) -> Self {
        match value {
            0 => Self::Living,
            u64::MAX => Self::Replaced,
            number => Self::Held(number),
        }
    }
}

impl From<Standing> for u64 {
    fn from(standing: Standing) -> Self {
        match standing {
            Standing::Living => 0,
            Standing::Held(number) => number,
            Standing::Replaced => Self::MAX,
        }
    }
}

impl ClusterMap {
    /// Returns the standing that a subtree has by itself, or by a subtree above it.
    pub fn standing_of(&self, subtree: SubtreeId) -> Standing {
        let upwards = std::iter::successors(self.subtrees.get(&subtree), |below| self.subtrees.get(&below.parent?));
        upwards.take(self.subtrees.len()).map(|subtree| subtree.standing).max().unwrap_or_default()
    }

    /// Returns true if no subtree below takes new data until the replacement with this number has ended.
    pub fn holds_children(&self, parent: SubtreeId, number: u64) -> bool {
        self.children(parent).all(|(_, child)| [Standing::Held(number), Standing::Replaced].contains(&child.standing))
    }
}
