//! The messages on the socket of a workspace. The daemon sends its status first, and the command at most one request.

use std::ffi::OsString;

use pando_job::Finish;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The base or the fallback that the workspace has started from, and the base that a promotion replaces.
    pub base: OsString,
    pub target: OsString,
    pub entries: u64,
    pub pid: u32,
    /// The time of the expiry, unless something uses the workspace until then.
    pub expires_ns: i64,
    /// The reason why the workspace is not usable any more.
    pub failure: Option<String>,
    /// The reason why the workspace has stayed open at its expiry.
    pub unexpired: Option<String>,
    /// A workspace of release 0.6 does not send this.
    #[serde(default)]
    pub is_best_effort: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// A step begins.
    Use,
    /// The message carries the standard error of the command, to which the daemon prints.
    Close(Close),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Close {
    pub finish: Finish,
    /// The command succeeds also if the workspace has failed.
    pub is_forced: bool,
    /// The unmount succeeds although processes are in the workspace.
    pub detaches: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    Status(Status),
    Closed { has_succeeded: bool },
}
