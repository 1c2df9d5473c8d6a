//! Errors of the actor of a subtree.

use std::time::Duration;

use pando_proto::{Error, Reason};

/// Delay before a client repeats a request that met an overload.
const RETRY_SOON: Duration = Duration::from_millis(10);
/// Delay before a client repeats a request that can succeed at once.
const RETRY_IMMEDIATELY: Duration = Duration::from_millis(1);

/// A limit of the rank is reached.
pub(in crate::subtree) fn overloaded(message: &str) -> Error {
    Error::new(Reason::Overloaded, message).retry_after(RETRY_SOON)
}

/// The request meets a change of the subtree, and can succeed when it is repeated at once.
pub(in crate::subtree) fn retry_now(message: &str) -> Error {
    Error::new(Reason::Unavailable, message).retry_after(RETRY_IMMEDIATELY)
}

/// The client used a route that is out of date (R16).
pub(in crate::subtree) fn stale_route() -> Error {
    Error::new(Reason::StaleRoute, "the route to this subtree has changed: resolve the path from the root again")
}
