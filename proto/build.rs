//! Compiles the protos with protox: no system `protoc` is needed.

use std::path::PathBuf;

use prost::Message as _;

#[path = "build/comments.rs"]
mod comments;
#[path = "build/stubs.rs"]
mod stubs;

/// The messages of this file are also JSON, and so are some of other files.
const ACTIVITY: &str = "pando/mon/v1/activity.proto";
const OTHER_JSON_MESSAGES: [&str; 12] = [
    ".pando.mon.v1.Deal",
    ".pando.mon.v1.Share",
    ".pando.mon.v1.Piece",
    ".pando.mds.v1.Usage",
    ".pando.mds.v1.Quota",
    ".pando.mon.v1.Health",
    ".pando.mon.v1.PoolOutlook",
    ".pando.mds.v1.CachedRecords",
    ".pando.mon.v1.Decision",
    ".pando.mon.v1.PlannedMove",
    ".pando.mon.v1.SplitRequest",
    ".pando.mon.v1.RankFigure",
];

const PROTOS: [&str; 21] = [
    "google/rpc/error_details.proto",
    "pando/mon/v1/access.proto",
    ACTIVITY,
    "pando/mon/v1/map.proto",
    "pando/mon/v1/health.proto",
    "pando/mon/v1/storage.proto",
    "pando/mon/v1/snapshots.proto",
    "pando/mon/v1/cluster.proto",
    "pando/mon/v1/directories.proto",
    "pando/mds/v1/namespace.proto",
    "pando/mds/v1/session.proto",
    "pando/mds/v1/lease.proto",
    "pando/mds/v1/subtree.proto",
    "pando/mds/v1/records.proto",
    "pando/mds/v1/index.proto",
    "pando/mds/v1/repair.proto",
    "pando/mds/v1/cache.proto",
    "pando/mds/v1/usage.proto",
    "pando/mds/v1/expiry.proto",
    "pando/osd/v1/osd.proto",
    "pando/osd/v1/replication.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(PROTOS, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let mut reflected = descriptors.clone();
    comments::remove_rule_numbers(&mut reflected);
    std::fs::write(out.join("pando.bin"), reflected.encode_to_vec())?;
    let mut builder = tonic_prost_build::configure();
    for file in &descriptors.file {
        for name in file.message_type.iter().map(|message| format!(".{}.{}", file.package(), message.name())) {
            if file.name() == ACTIVITY || OTHER_JSON_MESSAGES.contains(&name.as_str()) {
                builder = builder.type_attribute(name, "#[derive(serde::Serialize)]");
            }
        }
    }
    let methods = descriptors.file.iter().flat_map(|file| &file.service).flat_map(|service| &service.method);
    let unary_methods = methods.filter(|method| !method.client_streaming() && !method.server_streaming()).count();
    let mut messages = tonic_prost_build::Config::new();
    messages.enable_type_names();
    builder
        .codec_path("crate::codec::Codec")
        .bytes(".")
        .boxed(".pando.mds.v1.DirEntry.details")
        .boxed(".pando.mds.v1.InodeRecord.retention")
        .boxed(".pando.mds.v1.InodeRecord.other_retentions")
        .boxed(".pando.mds.v1.InodeRecord.origin")
        .boxed(".pando.mds.v1.InodeRecord.digest")
        .boxed(".pando.mds.v1.Operation.op.put_file")
        .boxed(".pando.mds.v1.UnlinkRequest.condition")
        .boxed(".pando.mds.v1.UnlinkRequest.expired")
        .boxed(".pando.mds.v1.RmdirRequest.condition")
        .boxed(".pando.mds.v1.Operation.op.set_expiry")
        .boxed(".pando.mds.v1.GetExpiryResponse.expiry")
        .boxed(".pando.mds.v1.InodeRecord.owed_to")
        .boxed(".pando.mds.v1.InodeRecord.lost_parts")
        .boxed(".pando.mds.v1.InodeRecord.object_history")
        .boxed(".pando.mds.v1.InodeRecord.clone_state")
        .boxed(".pando.mds.v1.InodeRecord.replaced")
        .boxed(".pando.mds.v1.CloneState.final_end")
        .boxed(".pando.mds.v1.ChangeCloneRequest.change.join")
        .boxed(".pando.mds.v1.InodeRecord.job_ctime")
        .boxed(".pando.mds.v1.SetAttrRequest.job_identity")
        .message_attribute(".pando.mon.v1.Snapshot", "#[derive(Eq)]")
        .message_attribute(".pando.mds.v1.Expiry", "#[derive(Eq)]")
        .message_attribute(".pando.mon.v1.TrashHistory", "#[derive(Eq)]")
        .btree_map(".pando.mds.v1.RenewStreamsResponse.renewed")
        .btree_map(".pando.mon.v1.Snapshots.schedules")
        .btree_map(".pando.mon.v1.Snapshots.schedule_states")
        .btree_map(".pando.mds.v1.HoldingsRecord.by_snapshot")
        .btree_map(".pando.mds.v1.HoldingsRecord.by_subtree")
        .btree_map(".pando.mds.v1.HoldingsRecord.keepers")
        .btree_map(".pando.mds.v1.IndexHead.copy_costs")
        .btree_map(".pando.mds.v1.SummarizeTreeResponse.copy_costs")
        .btree_map(".pando.mon.v1.Decision.paths")
        .btree_map(".pando.mon.v1.RankLoad.snapshots")
        .extern_path(".google.rpc", "::tonic_types::pb")
        .skip_debug([".pando.mon.v1.TokenKey"])
        .compile_fds_with_config(descriptors, messages)?;

    let mut shared_methods = 0;
    for package in ["mon", "mds", "osd"] {
        shared_methods += stubs::share_unary_calls(&out.join(format!("pando.{package}.v1.rs")))?;
    }
    assert_eq!(shared_methods, unary_methods, "tonic generates other stubs now: adapt build/stubs.rs");
    Ok(())
}
