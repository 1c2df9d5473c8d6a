//! Deals and merges that the balancer asks for. Deals run at once, and merges one after the other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{Fuse, FusedFuture as _, FutureExt as _};
use futures_util::stream::FuturesUnordered;
use pando_proto::mon::Deal;
use pando_proto::{Epoch, Error, Rank, Reason, SubtreeId};
use pando_rpc::Retry;
use tokio::sync::mpsc;

use crate::command::{CommandReply, Dealt, SubtreeCommand, run_command};
use crate::registry::SubtreeRegistry;
use crate::results::not_served;
use crate::subtree::{ChooseDeal, ask};

/// Delay before a command is repeated because the subtree is busy or is being opened.
const HINT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Time for which a merge is repeated. The merge before it may have closed the same parent.
const MERGE_TIMEOUT: Duration = Duration::from_secs(1);
/// Merges that may wait.
const MAX_PENDING_MERGES: usize = 256;

/// Sends a command to the supervisor of a subtree of this rank. Repeats the command while the supervisor is busy: it
/// runs one change at a time, and the subtree is opened again after each.
///
/// Errors: the reason of the refusal; after `timeout`, the reason of the last one.
pub(crate) async fn request_with_retry(
    registry: &SubtreeRegistry,
    subtree: SubtreeId,
    timeout: Duration,
    command: impl Fn(CommandReply) -> SubtreeCommand,
) -> Result<(SubtreeId, Epoch), Error> {
    let is_transient = |error: &Error| {
        matches!(error.reason, Reason::InUse | Reason::Unavailable | Reason::Overloaded)
            && !registry.shutdown.is_stopping()
    };
    Retry::every(HINT_RETRY_DELAY).within(timeout).run(is_transient, || request_once(registry, subtree, &command)).await
}

async fn request_once(
    registry: &SubtreeRegistry,
    subtree: SubtreeId,
    command: impl Fn(CommandReply) -> SubtreeCommand,
) -> Result<(SubtreeId, Epoch), Error> {
    // The command must not reach the subtree into which this one was merged.
    if !registry.map.current().subtrees.contains_key(&subtree) {
        return Err(Error::new(Reason::UnknownId, format!("{subtree} no longer exists")));
    }
    let handle = registry.served(subtree).ok_or_else(not_served)?;
    run_command(&handle.control, command).await
}

/// Runs the deals and merges that the balancer asks for, until the rank stops.
pub(crate) async fn run_hints(registry: Arc<SubtreeRegistry>, hints: mpsc::UnboundedReceiver<(Vec<Deal>, Vec<u64>)>) {
    registry.shutdown.run_until_stopped(run_all(&registry, hints)).await;
}

async fn run_all(registry: &SubtreeRegistry, mut hints: mpsc::UnboundedReceiver<(Vec<Deal>, Vec<u64>)>) {
    let (mut deals, mut merges) = (FuturesUnordered::new(), BTreeSet::new());
    let mut merging = std::pin::pin!(Fuse::terminated());
    loop {
        if merging.is_terminated()
            && let Some(subtree) = merges.pop_first()
        {
            let merge = |reply| SubtreeCommand::Merge { can_wait: true, reply };
            merging.set(request_with_retry(registry, subtree, MERGE_TIMEOUT, merge).fuse());
        }
        let outcome = tokio::select! {
            biased;
            Some(outcome) = deals.next() => outcome,
            outcome = &mut merging => outcome,
            next = hints.recv() => {
                let Some((new_deals, new_merges)) = next else { return };
                deals.extend(new_deals.into_iter().map(|deal| run_deal(registry, deal)));
                merges.extend(new_merges.into_iter().map(SubtreeId).take(MAX_PENDING_MERGES.saturating_sub(merges.len())));
                continue;
            }
        };
        // The balancer repeats a hint if the change is still useful.
        if let Err(error) = outcome {
            tracing::info!(%error, "a change that the balancer asked for was refused");
        }
    }
}

/// Lets the actor choose the directories for the shares, and deals them.
async fn run_deal(registry: &SubtreeRegistry, deal: Deal) -> Result<(SubtreeId, Epoch), Error> {
    let subtree = SubtreeId(deal.subtree);
    let is_current = registry.map.current().subtrees.get(&subtree).is_some_and(|it| it.epoch.0 == deal.epoch);
    is_current.ok_or_else(not_served)?;
    let handle = registry.served(subtree).ok_or_else(not_served)?;
    let shares = deal.shares.iter().map(|share| f64::from(share.permille) / 1000.0).collect();
    let pieces = ask(&handle.address, |reply| ChooseDeal(shares, reply)).await?;
    let dealt = pieces.into_iter().map(|piece| Dealt {
        target: piece.target,
        to: piece.share.map_or(registry.rank, |share| Rank(deal.shares[share].rank)),
        permille: (piece.load * 1000.0).round() as u32,
    });
    run_command(&handle.control, |reply| SubtreeCommand::Deal(dealt.collect(), reply)).await
}
