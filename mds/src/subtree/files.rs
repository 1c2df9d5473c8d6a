//! Files that are open, or have ended.
//!
//! | module | contents |
//! |---|---|
//! | `reclaims` | sessions that register open files after a takeover (R19) |
//! | `orphans` | a part: removal of unlinked inodes that nobody has open (R19) |
//! | `purges` | a part: deletion of the objects of unlinked and truncated files (R23) |

pub(super) mod orphans;
pub(super) mod purges;
pub(super) mod reclaims;
