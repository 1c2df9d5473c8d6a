//! The records of a subtree, and their way into the metadata pool.
//!
//! | file | contents |
//! |---|---|
//! | `records` | the keys |
//! | `inode` | the inode and the name, with their rules and their encoding |
//! | `coverage` | the records that snapshots may read |
//! | `pool_io` | the reads and writes that the shell makes |
//! | `pipeline` | the order of commits |

pub(crate) mod coverage;
pub(crate) mod inode;
pub mod pipeline;
pub(crate) mod pool_io;
pub mod records;
