//! Commands of the map, their results, and the encoding of both. The Raft log contains commands; mons send each other
//! results.
//!
//! An encoded command is a format byte and a protobuf message. All mons must apply a command in the same way. So a new
//! command, field or effect belongs to a [`Feature`], and is used only when the map supports that (R56).
//!
//! The files are the same as in `apply/`.

mod access;
mod client;
mod create;
mod error;
mod features;
mod inos;
mod mon;
mod osd;
mod pg;
mod rank;
mod result;
mod setting;
mod subtree;
mod transaction;

use pando_proto::mon::change_snapshots_request::Change as SnapshotChange;

use crate::features::{FEATURE_LEVEL, Feature};
use crate::settings::{SCRUB_BYTES_PER_SECOND, SCRUB_INTERVAL_MILLIS};

pub use access::{RequireCredentials, Revoke};
pub use client::{BeginTokenPeriod, EndSession, EndSessions, RegisterClient};
pub use create::{CreateCluster, PoolSpec};
pub use error::CommandError;
pub use features::RaiseFeatureLevel;
pub use inos::AllocateInos;
pub use mon::{BeginEra, MonDirectory, NoteTime, SetMon};
pub use osd::{DaemonState, RegisterOsd, RemoveDaemon};
pub use pg::{AddDataPool, GrowMetadataPool, ReplaceMember, StartScrub};
pub use rank::{Assignment, RankDown, RegisterRank, ReserveRanks};
pub use result::{CommandResult, CommandValue};
pub use setting::ForgetLongerLease;
pub use subtree::{SplitSubtree, StartMove};
pub use transaction::{DecideTransaction, Reparent};

// These commands are the requests of their calls. The Raft log stores them, so a new field needs a `Feature` too.
pub use pando_proto::mon::{
    CancelMoveRequest as CancelMove, CommitMoveRequest as CommitMove, ConfirmMemberRequest as ConfirmMember,
    ConfirmMemberRequest as OverridePg, DrainOsdRequest as DrainOsd, DrainRankRequest as DrainRank,
    FenceSessionRequest as FenceSession, FinishTransactionsRequest as FinishTransactions, InheritedLimit,
    MergeSubtreeRequest as MergeSubtree, PinSubtreeRequest as PinSubtree, RaiseRoutesRequest as RaiseRoutes,
    RenewSubtreeRequest as RenewSubtree, SetInheritedLimitsRequest as SetInheritedLimits, SetOsdsRequest as SetOsds,
    SetReplicasRequest as SetReplicas, SetSettingRequest as SetSetting, SpreadSubtreeRequest as SpreadSubtree,
    TransactionId as TransactionName, TransactionParticipant as Participant,
};

/// First byte of an encoded command or result.
const FORMAT: u8 = 1;
/// Maximum length of an encoded command or result.
const MAX_BYTES: usize = 64 << 10;

/// A change of the map.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Command {
    /// Creates the cluster.
    #[prost(message, tag = "1")]
    CreateCluster(CreateCluster),
    /// Registers an OSD process that has started.
    #[prost(message, tag = "2")]
    RegisterOsd(RegisterOsd),
    /// Registers an MDS process that has started.
    #[prost(message, tag = "3")]
    RegisterRank(RegisterRank),
    /// Begins a session (R9).
    #[prost(message, tag = "4")]
    RegisterClient(RegisterClient),
    /// Ends a session.
    #[prost(message, tag = "5")]
    EndSession(EndSession),
    /// Marks an OSD as down, because its lease has ended.
    #[prost(message, tag = "6")]
    OsdDown(DaemonState),
    /// Marks an OSD as up, because its process has sent a heartbeat again.
    #[prost(message, tag = "7")]
    OsdUp(DaemonState),
    /// Gives the places of an OSD to others, because it was down for too long.
    #[prost(message, tag = "8")]
    OsdOut(DaemonState),
    /// Marks a rank as down, because its lease has ended, and gives its subtrees to other ranks.
    #[prost(message, tag = "9")]
    RankDown(RankDown),
    /// Marks a rank as up, because its process has sent a heartbeat again.
    #[prost(message, tag = "10")]
    RankUp(DaemonState),
    /// Makes a joining OSD a member of a placement group (R26).
    #[prost(message, tag = "11")]
    ConfirmMember(ConfirmMember),
    /// Allocates a range of inode numbers (R20).
    #[prost(message, tag = "12")]
    AllocateInos(AllocateInos),
    /// Changes a setting.
    #[prost(message, tag = "13")]
    SetSetting(SetSetting),
    /// Changes the address of a mon.
    #[prost(message, tag = "14")]
    SetMon(SetMon),
    /// Removes an OSD from the map.
    #[prost(message, tag = "15")]
    RemoveOsd(RemoveDaemon),
    /// Removes a rank from the map.
    #[prost(message, tag = "16")]
    RemoveRank(RemoveDaemon),
    /// Removes a member from a placement group and makes it join again (R26).
    #[prost(message, tag = "17")]
    DemoteMember(ConfirmMember),
    /// Makes a directory the root of a new subtree (R11).
    #[prost(message, tag = "18")]
    SplitSubtree(SplitSubtree),
    /// Merges a subtree into its parent (R11).
    #[prost(message, tag = "19")]
    MergeSubtree(MergeSubtree),
    /// Begins a move (R12).
    #[prost(message, tag = "20")]
    StartMove(StartMove),
    /// Makes the destination of a move the owner (R12).
    #[prost(message, tag = "21")]
    CommitMove(CommitMove),
    /// Cancels a move (R12).
    #[prost(message, tag = "22")]
    CancelMove(CancelMove),
    /// Raises the route versions of subtrees (R16).
    #[prost(message, tag = "23")]
    RaiseRoutes(RaiseRoutes),
    /// Pins a subtree to a rank, or removes the pin.
    #[prost(message, tag = "24")]
    PinSubtree(PinSubtree),
    /// Spreads the child directories of a subtree's root over all ranks, or stops doing so.
    #[prost(message, tag = "25")]
    SpreadSubtree(SpreadSubtree),
    /// Begins or ends the draining of a rank.
    #[prost(message, tag = "26")]
    DrainRank(DrainRank),
    /// Decides a transaction between subtrees (R18). The result contains the first decision, which stands.
    #[prost(message, tag = "27")]
    DecideTransaction(DecideTransaction),
    /// Reports that a participant has applied the decisions of transactions (R18).
    #[prost(message, tag = "28")]
    FinishTransactions(FinishTransactions),
    /// Declares the copy of a placement group on the OSD `osd_id` to be the valid one (R26).
    #[prost(message, tag = "29")]
    OverridePg(OverridePg),
    /// Forgets the longer leases from before `lease_millis` was lowered, because all of them have ended (R13).
    #[prost(message, tag = "30")]
    ForgetLongerLease(ForgetLongerLease),
    /// Ends an epoch of a subtree; the owner stays. Late proposals of this epoch have no effect any more (R11), and
    /// sessions reclaim their handles at the next actor (R19). A move that is under way ends.
    #[prost(message, tag = "31")]
    RenewSubtree(RenewSubtree),
    /// Binds a new data directory to a mon that has none. Part of the Raft change that adds the directory to the group
    /// (R45).
    #[prost(message, tag = "32")]
    AdmitMon(MonDirectory),
    /// Declares the data directory of a mon lost. Part of the Raft change that removes the directory from the group
    /// (R45).
    #[prost(message, tag = "33")]
    ReplaceMon(MonDirectory),
    /// Begins or ends the draining of an OSD.
    #[prost(message, tag = "34")]
    DrainOsd(DrainOsd),
    /// Ends several sessions. Those that have ended before are ignored.
    #[prost(message, tag = "35")]
    EndSessions(EndSessions),
    /// Lets an OSD join a placement group, and a member leave when that OSD is a member (R26).
    #[prost(message, tag = "36")]
    ReplaceMember(ReplaceMember),
    /// Stores the inline limits that the roots of child subtrees inherit.
    #[prost(message, tag = "37")]
    SetInheritedLimits(SetInheritedLimits),
    /// Replaces the external stores, if the new version follows the one in the map.
    #[prost(message, tag = "38")]
    SetStores(pando_proto::mon::Stores),
    /// Makes a placement group a shared one, because its primary has copied all content to the bucket (R53).
    #[prost(message, tag = "39")]
    ConfirmUpload(ConfirmMember),
    /// Raises the feature level, because all daemons support the new one (R56).
    #[prost(message, tag = "40")]
    RaiseFeatureLevel(RaiseFeatureLevel),
    /// Begins the era of a new leader of the mons (R57).
    #[prost(message, tag = "41")]
    BeginEra(BeginEra),
    /// Makes the OSDs refuse the object writes that a session has begun until now.
    #[prost(message, tag = "42")]
    FenceSession(FenceSession),
    /// Adds a mon that has no data directory yet.
    #[prost(message, tag = "43")]
    AddMon(SetMon),
    /// Removes a mon. If the mon has a data directory, the command is part of the Raft change that removes the
    /// directory from the group (R45).
    #[prost(message, tag = "44")]
    RemoveMon(MonDirectory),
    /// Begins a new period, so that the object tokens of the last but one expire (R55).
    #[prost(message, tag = "45")]
    BeginTokenPeriod(BeginTokenPeriod),
    /// Makes a member the primary of its placement group. Only the present primary may ask for that (R66).
    #[prost(message, tag = "46")]
    HandOverPrimary(ConfirmMember),
    /// Adds a pool for the objects of new files.
    #[prost(message, tag = "47")]
    AddDataPool(AddDataPool),
    /// Makes all placement groups due for a scrub.
    #[prost(message, tag = "48")]
    StartScrub(StartScrub),
    /// Records that the cluster is secured, so that no mon starts without a credential (R72). Also sets the first key for
    /// object tokens (R76).
    #[prost(message, tag = "49")]
    RequireCredentials(RequireCredentials),
    /// Admits the credentials with a name, or changes their rights. The sessions of a user that loses anything end.
    #[prost(message, tag = "50")]
    AddUser(pando_proto::mon::User),
    /// Refuses a name or a certificate for good. The sessions of a revoked name end.
    #[prost(message, tag = "51")]
    Revoke(Revoke),
    /// Gives the metadata pool further placement groups. No shard changes its group (R1).
    #[prost(message, tag = "52")]
    GrowMetadataPool(GrowMetadataPool),
    /// Lets placement groups move to an OSD again that had to give one up (R80).
    #[prost(message, tag = "53")]
    StopAvoidingOsd(DaemonState),
    /// Cancels the optional moves to an OSD whose disk is full, and avoids the OSD (R66).
    #[prost(message, tag = "54")]
    CancelMoves(DaemonState),
    /// Changes the quota of a subtree, or whether its usage is counted without one.
    #[prost(message, tag = "55")]
    SetQuota(pando_proto::mon::SetQuotaRequest),
    /// Stores which limits of a quota are reached (R97).
    #[prost(message, tag = "56")]
    ReportQuota(pando_proto::mon::ReportQuotaRequest),
    /// Changes or empties the trash of a subtree (R99).
    #[prost(message, tag = "57")]
    SetTrash(pando_proto::mon::SetTrashRequest),
    /// Ends the oldest entries of all trashes (R100).
    #[prost(message, tag = "58")]
    DropTrash(pando_proto::mon::DropTrashRequest),
    /// Makes, removes or forgets snapshots, or changes a schedule (R105).
    #[prost(message, tag = "59")]
    ChangeSnapshots(pando_proto::mon::ChangeSnapshotsRequest),
    /// Ends the losses of placement groups after a clean check, or adapts the map to a repair (R113, R114).
    #[prost(message, tag = "60")]
    ReportCheck(pando_proto::mon::ReportCheckRequest),
    /// Changes what OSDs hold (R143).
    #[prost(message, tag = "61")]
    SetOsds(SetOsds),
    /// Notes the clock of the leader (R156).
    #[prost(message, tag = "62")]
    NoteTime(NoteTime),
    /// Stores or removes the rule by which the files of a subtree expire (R164).
    #[prost(message, tag = "63")]
    StoreExpiry(pando_proto::mon::StoreExpiryRequest),
    /// Splits several directories off one subtree, each with its first owner (R11).
    #[prost(message, tag = "64")]
    DealSubtree(pando_proto::mon::DealSubtreeRequest),
    /// Gives a host so many ranks, which are down until they register. It keeps its lowest numbers (R13).
    /// If its surplus ranks own subtrees, the command only takes those away, and has to be repeated.
    #[prost(message, tag = "65")]
    ReserveRanks(ReserveRanks),
    /// Changes the number of copies of all pools on disks (R184).
    #[prost(message, tag = "66")]
    SetReplicas(SetReplicas),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Envelope {
    #[prost(
        oneof = "Command",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40, 41, 42, 43, 44, 45, 46, 47, 48, 49, 50, 51, 52, 53, 54, 55, 56, 57, 58, 59, 60, 61, 62, 63, 64, 65, 66"
    )]
    command: Option<Command>,
}

impl Command {
    /// The feature that the map must support for this command.
    pub fn required_feature(&self) -> Option<Feature> {
        match self {
            Self::BeginEra(_) => Some(Feature::History),
            Self::ReserveRanks(_) => Some(Feature::HostRanks),
            Self::SetReplicas(_) => Some(Feature::Replicas),
            Self::DealSubtree(_) => Some(Feature::Deals),
            Self::NoteTime(_) => Some(Feature::NotedTimes),
            Self::StoreExpiry(_) => Some(Feature::Expiry),
            Self::FenceSession(_) => Some(Feature::SessionFence),
            Self::BeginTokenPeriod(_) => Some(Feature::TokenExpiry),
            Self::SetSetting(set) if set.name == crate::settings::TOKEN_LIFETIME_MILLIS => Some(Feature::TokenExpiry),
            Self::SetSetting(set) if [SCRUB_INTERVAL_MILLIS, SCRUB_BYTES_PER_SECOND].contains(&set.name.as_str()) => {
                Some(Feature::Scrub)
            }
            Self::SetSetting(set) if set.name == crate::settings::COMPRESSION => Some(Feature::Compression),
            Self::SetOsds(_) => Some(Feature::Holds),
            Self::RegisterOsd(osd) if osd.holds() != pando_proto::mon::Holds::All => Some(Feature::Holds),
            Self::StartScrub(_) => Some(Feature::Scrub),
            Self::ReportCheck(_) => Some(Feature::Repairs),
            Self::HandOverPrimary(_) | Self::AddDataPool(_) => Some(Feature::EvenFilling),
            Self::GrowMetadataPool(_) => Some(Feature::RecordSpread),
            Self::StopAvoidingOsd(_) | Self::CancelMoves(_) => Some(Feature::HostSpread),
            Self::SetQuota(set)
                if [set.snapshots, set.snapshot_bytes, set.unnamed_bytes].iter().flatten().any(|limit| *limit > 0) =>
            {
                Some(Feature::TeamLimits)
            }
            Self::SetQuota(_) | Self::ReportQuota(_) => Some(Feature::Quotas),
            Self::SetTrash(set) if set.expires_early => Some(Feature::LastingTrashes),
            Self::DropTrash(drop) if drop.spares_others => Some(Feature::LastingTrashes),
            Self::SetTrash(_) | Self::DropTrash(_) => Some(Feature::Trash),
            Self::ChangeSnapshots(request) if matches!(request.change, Some(SnapshotChange::Lock(_))) => {
                Some(Feature::SnapshotLocks)
            }
            Self::ChangeSnapshots(request)
                if matches!(request.change, Some(SnapshotChange::Index(_) | SnapshotChange::Indexed(_))) =>
            {
                Some(Feature::Indexes)
            }
            Self::ChangeSnapshots(request) => Some(match &request.change {
                Some(SnapshotChange::AllowEndingClones(_)) => Feature::Workspaces,
                Some(SnapshotChange::Hold(_)) => Feature::LocalJobs,
                Some(SnapshotChange::Take(take)) if take.snapshot.iter().any(|it| it.mirror_interval_seconds > 0) => {
                    Feature::MirrorIntervals
                }
                Some(SnapshotChange::Take(take)) if take.snapshot.iter().any(|it| it.watched_until > 0) => {
                    Feature::Workspaces
                }
                _ => Feature::Snapshots,
            }),
            Self::AddMon(_) | Self::RemoveMon(_) => Some(Feature::MonChanges),
            Self::RequireCredentials(_) | Self::AddUser(_) | Self::Revoke(_) => Some(Feature::Credentials),
            _ => None,
        }
    }

    /// Encodes the command for the Raft log.
    pub fn to_bytes(&self) -> Vec<u8> {
        encode_message(&Envelope { command: Some(self.clone()) })
    }

    /// Checks the size of a command before it enters the Raft log.
    ///
    /// # Errors
    /// The command is too long.
    pub fn check_size(&self) -> Result<(), CommandError> {
        if self.to_bytes().len() > MAX_BYTES {
            return Err(CommandError::Invalid(format!("the request is longer than {MAX_BYTES} bytes")));
        }
        Ok(())
    }

    /// Decodes a command from the Raft log.
    ///
    /// # Errors
    /// The bytes are damaged, or the command is from a newer version.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CommandError> {
        let envelope: Envelope = decode_message(bytes)?;
        match envelope.command {
            // Later commands would use features that this program does not know.
            Some(Self::RaiseFeatureLevel(raise)) if raise.level > FEATURE_LEVEL => Err(CommandError::Unreadable),
            command => command.ok_or(CommandError::Unreadable),
        }
    }
}

fn encode_message(message: &impl prost::Message) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1 + message.encoded_len());
    bytes.push(FORMAT);
    message.encode_raw(&mut bytes);
    bytes
}

fn decode_message<T: prost::Message + Default>(bytes: &[u8]) -> Result<T, CommandError> {
    match bytes.split_first() {
        Some((&FORMAT, body)) if body.len() <= MAX_BYTES => T::decode(body).map_err(|_| CommandError::Unreadable),
        _ => Err(CommandError::Unreadable),
    }
}

#[cfg(test)]
mod tests;
