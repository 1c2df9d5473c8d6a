//! Variants and traits of the exported types. The compiler makes the checks of this file.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::path::PathBuf;
use std::time::SystemTime;

use pando_client::{
    AttributeChanges, Cache, CacheContents, CacheOptions, CachedFile, Client, ClientBuilder, CloneEnd, CloneInfo,
    CloneLifetime, CloneOptions, Condition, Coverage, Covered, Difference, DifferenceKind, Digest, Dir, DirEntry,
    DirectoryLimit, Epoch, Errno, Error, File, FileKind, FilePart, FileSource, FsStats, InlineLimit, InlineLimitSource,
    Ino, Inode, KeptSnapshot, Loan, Location, LockKind, Metadata, OpenOptions, PlannedEntry, PutOptions, QuotaChange,
    QuotaUsage, Rank, ReadDir, ReadDirOptions, Reason, ReconnectingCache, ReconnectingClient, RenameMode,
    ReplaceOptions, RestoreChoice, RestoreOptions, RestorePlan, Restored, SetTime, Snapshot, SnapshotCache,
    SnapshotFile, SnapshotList, SnapshotPath, SnapshotSchedule, SnapshotUsage, SnapshotVersion, SnapshotVersions,
    StagedFile, SubtreeId, Trash, TrashEntry, Usage, WalkEntry, XattrMode,
};
use pando_local_cluster::process::Launch;
use pando_local_cluster::{Access, EngineKind, HttpOptions, LocalCluster, Options, Store};
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite};

/// Compiles if the pattern covers all variants of the type.
macro_rules! assert_exhaustive {
    ($type:ty: $pattern:pat) => {
        const _: fn($type) = |value| match value {
            $pattern => {}
        };
    };
}

/// Compiles if the types have the traits.
macro_rules! assert_traits {
    ([$($type:ty),+]: $($traits:tt)+) => {
        const _: fn() = || {
            fn check<T: $($traits)+>() {}
            $(check::<$type>();)+
        };
    };
}

assert_exhaustive!(FileKind: FileKind::File | FileKind::Directory | FileKind::Symlink | FileKind::Fifo
    | FileKind::Socket | FileKind::CharDevice | FileKind::BlockDevice);
assert_exhaustive!(SetTime: SetTime::Keep | SetTime::Now | SetTime::At(SystemTime { .. }));
assert_exhaustive!(DirectoryLimit: DirectoryLimit::Bytes(0u64..) | DirectoryLimit::Auto | DirectoryLimit::Inherit);
assert_exhaustive!(InlineLimitSource: InlineLimitSource::Cluster
    | InlineLimitSource::Directory { ino: 0u64.., path: None | Some(PathBuf { .. }) });
assert_exhaustive!(RenameMode: RenameMode::Replace | RenameMode::NoReplace | RenameMode::Exchange);
assert_exhaustive!(XattrMode: XattrMode::Set | XattrMode::Create | XattrMode::Replace);
assert_exhaustive!(LockKind: LockKind::Unspecified | LockKind::Read | LockKind::Write);
assert_exhaustive!(EngineKind: EngineKind::Fjall | EngineKind::File | EngineKind::Memory);
assert_exhaustive!(Store: Store::Osds | Store::Database(String { .. }) | Store::Bucket(String { .. }));
assert_exhaustive!(Reason: Reason::Posix | Reason::InvalidRequest | Reason::UnknownId | Reason::TooLarge
    | Reason::TooLargeForInline | Reason::WrongCluster | Reason::InUse | Reason::NewerFormat | Reason::NotOwner
    | Reason::StaleEpoch | Reason::StaleGeneration | Reason::StaleSession | Reason::Unavailable | Reason::StaleRoute
    | Reason::ReclaimFirst | Reason::Overloaded | Reason::Timeout | Reason::Corrupt | Reason::NoSpace
    | Reason::Storage | Reason::Internal);
assert_exhaustive!((Epoch, Ino, SubtreeId): (Epoch(0u64..), Ino(0u64..), SubtreeId(0u64..)));
assert_exhaustive!((Rank, Errno): (Rank(0u32..), Errno(i32::MIN..)));

assert_traits!([Client, Cache, Dir, Inode<'_>, OpenOptions, Options, Covered<Metadata>]: Clone + Debug + Send + Sync);
assert_traits!([Metadata, DirEntry, Location, InlineLimit, InlineLimitSource]: Clone + Debug + Eq + Send + Sync);
assert_traits!([AttributeChanges, CacheOptions, SetTime, RenameMode, XattrMode, EngineKind]: Copy + Debug + Default + Eq);
assert_traits!([FileKind, Reason, Errno, Epoch, Ino, Rank, SubtreeId]: Copy + Debug + Eq + Hash);
assert_traits!([FsStats, DirectoryLimit]: Copy + Debug + Eq);
assert_traits!([ReadDirOptions, Coverage]: Copy + Debug);
assert_traits!([ReadDirOptions, OpenOptions, Options]: Default);
assert_traits!([ClientBuilder, CachedFile, LocalCluster]: Send + Sync);
assert_traits!([ReadDir]: tonic::codegen::tokio_stream::Stream<Item = Result<DirEntry, Error>> + Send + Unpin);
assert_traits!([File]: AsyncRead + AsyncWrite + AsyncSeek + Debug + Send + Sync + Unpin);
assert_traits!([Error]: std::error::Error + Clone + Eq + Display + Send + Sync + Into<std::io::Error>);
assert_traits!([Access]: Clone + Debug + Default + Send + Sync);
assert_traits!([HttpOptions]: Clone + Debug + Eq + Send + Sync);
assert_traits!([CacheContents]: Copy + Debug + Eq + Send + Sync);
assert_traits!([Loan, Usage, QuotaChange, DifferenceKind, SnapshotSchedule, Restored]: Copy + Debug + Eq + Send + Sync);
assert_traits!([Usage, QuotaChange, ReplaceOptions, RestoreOptions, Restored]: Default + Clone);
assert_traits!([QuotaUsage, Difference, Snapshot, SnapshotList, Trash, TrashEntry, RestoreOptions]: Clone + Debug + Eq + Send + Sync);
assert_traits!([FilePart, WalkEntry, SnapshotPath, ReconnectingClient, ReconnectingCache, Launch]: Clone + Debug + Send + Sync);
assert_traits!([ReplaceOptions]: Copy + Debug);
assert_traits!([DifferenceKind]: Ord);
assert_traits!([StagedFile]: Debug + Send);
assert_traits!([CloneEnd, CloneLifetime, CloneOptions, Condition, Digest, RestoreChoice]: Copy + Debug + Eq + Send + Sync);
assert_traits!([CloneInfo, KeptSnapshot, PlannedEntry, SnapshotUsage, SnapshotVersion, SnapshotVersions]: Clone + Debug + Eq + Send + Sync);
assert_traits!([CloneOptions, PutOptions, SnapshotUsage, SnapshotVersions]: Default);
assert_traits!([FileSource, PutOptions]: Clone + Debug + Send + Sync);
assert_traits!([SnapshotCache, SnapshotFile, RestorePlan<'static>]: Debug + Send + Sync);
