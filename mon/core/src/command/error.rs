//! Errors of commands.

use std::time::Duration;

use pando_proto::{Error, Reason};

/// Time after which a split or merge is tried again that was refused because of a move.
const MOVE_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Reason why a command has failed. The map is then unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The bytes are damaged, or the command is from a newer version.
    #[error("the command cannot be read: it is damaged or from a newer version of pando-mon; update this mon")]
    Unreadable,
    /// The command belongs to a feature that not all daemons support (R56).
    #[error("this needs all daemons to be updated: `pando status` names the older ones")]
    Unsupported,
    /// The cluster was not created yet.
    #[error("the cluster is not ready yet: its first mon has not created it")]
    NoCluster,
    /// The mons already have another cluster.
    #[error("the cluster exists already")]
    ClusterExists,
    /// A field is invalid. The text says which field, and which values are valid.
    #[error("{0}")]
    Invalid(String),
    /// The command names an entry that does not exist.
    #[error("the cluster map knows no {0}")]
    Unknown(String),
    /// The command names an old process, configuration, epoch or owner.
    #[error("{what} is {have} by now, not {given}")]
    Stale {
        /// Name of the value.
        what: String,
        /// Value in the map.
        have: u64,
        /// Value in the command.
        given: u64,
    },
    /// The subtree is moving, so it cannot be split or merged now.
    #[error("{message}: try again after the move")]
    Moving {
        /// Names the subtree and its destination.
        message: String,
        /// Epoch of the subtree.
        epoch: u64,
    },
    /// All inode numbers of a shard were allocated.
    #[error("shard {0} has no inode numbers left")]
    NoInosLeft(u32),
    /// The entry is in use, or a limit is reached. The text says why, and what the administrator can do.
    #[error("{0}")]
    InUse(String),
    /// The map has the maximum number of such entries. A later retry may succeed.
    #[error("the cluster has {0} already, which is the limit")]
    TooMany(&'static str),
}

impl From<CommandError> for Error {
    fn from(error: CommandError) -> Self {
        let reason = match &error {
            CommandError::Unreadable | CommandError::Unsupported | CommandError::Invalid(_) => Reason::InvalidRequest,
            CommandError::NoCluster => Reason::Unavailable,
            CommandError::ClusterExists => Reason::WrongCluster,
            CommandError::Unknown(_) => Reason::UnknownId,
            // `Unavailable` would make the owner retry, while it keeps the subtree frozen.
            CommandError::Stale { .. } | CommandError::Moving { .. } => Reason::StaleEpoch,
            CommandError::NoInosLeft(_) => Reason::NoSpace,
            CommandError::InUse(_) => Reason::InUse,
            CommandError::TooMany(_) => Reason::Overloaded,
        };
        let (epoch, retry_after) = match &error {
            CommandError::Stale { have, .. } => (Some(*have), None),
            CommandError::Moving { epoch, .. } => (Some(*epoch), Some(MOVE_RETRY_DELAY)),
            _ => (None, None),
        };
        Self { epoch, retry_after, ..Self::new(reason, error.to_string()) }
    }
}
