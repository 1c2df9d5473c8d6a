//! The kinds of notes, with their contents.

/// The version of the layout, of all contents, and of the features that a mount asks the kernel for. A program takes over
/// only notes of its own version. A further kind or word needs no new one if it may be missing: such a word reads as 0.
pub(crate) const FORMAT: u64 = 1;

/// The meaning of a note. Each comment lists the words, and then the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// A session: its client id. The id of its cluster, and its nonce.
    Session = 1,
    /// A handle that a rank may have: its number, its inode or 0, its subtree, and its flags until its close begins.
    Handle = 2,
    /// A subtree in which the session may have leases.
    Stream = 3,
    /// A change of an object whose outcome is unknown: its number, pool, inode, index and generation.
    Mutation = 4,
    /// A change that has succeeded and is not durable: an inode, and up to two directories whose entries it changes. Its name.
    Change = 5,
    /// Such a change of a lock: the inode, the owner, and 1 for flock(2).
    LockChange = 6,
    /// A loss that no call has reported: the inode, or 0 for the whole cache, and the errno.
    Unreported = 7,
    /// An open file whose locks were lost with a log: its inode.
    LostLocks = 8,
    /// A scratch file (R94): its inode.
    Scratch = 9,
    /// An open file without a name, some of whose writes the cluster lacks: its inode.
    ScratchWrites = 10,
    /// The mount: the words of `Fact` in pando-fuse.
    Mount = 32,
    /// An open file: the words of `FileWord` in pando-fuse.
    OpenFile = 33,
    /// An open directory: its handle, inode and parent, and whether it is cached and small.
    OpenDirectory = 34,
    /// An open file with pages: its inode, and the least and the largest size that the kernel may have.
    KernelSize = 35,
    /// An owner that may have locks: the inode, the owner, 1 for flock(2), and the handle.
    LockHolder = 36,
    /// A request that waits for a lock: its id, thread, inode and handle, and the six words of the lock.
    LockWait = 37,
    /// Any request that waits: its id, for a write its inode, and 1 for a lookup.
    Request = 38,
    /// A directory that the kernel has: its inode, parent and lookups. Its name.
    Directory = 39,
    /// A stand-in (R112): its node, and the inode.
    StandIn = 40,
    /// An inode of a snapshot that the kernel has: its number, parent and lookups, and three words of its path. The path.
    SnapshotNode = 41,
    /// The locks of a file in a snapshot: its inode. For each lock, the handle and six words.
    SnapshotLocks = 42,
    /// A crash has lost changes: the time of the last request before it. The ids of the sessions that it stops.
    Loss = 43,
    /// The process has ended in order. For each file whose pages are valid: inode, version, ctime and size.
    Parked = 44,
    /// An append of such a process that awaits pieces: the handle, the thread, and the two offsets of the rest. The pieces.
    Append = 45,
    /// Only from release 0.5, and ignored: a process group whose changes may not be durable.
    Job = 46,
    /// Only from release 0.5, and ignored: such a group from before a loss.
    UntoldJob = 47,
    /// The last attributes of an inode that is no file: its number, mode, owner, group, device, size and mtime.
    Attributes = 48,
    /// A page of a large listing: its directory. Its names, with `/` between them.
    ListedPage = 49,
    /// A file or directory that has lost changes in a crash: its inode.
    Damaged = 50,
}
