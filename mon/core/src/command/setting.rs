//! Commands for settings.

/// See [`Command::SetSetting`](super::Command::SetSetting).
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetSetting {
    /// Name of the setting, one of [`settings`](crate::settings).
    #[prost(string, tag = "1")]
    pub name: String,
    /// New value: a number, or the name of a value.
    #[prost(string, tag = "2")]
    pub value: String,
}

/// See [`Command::ForgetLongerLease`](super::Command::ForgetLongerLease).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ForgetLongerLease {
    /// Value of [`PreviousLeaseLength::since`](crate::PreviousLeaseLength::since). If the map has another one, the
    /// command has no effect.
    #[prost(uint64, tag = "1")]
    pub since: u64,
}
