//! The requests of the kernel, from their arrival to their replies.
//!
//! | file | contents |
//! |---|---|
//! | `filesystem.rs`, `operation.rs`, `answers.rs` | the requests of the kernel, their kinds, and their replies |
//! | `serve.rs` | the run of one request: its thread, its log, its end by a deadline or a signal |
//! | `spin.rs` | the wait for the next request of a busy program |
//! | `read_replies.rs` | the thread that answers a large read |
//! | `names.rs`, `directory.rs`, `attributes.rs`, `data.rs`, `locks.rs`, `space.rs` | the work on live inodes |
//! | `share.rs` | copy_file_range(2) without a copy (R109) |
//! | `appends.rs`, `write_call.rs` | appends that the kernel splits or does not mark; the system call behind them (R90) |
//! | `call.rs`, `caller.rs` | the user of a request; its process, as `/proc` describes it |
//! | `call/stat_process.rs` | calls on this mount by another process, which make the kernel take a size or move a name |
//! | `removers.rs` | the process that removes a name, for a restore from the trash (R116) |
//! | `space_log.rs` | the log of calls that fail with ENOSPC |
//! | `convert.rs`, `listing_reply.rs` | attributes, flags, errors and listings in the form of the kernel |

pub mod answers;
pub mod appends;
pub mod attributes;
pub mod call;
pub mod caller;
pub mod convert;
pub mod data;
pub mod directory;
pub mod filesystem;
pub mod listing_reply;
pub mod locks;
pub mod names;
pub mod operation;
pub mod read_replies;
pub mod removers;
pub mod serve;
pub mod share;
pub mod space;
pub mod space_log;
pub mod spin;
pub mod write_call;
