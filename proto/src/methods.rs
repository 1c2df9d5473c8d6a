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
const NAMESPACE: &str = "pando.mds.v1.NamespaceService";
const SUBTREE: &str = "pando.mds.v1.SubtreeService";

const ALL: &[Role] = &[Mon, Osd, Mds, Admin, Viewer, Client];
const USERS_OF_FILES: &[Role] = &[Admin, Client];

const RULES: &[Rule] = &[
    Rule { service: CLUSTER, methods: &["GetMap", "WatchMap"], roles: ALL, is_logged: false },
    Rule {
        service: CLUSTER,
        methods: &["RegisterClient", "EndSession"],
        roles: &[Mds, Admin, Client],
        is_logged: false,
    },
    Rule { service: CLUSTER, methods: &["ReportUnreachable"], roles: USERS_OF_FILES, is_logged: false },
    Rule { service: CLUSTER, methods: &["Heartbeat", "ReleaseLease"], roles: &[Osd, Mds], is_logged: false },
    Rule {
        service: CLUSTER,
        methods: &["RegisterOsd", "ConfirmMember", "ConfirmUpload", "DemoteMember", "ReportHangingDisk"],
        roles: &[Osd],
        is_logged: false,
    },
    Rule {
        service: CLUSTER,
        methods: &[
            "RegisterRank",
            "AllocateInos",
            "SplitSubtree",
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
        roles: &[Mds],
        is_logged: false,
    },
    Rule { service: "pando.mon.v1.RecoveryService", methods: &["OfferMap"], roles: &[Osd], is_logged: false },
    Rule {
        service: "pando.mon.v1.RaftService",
        methods: &["Deliver", "Propose", "GetRaftState"],
        roles: &[Mon],
        is_logged: false,
    },
    // A mon forwards these calls to the leader.
    Rule { service: ADMIN, methods: &["GetStatus", "ListOsds"], roles: &[Mon, Mds, Admin, Viewer], is_logged: false },
    Rule {
        service: ADMIN,
        methods: &["ListDecisions", "ExplainSubtree", "ListLoads", "ListSessions", "GetActivity", "GetHistory"],
        roles: &[Mon, Admin, Viewer],
        is_logged: false,
    },
    Rule {
        service: ADMIN,
        methods: &[
            "ListPgs",
            "ListRanks",
            "ListSubtrees",
            "ListSettings",
            "GetSetting",
            "GetAccessList",
            "OpenConsole",
        ],
        roles: &[Admin, Viewer],
        is_logged: false,
    },
    // A viewer sees no names of directories within subtrees.
    Rule { service: ADMIN, methods: &["ListUsage", "ListNewestClones"], roles: &[Admin], is_logged: false },
    Rule { service: ADMIN, methods: &["MoveSubtree", "SetStores"], roles: &[Mds, Admin], is_logged: true },
    Rule {
        service: ADMIN,
        methods: &[
            "SetSetting",
            "RemoveOsd",
            "RemoveRank",
            "OverridePlacementGroup",
            "PinSubtree",
            "SpreadSubtree",
            "SetQuota",
            "SetTrash",
            "LockSnapshots",
            "DrainRank",
            "DrainOsd",
            "SetOsds",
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
        roles: &[Admin],
        is_logged: true,
    },
    Rule {
        service: "pando.osd.v1.RecordService",
        methods: &["Commit", "RaiseFence", "Get", "Scan", "Stream"],
        roles: &[Mds, Admin],
        is_logged: false,
    },
    Rule {
        service: "pando.osd.v1.ObjectService",
        methods: &["Write", "Trim", "Read", "Stat", "List", "Stream"],
        roles: &[Mds, Admin, Client],
        is_logged: false,
    },
    Rule { service: "pando.osd.v1.ObjectService", methods: &["ListCopies"], roles: &[Admin], is_logged: false },
    Rule { service: "pando.osd.v1.ObjectService", methods: &["Thin"], roles: &[Mds], is_logged: false },
    Rule { service: "pando.osd.v1.ReplicationService", methods: &["Replicate"], roles: &[Osd], is_logged: false },
    Rule { service: "pando.mds.v1.SessionService", methods: &["Stream"], roles: USERS_OF_FILES, is_logged: false },
    Rule { service: "pando.mds.v1.LeaseService", methods: &["Stream"], roles: USERS_OF_FILES, is_logged: false },
    // A rank removes the clones that have ended (R128).
    Rule { service: NAMESPACE, methods: &["Stat", "Batch"], roles: &[Mds, Admin, Client], is_logged: false },
    Rule {
        service: NAMESPACE,
        methods: &[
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
        roles: USERS_OF_FILES,
        is_logged: false,
    },
    // A mon asks on behalf of an administrator.
    Rule {
        service: "pando.mds.v1.NamespaceService",
        methods: &["GetUsage", "ListClones"],
        roles: &[Mon, Admin, Client],
        is_logged: false,
    },
    Rule {
        service: "pando.mds.v1.CacheService",
        methods: &["GetCacheStatus"],
        roles: &[Admin, Viewer],
        is_logged: false,
    },
    Rule { service: SUBTREE, methods: &["Split", "Merge"], roles: &[Mds, Admin], is_logged: true },
    Rule { service: SUBTREE, methods: &["Repair"], roles: &[Admin], is_logged: true },
    Rule { service: SUBTREE, methods: &["Import", "Prepare", "Synchronize"], roles: &[Mds], is_logged: false },
    Rule { service: SUBTREE, methods: &["AwaitMap"], roles: &[Mds, Admin], is_logged: false },
    Rule { service: "grpc.health.v1.Health", methods: &["Check", "Watch"], roles: ALL, is_logged: false },
    Rule {
        service: "grpc.reflection.v1.ServerReflection",
        methods: &["ServerReflectionInfo"],
        roles: ALL,
        is_logged: false,
    },
    Rule {
        service: "grpc.reflection.v1alpha.ServerReflection",
        methods: &["ServerReflectionInfo"],
        roles: ALL,
        is_logged: false,
    },
];

/// Returns the rule for the path of a call, such as `/pando.mon.v1.AdminService/GetStatus`.
pub fn rule_of(path: &str) -> Option<&'static Rule> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    RULES.iter().find(|rule| rule.service == service && rule.methods.contains(&method))
}
