//! Subtrees are split, moved and merged while clients work (R10 to R16, R19).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use pando_client::{Client, OpenOptions};
use pando_local_cluster::{LocalCluster, Options};
use pando_proto::mds::subtree_service_client::SubtreeServiceClient;
use pando_proto::mds::{MergeRequest, SplitRequest, Target};
use pando_proto::{Errno, Error, Rank, Reason, SubtreeId};
use pando_rpc::{Net, TcpNet};
use pando_test_support::wait::wait_until_async;

use crate::cluster::with_cluster;
use crate::leases::{fail_rank, with_long_leases};

pub(crate) fn ranks(mds: u32) -> Options {
    Options { osds: 1, replicas: 1, mds, metadata_pgs: 4, data_pgs: 4, ..with_long_leases().memory() }
}

/// Returns the options for a test that waits for reports of the ranks. These come with the heartbeats.
fn ranks_with_default_leases(mds: u32) -> Options {
    Options { lease_millis: None, ..ranks(mds) }
}

pub(crate) async fn quiet(cluster: &LocalCluster) {
    cluster.admin().admin().set_setting("balancer_mode", "0").await.unwrap();
}

async fn service(address: &str) -> SubtreeServiceClient<tonic::transport::Channel> {
    let net: Arc<dyn Net> = Arc::new(TcpNet);
    SubtreeServiceClient::new(pando_rpc::channel(&net, address).unwrap())
}

/// Asks the owner of `path` to split it off. Repeats the request while the owner is busy.
pub(crate) async fn split(client: &Client, path: &str) -> Result<SubtreeId, Error> {
    loop {
        let place = client.locate(path).await.unwrap();
        let request = SplitRequest { target: Some(Target { base: place.ino.0, ..Target::default() }) };
        match service(&place.address).await.split(request).await {
            Ok(response) => return Ok(SubtreeId(response.into_inner().subtree)),
            Err(status) => match Error::from_tonic(&status) {
                error
                    if matches!(
                        error.reason,
                        Reason::InUse | Reason::NotOwner | Reason::Unavailable | Reason::StaleEpoch
                    ) =>
                {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                error => return Err(error),
            },
        }
    }
}

pub(crate) async fn merge(client: &Client, path: &str, subtree: SubtreeId) -> Result<(), Error> {
    loop {
        let place = client.locate(path).await.unwrap();
        let request = MergeRequest { subtree: subtree.0 };
        match service(&place.address).await.merge(request).await {
            Ok(_) => return Ok(()),
            Err(status) => match Error::from_tonic(&status) {
                error if matches!(error.reason, Reason::NotOwner | Reason::Unavailable | Reason::StaleEpoch) => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                error => return Err(error),
            },
        }
    }
}

pub(crate) async fn owner(client: &Client, path: &str) -> (SubtreeId, Rank) {
    let place = client.locate(path).await.unwrap();
    (place.subtree, place.rank)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_directory_becomes_a_subtree_moves_and_comes_back() {
    let cluster = with_cluster(ranks(3), |cluster, client| async move {
        quiet(&cluster).await;
        let admin = cluster.admin().admin();
        for dir in ["a", "b", "c"] {
            client.create_dir_all(format!("/p/{dir}/sub")).await.unwrap();
            for file in 0..20 {
                client.write(format!("/p/{dir}/sub/{file}"), format!("{dir}{file}")).await.unwrap();
            }
        }
        let mut open = OpenOptions::new();
        let file = open.read(true).write(true).open(&client, "/p/a/sub/0").await.unwrap();
        let gone = open.open(&client, "/p/a/sub/1").await.unwrap();
        client.remove_file("/p/a/sub/1").await.unwrap();

        let a = split(&client, "/p/a").await.unwrap();
        assert_eq!(owner(&client, "/p/a/sub").await.0, a);
        assert_eq!(owner(&client, "/p/b").await.0, SubtreeId(1));
        assert_eq!(client.read("/p/a/sub/7").await.unwrap(), "a7");
        assert_eq!(file.read_at(0, 10).await.unwrap(), "a0", "R19: handles go along");
        assert_eq!(gone.read_at(0, 10).await.unwrap(), "a1", "R19: so do files without a name");
        let again = split(&client, "/p/a").await.unwrap_err();
        assert_eq!(again.reason, Reason::InvalidRequest, "{again}");
        assert_eq!(split(&client, "/p/b/sub/3").await.unwrap_err().reason, Reason::InvalidRequest, "a file");

        for to in [1, 2, 0, 1] {
            admin.move_subtree(a, Rank(to), true).await.unwrap();
            assert_eq!(owner(&client, "/p/a").await, (a, Rank(to)));
            assert_eq!(client.read("/p/a/sub/7").await.unwrap(), "a7");
            client.write(format!("/p/a/on{to}"), "new").await.unwrap();
            assert_eq!(file.read_at(0, 10).await.unwrap(), "a0");
            assert_eq!(gone.read_at(0, 10).await.unwrap(), "a1");
        }
        file.write_at(0, "A0").await.unwrap();
        assert_eq!(client.read("/p/a/sub/0").await.unwrap(), "A0");
        file.close().await.unwrap();
        gone.close().await.unwrap();

        // The path to the subtree changes, and no client may use the old route.
        client.rename("/p", "/q").await.unwrap();
        assert_eq!(client.read("/q/a/sub/7").await.unwrap(), "a7");
        assert_eq!(client.read("/p/a/sub/7").await.unwrap_err().errno(), Errno::ENOENT, "R16");
        assert_eq!(client.read("/q/a/../b/sub/7").await.unwrap(), "b7", "`..` leads out of it");
        client.symlink("/q/a/sub", "/link").await.unwrap();
        assert_eq!(client.read("/link/9").await.unwrap(), "a9");
        assert_eq!(client.remove_dir("/q/a").await.unwrap_err().errno(), Errno::ENOTEMPTY);
        let empty = {
            client.create_dir("/q/empty").await.unwrap();
            split(&client, "/q/empty").await.unwrap()
        };
        admin.move_subtree(empty, Rank(2), true).await.unwrap();
        client.remove_dir("/q/empty").await.expect("R21: an empty one comes back first");
        assert_eq!(client.metadata("/q/empty").await.unwrap_err().errno(), Errno::ENOENT);

        // The subtree moves back.
        let refused = merge(&client, "/q/a", a).await.unwrap_err();
        assert_eq!(refused.reason, Reason::InUse, "they have different owners: {refused}");
        admin.move_subtree(a, Rank(0), true).await.unwrap();
        let parent = owner(&client, "/q").await.1;
        admin.move_subtree(a, parent, true).await.unwrap();
        merge(&client, "/q/a", a).await.unwrap();
        assert_eq!(owner(&client, "/q/a/sub").await.0, SubtreeId(1));
        assert_eq!(client.read("/q/a/sub/7").await.unwrap(), "a7");
        let mut names = Vec::new();
        let mut listing = client.read_dir("/q/a").await.unwrap();
        while let Some(entry) = listing.next_entry().await.unwrap() {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
        assert_eq!(names, ["on0", "on1", "on2", "sub"]);
        client.remove_dir_all("/q/a").await.unwrap();
        cluster
    })
    .await;
    cluster.shutdown().await;
}

/// Client that works in its own directory, and knows the expected content.
async fn work(client: Client, dir: String, stop: Arc<AtomicBool>, done: Arc<AtomicU64>) {
    let mut model: BTreeMap<String, String> = BTreeMap::new();
    let mut step = 0u64;
    while !stop.load(Ordering::Relaxed) {
        step += 1;
        let name = format!("f{}", step % 37);
        let path = format!("{dir}/{name}");
        let context = |what: &str| format!("{what} {path}, step {step}");
        match step % 5 {
            0 | 1 => {
                let body = format!("{dir} {step}");
                client.write(&path, &body).await.unwrap_or_else(|e| panic!("{}: {e}", context("write")));
                model.insert(name, body);
            }
            2 => {
                let other = format!("g{}", step % 11);
                let renamed = client.rename(&path, format!("{dir}/{other}")).await;
                match model.remove(&name) {
                    Some(body) => {
                        renamed.unwrap_or_else(|e| panic!("{}: {e}", context("rename")));
                        model.insert(other, body);
                    }
                    None => assert_eq!(renamed.unwrap_err().errno(), Errno::ENOENT, "{}", context("rename")),
                }
            }
            3 => {
                let removed = client.remove_file(&path).await;
                match model.remove(&name) {
                    Some(_) => removed.unwrap_or_else(|e| panic!("{}: {e}", context("unlink"))),
                    None => assert_eq!(removed.unwrap_err().errno(), Errno::ENOENT, "{}", context("unlink")),
                }
            }
            _ => {
                for (name, body) in &model {
                    let read = client.read(format!("{dir}/{name}")).await;
                    let read = read.unwrap_or_else(|e| panic!("{} {name}: {e}", context("read")));
                    assert_eq!(read, body.as_bytes(), "{} {name}", context("read"));
                }
            }
        }
        done.fetch_add(1, Ordering::Relaxed);
    }
    let mut names = Vec::new();
    let mut listing = client.read_dir(&dir).await.unwrap();
    while let Some(entry) = listing.next_entry().await.unwrap() {
        names.push(entry.file_name().to_string_lossy().into_owned());
    }
    assert_eq!(names, model.into_keys().collect::<Vec<_>>(), "{dir}");
}

struct Workers {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Workers {
    async fn start(cluster: &LocalCluster, dirs: &[&str]) -> Self {
        let (stop, done) = (Arc::default(), Arc::default());
        let mut tasks = Vec::new();
        for dir in dirs {
            let client = Client::builder(cluster.mon_addresses()).root_user().connect().await.unwrap();
            client.create_dir_all(dir).await.unwrap();
            tasks.push(tokio::spawn(work(client, (*dir).to_owned(), Arc::clone(&stop), Arc::clone(&done))));
        }
        Self { stop, done, tasks }
    }

    /// Waits until the clients have done this number of further steps.
    async fn progress(&self, steps: u64) {
        let goal = self.done.load(Ordering::Relaxed) + steps;
        wait_until_async("the workers have done their steps", async || {
            assert!(self.tasks.iter().all(|task| !task.is_finished()), "a worker has failed");
            self.done.load(Ordering::Relaxed) >= goal
        })
        .await;
    }

    async fn finish(self) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.expect("the worker found what it had left");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn clients_keep_working_while_subtrees_split_move_and_merge() {
    let cluster = with_cluster(ranks(3), |cluster, client| async move {
        quiet(&cluster).await;
        let admin = cluster.admin().admin();
        let dirs = ["/w/0", "/w/1", "/w/2", "/w/3"];
        let workers = Workers::start(&cluster, &dirs).await;
        workers.progress(50).await;
        let mut subtrees = Vec::new();
        for dir in dirs {
            subtrees.push(split(&client, dir).await.unwrap());
            workers.progress(20).await;
        }
        for round in 0..6u32 {
            for (at, subtree) in (0..).zip(&subtrees) {
                admin.move_subtree(*subtree, Rank((at + round) % 3), true).await.unwrap();
                workers.progress(5).await;
            }
        }
        let parent = owner(&client, "/w").await.1;
        for (dir, subtree) in dirs.iter().zip(&subtrees) {
            admin.move_subtree(*subtree, parent, true).await.unwrap();
            merge(&client, dir, *subtree).await.unwrap();
            workers.progress(20).await;
        }
        workers.finish().await;
        cluster
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: .ci/run runs it"]
async fn survivors_take_over_what_a_dead_rank_served() {
    let cluster = with_cluster(ranks(3), |mut cluster, client| async move {
        quiet(&cluster).await;
        let dirs = ["/w/0", "/w/1", "/w/2"];
        let workers = Workers::start(&cluster, &dirs).await;
        for (rank, dir) in (0..).zip(dirs) {
            let subtree = split(&client, dir).await.unwrap();
            cluster.admin().admin().move_subtree(subtree, Rank(rank), true).await.unwrap();
        }
        for rank in [1, 2, 0] {
            workers.progress(50).await;
            fail_rank(&mut cluster, rank).await;
            workers.progress(100).await;
            assert_ne!(owner(&client, dirs[rank as usize]).await.1, Rank(rank));
            cluster.restart_mds(rank).await.unwrap();
        }
        workers.progress(50).await;
        workers.finish().await;
        cluster
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: .ci/run runs it"]
async fn the_balancer_deals_deep_directories_with_their_open_files() {
    let cluster = with_cluster(ranks_with_default_leases(3), |cluster, client| async move {
        let admin = cluster.admin().admin();
        let dirs = ["/a/b/c/0", "/a/b/c/1", "/a/b/c/2", "/a/b/c/3", "/a/b/c/4", "/a/b/c/5"];
        let mut open = Vec::new();
        for dir in dirs {
            let path = format!("{dir}/open");
            client.create_dir_all(dir).await.unwrap();
            client.write(&path, dir).await.unwrap();
            open.push(client.open(&path).await.unwrap());
        }
        let workers = Workers::start(&cluster, &dirs).await;
        admin.set_setting("balancer_interval_millis", "200").await.unwrap();
        admin.set_setting("balancer_saturation_permille", "20").await.unwrap();
        let pieces = async || {
            let deals = admin.list_decisions(0).await.unwrap().into_iter().flat_map(|decision| decision.deals);
            deals.flat_map(|deal| deal.pieces).filter(|piece| piece.rank != 0).collect::<Vec<_>>()
        };
        wait_until_async("directories have left", async || !pieces().await.is_empty()).await;
        assert!(pieces().await.iter().all(|piece| dirs.contains(&piece.path.as_str())), "{:?}", pieces().await);
        workers.progress(50).await;
        for (dir, file) in dirs.into_iter().zip(open) {
            client.remove_file(format!("{dir}/open")).await.unwrap();
            assert_eq!(file.read_at(0, 100).await.unwrap(), dir);
        }
        workers.finish().await;
        cluster
    })
    .await;
    cluster.shutdown().await;
}

/// Returns the number of child subtrees of `parent` at each rank.
async fn dealt(cluster: &LocalCluster, parent: SubtreeId) -> BTreeMap<u32, usize> {
    let mut counts = BTreeMap::new();
    for subtree in cluster.admin().admin().list_subtrees().await.unwrap() {
        if subtree.parent == parent.0 {
            *counts.entry(subtree.owner).or_default() += 1;
        }
    }
    counts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: .ci/run runs it"]
async fn idle_directories_are_spread_and_those_made_later_too() {
    let cluster = with_cluster(ranks_with_default_leases(3), |cluster, client| async move {
        let admin = cluster.admin().admin();
        admin.set_setting("balancer_interval_millis", "200").await.unwrap();
        for dir in 0..6 {
            client.create_dir_all(format!("/s/.{dir}/below")).await.unwrap();
        }
        client.write("/s/file", "no directory").await.unwrap();
        let address = client.locate("/s").await.unwrap().address;
        let status = service(&address).await.split(SplitRequest { target: None }).await.unwrap_err();
        assert_eq!(Error::from_tonic(&status).reason, Reason::InvalidRequest, "no directory is meant: {status}");
        let spread = split(&client, "/s").await.unwrap();
        admin.spread_subtree(spread, true).await.unwrap();
        let wanted = |counts: [usize; 3]| (0..).zip(counts).collect::<BTreeMap<u32, usize>>();
        wait_until_async("each rank has two", async || dealt(&cluster, spread).await == wanted([2, 2, 2])).await;
        for dir in 6..9 {
            client.create_dir(format!("/s/{dir}")).await.unwrap();
        }
        wait_until_async("each rank has three", async || dealt(&cluster, spread).await == wanted([3, 3, 3])).await;
        for dir in 0..6 {
            client.metadata(format!("/s/.{dir}/below")).await.expect("what is in them is still there");
        }
        // The spread has ended. New directories stay in the parent subtree, while those of another spread directory are
        // split off.
        admin.spread_subtree(spread, false).await.unwrap();
        client.create_dir_all("/s/plain").await.unwrap();
        client.create_dir_all("/t/one").await.unwrap();
        let other = split(&client, "/t").await.unwrap();
        admin.spread_subtree(other, true).await.unwrap();
        wait_until_async("the directory is split off", async || owner(&client, "/t/one").await.0 != other).await;
        assert_eq!(owner(&client, "/s/plain").await.0, spread);
        cluster
    })
    .await;
    cluster.shutdown().await;
}

/// Runs a program that ends without `close()`.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_rank_waits_for_a_program_that_ended_without_open_files() {
    let cluster = with_cluster(ranks(2), |cluster, client| async move {
        quiet(&cluster).await;
        for dir in ["/from", "/to"] {
            client.create_dir(dir).await.unwrap();
            split(&client, dir).await.unwrap();
        }
        let mons = cluster.mon_addresses();
        let program = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let client = runtime.block_on(async {
                let client = Client::builder(mons).root_user().connect().await.unwrap();
                client.write("/from/f", "f").await.unwrap();
                client
            });
            // The client exists longer than its runtime, and cannot send anything when it is dropped.
            drop(runtime);
            client.id()
        });
        let ended = program.await.unwrap();
        let from = owner(&client, "/from").await.0;
        cluster.admin().admin().move_subtree(from, Rank(1), true).await.unwrap();
        client.rename("/from/f", "/to/f").await.expect("R19: a session without open files is not waited for");
        assert!(client.map().session_is_live(ended), "it has not been evicted yet");
        cluster
    })
    .await;
    cluster.shutdown().await;
}

/// Runs the program as `#[tokio::main]` does.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_client_that_is_dropped_at_the_end_of_main_ends_its_session() {
    let cluster = with_cluster(ranks(1), |cluster, client| async move {
        let mons = cluster.mon_addresses();
        let program = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
            runtime.block_on(async {
                let client = Client::builder(mons).root_user().connect().await.unwrap();
                client.create("/f").await.unwrap().close().await.unwrap();
                client.id()
            })
        });
        let ended = tokio::task::spawn_blocking(|| program.join().unwrap()).await.unwrap();
        wait_until_async("the session has ended", async || !client.map().session_is_live(ended)).await;
        cluster
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: .ci/run runs it"]
async fn a_session_that_others_wait_for_is_shown_and_can_be_ended() {
    let cluster = with_cluster(ranks_with_default_leases(2), |mut cluster, client| async move {
        quiet(&cluster).await;
        for dir in ["/from", "/to"] {
            client.create_dir(dir).await.unwrap();
            split(&client, dir).await.unwrap();
        }
        client.write("/from/f", "f").await.unwrap();
        // This client never sends anything, like one that was killed.
        let (dead, _) = cluster.admin().register_client("a client that was killed").await.unwrap();
        // Only a failover makes the next owner wait for it.
        fail_rank(&mut cluster, 0).await;
        let admin = cluster.admin().admin();
        let awaited = loop {
            let sessions = admin.list_sessions().await.unwrap();
            let one = sessions.into_iter().find(|one| one.client_id == dead.0).expect("it is listed");
            if one.awaited_by.contains(&1) {
                break one;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        assert_eq!((awaited.description.as_str(), awaited.of_rank), ("a client that was killed", false));
        let short = Client::builder(cluster.mon_addresses())
            .root_user()
            .connect()
            .await
            .unwrap()
            .with_deadline(Duration::from_secs(2));
        // On a busy machine, a call may end before the first refusal arrives.
        wait_until_async("the error names the command (R19)", async || {
            short.rename("/from/f", "/to/f").await.unwrap_err().to_string().contains("pando session ls")
        })
        .await;
        let verdict = async || admin.status().await.unwrap().health.unwrap().verdict;
        let cure = format!("run `pando session evict {}`", dead.0);
        let follow_the_verdict = async {
            wait_until_async("the verdict has the cure (R59)", async || verdict().await.contains(&cure)).await;
            admin.evict_session(dead).await.unwrap();
        };
        let (renamed, ()) = tokio::join!(client.rename("/from/f", "/to/f"), follow_the_verdict);
        renamed.expect("nobody is waited for any more");
        wait_until_async("the verdict forgets the session", async || !verdict().await.contains(&cure)).await;
        assert!(admin.list_sessions().await.unwrap().iter().all(|one| one.client_id != dead.0));
        admin.evict_session(dead).await.expect("idempotent");
        let rank = client.map().sessions.iter().find(|(_, one)| one.rank == Some(Rank(1))).map(|(id, _)| *id);
        let refused = admin.evict_session(rank.expect("ranks have some")).await.unwrap_err();
        assert_eq!(refused.reason, Reason::InUse, "{refused}");
        cluster
    })
    .await;
    cluster.shutdown().await;
}
