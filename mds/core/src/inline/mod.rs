//! Inline bodies: the bytes of a small file are a record beside its inode, and are cached with it.
//!
//! | file | contents |
//! |---|---|
//! | `limits`, `known_limits` | the largest body in a directory, and the limits that a subtree remembers |
//! | `automatic_limit` | the limit that the rank chooses from the sizes of the files |
//! | `placement` | the shard of a body |
//! | `spill` | a body that outgrows its limit, and moves to objects |

pub(crate) mod automatic_limit;
pub(crate) mod known_limits;
pub(crate) mod limits;
pub(crate) mod placement;
pub(crate) mod spill;
