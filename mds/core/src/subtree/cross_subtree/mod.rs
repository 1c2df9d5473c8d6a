//! Operations that change several subtrees (R15, R17, R18): rename, exchange, link and unlink.
//!
//! The subtree where the operation began is the coordinator of the transaction; the others are participants.
//!
//! | file | contents |
//! |---|---|
//! | `types` | the operation, the prepare request and its outcome: plain data |
//! | `plan` | the coordinator decides which names and inodes change |
//! | `check` | a participant checks a prepare request |
//! | `apply` | each subtree applies the decision |
//! | `locks` | names and inodes that open transactions lock |

mod apply;
pub(crate) mod check;
pub(crate) mod locks;
pub(crate) mod plan;
pub(crate) mod types;

pub use types::{
    CheckStage, CrossSubtreeOp, Directory, HandleState, Holders, InsertMode, PrepareOp, PrepareOutcome, PreparedChange,
    Refusal, RemoteLinkChange, RemoteName, all_insertions, all_removals, all_reparenting,
};
