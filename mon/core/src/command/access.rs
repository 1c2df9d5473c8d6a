//! Commands for the access list.

use pando_proto::mon::TokenKey;

/// See [`Command::RequireCredentials`](super::Command::RequireCredentials).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RequireCredentials {
    /// The key for object tokens, if the map has none. The command sets its epoch.
    #[prost(message, optional, tag = "1")]
    pub token_key: Option<TokenKey>,
}

/// See [`Command::Revoke`](super::Command::Revoke). Either `name` or `serial` is set.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Revoke {
    /// The name whose credentials are revoked.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The serial number of the revoked certificate.
    #[prost(string, tag = "2")]
    pub serial: String,
    /// The new key for object tokens, if the holder may know the present one (R76).
    #[prost(message, optional, tag = "3")]
    pub token_key: Option<TokenKey>,
}
