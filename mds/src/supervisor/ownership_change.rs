//! Splits, deals, merges and moves of a subtree that this rank serves (R11, R12).
//!
//! All have the same steps: the actor is frozen and drained; one compare-and-set in the map decides; the owner
//! that the map then names opens the subtree under its next epoch. A proposal without an answer is repeated until the
//! answer is definite. Nothing is served until then.
//!
//! A refusal is final only if no earlier copy of the proposal can still take effect. For a move, one command cancels
//! the move (R12). The map may refuse a split or merge only for the moment, because the map is full or a subtree is
//! moving. So, if an earlier attempt had no answer, a command first ends the epoch of the subtree
//! ([`OwnershipChange::propose_fenced`], R11).

mod deal;
mod merge;
mod move_subtree;
mod split;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use actix::Addr;
use pando_proto::{Epoch, Error, Reason};
use pando_rpc::Retry;

use super::context::RankContext;
use crate::backends::Io;
use crate::ownership::Ownership;
use crate::subtree::{FindSleepingWriter, Freeze, FreezeToken, Subtree, Thaw, ask};
pub(super) use deal::deal;
pub(super) use merge::merge;
pub(super) use move_subtree::{millis, move_subtree, wanted_move};
pub(super) use split::split;

/// Longest wait for the commits in flight.
/// The time includes that of a silent client's exclusive leases (R40).
const DRAIN_TIMEOUT: Duration = Duration::from_secs(12);
/// Longest wait for spills and truncations to end, so that the subtree can be frozen.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two checks for a sleeping client, while a change that can wait recalls the leases.
const SLEEPER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before a proposal without an answer is repeated.
const PROPOSAL_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Longest wait for the map that contains an accepted proposal.
const MAP_WAIT: Duration = Duration::from_secs(10);
/// Inodes and names that one slice of a split or merge transfers (R27).
const NODES_PER_SLICE: usize = 512;

/// A split, merge or move of one subtree.
pub(crate) struct OwnershipChange {
    pub context: RankContext,
    pub own: Ownership,
    pub address: Addr<Subtree>,
    /// Set while the outcome of a proposal has to be awaited.
    pub committing: Rc<Cell<bool>>,
}

/// A refused proposal.
struct Refused {
    error: Error,
    /// An earlier attempt had no answer. That attempt may have taken effect, or may still take effect.
    has_open_attempt: bool,
}

/// Repeats a proposal until the answer is definite. The proposal names the epochs that it builds on, so that it takes
/// effect only once.
async fn propose<T>(proposal: impl Fn() -> Io<T>) -> Result<T, Refused> {
    let mut has_open_attempt = false;
    loop {
        match proposal().await {
            Ok(decided) => return Ok(decided),
            // `OVERLOADED` means that this attempt was not proposed. That is final only if no earlier attempt is open.
            Err(error) if is_definite(&error) || error.reason == Reason::Overloaded && !has_open_attempt => {
                return Err(Refused { error, has_open_attempt });
            }
            Err(error) => {
                has_open_attempt = true;
                tracing::debug!(%error, "a proposal without an answer is repeated");
                tokio::time::sleep(error.retry_after.unwrap_or(PROPOSAL_RETRY_DELAY)).await;
            }
        }
    }
}

/// Repeats a proposal that, once refused, can never be accepted later.
async fn propose_definite<T>(proposal: impl Fn() -> Io<T>) -> Result<T, Error> {
    propose(proposal).await.map_err(|refused| refused.error)
}

/// Repeats a proposal until the map accepts or refuses it. An overload of the mons is no outcome.
async fn propose_until_accepted<T>(proposal: impl Fn() -> Io<T>) -> Result<T, Error> {
    loop {
        match propose_definite(&proposal).await {
            Err(error) if error.reason == Reason::Overloaded => {
                tokio::time::sleep(error.retry_after.unwrap_or(PROPOSAL_RETRY_DELAY)).await;
            }
            decided => return decided,
        }
    }
}

/// A split or merge that did not happen, and never will.
struct ChangeRefused {
    error: Error,
    state_after: StateAfterRefusal,
}

/// State of the subtree after a refused split or merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StateAfterRefusal {
    /// The subtree has the same epoch as before.
    Unchanged,
    /// The subtree has a new epoch.
    Renewed,
    /// The subtree is no longer in the map, because it was merged after all.
    Gone,
}

/// Returns true if the map itself refused the proposal.
fn is_definite(error: &Error) -> bool {
    use Reason::{InUse, InvalidRequest, StaleEpoch, TooLarge, UnknownId};
    matches!(error.reason, StaleEpoch | InvalidRequest | InUse | UnknownId | TooLarge)
}

/// Refuses a change while a silent client may have unsent changes in the subtree (R40).
async fn check_no_sleeping_writer(address: &Addr<Subtree>) -> Result<(), Error> {
    let Some(client) = ask(address, FindSleepingWriter).await? else { return Ok(()) };
    let message =
        format!("{client} does not answer, and would lose its unsent changes: wait until its session has ended");
    Err(Error::new(Reason::InUse, message))
}

/// Guard of a frozen subtree. The subtree thaws when the guard is dropped, unless [`Self::commit_freeze`] was called.
struct FreezeGuard {
    address: Addr<Subtree>,
    token: FreezeToken,
}

impl FreezeGuard {
    /// Freezes the subtree, and waits until all its changes are durable. Repeats the attempt for a short time while
    /// files are being spilled or truncated.
    async fn new(address: &Addr<Subtree>, purges_may_go_on: bool) -> Result<Self, Error> {
        let retry = Retry::every(PROPOSAL_RETRY_DELAY).for_time(FREEZE_TIMEOUT);
        retry
            .run(|error: &Error| error.reason == Reason::Unavailable, || Self::try_new(address, purges_may_go_on))
            .await
    }

    /// Freezes the subtree for a change that can wait. Gives up before a silent client loses its leases (R40).
    async fn sparing_sleepers(address: &Addr<Subtree>, purges_may_go_on: bool) -> Result<Self, Error> {
        check_no_sleeping_writer(address).await?;
        let mut freezing = std::pin::pin!(Self::new(address, purges_may_go_on));
        loop {
            match tokio::time::timeout(SLEEPER_CHECK_INTERVAL, &mut freezing).await {
                Ok(frozen) => return frozen,
                Err(_) => check_no_sleeping_writer(address).await?,
            }
        }
    }

    async fn try_new(address: &Addr<Subtree>, purges_may_go_on: bool) -> Result<Self, Error> {
        let token = FreezeToken::default();
        let guard = Self { address: address.clone(), token: token.clone() };
        let drained = ask(address, |reply| Freeze { reply, token, purges_may_go_on });
        match tokio::time::timeout(DRAIN_TIMEOUT, drained).await {
            Ok(drained) => drained?.map(|()| guard),
            Err(_) => {
                Err(Error::new(Reason::Timeout, "commits in progress did not finish in time: nothing was changed"))
            }
        }
    }

    /// Keeps the subtree frozen when the guard is dropped, because the map decides what happens next. This also holds
    /// if the rank stops and nobody waits for the decision.
    fn commit_freeze(&self) {
        self.token.keep_frozen();
    }

    /// Ends the freeze: the map has refused the change.
    fn thaw(self) {
        self.token.allow_thaw();
    }
}

impl Drop for FreezeGuard {
    fn drop(&mut self) {
        if self.token.stays_frozen() {
            return;
        }
        let (address, token) = (self.address.clone(), self.token.clone());
        tokio::task::spawn_local(async move {
            // If the actor has ended, there is nothing to thaw.
            let _ = address.send(Thaw(token)).await;
        });
    }
}

impl OwnershipChange {
    async fn await_map(&self, epoch: Epoch) {
        // After a timeout the supervisor continues with an older map. That is safe; the wait only saves a round.
        let _ = self.context.deps.map.wait_for(epoch, MAP_WAIT).await;
    }

    /// Repeats a proposal that builds on the epoch of this subtree until its outcome is final. The subtree is frozen.
    ///
    /// R11: the map may accept later what it refuses now, and a late copy of an unanswered attempt may arrive when the
    /// subtree is served again. Such a copy depends on the epoch that it names. So a command ends that epoch before
    /// the refusal counts. Then the proposal is made once more, because an earlier attempt may have taken effect
    /// before the epoch ended.
    async fn propose_fenced<T>(&self, proposal: impl Fn() -> Io<T>) -> Result<T, ChangeRefused> {
        let error = match propose(&proposal).await {
            Ok(decided) => return Ok(decided),
            Err(Refused { error, has_open_attempt: false }) => {
                return Err(ChangeRefused { error, state_after: StateAfterRefusal::Unchanged });
            }
            Err(Refused { error, has_open_attempt: true }) => error,
        };
        let Ownership { subtree, epoch, .. } = self.own;
        tracing::info!(%subtree, %epoch, %error, "a proposal was refused after an unanswered try: closing the epoch");
        let mons = Rc::clone(&self.context.deps.backends.mons);
        let renewed = loop {
            match propose_until_accepted(|| mons.renew(subtree, epoch)).await {
                Ok(epoch) => break Some(epoch),
                Err(error) if error.reason == Reason::UnknownId => break None,
                Err(error) => {
                    tracing::warn!(%subtree, %error, "the mons did not close the epoch: the subtree stays frozen");
                    tokio::time::sleep(FREEZE_TIMEOUT).await;
                }
            }
        };
        match (propose_until_accepted(proposal).await, renewed) {
            (Ok(decided), _) => Ok(decided),
            (Err(_), Some(renewed)) => {
                self.await_map(renewed).await;
                Err(ChangeRefused { error, state_after: StateAfterRefusal::Renewed })
            }
            (Err(error), None) => Err(ChangeRefused { error, state_after: StateAfterRefusal::Gone }),
        }
    }
}
