//! The volumes and the snapshot that the driver of commit 5e152c7b has made (`testing/system/tests/data/5e152c7b`).

use std::process::Command;

use pando_csi::proto::CreateVolumeRequest;
use pando_test_support::ports::reserve_ports;

use super::controller::{await_nothing_left, delete_snapshot, from, quota, snapshot};
use super::{MIB, Site, claim, map, start_part};
use crate::cli::Up;

const FIRST: &str = "/volumes/team/first";
const SECOND: &str = "/volumes/second";

fn start_old_site() -> Site {
    let dir = tempfile::tempdir().unwrap();
    let archive = &include_bytes!("../../../data/5e152c7b/data.tar.zst")[..];
    tar::Archive::new(ruzstd::decoding::StreamingDecoder::new(archive).unwrap()).unpack(dir.path()).unwrap();
    let mut command = Command::new(crate::pando_program());
    command.args("up --json --secure --http off --mons-count 3 --osds 2 --mds 2 --data".split(' '));
    command.arg(dir.path().join("data")).args(["--mon-port", &reserve_ports(3).to_string()]);
    let up = Up::run(command);
    let admin = dir.path().join("data/credentials/admin.root.pem");
    let controller = start_part(dir.path(), &up.mons, "controller", &["--credential", admin.to_str().unwrap()]);
    Site { controller, up, dir }
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn volumes_of_5e152c7b_are_found_grown_cloned_and_deleted() {
    let site = start_old_site();
    let client = site.client().await;
    assert_eq!(client.read(format!("{FIRST}/file")).await.unwrap(), "in the volume\n");
    assert_eq!(client.read(format!("{SECOND}/file")).await.unwrap(), "in the snapshot\n");

    // The provisioner repeats a request whose answer it has lost in the update.
    let parameters = map(&[("directory", "team"), ("uid", "5"), ("maxFiles", "99")]);
    let repeated = site.create(CreateVolumeRequest { parameters, ..claim("first", 10 * MIB) }).await;
    assert_eq!(repeated.unwrap().volume_id, FIRST);
    assert_eq!(site.expand(FIRST, 20 * MIB).await.unwrap(), 20 * MIB);
    assert_eq!(quota(&client, FIRST).await, (Some(20 << 20), Some(99)));

    let third = site.create(from(snapshot("nightly"), claim("third", 10 * MIB))).await.unwrap().volume_id;
    assert_eq!(client.read(format!("{third}/file")).await.unwrap(), "in the snapshot\n");
    for id in [FIRST, SECOND, &third] {
        site.delete(id).await.unwrap();
    }
    delete_snapshot(&site, "nightly").await.unwrap();
    client.remove_dir("/volumes/team").await.unwrap();
    for dir in ["/tree/team/scratch", "/tree/team"] {
        site.admin(&["quota", "rm", dir]);
    }
    await_nothing_left(&client).await;
}
