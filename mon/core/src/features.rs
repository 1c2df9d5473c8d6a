//! Feature levels: the commands and fields that daemons may use, although some were updated later than others (R56).

use pando_proto::ClientId;

use crate::map::{ClusterMap, Session};

/// The highest feature level that this program supports.
pub const FEATURE_LEVEL: u32 = 5;
/// The level of the oldest programs that can work with this one. Only the mons know lower ones, because they replay old logs.
pub const OLDEST_LEVEL: u32 = 4;

/// A change of the map's commands, or of the protocols, that older daemons do not know.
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
    /// OSDs compare and repair their copies (R65).
    Scrub,
    /// Shares follow the capacities, moves run a few at a time, primaries spread again, and data pools can be added (R66).
    EvenFilling,
    /// The map has an access list (R72).
    Credentials,
    /// The map does not remember a transaction whose subtrees have all been merged (R18).
    MergedParticipants,
    /// Copies that share a host move to other hosts (R80).
    HostSpread,
    /// An administrator can choose any OSD for a placement group that has lost its members, whatever it holds (R26).
    AnyOverride,
    /// Ranks choose shards by the free space of disks, and the metadata pool can grow (R82).
    RecordSpread,
    /// Each user has limits for sessions, locks and open files, and sessions know when their credentials are due (R88).
    UserLimits,
    /// Ranks count the usage of directories, and keep quotas (R96, R97).
    Quotas,
    /// Ranks keep deletions in a trash, and sweep it (R99, R100).
    Trash,
    /// Ranks and the caches of clients check POSIX ACLs (R101).
    Acls,
    /// Ranks and OSDs keep earlier contents for snapshots, and clients read shared objects (R102 to R109).
    Snapshots,
    /// Ranks repair the damage that a check has found.
    Repairs,
    /// An administrator can lock snapshots and schedules.
    SnapshotLocks,
    /// The map knows which schedules make no snapshots.
    ScheduleReports,
    /// Quotas also limit snapshots and files without a name, and one team cannot use up the subtrees.
    TeamLimits,
    /// The map knows the directory that a session has mounted.
    MountedPaths,
    /// Ranks index snapshots, and derive the entries of clones from these indexes (R126, R127).
    Indexes,
    /// Ranks list clones, remove those that have ended, and watch snapshots for changes (R128, R129).
    Workspaces,
    /// An OSD can hold only metadata, or only data (R143).
    Holds,
    /// OSDs compress what they store, and read the compressed tables of a bucket (R144).
    Compression,
    /// Files in clones keep the inode numbers of their sources, and no two new inodes have the same lower bits (R151).
    InheritedNumbers,
    /// The map knows the clock of the mons (R156).
    NotedTimes,
    /// The snapshots of a mirror have its interval (R146).
    MirrorIntervals,
    /// No quota refuses the snapshots of a mirror's promotion (R120).
    SparePromotions,
    /// Ranks list whole trees, keep what jobs have shown, and let jobs hold snapshots (R157 to R159).
    LocalJobs,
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
    /// One put creates a copy with all its attributes (R155).
    WholeCopies,
    /// An open file can have leases of its own, apart from those on its directory (R28).
    FileLeases,
    /// One call renews all lease streams of a session at a rank (R31).
    JointRenewals,
    /// Any rank answers the reads that follow a route into a snapshot (R107).
    SnapshotRoutes,
    /// One command splits several directories off, and gives them to other ranks (R11).
    Deals,
    /// A host reserves numbers for the ranks of one process, and has one credential for them (R13, R73).
    HostRanks,
    /// A copy can store a page or a body as lost (R183).
    LostPages,
    /// The number of copies can change (R184).
    Replicas,
    /// A mon may open a session, and change directories for an administrator (R186).
    DirectoryTasks,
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
            | Self::Scrub
            | Self::EvenFilling
            | Self::Credentials
            | Self::MergedParticipants => 1,
            Self::HostSpread
            | Self::AnyOverride
            | Self::RecordSpread
            | Self::UserLimits
            | Self::Quotas
            | Self::Trash
            | Self::Acls
            | Self::Snapshots => 2,
            Self::Repairs
            | Self::SnapshotLocks
            | Self::ScheduleReports
            | Self::TeamLimits
            | Self::MountedPaths
            | Self::Indexes
            | Self::Workspaces
            | Self::Holds
            | Self::Compression => 3,
            Self::InheritedNumbers
            | Self::NotedTimes
            | Self::MirrorIntervals
            | Self::SparePromotions
            | Self::LocalJobs
            | Self::Expiry => 4,
            Self::DeclinedRecalls
            | Self::CloneLinks
            | Self::Evictions
            | Self::LifecycleForms
            | Self::WholeCopies
            | Self::FileLeases
            | Self::JointRenewals
            | Self::SnapshotRoutes
            | Self::Deals
            | Self::HostRanks
            | Self::LostPages
            | Self::Replicas
            | Self::DirectoryTasks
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

    /// Returns the sessions of clients that would misread today's records. A mount keeps the level of its session through a
    /// hand-over, so the level before the oldest one passes.
    pub fn outdated_sessions(&self) -> impl Iterator<Item = ClientId> {
        let outdated = self.sessions.iter().filter(|(_, it)| !it.is_of_rank() && it.feature_level < OLDEST_LEVEL - 1);
        outdated.map(|(id, _)| *id)
    }

    /// True until the mons have shut out all programs that are too old. No rank may serve before that.
    pub fn awaits_update(&self) -> bool {
        self.feature_level < OLDEST_LEVEL
            || self.feature_level == OLDEST_LEVEL && self.outdated_sessions().next().is_some()
    }
}
