//! Commands for the access list.

/// See [`Command::RequireCredentials`](super::Command::RequireCredentials).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct RequireCredentials {}
