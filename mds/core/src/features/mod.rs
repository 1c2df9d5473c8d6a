//! The features that stand on the namespace. The other folders reach them only through `hooks`.
//!
//! | folder or file | contents |
//! |---|---|
//! | `snapshots` | the inodes of clones, and answers from a snapshot |
//! | `clones` | the list of clones, their ends, and the removal after an end |
//! | `trash`, `restore` | deletions that a trash keeps, and the plan that brings them back |
//! | `expiry` | the removal of files by a rule |
//! | `usage` | the counted usage of directories, and quotas |
//! | `sweep`, `pacer` | what the sweep frees, and in which order; the rests of background jobs |
//! | `check`, `repair` | contradictions between records, and the steps of `pando fsck --repair` |
//! | `excerpt` | the records that one read of a snapshot, a trash or the usage has fetched |

pub mod check;
pub mod clones;
pub mod excerpt;
pub mod expiry;
pub(crate) mod hooks;
pub(crate) mod pacer;
pub mod repair;
pub mod restore;
pub mod snapshots;
pub mod sweep;
pub mod trash;
pub mod usage;
