//! Feature levels: the commands and fields that daemons may use, although some were updated later than others (R56).

use crate::map::{ClusterMap, Session};

/// The highest feature level that this program supports.
pub const FEATURE_LEVEL: u32 = 5;

/// A change of the protocols that older daemons do not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// OSDs refuse the late object writes of a fenced session.
    SessionFence,
    /// The map has a [`History`](crate::History) (R57).
    History,
    /// Mons can be added and removed.
    MonChanges,
    /// The map knows the feature level of each client.
    ClientLevels,
    /// The map forgets old merges, also while an older session lives (R10).
    BoundedLineage,
    /// Requests for objects carry tokens, which expire (R55).
    TokenExpiry,
    /// Ranks know the field `is_privileged` of callers (R62).
    PrivilegedCallers,
    /// OSDs compare and repair their copies (R65).
    Scrub,
    /// Shares follow the capacities, moves run a few at a time, primaries spread again, and data pools can be added (R66).
    EvenFilling,
    /// The map has an access list (R72).
    Credentials,
    /// The map does not remember a transaction whose subtrees have all been merged (R18).
    MergedParticipants,
    /// Placement groups have a journal, and syncs and scrubs store their progress (R78, R79).
    Journal,
    /// Copies that share a host move to other hosts (R80).
    HostSpread,
    /// The map has the paths of the data directories of the OSDs (R81).
    Locations,
    /// An administrator can choose any OSD for a placement group that has lost its members, whatever it holds (R26).
    AnyOverride,
    /// Ranks choose shards by the free space of disks, and the metadata pool can grow (R82).
    RecordSpread,
    /// Each user has limits for sessions, locks and open files, and sessions know when their credentials are due (R88).
    UserLimits,
    /// Ranks know which files run as programs (R89).
    RunningPrograms,
    /// Ranks recall no lease for a guess (R92).
    Guesses,
    /// Ranks accept logs whose entries carry later changes (R93), or have overtaken each other (R41).
    CompactLogs,
    /// OSDs take small reads and writes in a stream.
    ObjectStreams,
    /// Ranks count the usage of directories, and keep quotas (R96, R97).
    Quotas,
    /// Ranks create files without a name, and link them later (R98).
    UnnamedFiles,
    /// Ranks keep deletions in a trash, and sweep it (R99, R100).
    Trash,
    /// Ranks and the caches of clients check POSIX ACLs (R101).
    Acls,
    /// Ranks and OSDs keep earlier contents for snapshots, and clients read shared objects (R102 to R109).
    Snapshots,
    /// Ranks repair the damage that a check has found.
    Repairs,
    /// Entries of a trash name the program that has removed them.
    Removers,
    /// An administrator can lock snapshots and schedules.
    SnapshotLocks,
    /// The map knows which schedules make no snapshots.
    ScheduleReports,
    /// Quotas also limit snapshots and files without a name, and one team cannot use up the subtrees.
    TeamLimits,
    /// Ranks keep the paths of subtrees in the map whole (R124), and say which inodes of a clone are shared.
    WholePaths,
    /// The map knows the directory that a session has mounted.
    MountedPaths,
    /// Ranks index snapshots, and derive the entries of clones from these indexes (R126, R127).
    Indexes,
    /// Ranks list clones, remove those that have ended, and watch snapshots for changes (R128, R129).
    Workspaces,
    /// Ranks change the content id of a file before any of its bytes (R110, R136).
    ContentIds,
    /// An OSD can hold only metadata, or only data (R143).
    Holds,
    /// OSDs compress what they store, and read the compressed tables of a bucket (R144).
    Compression,
    /// Ranks list the changes between two snapshots, chosen names, and the details of entries (R145).
    ChangeLists,
    /// Ranks put new files, keep digests, check conditions, and can refuse all symlinks (R148).
    Puts,
    /// Files in clones keep the inode numbers of their sources, and no two new inodes have the same lower bits (R151).
    InheritedNumbers,
    /// A clone has all entries of its maker, and gives a new group no access (R106).
    OwnEntries,
    /// Ranks summarize trees from their indexes, and name the snapshots that inodes share (R152, R153).
    TreeSummaries,
    /// The map knows the clock of the mons (R156).
    NotedTimes,
    /// The snapshots of a mirror have its interval (R146).
    MirrorIntervals,
    /// No quota refuses the snapshots of a mirror's promotion (R120).
    SparePromotions,
    /// Ranks list whole trees, keep what jobs have shown, and let jobs hold snapshots (R157 to R159).
    LocalJobs,
    /// In a log, the creation of a file carries its content and later changes (R93).
    AmendedCreations,
    /// A put makes the parents of its name, and can move a file. A removal takes empty parents along (R149, R150).
    WholePuts,
    /// The files of a directory can expire (R164).
    Expiry,
    /// A client whose written data wait for space may decline each recall of an exclusive lease (R61).
    DeclinedRecalls,
    /// Ranks join hard links in the drafts of clones, and guard those of a promoted base (R170, R171).
    CloneLinks,
    /// The bases of branches give way when snapshots or a quota run short (R179).
    Evictions,
    /// The ages of an expiry rule have the form in which S3 has got them.
    LifecycleForms,
    /// Only the trashes that ask for it expire early, and an emptied trash stays empty after a merge (R99, R100).
    LastingTrashes,
}

impl Feature {
    /// The first feature level that has the feature. The features of a released level never change.
    pub fn level(self) -> u32 {
        match self {
            Self::SessionFence
            | Self::History
            | Self::MonChanges
            | Self::ClientLevels
            | Self::BoundedLineage
            | Self::TokenExpiry
            | Self::PrivilegedCallers
            | Self::Scrub
            | Self::EvenFilling
            | Self::Credentials
            | Self::MergedParticipants => 1,
            Self::Journal
            | Self::HostSpread
            | Self::Locations
            | Self::AnyOverride
            | Self::RecordSpread
            | Self::UserLimits
            | Self::RunningPrograms
            | Self::Guesses
            | Self::CompactLogs
            | Self::ObjectStreams
            | Self::Quotas
            | Self::UnnamedFiles
            | Self::Trash
            | Self::Acls
            | Self::Snapshots => 2,
            Self::Repairs
            | Self::Removers
            | Self::SnapshotLocks
            | Self::ScheduleReports
            | Self::TeamLimits
            | Self::WholePaths
            | Self::MountedPaths
            | Self::Indexes
            | Self::Workspaces
            | Self::ContentIds
            | Self::Holds
            | Self::Compression
            | Self::ChangeLists
            | Self::Puts => 3,
            Self::InheritedNumbers
            | Self::OwnEntries
            | Self::TreeSummaries
            | Self::NotedTimes
            | Self::MirrorIntervals
            | Self::SparePromotions
            | Self::LocalJobs
            | Self::AmendedCreations
            | Self::WholePuts
            | Self::Expiry => 4,
            Self::DeclinedRecalls
            | Self::CloneLinks
            | Self::Evictions
            | Self::LifecycleForms
            | Self::LastingTrashes => 5,
        }
    }
}

impl Session {
    /// True if the program of the client is known to have the feature.
    pub fn supports(&self, feature: Feature) -> bool {
        self.feature_level >= feature.level()
    }
}

impl ClusterMap {
    /// True if all daemons know the feature, so that it may be used.
    pub fn supports(&self, feature: Feature) -> bool {
        self.feature_level >= feature.level()
    }
}
