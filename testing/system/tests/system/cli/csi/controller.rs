use std::time::Duration;

use futures_util::future::join_all;
use pando_client::{Client, QuotaChange};
use pando_csi::proto::identity_client::IdentityClient;
use pando_csi::proto::volume_capability::{AccessType, BlockVolume};
use pando_csi::proto::volume_content_source::{SnapshotSource, Type, VolumeSource};
use pando_csi::proto::{self, CapacityRange, CreateVolumeRequest, VolumeCapability, VolumeContentSource};
use pando_test_support::wait::wait_until_async;
use tonic::{Code, Status};

use super::{MIB, Site, assert_refused, capability, claim, map, patiently};
use crate::cli::{failure, pando};

pub(super) fn from(source: Type, request: CreateVolumeRequest) -> CreateVolumeRequest {
    CreateVolumeRequest { volume_content_source: Some(VolumeContentSource { r#type: Some(source) }), ..request }
}

fn volume(id: &str) -> Type {
    Type::Volume(VolumeSource { volume_id: id.to_owned() })
}

pub(super) fn snapshot(id: &str) -> Type {
    Type::Snapshot(SnapshotSource { snapshot_id: id.to_owned() })
}

async fn take_snapshot(site: &Site, id: &str, name: &str) -> Result<proto::Snapshot, Status> {
    let request =
        proto::CreateSnapshotRequest { source_volume_id: id.to_owned(), name: name.to_owned(), parameters: map(&[]) };
    patiently(async || site.api().create_snapshot(request.clone()).await).await.map(|it| it.snapshot.unwrap())
}

pub(super) async fn delete_snapshot(site: &Site, name: &str) -> Result<(), Status> {
    let request = proto::DeleteSnapshotRequest { snapshot_id: name.to_owned() };
    patiently(async || site.api().delete_snapshot(request.clone()).await).await.map(drop)
}

pub(super) async fn quota(client: &Client, id: &str) -> (Option<u64>, Option<u64>) {
    let quota = client.quotas_of(id).await.unwrap().remove(0);
    (quota.max_bytes, quota.max_files)
}

/// Waits until the root has nothing but the driver's own empty directories.
pub(super) async fn await_nothing_left(client: &Client) {
    wait_until_async("all is removed", async || {
        let mut entries = client.metadata("/volumes").await.unwrap().entries() - 1;
        for dir in ["new", "removed", "snapshots"] {
            entries += client.metadata(format!("/volumes/.csi/{dir}")).await.unwrap().entries();
        }
        entries == 0
    })
    .await;
    assert!(client.quotas().await.unwrap().is_empty());
}

#[tokio::test]
async fn overlapping_and_repeated_calls_make_grow_and_delete_one_volume() {
    let site = Site::start();
    let client = site.client().await;
    let info = IdentityClient::new(site.channel("controller")).get_plugin_info(proto::GetPluginInfoRequest {}).await;
    assert_eq!(info.unwrap().into_inner().name, pando_csi::DRIVER_NAME);

    let parameters = map(&[("directory", "team"), ("uid", "5"), ("gid", "6"), ("mode", "2770"), ("maxFiles", "99")]);
    let request = CreateVolumeRequest { parameters, ..claim("a", MIB) };
    let id = "/volumes/team/a";
    for made in join_all((0..8).map(|_| site.create(request.clone()))).await {
        assert_eq!(made.map(|it| (it.volume_id, it.capacity_bytes)).unwrap(), (id.to_owned(), MIB));
    }
    let found = client.metadata(id).await.unwrap();
    assert_eq!((found.uid(), found.gid(), found.mode()), (5, 6, 0o2770));
    let larger = CreateVolumeRequest { capacity_range: claim("a", 2 * MIB).capacity_range, ..request.clone() };
    assert_refused(site.create(larger).await, Code::AlreadyExists, "another name");
    let other_owner = CreateVolumeRequest { parameters: map(&[("directory", "team")]), ..request };
    assert_refused(site.create(other_owner).await, Code::AlreadyExists, "another name");

    join_all([3, 5, 4].map(async |mib| site.expand(id, mib * MIB).await.unwrap())).await;
    assert_eq!(site.expand(id, MIB).await.unwrap(), 5 * MIB);
    assert_eq!(quota(&client, id).await, (Some(5 << 20), Some(99)));

    let validate = async |id: &str, capability: VolumeCapability| {
        let request = proto::ValidateVolumeCapabilitiesRequest {
            volume_id: id.to_owned(),
            volume_capabilities: vec![capability],
            ..Default::default()
        };
        site.api().validate_volume_capabilities(request).await.map(|it| it.into_inner().confirmed.is_some())
    };
    let block = VolumeCapability { access_type: Some(AccessType::Block(BlockVolume {})), ..capability(&[]) };
    assert_eq!([validate(id, capability(&[])).await.unwrap(), validate(id, block).await.unwrap()], [true, false]);

    client.create_dir_all(format!("{id}/x/y")).await.unwrap();
    join_all((0..4).map(async |_| site.delete(id).await.unwrap())).await;
    assert_refused(validate(id, capability(&[])).await, Code::NotFound, id);
    assert_refused(site.expand(id, MIB).await, Code::NotFound, id);
    client.remove_dir("/volumes/team").await.unwrap();
    await_nothing_left(&client).await;
}

#[tokio::test]
async fn bad_requests_get_their_codes_and_change_nothing() {
    let site = Site::start();
    let client = site.client().await;
    let with = |key, value| CreateVolumeRequest { parameters: map(&[(key, value)]), ..claim("a", MIB) };
    let using = |capabilities| CreateVolumeRequest { volume_capabilities: capabilities, ..claim("a", MIB) };
    let block = VolumeCapability { access_type: Some(AccessType::Block(BlockVolume {})), ..capability(&[]) };
    let crossed = Some(CapacityRange { required_bytes: 2, limit_bytes: 1 });
    for (request, words) in [
        (claim("", MIB), "`name` is missing"),
        (claim("a/b", MIB), "without `/`"),
        (claim("..", MIB), "without `/`"),
        (claim(".csi", MIB), "without `/`"),
        (claim(&"n".repeat(129), MIB), "128 bytes"),
        (claim("a", -1), "capacity_range"),
        (CreateVolumeRequest { capacity_range: crossed, ..claim("a", MIB) }, "capacity_range"),
        (with("replicas", "3"), "there are directory, uid"),
        (with("directory", "../home"), "below the root"),
        (with("directory", "/home"), "below the root"),
        (with("mode", "rwx"), "octal"),
        (with("uid", "-1"), "a number"),
        (using(vec![]), "volume_capability"),
        (using(vec![capability(&[]), block]), "volumeMode: Filesystem"),
        (using(vec![capability(&["noexec,subdir=.."])]), "`subdir`"),
        (using(vec![capability(&["fast"])]), "unknown mount option `fast`"),
        (using(vec![capability(&["cache_bytes=1"])]), "`mountOptions`"),
        (using(vec![capability(&["context=\"system_u:object_r:container_file_t:s0:c1,c2\""])]), "setsebool"),
    ] {
        assert_refused(site.create(request).await, Code::InvalidArgument, words);
    }
    for source in [volume("/volumes/none"), volume("/volumes/a"), volume("none"), snapshot("none"), snapshot("../x")] {
        assert_refused(site.create(from(source, claim("a", MIB))).await, Code::NotFound, "there is no");
    }
    assert_refused(take_snapshot(&site, "/volumes/none", "s").await, Code::NotFound, "there is no");
    assert_refused(take_snapshot(&site, "", "s").await, Code::InvalidArgument, "source_volume_id");
    assert_refused(delete_snapshot(&site, "").await, Code::InvalidArgument, "snapshot_id");
    for id in ["", "/volumes/../home", "/volumes/a/"] {
        assert_refused(site.delete(id).await, Code::InvalidArgument, "id");
    }
    site.delete("unknown").await.unwrap();
    delete_snapshot(&site, "unknown").await.unwrap();
    await_nothing_left(&client).await;

    // The driver deletes only what it has made: no static volume, no copy of a volume, nothing behind a symlink.
    site.create(claim("a", MIB)).await.unwrap();
    client.create_dir("/volumes/static").await.unwrap();
    client.clone_tree("/volumes/a", "/volumes/copy").await.unwrap();
    client.symlink("a", "/volumes/link").await.unwrap();
    for id in ["/", "/volumes", "/volumes/static", "/volumes/copy", "/volumes/link", "/volumes/.csi"] {
        assert_refused(site.delete(id).await, Code::FailedPrecondition, "Retain");
        assert!(client.try_exists(id).await.unwrap());
    }
    assert_refused(site.create(claim("static", MIB)).await, Code::AlreadyExists, "another name");

    let socket = site.path("other.sock");
    let start = |credential: &str, socket: &std::path::Path, root: &str| {
        let flags =
            ["--credential", &site.credential(credential), "--socket", socket.to_str().unwrap(), "--root", root];
        failure(&pando(&site.up.mons, &[&["csi", "controller"], &flags[..]].concat())).1
    };
    assert!(start("k8s", &socket, "/volumes").contains("pando secure issue admin.k8s"));
    assert!(start("admin.root", &socket, "/none").contains("pando mkdir -p /none"));
    assert!(start("admin.root", &site.path("controller.sock"), "/volumes").contains("another process serves"));
}

#[tokio::test]
async fn the_limit_of_subtrees_is_named_and_leaves_no_volume() {
    let site = Site::start();
    let client = site.client().await;
    site.admin(&["setting", "set", "max_subtrees", "4"]);
    let mut made = Vec::new();
    let refusal = loop {
        assert!(made.len() < 4);
        match site.create(claim(&format!("v{}", made.len()), MIB)).await {
            Ok(volume) => made.push(volume.volume_id),
            refusal => break refusal,
        }
    };
    assert_refused(refusal, Code::ResourceExhausted, "each volume is a subtree");
    for id in made {
        site.delete(&id).await.unwrap();
    }
    await_nothing_left(&client).await;
}

#[tokio::test]
async fn r88_a_claim_takes_the_place_of_a_subtree_that_a_rename_has_made() {
    let site = Site::start();
    let client = site.client().await;
    site.admin(&["setting", "set", "balancer_mode", "off"]);
    client.create_dir("/target").await.unwrap();
    client.split_subtree("/target").await.unwrap();
    for number in 0..6 {
        client.create_dir(format!("/{number}")).await.unwrap();
        client.rename(format!("/{number}"), format!("/target/{number}")).await.unwrap();
    }
    let map = client.mon().unwrap().get_map(pando_proto::Epoch(0)).await.unwrap();
    site.admin(&["setting", "set", "max_subtrees", &map.subtrees.len().to_string()]);
    // Both merge the same subtree first.
    let (first, second) = tokio::join!(site.create(claim("first", MIB)), site.create(claim("second", MIB)));
    assert_ne!(first.unwrap().volume_id, second.unwrap().volume_id);
}

#[tokio::test]
async fn clones_and_snapshots_outlive_their_volume() {
    let site = Site::start();
    let client = site.client().await;
    let base = site.create(claim("base", 2 * MIB)).await.unwrap().volume_id;
    let large = vec![7; 300_000];
    client.create_dir(format!("{base}/d")).await.unwrap();
    client.write(format!("{base}/d/f"), &large).await.unwrap();
    let odd_name = "snapshot with spaces";
    let taken = join_all((0..4).map(async |_| take_snapshot(&site, &base, odd_name).await.unwrap())).await;
    assert!(taken.iter().all(|it| *it == taken[0] && it.ready_to_use && it.size_bytes == 2 * MIB));
    client.write(format!("{base}/d/f"), "later").await.unwrap();

    assert_refused(
        site.create(with_limit(from(snapshot(odd_name), claim("job", MIB)))).await,
        Code::OutOfRange,
        "2097152",
    );
    let jobs =
        join_all((0..4).map(|number| site.create(from(volume(&base), claim(&format!("job{number}"), 3 * MIB))))).await;
    assert_refused(site.create(claim("job0", 3 * MIB)).await, Code::AlreadyExists, "another name");
    assert_refused(take_snapshot(&site, "/volumes/job0", odd_name).await, Code::AlreadyExists, &base);
    client.write("/volumes/job0/own", "").await.unwrap();
    assert_eq!(quota(&client, "/volumes/job0").await, (Some(3 << 20), None));

    let ino = client.metadata(&base).await.unwrap().ino();
    site.delete(&base).await.unwrap();
    let removed = format!("/volumes/.csi/removed/{ino}");
    wait_until_async("the content is removed", async || client.metadata(&removed).await.unwrap().entries() == 0).await;
    // A later volume with the same id has nothing to do with the snapshot.
    site.create(claim("base", MIB)).await.unwrap();
    let restored = site.create(from(snapshot(odd_name), claim("restored", 0))).await.unwrap();
    assert_eq!((restored.capacity_bytes, restored.content_source.unwrap().r#type), (2 * MIB, Some(snapshot(odd_name))));
    join_all((0..2).map(async |_| delete_snapshot(&site, odd_name).await.unwrap())).await;
    wait_until_async("the volume is removed", async || !client.try_exists(&removed).await.unwrap()).await;

    assert!(client.read("/volumes/restored/d/f").await.unwrap() == large);
    for job in jobs {
        let id = job.unwrap().volume_id;
        assert_eq!(client.read(format!("{id}/d/f")).await.unwrap(), "later");
        assert_eq!(client.try_exists(format!("{id}/own")).await.unwrap(), id.ends_with('0'));
        site.delete(&id).await.unwrap();
    }
    for id in ["/volumes/restored", &base] {
        site.delete(id).await.unwrap();
    }
    await_nothing_left(&client).await;
}

#[tokio::test]
async fn a_deleted_volume_goes_with_its_settings_and_keeps_its_snapshots() {
    let site = Site::start();
    let client = site.client().await;
    let id = site.create(claim("a", MIB)).await.unwrap().volume_id;
    for dir in ["quota", "tracked", "trash", "above/snapshot"] {
        client.create_dir_all(format!("{id}/{dir}")).await.unwrap();
        client.write(format!("{id}/{dir}/f"), "kept").await.unwrap();
    }
    for dir in [&id, "/volumes/a/trash"] {
        client.set_trash(dir, Some(Duration::from_secs(3600))).await.unwrap();
    }
    client.remove_file("/volumes/a/trash/f").await.unwrap();
    client.set_quota("/volumes/a/quota", QuotaChange::default().bytes(1 << 20)).await.unwrap();
    client.track_usage("/volumes/a/tracked", true).await.unwrap();
    client.create_snapshot("/volumes/a/above/snapshot", "v1").await.unwrap();

    // The sidecar lets a snapshot that has failed go only after a final code.
    client.set_quota(&id, QuotaChange::default().snapshots(1)).await.unwrap();
    assert_refused(take_snapshot(&site, &id, "second").await, Code::FailedPrecondition, "snapshot");

    let removed = format!("/volumes/.csi/removed/{}", client.metadata(&id).await.unwrap().ino());
    site.delete(&id).await.unwrap();
    let staying = format!("{removed}/above/snapshot");
    let entries = async |dir: &str| client.metadata(dir).await.unwrap().entries();
    wait_until_async("the content is removed", async || [entries(&removed).await, entries(&staying).await] == [1, 0])
        .await;
    assert_eq!(client.read(format!("{staying}/.snapshots/v1/f")).await.unwrap(), "kept");
    client.remove_snapshot(&staying, "v1").await.unwrap();
    // The next deletion wakes the removal.
    site.delete(&site.create(claim("b", MIB)).await.unwrap().volume_id).await.unwrap();
    await_nothing_left(&client).await;
}

fn with_limit(mut request: CreateVolumeRequest) -> CreateVolumeRequest {
    let range = request.capacity_range.as_mut().unwrap();
    range.limit_bytes = range.required_bytes;
    request
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn a_killed_controller_leaves_no_half_volume() {
    let mut site = Site::start();
    let client = site.client().await;
    let base = site.create(claim("base", MIB)).await.unwrap().volume_id;
    client.write(format!("{base}/f"), "content").await.unwrap();
    let mut ids = vec![base.clone()];
    // The kill comes at another step each time. Any step is right for this test.
    for millis in [0, 5, 15, 40, 100] {
        let request = from(volume(&base), claim(&format!("v{millis}"), MIB));
        let _ = tokio::time::timeout(Duration::from_millis(millis), site.create(request.clone())).await;
        site.restart_controller();
        let id = format!("/volumes/v{millis}");
        assert!(!client.try_exists(&id).await.unwrap() || quota(&client, &id).await.0.is_some());
        // The last request of the killed process may still arrive.
        wait_until_async("the call is repeated", async || site.create(request.clone()).await.is_ok()).await;
        assert_eq!(client.read(format!("{id}/f")).await.unwrap(), "content");
        ids.push(id);
    }
    // A draft of an ended session stands for a kill just before the rename.
    let ended = site.client().await;
    client.create_dir_all(format!("/volumes/.csi/new/{}-0/d", ended.id().0)).await.unwrap();
    ended.close().await.unwrap();
    for id in ids {
        site.delete(&id).await.unwrap();
    }
    site.controller.kill();
    for (id, session) in client.map().sessions.iter() {
        if session.description == "pando csi controller" {
            let _ = client.mon().unwrap().admin().evict_session(*id).await;
        }
    }
    site.restart_controller();
    await_nothing_left(&client).await;
}
