//! All mons are lost during renames between subtrees and a change of placement groups, and the recovery is interrupted
//! (R58). A rank that no client reaches loses its subtrees (R59).

use std::cell::Cell;
use std::time::Duration;

use pando_client::Client;
use pando_proto::Rank;
use pando_proto::ids::ROOT_SUBTREE;
use pando_sim::faults::Fault;
use pando_sim::script::{ScriptHost, run_scripts, script};
use tokio::time::{Instant, sleep};

use crate::number;
use crate::scenarios::{OSDS, Scene, file, holds, owner, text};

/// Number of files that are renamed one after the other.
const FILES: u64 = 12;
/// Number of moments in the short suite. PANDO_SIM_RECOVERIES=N changes it.
const MOMENTS: u64 = 2;

/// Each third file is in objects.
fn content(file: u64) -> String {
    file.to_string().repeat(if file.is_multiple_of(3) { 70_000 } else { 10 })
}

async fn lose_mons_after(cluster: ScriptHost, moment: Duration) -> Scene {
    let client = cluster.connect().await?;
    for number in 0..FILES {
        file(&client, &format!("/a/{number}"), &content(number)).await?;
    }
    client.create_dir_all("/a/dir/below").await.map_err(text)?;
    client.create_dir("/b").await.map_err(text)?;
    cluster.split_to(&client, "/a", 1).await?;
    cluster.split_to(&client, "/b", 2).await?;
    // The OSD returns during the renames, and joins its placement groups again.
    cluster.inject(Fault::Crash(OSDS[0].to_owned())).await;
    cluster.until("the OSD is down", || client.map().osds.values().any(|osd| !osd.up)).await?;
    cluster.inject(Fault::Start(OSDS[0].to_owned())).await;
    let renamed = Cell::new(0);
    let renaming = async {
        client.rename("/a/dir", "/b/dir").await?;
        for number in 0..FILES {
            client.rename(format!("/a/{number}"), format!("/b/{number}")).await?;
            renamed.set(number + 1);
        }
        std::future::pending::<pando_client::Result<()>>().await
    };
    tokio::select! {
        biased;
        Err(error) = renaming => return Err(text(error)),
        () = sleep(moment) => cluster.lose_all_mons().await,
    }
    drop(client);
    let client = recover(&cluster).await?;
    check_files(&client, renamed.get()).await?;
    for number in 0..FILES {
        file(&client, &format!("/b/new-{number}/x"), "new").await?;
    }
    check_files(&client, renamed.get()).await?;
    cluster.verify(&client).await
}

/// Starts all daemons, interrupts the recovery once, and adds the other mons.
async fn recover(cluster: &ScriptHost) -> Result<Client, String> {
    for host in ["mon-1", OSDS[0], OSDS[1]] {
        cluster.inject(Fault::Start(host.to_owned())).await;
    }
    sleep(Duration::from_secs(2)).await;
    cluster.inject(Fault::Crash("mon-1".to_owned())).await;
    for host in ["mon-1", OSDS[2], "mds-0", "mds-1", "mds-2"] {
        cluster.inject(Fault::Start(host.to_owned())).await;
    }
    let mon = pando_mon_client::MonClient::new(cluster.env().net, vec!["mon-1:7100".to_owned()]).map_err(text)?;
    for id in [2, 3] {
        let deadline = Instant::now() + Duration::from_secs(30);
        while let Err(error) = mon.admin().add_mon(id, &format!("mon-{id}:7100")).await {
            if Instant::now() > deadline {
                return Err(text(error));
            }
            sleep(Duration::from_millis(100)).await;
        }
        cluster.inject(Fault::Start(format!("mon-{id}"))).await;
    }
    cluster.connect().await
}

/// Checks that each file has one name, and that the acknowledged renames have happened.
async fn check_files(client: &Client, renamed: u64) -> Scene {
    for name in (0..FILES).map(|number| number.to_string()).chain(["dir".to_owned()]) {
        let is_old = client.try_exists(format!("/a/{name}")).await.map_err(text)?;
        let is_new = client.try_exists(format!("/b/{name}")).await.map_err(text)?;
        let number = name.parse::<u64>().ok();
        if is_old == is_new || is_old && number.unwrap_or(0) < renamed {
            return Err(format!("{name} after {renamed} renames: old name {is_old}, new name {is_new}"));
        }
        if let Some(number) = number {
            let path = format!("/{}/{name}", if is_old { "a" } else { "b" });
            holds(&path, client, &path, &content(number)).await?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r58_a_recovery_keeps_all_acknowledged_changes() {
    let first = number("PANDO_SIM_FIRST").unwrap_or(1);
    for seed in first..first + number("PANDO_SIM_RECOVERIES").unwrap_or(MOMENTS) {
        let moment = Duration::from_millis(seed.wrapping_mul(211) % 800);
        let outcome = run_scripts(seed, vec![script("director", move |cluster| lose_mons_after(cluster, moment))]);
        outcome.unwrap_or_else(|error| panic!("PANDO_SIM_FIRST={seed}, loss after {moment:?}: {error}"));
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r59_a_rank_that_no_client_reaches_loses_its_subtrees() {
    let director = script("director", |cluster| async move {
        let client = cluster.connect().await?;
        file(&client, "/before", "1").await?;
        let Rank(cut) = owner(&client, ROOT_SUBTREE);
        cluster.inject(Fault::Cut("director".to_owned(), format!("mds-{cut}"))).await;
        let began = Instant::now();
        let verdict = async {
            sleep(Duration::from_secs(7)).await;
            client.mon().ok_or("no mon")?.admin().status().await.map_err(text)
        };
        let (written, status) = tokio::join!(file(&client, "/after", "2"), verdict);
        written?;
        let verdict = status?.health.unwrap_or_default().verdict;
        assert!(verdict.contains("has waited") && verdict.contains(&format!("for mds.{cut}")), "{verdict}");
        assert!(began.elapsed() < Duration::from_secs(15), "{:?} of virtual time", began.elapsed());
        Ok(())
    });
    run_scripts(1, vec![director]).unwrap();
}
