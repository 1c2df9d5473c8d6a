//! Commands to the supervisor of a subtree.

use pando_proto::mds::Target;
use pando_proto::{Epoch, Error, Rank, SubtreeId};
use tokio::sync::{mpsc, oneshot};

use crate::results::not_served;

/// A split, deal or merge that an administrator or the balancer asks for.
pub(crate) enum SubtreeCommand {
    /// Split this directory off. `automatic` is false if an administrator asks for it.
    Split { target: Target, automatic: bool, reply: CommandReply },
    /// Split these directories off at once, as far as they can become subtrees.
    Deal(Vec<Dealt>, CommandReply),
    /// Merge the subtree into its parent. `can_wait` is true if only the balancer wants that (R40).
    Merge { can_wait: bool, reply: CommandReply },
}

/// A directory of a deal.
#[derive(Clone, Debug)]
pub(crate) struct Dealt {
    pub target: Target,
    /// The first owner of the new subtree.
    pub to: Rank,
    /// Its part of the subtree's load, in thousandths.
    pub permille: u32,
}

/// Receives the first new subtree, or the parent after a merge, and the epoch of the first map that contains the change.
pub(crate) type CommandReply = oneshot::Sender<Result<(SubtreeId, Epoch), Error>>;

/// Sends a command to the supervisor of a subtree, and waits for its result.
pub(crate) async fn run_command(
    supervisor: &mpsc::Sender<SubtreeCommand>,
    command: impl FnOnce(CommandReply) -> SubtreeCommand,
) -> Result<(SubtreeId, Epoch), Error> {
    let (reply, result) = oneshot::channel();
    supervisor.send(command(reply)).await.map_err(|_| not_served())?;
    result.await.map_err(|_| not_served())?
}
