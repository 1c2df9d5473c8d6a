//! The bookkeeping for records and data that are fetched before a call needs them (R64, R69, R92).

pub(super) mod limits;
pub(super) mod read_ahead;
pub(super) mod suffixes;
pub(super) mod walks;
