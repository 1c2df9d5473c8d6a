//! Disks that fill at full speed while clients write at full speed (I9).

use std::time::Duration;

use futures_util::future::join_all;
use pando_client::Client;
use pando_proto::Errno;
use pando_sim::faults::Fault;
use pando_sim::script::{run_scripts, script};

use crate::scenarios::{Scene, holds, text};

const WRITERS: usize = 8;
/// Inline limit in bytes, below the size of the files, so that their data are in objects.
const INLINE_LIMIT: &str = "4096";
const FILE_BYTES: usize = 20_000;

fn path(writer: usize, number: usize) -> String {
    format!("/full/{writer}-{number}")
}

fn content(writer: usize, number: usize) -> String {
    format!("{writer}-{number}|").repeat(FILE_BYTES / 6)
}

/// Writes files until there is no space. Returns how many there are.
async fn write_until_full(client: &Client, writer: usize) -> Result<usize, String> {
    for number in 0.. {
        match client.write(path(writer, number), content(writer, number)).await {
            Ok(()) => {}
            Err(error) if error.errno() == Errno::ENOSPC => return Ok(number),
            Err(error) => return Err(format!("a write to a full cluster: {error}")),
        }
    }
    Err("there is no end of space".to_owned())
}

async fn writes_again(client: &Client) -> Scene {
    for _ in 0..1000 {
        match client.write("/full/again", "again").await {
            Err(error) if error.errno() == Errno::ENOSPC => tokio::time::sleep(Duration::from_millis(10)).await,
            done => return done.map_err(text),
        }
    }
    Err("I9: there is space again, and writes are refused".to_owned())
}

fn fill(seed: u64, full: &'static [&'static str]) {
    let writer = script("writer", move |cluster| async move {
        let client = cluster.connect().await?;
        let admin = client.mon().ok_or("no mon")?.admin();
        admin.set_setting("inline_limit", INLINE_LIMIT).await.map_err(text)?;
        client.create_dir_all("/full").await.map_err(text)?;
        let writing = join_all((0..WRITERS).map(|writer| write_until_full(&client, writer)));
        let filling = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            for osd in full {
                cluster.inject(Fault::FillDisk((*osd).to_owned())).await;
            }
        };
        let (written, ()) = tokio::join!(writing, filling);
        let written = written.into_iter().collect::<Result<Vec<_>, _>>()?;
        if client.map().osds.values().any(|osd| !osd.up) {
            return Err("I9: an OSD ended because its disk is full".to_owned());
        }
        for (writer, count) in written.into_iter().enumerate() {
            for number in 0..count {
                holds("I1: acknowledged", &client, &path(writer, number), &content(writer, number)).await?;
                client.remove_file(path(writer, number)).await.map_err(|error| format!("I9: a delete: {error}"))?;
            }
        }
        for osd in full {
            cluster.inject(Fault::FreeDisk((*osd).to_owned())).await;
        }
        writes_again(&client).await?;
        cluster.verify(&client).await
    });
    if let Err(error) = run_scripts(seed, vec![writer]) {
        panic!("{error}");
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_one_disk_that_fills_at_full_speed_refuses_writes_and_not_deletes() {
    fill(1, &["osd-2"]);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_all_disks_that_fill_at_full_speed_refuse_writes_and_not_deletes() {
    fill(2, &["osd-1", "osd-2", "osd-3"]);
}
