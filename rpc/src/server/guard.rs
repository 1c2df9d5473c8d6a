//! [`Guard`]: the check of each call at a secured listener, and the end of connections that lose their admission (R72).

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use pando_proto::Error;
use pando_proto::access::{AccessList, Identity, Principal, Refusal, Role};
use pando_proto::methods::{HEALTH_CHECK, rule_of};
use parking_lot::Mutex;
use smart_default::SmartDefault;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::Service as _;

use super::metered::Budgets;
use super::peer::Peer;
use crate::audit::{LOGGED_REFUSALS_PER_MINUTE, TARGET as AUDIT};
use crate::bulk::{BulkMessage, BulkStream, DATA_CONNECTION_HEADER, success};
use crate::net::Proof;
use crate::rate_limited_log::RateLimitedLog;

/// Longest wait for a list that has the user of a call. The user may have been added a moment ago.
const NEW_USER_WAIT: Duration = Duration::from_secs(2);
/// Time for which a refused peer may stay connected, so that its calls can show the cause.
const REFUSED_CONNECTION_TIME: Duration = Duration::from_secs(3);
const LOGGED_CALLS_PER_MINUTE: u32 = 600;

/// See the [module](self).
#[derive(SmartDefault)]
pub(super) struct Guard {
    list: watch::Sender<Arc<AccessList>>,
    #[default(Mutex::new(RateLimitedLog::per_minute(LOGGED_REFUSALS_PER_MINUTE)))]
    pub refusals: Mutex<RateLimitedLog>,
    #[default(Mutex::new(RateLimitedLog::per_minute(LOGGED_CALLS_PER_MINUTE)))]
    calls: Mutex<RateLimitedLog>,
}

impl Guard {
    /// Uses another list. The connections wake up only if it differs.
    pub fn set_list(&self, list: &Arc<AccessList>) {
        self.list.send_if_modified(|known| std::mem::replace(known, Arc::clone(list)) != *list);
    }

    /// Waits until a connection has to end: its peer is not admitted, is not admitted any more, or its certificate has
    /// expired. The proof must be complete at the first poll.
    pub fn wait_for_expulsion(self: Arc<Self>, proof: Proof) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let identity = proof.get().and_then(Option::as_ref);
            if timeout(REFUSED_CONNECTION_TIME, self.wait_until_admission_is(true, identity)).await.is_err() {
                return;
            }
            let now = UNIX_EPOCH.elapsed().unwrap_or_default();
            // A certificate is valid during its last second.
            let end = identity.map_or(Duration::MAX, |identity| Duration::from_secs(identity.expires + 1));
            let _ = timeout(end.saturating_sub(now), self.wait_until_admission_is(false, identity)).await;
        })
    }

    async fn wait_until_admission_is(&self, is_admitted: bool, identity: Option<&Identity>) {
        // The sender lives as long as `self`, so there is no error.
        let _ = self.list.subscribe().wait_for(|list| list.admit(identity).is_ok() == is_admitted).await;
    }

    /// Decides about a call by the newest list.
    async fn check(&self, peer: &Peer, path: &str) -> Result<Principal, Status> {
        let identity = peer.identity();
        if matches!(self.list.borrow().admit(identity), Err(Refusal::Unknown(_))) {
            let _ = timeout(NEW_USER_WAIT, self.wait_until_admission_is(true, identity)).await;
        }
        let list = Arc::clone(&self.list.borrow());
        self.decide(&list, identity, peer.address(), path)
    }

    /// Decides about a call by a list, and logs the decision if it matters to an administrator.
    pub fn decide(
        &self,
        list: &AccessList,
        identity: Option<&Identity>,
        address: Option<IpAddr>,
        path: &str,
    ) -> Result<Principal, Status> {
        let name = identity.map_or("nobody", |identity| &identity.name);
        let serial = identity.map(|identity| identity.serial.as_str());
        let address = address.map(tracing::field::display);
        let refuse = |error: Error| {
            if let Some(times) = self.refusals.lock().count() {
                // The peer chooses the path, so only a known one is logged.
                let method = rule_of(path).map(|_| path);
                tracing::warn!(target: AUDIT, name, serial, address, method, times, "refused: {}", error.message);
            }
            error.to_tonic()
        };
        let principal = list.admit(identity).map_err(|refusal| refuse(refusal.into()))?;
        // Callers recognize an older daemon by this status.
        let rule = rule_of(path).ok_or_else(|| Status::unimplemented(""))?;
        rule.roles.contains(&principal.role).ok_or_else(|| refuse(wrong_role(&principal, rule.roles, path)))?;
        if rule.is_logged
            && principal.role == Role::Admin
            && let Some(times) = self.calls.lock().count()
        {
            tracing::info!(target: AUDIT, name, serial, address, method = path, times, "an administrator calls");
        }
        Ok(principal)
    }
}

fn wrong_role(principal: &Principal, allowed: &[Role], path: &str) -> Error {
    let Principal { name, role } = principal;
    let method = path.rsplit('/').next().unwrap_or(path);
    // People act in these roles, so the message names them if they suffice.
    let has_people = allowed.iter().any(|role| !role.is_daemon());
    let named = allowed.iter().filter(|role| role.is_daemon() != has_people).map(Role::to_string);
    let named = named.collect::<Vec<_>>().join(" or ");
    Error::not_permitted(format!(
        "{name} has the role {role}, which may not call {method}: use a credential with the role {named}"
    ))
}

/// The routes of a server behind its guard.
#[derive(Clone)]
pub(super) struct Guarded {
    pub guard: Arc<Guard>,
    pub budgets: Arc<Budgets>,
    pub routes: Routes,
}

type Request = http::Request<Body>;
type Response = http::Response<Body>;

impl Guarded {
    /// Runs a call of a peer, if that may make it.
    pub async fn call(mut self, peer: Peer, mut request: Request) -> Result<Response, Status> {
        if peer.proof.is_some() && request.uri().path() != HEALTH_CHECK {
            let uri = request.uri().clone();
            let principal = self.guard.check(&peer, uri.path()).await?;
            request.extensions_mut().insert(principal);
        }
        if request.headers().contains_key(DATA_CONNECTION_HEADER) {
            peer.data_signal().notify_one();
        }
        let metered = self.budgets.meter(&mut request, &peer);
        request.extensions_mut().insert(peer);
        // Routes are always ready.
        let Ok(mut response) = self.routes.call(request).await;
        if let Some(mut message) = response.extensions_mut().remove::<BulkMessage>() {
            if let Some((call, data)) = metered.zip(message.0.last_mut()) {
                *data = call.count_answer(std::mem::take(data))?;
            }
            return Ok(response.map(|_| message.into_body(Some(success()))));
        }
        if let Some(messages) = response.extensions_mut().remove::<BulkStream>() {
            return Ok(response.map(|_| messages.into_body()));
        }
        Ok(match metered {
            Some(call) => call.answer(response),
            None => response,
        })
    }
}
