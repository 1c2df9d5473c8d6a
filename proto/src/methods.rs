//! The table of the roles that may call each method (R72). A secured daemon serves no method that is missing here.

use crate::access::Role::{self, Admin, Client, Mds, Mon, Osd, Viewer};

/// The only method that needs no credential. It shows that a daemon is alive, and nothing else.
pub const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";

/// The callers of some methods of a service.
#[derive(Debug)]
pub struct Rule {
    service: &'static str,
    methods: &'static [&'static str],
    /// The roles that may call the methods.
    pub roles: &'static [Role],
    /// The methods change the cluster, so the daemon logs the calls of administrators.
    pub is_logged: bool,
}

const CLUSTER: &str = "pando.mon.v1.ClusterService";
const ADMIN: &str = "pando.mon.v1.AdminService";
const DIRECTORIES: &str = "pando.mon.v1.DirectoryService";
const OBJECTS: &str = "pando.osd.v1.ObjectService";
const NAMESPACE: &str = "pando.mds.v1.NamespaceService";
const SUBTREE: &str = "pando.mds.v1.SubtreeService";

const ALL: &[Role] = &[Mon, Osd, Mds, Admin, Viewer, Client];
const USERS_OF_FILES: &[Role] = &[Admin, Client];
/// A mon opens a session for each call of `DirectoryService`.
const OWNERS_OF_SESSIONS: &[Role] = &[Mon, Admin, Client];

/// Lets these roles call these methods.
const fn allow(service: &'static str, roles: &'static [Role], methods: &'static [&'static str]) -> Rule {
    Rule { service, methods, roles, is_logged: false }
}

/// Like [`allow`], for methods that change the cluster.
const fn allow_and_log(service: &'static str, roles: &'static [Role], methods: &'static [&'static str]) -> Rule {
    Rule { is_logged: true, ..allow(service, roles, methods) }
}

const RULES: &[Rule] = &[
    allow(CLUSTER, ALL, &["GetMap", "WatchMap"]),
    allow(CLUSTER, &[Mon, Mds, Admin, Client], &["RegisterClient", "EndSession"]),
    allow(CLUSTER, OWNERS_OF_SESSIONS, &["ReportUnreachable"]),
    allow(CLUSTER, &[Osd, Mds], &["Heartbeat", "ReleaseLease"]),
    allow(CLUSTER, &[Osd], &["RegisterOsd", "ConfirmMember", "ConfirmUpload", "DemoteMember", "ReportHangingDisk"]),
    allow(
        CLUSTER,
        &[Mds],
        &[
            "RegisterRank",
            "ReserveRanks",
            "AllocateInos",
            "SplitSubtree",
            "DealSubtree",
            "MergeSubtree",
            "RenewSubtree",
            "CommitMove",
            "CancelMove",
            "RaiseRoutes",
            "SetInheritedLimits",
            "ReportQuota",
            "DropTrash",
            "StoreExpiry",
            "ChangeSnapshots",
            "DecideTransaction",
            "FinishTransactions",
            "FenceSession",
        ],
    ),
    allow("pando.mon.v1.RecoveryService", &[Osd], &["OfferMap"]),
    allow("pando.mon.v1.RaftService", &[Mon], &["Deliver", "Propose", "GetRaftState"]),
    // A mon forwards these calls to the leader.
    allow(ADMIN, &[Mon, Mds, Admin, Viewer], &["GetStatus", "ListOsds"]),
    allow(
        ADMIN,
        &[Mon, Admin, Viewer],
        &["ListDecisions", "ExplainSubtree", "ListLoads", "ListSessions", "GetActivity", "GetHistory"],
    ),
    allow(ADMIN, &[Mon, Admin, Viewer], &["ListRanks", "ListSubtrees"]),
    allow(ADMIN, &[Admin, Viewer], &["ListPgs", "ListSettings", "GetSetting", "GetAccessList", "OpenConsole"]),
    // A viewer sees no names of directories within subtrees.
    allow(ADMIN, &[Admin], &["ListUsage", "ListNewestClones"]),
    allow(DIRECTORIES, &[Admin], &["Explain", "ListQuotas", "ListSnapshots"]),
    allow_and_log(
        DIRECTORIES,
        &[Admin],
        &["Split", "Move", "Pin", "Unpin", "SetQuota", "CreateSnapshot", "RemoveSnapshot", "SetSchedule", "SetExpiry"],
    ),
    allow_and_log(ADMIN, &[Mon, Admin], &["PinSubtree", "SetQuota"]),
    allow_and_log(ADMIN, &[Mon, Mds, Admin], &["MoveSubtree"]),
    allow_and_log(ADMIN, &[Mds, Admin], &["SetStores"]),
    allow_and_log(
        ADMIN,
        &[Admin],
        &[
            "SetSetting",
            "RemoveOsd",
            "RemoveRank",
            "OverridePlacementGroup",
            "SpreadSubtree",
            "SetTrash",
            "LockSnapshots",
            "DrainRank",
            "DrainOsd",
            "SetOsds",
            "SetReplicas",
            "StartScrub",
            "ReportCheck",
            "GrowDataPool",
            "ReplaceMon",
            "AddMon",
            "RemoveMon",
            "EvictSession",
            "AddUser",
            "Revoke",
        ],
    ),
    allow("pando.osd.v1.RecordService", &[Mds, Admin], &["Commit", "RaiseFence", "Get", "Scan", "Stream"]),
    allow(OBJECTS, &[Mds, Admin, Client], &["Write", "Trim", "Read", "Stat", "List", "Stream"]),
    allow(OBJECTS, &[Admin], &["ListCopies"]),
    allow(OBJECTS, &[Mds], &["Thin"]),
    allow("pando.osd.v1.ReplicationService", &[Osd], &["Replicate"]),
    allow("pando.mds.v1.SessionService", OWNERS_OF_SESSIONS, &["Stream"]),
    allow("pando.mds.v1.LeaseService", USERS_OF_FILES, &["Stream", "RenewStreams"]),
    // A rank removes the clones that have ended (R128).
    allow(NAMESPACE, &[Mds, Admin, Client], &["Stat", "Batch"]),
    allow(
        NAMESPACE,
        USERS_OF_FILES,
        &[
            "SetAttr",
            "Access",
            "Open",
            "Close",
            "ReadFile",
            "WriteFile",
            "Read",
            "Write",
            "GrantSize",
            "ReportSize",
            "Mkdir",
            "Unlink",
            "Rmdir",
            "Rename",
            "Link",
            "Symlink",
            "Mknod",
            "PutFile",
            "Readlink",
            "Readdir",
            "GetXattr",
            "SetXattr",
            "ListXattr",
            "RemoveXattr",
            "Statfs",
            "GetInlineLimit",
            "Borrow",
            "Unshare",
            "Lend",
            "CloneTree",
            "ChangeSnapshot",
            "ListSnapshots",
            "ListChanges",
            "SummarizeTree",
            "ListTree",
            "ReadTrash",
            "GetExpiry",
            "SetExpiry",
            "ChangeClone",
        ],
    ),
    // A mon asks on behalf of an administrator.
    allow(NAMESPACE, &[Mon, Admin, Client], &["GetUsage", "ListClones"]),
    allow("pando.mds.v1.CacheService", &[Admin, Viewer], &["GetCacheStatus"]),
    allow_and_log(SUBTREE, &[Mon, Mds, Admin], &["Split", "Merge"]),
    allow_and_log(SUBTREE, &[Admin], &["Repair"]),
    allow(SUBTREE, &[Mds], &["Import", "Prepare", "Synchronize"]),
    allow(SUBTREE, &[Mon, Mds, Admin], &["AwaitMap"]),
    allow("grpc.health.v1.Health", ALL, &["Check", "Watch"]),
    allow("grpc.reflection.v1.ServerReflection", ALL, &["ServerReflectionInfo"]),
    allow("grpc.reflection.v1alpha.ServerReflection", ALL, &["ServerReflectionInfo"]),
];

/// Returns the rule for the path of a call, such as `/pando.mon.v1.AdminService/GetStatus`.
pub fn rule_of(path: &str) -> Option<&'static Rule> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    RULES.iter().find(|rule| rule.service == service && rule.methods.contains(&method))
}
