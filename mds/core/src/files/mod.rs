//! The contents of files, and the files that are open.
//!
//! | file | contents |
//! |---|---|
//! | `data` | sizes, truncations, and the right to write objects |
//! | `handles` | open files |
//! | `object_writers` | the marks of files with writers |
//! | `object_history` | the known holes of a file, and the losses that are older than its objects |
//! | `block_reason` | the reasons for which the data of a file wait |
//! | `inos` | free inode numbers |

pub(crate) mod block_reason;
pub(crate) mod data;
pub(crate) mod handles;
pub(crate) mod inos;
pub mod object_history;
pub(crate) mod object_writers;
