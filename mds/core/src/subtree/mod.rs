//! The borders of a subtree, and their changes.
//!
//! | file | contents |
//! |---|---|
//! | `bounds`, `tree` | the borders, and the owner of an inode |
//! | `locate`, `child_paths` | the directory for a split, and the paths of child subtrees |
//! | `split`, `merge`, `export` | the cache during a split, merge or move |
//! | `heat`, `deal` | the load for the balancer, and the directories that it gives to other ranks |
//! | `cross_subtree` | operations that change several subtrees |

pub(crate) mod bounds;
pub(crate) mod child_paths;
pub mod cross_subtree;
pub(crate) mod deal;
pub(crate) mod export;
pub(crate) mod heat;
pub(crate) mod locate;
pub(crate) mod merge;
pub(crate) mod split;
pub(crate) mod tree;
