//! [`Targets`]: the choice of the mon for each call, and the retry loop of all calls.

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, select_ok};
use pando_grammar::address;
use pando_proto::mon::GetMapRequest;
use pando_proto::mon::cluster_service_client::ClusterServiceClient;
use pando_proto::{Errno, Error, Reason};
use pando_rpc::{Backoff, Keepalive, Net};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::{ClusterStamp, LEADER_HINT};

/// Time limit for one attempt. The next attempt goes to another mon.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time without an answer after which the client checks whether this mon and the others are alive.
const HEALTH_CHECK_DELAY: Duration = Duration::from_millis(200);
/// Time that the present mon gets to answer after another mon has answered such a check.
const SWITCH_DELAY: Duration = Duration::from_millis(100);
/// Longest wait for the name servers before the first call. The system gives each silent one 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);
/// Pauses between retries.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Largest number of known mons, including those from leader hints and from the map.
const MAX_TARGETS: usize = 16;

/// A connection to a mon. Each call names the cluster of the caller.
pub(crate) type MonChannel = InterceptedService<Channel, ClusterStamp>;

/// Starts one attempt of a call. The type of its response is hidden, so that the retry loop is compiled only once.
type StartAttempt<'a> = Box<dyn FnMut(MonChannel) -> BoxFuture<'a, Result<AnyResponse, Status>> + Send + 'a>;
type AnyResponse = Box<dyn Any + Send>;

/// The known mons, and the one that gets the next call.
pub(crate) struct Targets {
    net: Arc<dyn Net>,
    stamp: ClusterStamp,
    state: Mutex<State>,
    /// Set when the name of one mon has been looked up, or those of all have failed.
    first_lookup: OnceCell<()>,
}

struct State {
    known: Vec<(String, Channel)>,
    current: usize,
    /// The number of mons that the caller has named. They are the first ones in `known`, and are never forgotten.
    named: usize,
}

impl Targets {
    pub(crate) fn new(net: Arc<dyn Net>, mons: Vec<String>) -> Result<Self, Error> {
        let mons = address::parse_mons(&mons).map_err(|cause| Error::new(Reason::InvalidRequest, cause))?;
        let connect =
            |address: String| pando_rpc::channel_with(&net, &address, Keepalive::MON).map(|channel| (address, channel));
        let known = mons.into_iter().take(MAX_TARGETS).map(connect).collect::<Result<Vec<_>, _>>()?;
        Ok(Self {
            net,
            stamp: ClusterStamp::default(),
            first_lookup: OnceCell::new(),
            state: Mutex::new(State { named: known.len(), known, current: 0 }),
        })
    }

    pub(crate) fn net(&self) -> &dyn Net {
        &*self.net
    }

    /// Sets the cluster. Mons of other clusters refuse all later calls.
    pub(crate) fn bind(&self, cluster: &[u8; 16]) {
        self.stamp.bind(cluster);
    }

    /// Adds the mons of a map, so that the process goes on when those that it was given are gone. Mons that were learnt
    /// earlier and have left the map are forgotten.
    pub(crate) fn learn<'m>(&self, addresses: impl Iterator<Item = &'m str>) {
        let addresses: Vec<&str> = addresses.filter(|text| address::is_complete(text)).collect();
        let mut state = self.state.lock();
        for index in (state.named..state.known.len()).rev() {
            if index != state.current && !addresses.contains(&state.known[index].0.as_str()) {
                state.known.remove(index);
                state.current -= usize::from(index < state.current);
            }
        }
        for address in addresses {
            let is_new = state.known.iter().all(|(known, _)| known != address);
            if is_new
                && state.known.len() < MAX_TARGETS
                && let Ok(channel) = pando_rpc::channel_with(&self.net, address, Keepalive::MON)
            {
                state.known.push((address.to_owned(), channel));
            }
        }
    }

    /// Returns the mon for the next call.
    pub(crate) fn current(&self) -> (String, MonChannel) {
        let (address, channel) = {
            let state = self.state.lock();
            state.known[state.current].clone()
        };
        (address, InterceptedService::new(channel, self.stamp.clone()))
    }

    /// Chooses the next mon, if the one at `address` is still the present one.
    pub(crate) fn switch_from(&self, address: &str) {
        let mut state = self.state.lock();
        if state.known[state.current].0 == address {
            state.current = (state.current + 1) % state.known.len();
        }
    }

    /// Waits for the answer of the mon at `address` until `deadline`. If this mon does not react and another one does,
    /// the wait ends early, and later calls go to the other mon.
    pub(crate) async fn wait_for_answer<T>(
        &self,
        address: &str,
        deadline: Instant,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        tokio::pin!(call);
        let soon = deadline.min(Instant::now() + HEALTH_CHECK_DELAY);
        if let Ok(answer) = tokio::time::timeout_at(soon, &mut call).await {
            return answer;
        }
        let answer = tokio::select! {
            biased;
            answer = tokio::time::timeout_at(deadline, &mut call) => answer.ok(),
            other = self.wait_for_other_mon(address) => {
                self.switch_to(&other);
                None
            }
        };
        answer.unwrap_or_else(|| Err(Status::deadline_exceeded(format!("the mon at {address} did not answer in time"))))
    }

    /// Returns the first other mon that answers a health check. Never returns if the mon at `address` answers too.
    async fn wait_for_other_mon(&self, address: &str) -> String {
        let known = self.state.lock().known.clone();
        let (asked, others): (Vec<_>, Vec<_>) = known.into_iter().partition(|(known, _)| known == address);
        let is_alive =
            |(address, channel)| async move { pando_rpc::answers(channel).await.then_some(address).ok_or(()) };
        let another = async {
            if others.is_empty() {
                return Err(());
            }
            let (first, _) = select_ok(others.into_iter().map(|other| Box::pin(is_alive(other)))).await?;
            tokio::time::sleep(SWITCH_DELAY).await;
            Ok(first)
        };
        tokio::select! {
            biased;
            Ok(_) = select_ok(asked.into_iter().map(|asked| Box::pin(is_alive(asked)))) => std::future::pending().await,
            Ok(first) = another => first,
            else => std::future::pending().await,
        }
    }

    /// Returns the connections to all known mons.
    pub(crate) fn channels(&self) -> Vec<Channel> {
        self.state.lock().known.iter().map(|(_, channel)| channel.clone()).collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.state.lock().known.len()
    }

    /// Chooses the mon at this address for the next call. Returns false if the address is invalid or too many mons are
    /// known.
    fn switch_to(&self, hint: &str) -> bool {
        let mut state = self.state.lock();
        let found = state.known.iter().position(|(address, _)| address == hint);
        if found.is_none() && state.known.len() >= MAX_TARGETS {
            return false;
        }
        let Some(index) = found else {
            let Ok(channel) = pando_rpc::channel_with(&self.net, hint, Keepalive::MON) else { return false };
            state.known.push((hint.to_owned(), channel));
            state.current = state.known.len() - 1;
            return true;
        };
        state.current = index;
        true
    }

    /// Chooses the mon for the next attempt after an error. Returns true if that mon was named as the leader, so that
    /// the attempt may start at once.
    pub(crate) fn redirect(&self, from: &str, status: &Status) -> bool {
        let hint = status.metadata().get(LEADER_HINT).and_then(|value| value.to_str().ok());
        if let Some(hint) = hint.filter(|hint| *hint != from)
            && self.switch_to(hint)
        {
            return true;
        }
        self.switch_from(from);
        false
    }

    /// Repeats `call` until it succeeds, fails for good, or `limit` has passed.
    ///
    /// Errors: `OVERLOADED` and `NOT_OWNER` mean that the call had no effect, and that no attempt is under way. They
    /// are returned only if this is true for all attempts. `TIMEOUT` and `UNAVAILABLE` mean that the outcome is
    /// unknown. `INVALID_REQUEST` with EPROTO means that all addresses belong to something else than a mon.
    pub(crate) fn call<'a, T: Send + 'static, F>(
        &'a self,
        limit: Duration,
        call: impl FnMut(MonChannel) -> F + Send + 'a,
    ) -> impl Future<Output = Result<T, Error>> + Send + 'a
    where
        F: Future<Output = Result<Response<T>, Status>> + Send + 'a,
    {
        self.call_with_attempt_limit(limit, ATTEMPT_TIMEOUT, call)
    }

    /// Like `call`, for a command that the map may refuse now and accept later. If an earlier attempt had no answer, a
    /// refusal is returned as an unknown outcome, because the earlier attempt may still arrive and be accepted (R11).
    pub(crate) fn call_with_open_refusals<'a, T: Send + 'static, F>(
        &'a self,
        limit: Duration,
        call: impl FnMut(MonChannel) -> F + Send + 'a,
    ) -> impl Future<Output = Result<T, Error>> + Send + 'a
    where
        F: Future<Output = Result<Response<T>, Status>> + Send + 'a,
    {
        self.boxed_retry_loop(limit, ATTEMPT_TIMEOUT, false, hide_type(call)).map(restore_type)
    }

    /// Like `call`, but one attempt may take up to `attempt_limit`.
    pub(crate) fn call_with_attempt_limit<'a, T: Send + 'static, F>(
        &'a self,
        limit: Duration,
        attempt_limit: Duration,
        call: impl FnMut(MonChannel) -> F + Send + 'a,
    ) -> impl Future<Output = Result<T, Error>> + Send + 'a
    where
        F: Future<Output = Result<Response<T>, Status>> + Send + 'a,
    {
        self.boxed_retry_loop(limit, attempt_limit, true, hide_type(call)).map(restore_type)
    }

    /// Without the box, each crate that calls a mon would compile the loop again.
    fn boxed_retry_loop<'a>(
        &'a self,
        limit: Duration,
        attempt_limit: Duration,
        refusals_are_final: bool,
        call: StartAttempt<'a>,
    ) -> BoxFuture<'a, Result<AnyResponse, Error>> {
        Box::pin(self.retry_loop(limit, attempt_limit, refusals_are_final, call))
    }

    /// Waits until the address of one mon is known. The first attempt reports a failure.
    async fn look_up_any(&self) {
        let lookups: Vec<_> =
            self.state.lock().known.iter().map(|(address, _)| self.net.look_up(address.clone())).collect();
        let _ = tokio::time::timeout(LOOKUP_TIMEOUT, select_ok(lookups)).await;
    }

    async fn retry_loop(
        &self,
        limit: Duration,
        attempt_limit: Duration,
        refusals_are_final: bool,
        mut call: StartAttempt<'_>,
    ) -> Result<AnyResponse, Error> {
        self.first_lookup.get_or_init(|| self.look_up_any()).await;
        let deadline = Instant::now() + limit;
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        let mut hops = 0;
        let mut is_outcome_unknown = false;
        let mut foreign = BTreeSet::new();
        let mut last_answer = None;
        loop {
            let (address, channel) = self.current();
            let until = deadline.min(Instant::now() + attempt_limit);
            let status = match self.wait_for_answer(&address, until, call(channel.clone())).await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            let is_no_mon = status.code() == Code::Unimplemented && !is_mon(channel, deadline).await;
            let handshake = Error::of_handshake(&status);
            let has_failed_handshake = handshake.is_some();
            let error = match handshake {
                Some(error) => error,
                None if is_no_mon => not_a_mon_error(&address),
                None if status.code() == Code::Unimplemented => Error {
                    message: "a mon has an older version, which does not know this call: update all mons".to_owned(),
                    ..Error::from_tonic(&status)
                },
                None => Error::from_tonic(&status),
            };
            // A single mon may refuse wrongly, because it has an old map, or because its own credential has expired.
            let is_refused = has_failed_handshake || error.is_credential_refused();
            let needed = if is_refused { self.count().div_ceil(2) } else { self.count() };
            if is_refused || is_no_mon || error.reason == Reason::WrongCluster {
                // A single address may belong to another cluster now. Only if all do, this cluster does not exist any
                // more.
                foreign.insert(address.clone());
                if foreign.len() < needed && Instant::now() < deadline {
                    self.switch_from(&address);
                    continue;
                }
                return Err(if is_outcome_unknown { as_unknown_outcome(error) } else { error });
            }
            if !is_retryable(&error) {
                return Err(if is_outcome_unknown && !refusals_are_final { as_unknown_outcome(error) } else { error });
            }
            is_outcome_unknown |= has_unknown_outcome(&error);
            // The answer of a running mon says more than a failed connection to another one.
            if !status.details().is_empty() {
                last_answer = Some(error.clone()).filter(|error| error.reason == Reason::Unavailable);
            }
            // The first leader hints are followed at once. If mons name each other, an election is under way, and a
            // pause helps.
            if self.redirect(&address, &status) && hops < 2 {
                hops += 1;
                continue;
            }
            hops = 0;
            let pause = error.retry_after.unwrap_or(backoff.next_pause());
            if Instant::now() + pause >= deadline {
                let error = last_answer.unwrap_or(error);
                return Err(if is_outcome_unknown { as_unknown_outcome(error) } else { error });
            }
            tokio::time::sleep(pause).await;
        }
    }
}

fn hide_type<'a, T: Send + 'static, F>(mut call: impl FnMut(MonChannel) -> F + Send + 'a) -> StartAttempt<'a>
where
    F: Future<Output = Result<Response<T>, Status>> + Send + 'a,
{
    Box::new(move |channel| call(channel).map(|answer| Ok(Box::new(answer?.into_inner()) as AnyResponse)).boxed())
}

fn restore_type<T: 'static>(answer: Result<AnyResponse, Error>) -> Result<T, Error> {
    Ok(*answer?.downcast().expect("`hide_type` has boxed a response of this type"))
}

/// Returns whether the process at an address is a mon. Each mon knows this request, and each role may send it. A call
/// that the mon does not know may only be newer than the mon.
async fn is_mon(channel: MonChannel, deadline: Instant) -> bool {
    let mut service = ClusterServiceClient::new(channel);
    let end = deadline.min(Instant::now() + ATTEMPT_TIMEOUT);
    let asked = tokio::time::timeout_at(end, service.get_map(GetMapRequest::default()));
    !matches!(asked.await, Ok(Err(status)) if status.code() == Code::Unimplemented)
}

fn not_a_mon_error(address: &str) -> Error {
    let text = format!("{address} answers, but is not a mon: is it a rank or an OSD?");
    Error { errno: Errno::EPROTO, ..Error::new(Reason::InvalidRequest, text) }
}

/// Returns whether another attempt may help. In contrast to other servers, a stale epoch is final here, because the
/// mons have the newest map.
fn is_retryable(error: &Error) -> bool {
    has_unknown_outcome(error) || matches!(error.reason, Reason::NotOwner | Reason::Overloaded)
}

/// Returns whether the call may have taken effect, or may still do so: it had no answer, or the leader changed.
fn has_unknown_outcome(error: &Error) -> bool {
    matches!(error.reason, Reason::Unavailable | Reason::Timeout)
}

/// Converts a refusal to an unknown outcome, because an earlier attempt had no answer.
fn as_unknown_outcome(error: Error) -> Error {
    if has_unknown_outcome(&error) {
        return error;
    }
    let message =
        format!("an earlier try was not answered, and may or may not have been done; the last: {}", error.message);
    Error { retry_after: error.retry_after, ..Error::new(Reason::Timeout, message) }
}

#[cfg(test)]
mod tests;
