//! Inline bodies.
//!
//! | module | contents |
//! |---|---|
//! | `spills` | a part: bodies that move to objects (R24) |
//! | `relief`, `fill_shard` | a part: bodies that leave overfull disks (R83); the shard for new records (R82) |
//! | `inherited_limits` | the inline limits of child subtrees in the map |

pub(super) mod fill_shard;
pub(super) mod inherited_limits;
pub(super) mod relief;
pub(super) mod spills;
