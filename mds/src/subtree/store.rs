//! The way of records between the subtree and the metadata pool.
//!
//! | module | contents |
//! |---|---|
//! | `commits`, `space` | a part: changes become batches and commits; the space of the pool |
//! | `fetches` | a part: records that operations miss (R8) |
//! | `inos`, `statfs` | tasks that fetch inode numbers, and the space of the cluster |

pub(super) mod commits;
pub(super) mod fetches;
pub(super) mod inos;
pub(super) mod space;
pub(super) mod statfs;
