//! gRPC services of a rank.

pub(crate) mod admin;
pub(crate) mod cache;
pub(crate) mod client_stream;
pub(crate) mod lease_stream;
pub(crate) mod metrics;
pub(crate) mod unary;
