//! Reasons for which operations on a file's data wait.

/// Reason for which an inode is blocked. There is one reason at a time, because an inode has one `p/` record at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BlockReason {
    /// The inline body moves to objects (R24). Writes wait; reads use the body.
    Spill,
    /// Objects are truncated to the new size (R22). All operations on data wait.
    Truncate,
    /// All objects are being deleted. The file is empty or inline. Operations that grant or show objects wait, and so
    /// does another purge.
    Purge,
}
