//! Command for the feature level.

/// See [`Command::RaiseFeatureLevel`](super::Command::RaiseFeatureLevel).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct RaiseFeatureLevel {
    /// The new level.
    #[prost(uint32, tag = "1")]
    pub level: u32,
}
