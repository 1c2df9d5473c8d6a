//! The clients of a plan: its loads, its administrator and its verifier.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use pando_client::CacheOptions;
use pando_cluster_map::settings;

use super::{Cluster, Plan, connect, connect_as};
use crate::admin::Administrator;
use crate::contention::{ContendingClient, SHARED_DIRS};
use crate::dying_client::{self, DyingClient};
use crate::faults::DYING_CLIENT;
use crate::load::{DIRS, Load, MOVING_DIRS, SCRATCH, Tally};
use crate::machine::Machine;
use crate::mount::{Mount, NO_DEADLINE, PlainClient};
use crate::mount_load::{self, MountLoad};
use crate::snapshot_load::{self, Keeper, Writer};
use crate::verify::{verify, verify_records};

/// Deadline of most calls: longer than every fault, so that the outcome is nearly always known.
const CALL_DEADLINE: Duration = Duration::from_secs(90);
/// Deadline of a client that shall sometimes give up, so that unknown outcomes are tested.
const SHORT_DEADLINE: Duration = Duration::from_secs(3);
/// Value of `session_timeout_millis`: longer than the faults between a client and a rank.
const SESSION_TIMEOUT_MILLIS: u64 = 25_000;

/// Value of `token_lifetime_millis` in runs with snapshots: short, so that the sweep frees space during the run.
const TOKEN_LIFETIME_MILLIS: u64 = 6000;
/// The signal of the writer in a run with snapshots.
const WRITER_HAS_ENDED: &str = "the writer has ended";
/// Value of `balancer_interval_millis`: short, so that the balancer acts during the run.
const BALANCER_INTERVAL_MILLIS: u64 = 400;
/// Value of `balancer_saturation_permille`: low, because a few simulated clients cause little load.
const SATURATION_PERMILLE: u64 = 100;

pub(super) fn add_load(cluster: &mut Cluster, plan: &Plan, number: u64) {
    let (shared, seed, steps, host) = (Arc::clone(&cluster.shared), plan.seed, plan.steps, format!("client-{number}"));
    cluster.client(&host.clone(), move |env| async move {
        let client = connect(&env, CALL_DEADLINE).await?;
        let mut load = Load::new(client.clone(), number, seed);
        load.run(steps).await?;
        shared.worker_done();
        shared.wait_until_healed().await;
        let files = load.check_all().await?;
        shared.files.lock().extend(files);
        shared.tallies.lock().insert(host, load.tally.clone());
        drop(load);
        client.close().await?;
        shared.checker_done();
        Ok(())
    });
}

pub(super) fn add_hot(cluster: &mut Cluster, plan: &Plan, number: u64) {
    let (shared, seed, steps, host) = (Arc::clone(&cluster.shared), plan.seed, plan.steps, format!("client-{number}"));
    let last = number + 1 == plan.clients + plan.hot_clients;
    let is_mount = plan.mounts > 0 && !last;
    cluster.client(&host.clone(), move |env| async move {
        let client = connect(&env, CALL_DEADLINE).await?;
        // The last client sometimes gives up.
        let hasty = if last { SHORT_DEADLINE } else { CALL_DEADLINE };
        let mut hot = ContendingClient::new(client.with_deadline(hasty), number, seed, Arc::clone(&shared));
        if is_mount {
            let disk = seed.is_multiple_of(2).then(|| Arc::clone(&shared.cache_disk));
            hot.mount = Some(
                Mount::with_disk(Machine::current(env, shared.control(&host)), CacheOptions::default(), disk).await?,
            );
        }
        hot.run(steps).await?;
        shared.worker_done();
        shared.wait_until_healed().await;
        hot.read_all().await?;
        hot.unmount(&host).await?;
        shared.tallies.lock().insert(host, hot.tally.clone());
        drop(hot);
        client.close().await?;
        shared.checker_done();
        Ok(())
    });
}

pub(super) fn add_mounts(cluster: &mut Cluster, plan: &Plan) {
    let (shared, seed, rows) = (Arc::clone(&cluster.shared), plan.seed, plan.steps / 2);
    let numbers = plan.clients + plan.hot_clients..plan.hosts().clients;
    let hosts: Vec<_> = numbers.map(|number| format!("client-{number}")).collect();
    hosts.iter().for_each(|host| cluster.idle_host(host));
    cluster.client("mounts", move |env| async move {
        let client = connect(&env, NO_DEADLINE).await?;
        let tally = MountLoad::run(&shared, client.clone(), hosts, seed, rows).await?;
        shared.tallies.lock().insert("mounts".to_owned(), tally);
        client.close().await?;
        shared.checker_done();
        Ok(())
    });
}

pub(super) fn add_snapshots(cluster: &mut Cluster, plan: &Plan) {
    let history = Rc::new(std::cell::RefCell::default());
    let Plan { seed, steps, .. } = *plan;
    let shared = Arc::clone(&cluster.shared);
    let written = Rc::clone(&history);
    cluster.client("client-0", move |env| async move {
        // R19: a rename may wait for the end of a dead session, and each failover begins that time anew.
        let client = connect(&env, 3 * CALL_DEADLINE).await?;
        let writer = if seed % 2 == 1 {
            Writer::Mount(
                Mount::start(Machine::current(env, shared.control("client-0")), CacheOptions::default()).await?,
            )
        } else {
            Writer::Plain(PlainClient::new(client.clone()))
        };
        writer.run(&client, &written, seed, steps).await?;
        shared.signal(WRITER_HAS_ENDED);
        Ok(client.close().await?)
    });
    let shared = Arc::clone(&cluster.shared);
    cluster.client("client-1", move |env| async move {
        let client = connect(&env, CALL_DEADLINE).await?;
        let mut keeper = Keeper::new(client.clone(), &history, seed);
        keeper.run().await?;
        shared.wait_for_signal(WRITER_HAS_ENDED).await;
        shared.worker_done();
        shared.wait_until_healed().await;
        verify_records(&client, &shared).await?;
        keeper.remove_all().await?;
        shared.tallies.lock().insert("keeper".to_owned(), keeper.tally.clone());
        client.close().await?;
        shared.checker_done();
        Ok(())
    });
}

pub(super) fn add_mortal(cluster: &mut Cluster, seed: u64) {
    let shared = Arc::clone(&cluster.shared);
    cluster.host(DYING_CLIENT.to_owned(), move |env| {
        let shared = Arc::clone(&shared);
        async move {
            let client = connect_as(dying_client::DESCRIPTION, &env, SHORT_DEADLINE).await?;
            DyingClient::new(client, seed, &shared).run().await;
            Ok(())
        }
    });
}

pub(super) fn add_administrator(cluster: &mut Cluster, plan: &Plan) {
    let (shared, plan) = (Arc::clone(&cluster.shared), plan.clone());
    cluster.client("admin", move |env| async move {
        let client = connect(&env, CALL_DEADLINE).await?;
        if let Some(mon) = client.mon() {
            let set = [
                (settings::BALANCER_MODE, plan.balancer),
                (settings::BALANCER_INTERVAL_MILLIS, BALANCER_INTERVAL_MILLIS),
                (settings::BALANCER_SATURATION_PERMILLE, SATURATION_PERMILLE),
                (settings::SESSION_TIMEOUT_MILLIS, SESSION_TIMEOUT_MILLIS),
                // The larger files of the load are in objects.
                (settings::INLINE_LIMIT, crate::load::INLINE as u64),
            ];
            let for_snapshots = [
                (settings::OBJECT_SIZE, snapshot_load::OBJECT_BYTES),
                (settings::TOKEN_LIFETIME_MILLIS, TOKEN_LIFETIME_MILLIS),
            ];
            for (name, value) in set.into_iter().chain(for_snapshots.into_iter().filter(|_| plan.has_snapshots)) {
                mon.admin().set_setting(name, &value.to_string()).await.map_err(|error| error.to_string())?;
            }
        }
        let loads = (0..plan.clients).flat_map(|number| {
            let below =
                DIRS.iter().chain([&SCRATCH]).chain(&MOVING_DIRS).map(move |dir| format!("/load-{number}/{dir}"));
            std::iter::once(format!("/load-{number}")).chain(below)
        });
        let loads = loads.chain(mount_load::dirs().filter(|_| plan.mounts > 0));
        let of_snapshots = snapshot_load::DIRS.repeat(3).into_iter().filter(|_| plan.has_snapshots);
        let loads = loads.chain(of_snapshots.map(str::to_owned));
        let mut administrator = Administrator {
            client: client.with_deadline(Duration::from_secs(10)),
            net: env.net,
            shared: Arc::clone(&shared),
            hosts: plan.hosts(),
            dirs: loads.chain(SHARED_DIRS.map(str::to_owned)).chain([dying_client::DIR.to_owned()]).collect(),
            dice: Administrator::dice(plan.seed),
            draining: None,
            balancer_follows_pins: plan.balancer != settings::BALANCER_OFF,
            tally: Tally::default(),
        };
        administrator.begin().await;
        let bucket = futures_util::future::OptionFuture::from(
            plan.uses_bucket.then(|| crate::bucket::administer(&client, &shared)),
        );
        tokio::join!(administrator.run(plan.moves, plan.pause), bucket);
        shared.worker_done();
        shared.wait_until_healed().await;
        shared.tallies.lock().insert("admin".to_owned(), administrator.tally.clone());
        drop(administrator);
        client.close().await?;
        Ok(())
    });
}

pub(super) fn add_verifier(cluster: &mut Cluster) {
    let shared = Arc::clone(&cluster.shared);
    cluster.client("verifier", move |env| async move {
        shared.all_checked().await;
        let client = connect(&env, CALL_DEADLINE).await?;
        verify(&client, &shared).await?;
        client.close().await?;
        Ok(())
    });
}
