//! Two hosts cannot reach each other, while all others reach both. All clients must continue to work.

use std::time::Duration;

use pando_client::{Client, OpenOptions};
use pando_proto::OsdId;
use pando_sim::faults::Fault;
use pando_sim::script::{ScriptHost, run_scripts, run_scripts_with_replicas, script};
use tokio::time::Instant;

use crate::scenarios::{Scene, text};

/// Host of the working client.
const DIRECTOR: &str = "director";
/// Longest time without service after a partition begins. The cluster detects the partition and changes the
/// configuration, and a lease of 2 s may have to end.
const LONGEST_GAP: Duration = Duration::from_secs(4);
/// Longest time without service if another OSD has to copy the data of the placement groups first.
const LONGEST_COPY: Duration = Duration::from_secs(10);
/// Length of a partition. It is much longer than a lease.
const PARTITION: Duration = Duration::from_secs(10);
/// Time until the placement groups have their new members. They do not change again during the partition.
const SETTLED: Duration = Duration::from_secs(6);
/// Size of a file that is too large for its inode, so that its data are in objects.
const LARGE: usize = 70_000;

/// Creates, writes and reads files in many directories, and so in many placement groups.
async fn work(client: &Client, length: Duration) -> Scene {
    work_within(LONGEST_GAP, client, length).await
}

/// Works, and accepts pauses of service up to `longest_gap`.
async fn work_within(longest_gap: Duration, client: &Client, length: Duration) -> Scene {
    let begun = Instant::now();
    for number in 0.. {
        let step = Instant::now();
        let path = format!("/load/{}/{number}", number % 16);
        let data = vec![number as u8; if number % 2 == 0 { 10 } else { LARGE }];
        client.write(&path, data.clone()).await.map_err(text)?;
        if client.read(&path).await.map_err(text)? != data {
            return Err(format!("{path} holds something else than was written"));
        }
        if step.elapsed() > longest_gap {
            return Err(format!("{path} took {:?}, {:?} after the network broke", step.elapsed(), begun.elapsed()));
        }
        if begun.elapsed() > length {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

fn configurations(client: &Client) -> u64 {
    client.map().pgs.values().map(|pg| pg.config).sum()
}

async fn warnings(client: &Client) -> Result<String, String> {
    let status = client.mon().ok_or("no mon")?.admin().status().await.map_err(text)?;
    Ok(status.warnings.join("\n"))
}

/// Breaks the network between two hosts, while a client works.
async fn goes_on(cluster: &ScriptHost, client: &Client, fault: Fault) -> Scene {
    let (Fault::Cut(one, other) | Fault::CutOneWay(one, other)) = fault.clone() else { return Err("no cut".into()) };
    cluster.inject(fault.clone()).await;
    work(client, SETTLED).await.map_err(|error| format!("{fault:?}: {error}"))?;
    let settled = configurations(client);
    work(client, PARTITION - SETTLED).await.map_err(|error| format!("{fault:?}: {error}"))?;
    if configurations(client) != settled {
        return Err(format!("{fault:?}: members come and go: {:?}", client.map().pgs));
    }
    let told = warnings(client).await?;
    let named = if one == DIRECTOR { "client" } else { &one };
    if !told.lines().any(|line| line.contains(named) && line.contains(&other)) {
        return Err(format!("{fault:?}: status does not name the pair: {told}"));
    }
    cluster.inject(Fault::Heal(one, other)).await;
    let whole = || client.map().pgs.values().all(|pg| pg.members.len() == 3 && pg.joining.is_empty());
    cluster.until("all members are back", whole).await?;
    for _ in 0..1000 {
        if !warnings(client).await?.contains("cannot reach") {
            return work(client, Duration::from_secs(1)).await;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Err(format!("{fault:?}: status still names the pair"))
}

/// Name in a fault for the rank that serves all directories. The other ranks do not need the OSDs.
const OWNER: &str = "owner";

fn name_owner(client: &Client, fault: &Fault) -> Result<Fault, String> {
    let map = client.map();
    let root = map.subtrees.values().next().ok_or("no subtree")?;
    let host = |name: &String| if name == OWNER { format!("mds-{}", root.owner.0) } else { name.clone() };
    Ok(match fault {
        Fault::Cut(one, other) => Fault::Cut(host(one), host(other)),
        Fault::CutOneWay(from, to) => Fault::CutOneWay(host(from), host(to)),
        _ => return Err("no cut".into()),
    })
}

fn run(seed: u64, faults: Vec<Fault>) {
    let director = script(DIRECTOR, move |cluster| async move {
        let client = cluster.connect().await?;
        for dir in 0..16 {
            client.create_dir_all(format!("/load/{dir}")).await.map_err(text)?;
        }
        for fault in faults {
            goes_on(&cluster, &client, name_owner(&client, &fault)?).await?;
        }
        cluster.verify(&client).await
    });
    if let Err(error) = run_scripts(seed, vec![director]) {
        panic!("{error}");
    }
}

fn cut(one: &str, other: &str) -> Fault {
    Fault::Cut(one.to_owned(), other.to_owned())
}

fn one_way(from: &str, to: &str) -> Fault {
    Fault::CutOneWay(from.to_owned(), to.to_owned())
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn writes_go_on_while_two_osds_cannot_reach_each_other() {
    run(1, vec![cut("osd-1", "osd-2"), one_way("osd-3", "osd-1")]);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn writes_go_on_while_a_rank_and_an_osd_cannot_reach_each_other() {
    run(2, vec![cut(OWNER, "osd-1"), one_way("osd-2", OWNER)]);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn writes_go_on_while_a_client_and_an_osd_cannot_reach_each_other() {
    run(3, vec![cut(DIRECTOR, "osd-1")]);
}

/// R26: with two replicas, no member can leave before another OSD has its data.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn writes_go_on_with_two_replicas_when_another_osd_takes_a_place() {
    let director = script(DIRECTOR, |cluster| async move {
        let client = cluster.connect().await?;
        for dir in 0..16 {
            client.create_dir_all(format!("/load/{dir}")).await.map_err(text)?;
        }
        work(&client, Duration::from_secs(2)).await?;
        cluster.inject(cut("osd-1", "osd-2")).await;
        work_within(LONGEST_COPY, &client, LONGEST_COPY).await?;
        let pair = [1, 2].map(OsdId);
        if let Some(pg) = client.map().pgs.values().find(|pg| pair.iter().all(|osd| pg.members.contains(osd))) {
            return Err(format!("the members cannot reach each other: {pg:?}"));
        }
        let settled = configurations(&client);
        work(&client, PARTITION).await?;
        if configurations(&client) != settled {
            return Err(format!("members come and go: {:?}", client.map().pgs));
        }
        let warnings = warnings(&client).await?;
        if !warnings.lines().any(|line| line.contains("osd.1") && line.contains("osd.2")) {
            return Err(format!("status does not name the pair: {warnings}"));
        }
        cluster.inject(Fault::Heal("osd-1".to_owned(), "osd-2".to_owned())).await;
        work(&client, Duration::from_secs(1)).await?;
        cluster.verify(&client).await
    });
    if let Err(error) = run_scripts_with_replicas(2, 7, vec![director]) {
        panic!("{error}");
    }
}

/// R26: until their leases end, two dead members look as if the third one were cut off.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_last_running_osd_stays_a_member_when_two_others_die_at_once() {
    let director = script(DIRECTOR, |cluster| async move {
        let client = cluster.connect().await?;
        client.write("/large", vec![7; LARGE]).await.map_err(text)?;
        let dead = ["osd-1", "osd-2"].map(str::to_owned);
        for host in &dead {
            cluster.inject(Fault::Crash(host.clone())).await;
        }
        cluster.inject(Fault::Reset("osd-3".to_owned())).await;
        let is_up = |osd: &OsdId| client.map().osds[osd].up;
        cluster.until("both are down", || client.map().osds.keys().filter(|osd| is_up(osd)).count() == 1).await?;
        if let Some(pg) = client.map().pgs.values().find(|pg| !pg.members.iter().any(is_up)) {
            return Err(format!("the running member has left: {pg:?}"));
        }
        for host in dead {
            cluster.inject(Fault::Start(host)).await;
        }
        cluster.verify(&client).await
    });
    if let Err(error) = run_scripts(9, vec![director]) {
        panic!("{error}");
    }
}

/// R19: the client gives up the connection, and the rank must not conclude that the client's process has ended.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_client_that_hears_nothing_from_a_rank_keeps_its_session() {
    let director = script(DIRECTOR, |cluster| async move {
        let client = cluster.connect().await?;
        let file = OpenOptions::new().read(true).write(true).create(true).open(&client, "/open").await.map_err(text)?;
        file.write_at(0, "data").await.map_err(text)?;
        client.remove_file("/open").await.map_err(text)?;
        let fault = name_owner(&client, &one_way(OWNER, DIRECTOR))?;
        let Fault::CutOneWay(rank, _) = &fault else { return Err("no cut".into()) };
        cluster.inject(fault.clone()).await;
        tokio::time::sleep(Duration::from_secs(45)).await;
        cluster.inject(Fault::Heal(rank.clone(), DIRECTOR.to_owned())).await;
        if !client.map().session_is_live(client.id()) {
            return Err("the rank has ended the session of a live client".into());
        }
        let read = file.read_at(0, 4).await.map_err(text)?;
        if read != "data" { Err(format!("the open file holds {read:?}")) } else { Ok(()) }
    });
    if let Err(error) = run_scripts(8, vec![director]) {
        panic!("{error}");
    }
}

/// Changes a setting repeatedly, which needs an agreement of the mons each time.
async fn command(client: &Client, length: Duration) -> Scene {
    let begun = Instant::now();
    let admin = client.mon().ok_or("no mon")?.admin();
    for number in 0.. {
        let step = Instant::now();
        admin.set_setting("balancer_interval_millis", &(5000 + number).to_string()).await.map_err(text)?;
        if step.elapsed() > LONGEST_GAP {
            return Err(format!("a command took {:?}, {:?} after the fault", step.elapsed(), begun.elapsed()));
        }
        if begun.elapsed() > length {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

async fn leader(client: &Client) -> Result<String, String> {
    let status = client.mon().ok_or("no mon")?.admin().status().await.map_err(text)?;
    Ok(format!("mon-{}", status.leader_id))
}

/// Breaks the connections of the leader of the mons to the others, in one direction or in both.
fn without_the_leader(seed: u64, fault: impl Fn(&str, &str) -> Fault + Send + 'static) {
    const HOSTS: [&str; 10] =
        ["mon-1", "mon-2", "mon-3", "osd-1", "osd-2", "osd-3", "mds-0", "mds-1", "mds-2", DIRECTOR];
    let director = script(DIRECTOR, move |cluster| async move {
        let client = cluster.connect().await?;
        for dir in 0..16 {
            client.create_dir_all(format!("/load/{dir}")).await.map_err(text)?;
        }
        let leader = leader(&client).await?;
        for host in HOSTS.into_iter().filter(|host| *host != leader) {
            cluster.inject(fault(&leader, host)).await;
        }
        let (worked, commanded) = tokio::join!(work(&client, PARTITION), command(&client, PARTITION));
        worked.and(commanded)?;
        for host in HOSTS.into_iter().filter(|host| *host != leader) {
            cluster.inject(Fault::Heal(leader.clone(), host.to_owned())).await;
        }
        cluster.verify(&client).await
    });
    if let Err(error) = run_scripts(seed, vec![director]) {
        panic!("{error}");
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn service_goes_on_when_the_leading_mon_receives_and_cannot_send() {
    without_the_leader(4, one_way);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn service_goes_on_when_the_leading_mon_is_cut_off() {
    without_the_leader(5, cut);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_mon_that_hangs_delays_neither_new_clients_nor_commands() {
    const SHORT: Duration = Duration::from_secs(1);
    let director = script(DIRECTOR, |cluster| async move {
        // The first mon is the first one in all lists of addresses.
        let client = cluster.connect().await?;
        cluster.inject(Fault::Freeze("mon-1".to_owned())).await;
        command(&client, LONGEST_GAP).await?;
        for _ in 0..3 {
            let begun = Instant::now();
            let new = cluster.connect().await?;
            new.write("/file", "data").await.map_err(text)?;
            if begun.elapsed() > SHORT {
                return Err(format!("a new client had to wait for {:?}", begun.elapsed()));
            }
            new.close().await.map_err(text)?;
        }
        Ok(())
    });
    if let Err(error) = run_scripts(6, vec![director]) {
        panic!("{error}");
    }
}
