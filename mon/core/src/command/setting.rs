//! Commands for settings.

/// See [`Command::ForgetLongerLease`](super::Command::ForgetLongerLease).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ForgetLongerLease {
    /// Value of [`PreviousLeaseLength::since`](crate::PreviousLeaseLength::since). If the map has another one, the
    /// command has no effect.
    #[prost(uint64, tag = "1")]
    pub since: u64,
}
