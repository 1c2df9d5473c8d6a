//! Object writes that arrive after their lease, their session or their token has ended (R54, R55).

use std::pin::pin;

use futures_util::future::join_all;
use pando_client::{FileLock, Ino, LockKind, OpenOptions};
use pando_osd_client::ObjectClient;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::lease_service_client::LeaseServiceClient;
use pando_proto::mds::{Attach, Hello, LeaseRequest};
use pando_proto::osd::ObjectId;
use tokio::time::timeout;

use super::*;

const LONG_TICK: Duration = Duration::from_millis(20);
/// A lease with which OSDs serve for some seconds without news from the mons.
const LONG_LEASE_MILLIS: usize = 8000;
const TOKEN_LIFETIME_MILLIS: usize = 2000;

impl World {
    /// Keeps all that a host sends on its present connections in the sockets of the OSDs.
    pub(super) async fn hold_requests_of(&self, host: &str) {
        join_all(OSDS.map(|osd| self.inject_between(Fault::PauseReadsFrom, osd, host))).await;
    }

    pub(super) async fn deliver_requests(&self) {
        join_all(OSDS.map(|osd| self.inject(Fault::ResumeReads, osd))).await;
        sleep(CALL_TIME).await;
    }

    /// Injects a fault between the mons and these hosts.
    async fn inject_at_mons(&self, fault: fn(String, String) -> Fault, hosts: [&str; 2]) {
        let pairs = hosts.into_iter().flat_map(|host| MONS.map(|mon| (host, mon)));
        join_all(pairs.map(|(host, mon)| self.inject_between(fault, host, mon))).await;
    }

    /// Creates `x` again until its object has another primary than its records, and returns the host of that OSD. The
    /// commits of the rank then do not wait for the map of this OSD.
    async fn separate_x_from_its_records(&self) -> String {
        let c = &self.c;
        set(c, "lease_millis", LONG_LEASE_MILLIS).await;
        for _ in 0..20 {
            c.remove_file(X).await.unwrap();
            c.write(X, large("o")).await.unwrap();
            let map = c.map();
            let ino = Ino(c.metadata(X).await.unwrap().ino());
            let (osd, address) = map.primary(map.pg_of_object(map.data_pool(), ino, 0)).unwrap();
            if map.primary(map.pg_of_shard(ino.shard())).unwrap().0 != osd {
                return address.split(':').next().unwrap().to_owned();
            }
        }
        panic!("one OSD is the primary of everything");
    }

    /// Stops A while its buffered write to `x` is on its way to the OSD. A keeps `x` open.
    async fn stop_a_during_a_write(&self) {
        let Self { a, c, .. } = self;
        c.write(X, large("o")).await.unwrap();
        lease_exclusively(a, D).await;
        for call in [Open(0, X), Open(1, X), Write(0, Some(0), "o"), Fsync(0)] {
            ok(a, call).await;
        }
        self.hold_requests_of("a").await;
        local(a, Write(1, Some(0), "aaaa"));
        local(a, Close(1));
        sleep(CALL_TIME).await;
        self.inject(Fault::Freeze, "a").await;
    }

    fn is_fenced(&self, mount: &Mount) -> bool {
        self.c.map().sessions[&mount.cache.client().id()].fenced_at.0 > 0
    }

    async fn start_of_x(&self) -> String {
        self.c.read_to_string(X).await.unwrap()[..4].to_owned()
    }

    /// Checks that `x` keeps B's bytes when A's write arrives, and when A continues. A must report the loss.
    async fn check_that_b_wins(&self) {
        self.deliver_requests().await;
        assert_eq!(self.start_of_x().await, "bbbb", "the late write has replaced newer data");
        self.inject(Fault::Thaw, "a").await;
        fails(&self.a, Fsync(0), Errno::EIO).await;
        fails(&self.a, Sync, Errno::EIO).await;
        sleep(SECOND).await;
        assert_eq!(self.start_of_x().await, "bbbb", "A has repeated its write with a new token");
    }
}

async fn overwrite_x(mount: &Mount) {
    for call in [Open(0, X), Write(0, Some(0), "bbbb"), Fsync(0), Close(0)] {
        ok(mount, call).await;
    }
}

/// Lets a writer replace A's bytes, while the hosts of the writer and of the OSD do not get the map with the fence.
async fn overwrite_with_old_maps(world: &World, hosts: [&str; 2], overwrite: impl Future<Output = ()>) {
    world.stop_a_during_a_write().await;
    let lag = async {
        // A's lease ends between 8.4 and 10.1 s from now.
        sleep(8 * SECOND).await;
        world.inject_at_mons(Fault::Hold, hosts).await;
        sleep(3 * SECOND).await;
        world.deliver_requests().await;
        world.inject_at_mons(Fault::Release, hosts).await;
    };
    tokio::join!(overwrite, lag);
    world.check_that_b_wins().await;
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s31_a_late_write_does_not_replace_the_data_of_the_next_writer() {
    scenario_with(LONG_TICK, async |world @ World { a, b, c, .. }| {
        let mut options = OpenOptions::new();
        let log = options.append(true).create(true).open(a.cache.client(), "/log");
        let log = a.machine.run(log).await.unwrap();
        a.machine.run(log.write_at(0, large("-"))).await.unwrap();
        let other = a.machine.run(a.cache.client().create("/other")).await.unwrap();
        a.machine.run(other.write_at(0, large("-"))).await.unwrap();
        world.stop_a_during_a_write().await;
        overwrite_x(b).await;
        world.check_that_b_wins().await;

        // The session lives on. Its handles get new tokens, and the refused write does not block its object.
        a.machine.run(other.write_at(0, "new")).await.unwrap();
        assert!(c.read("/other").await.unwrap().starts_with(b"new-"));
        a.machine.run(log.write_at(0, "end")).await.unwrap();
        assert!(c.read_to_string("/log").await.unwrap() == large("-") + "end");
        lease_exclusively(a, D).await;
        ok(a, Write(0, Some(0), "AAAA")).await;
        ok(a, Fsync(0)).await;
        assert_eq!(world.start_of_x().await, "AAAA");
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s31_an_osd_with_an_old_map_learns_of_the_fence_from_a_mount() {
    scenario_with(LONG_TICK, async |world| {
        let osd = world.separate_x_from_its_records().await;
        overwrite_with_old_maps(world, ["b", &osd], overwrite_x(&world.b)).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s31_an_osd_with_an_old_map_learns_of_the_fence_from_an_older_handle() {
    scenario_with(LONG_TICK, async |world @ World { c, .. }| {
        let osd = world.separate_x_from_its_records().await;
        let file = OpenOptions::new().write(true).open(c, X).await.unwrap();
        overwrite_with_old_maps(world, ["script", &osd], async { file.write_at(0, "bbbb").await.unwrap() }).await;
    });
}

/// Lets the owner fail at the end of `step`, while B waits for A's lease.
fn fail_over_after(step: impl AsyncFnOnce(&World) + Send + 'static) {
    scenario_with(LONG_TICK, async |world| {
        world.stop_a_during_a_write().await;
        let failing = async {
            step(world).await;
            world.fail_over().await;
            join_all(OSDS.iter().chain(&MONS).map(|host| world.inject_between(Fault::Release, RANK, host))).await;
        };
        tokio::join!(overwrite_x(&world.b), failing);
        world.check_that_b_wins().await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s32_the_owner_fails_while_its_proposal_of_the_fence_is_on_its_way() {
    fail_over_after(async |world| {
        sleep(9 * SECOND).await;
        join_all(MONS.map(|mon| world.inject_between(Fault::Hold, RANK, mon))).await;
        sleep(SECOND + CALL_TIME).await;
        assert!(!world.is_fenced(&world.a));
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s32_the_owner_fails_between_the_fence_and_the_end_of_the_log() {
    fail_over_after(async |world| {
        sleep(9 * SECOND).await;
        join_all(OSDS.map(|osd| world.inject_between(Fault::Hold, RANK, osd))).await;
        world.cluster.until("A is fenced", || world.is_fenced(&world.a)).await.unwrap();
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s32_the_owner_fails_after_the_end_of_the_log() {
    fail_over_after(async |world| drop(ok(&world.b, List(D)).await));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s33_a_new_stream_without_the_exclusive_leases_fences_the_session() {
    scenario_with(LONG_TICK, async |world @ World { a, b, c, .. }| {
        world.stop_a_during_a_write().await;
        // The script sends what A would send after it has lost its log.
        let map = c.map();
        let client_id = a.cache.client().id().0;
        let attach = Attach {
            hello: Some(Hello { cluster_id: map.cluster_id.to_vec().into(), client_id, map_epoch: map.epoch.0 }),
            subtree: world.subtree.0,
            subtree_epoch: world.epoch(),
            stream: 1000,
            ..Attach::default()
        };
        let requests = futures_util::stream::iter([LeaseRequest { request: Some(Request::Attach(attach)) }]);
        let channel = pando_rpc::channel(&world.cluster.env().net, map.owner(world.subtree).unwrap().1).unwrap();
        LeaseServiceClient::new(channel).stream(requests).await.unwrap();
        takes(..3 * SECOND, overwrite_x(b)).await;
        world.deliver_requests().await;
        assert_eq!(world.start_of_x().await, "bbbb");
        world.inject(Fault::Thaw, "a").await;
        // A's lease has not ended by A's clock, so A repeats the refused write until it learns of the loss.
        fails(a, Sync, Errno::EIO).await;
        assert_eq!(world.start_of_x().await, "bbbb");
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r22_a_lease_is_not_released_while_a_part_of_a_failed_write_is_on_its_way() {
    const OBJECT_BYTES: usize = 64 << 10;
    scenario_with(LONG_TICK, async |world @ World { a, b, c, .. }| {
        set(c, "object_size", OBJECT_BYTES).await;
        lease_exclusively(a, D).await;
        for call in [Unlink(X), Put(X, &"o".repeat(8 * OBJECT_BYTES)), Sync, Open(0, X)] {
            ok(a, call).await;
        }
        let map = c.map();
        let ino = Ino(c.metadata(X).await.unwrap().ino());
        let host_of = |index| map.primary(map.pg_of_object(map.data_pool(), ino, index)).unwrap().1.split(':').next();
        let other = (1..8).find(|index| host_of(*index) != host_of(0)).unwrap();
        let delaying = host_of(0).unwrap();
        let refusing = host_of(other).unwrap();
        lease_exclusively(a, D).await;
        world.inject_between(Fault::PauseReadsFrom, delaying, "a").await;
        world.inject_between(Fault::Hold, refusing, "a").await;
        local(a, Write(0, Some(0), "aaaa"));
        local(a, Write(0, Some(other * OBJECT_BYTES as u64), "aaaa"));

        let disk_fills_up = async {
            sleep(CALL_TIME).await;
            world.inject(Fault::FillDisk, refusing).await;
            sleep(2 * SECOND).await;
            // The first OSD will get the write, but not yet the messages with which A gives it up.
            world.inject_between(Fault::Hold, delaying, "a").await;
            world.inject_between(Fault::Release, refusing, "a").await;
            sleep(CALL_TIME).await;
            world.inject(Fault::FreeDisk, refusing).await;
            sleep(2 * SECOND).await;
            let delivery = async {
                sleep(2 * SECOND).await;
                world.deliver_requests().await;
                world.inject_between(Fault::Release, delaying, "a").await;
            };
            tokio::join!(overwrite_x(b), delivery);
        };
        tokio::join!(fails(a, Fsync(0), Errno::ENOSPC), disk_fills_up);
        // R61: the refused data were kept, and are stored before B's.
        ok(a, Sync).await;
        assert_eq!(world.start_of_x().await, "bbbb");
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s34_a_write_of_an_ended_session_does_not_follow_the_next_holder_of_its_lock() {
    async fn try_lock(mount: &Mount, kind: LockKind) -> bool {
        let lock = FileLock { owner: 1, kind: kind.into(), end: u64::MAX, ..FileLock::default() };
        mount.with_inode(X, async |file| file.lock(lock, false).await).await.unwrap().is_none()
    }
    scenario_with(LONG_TICK, async |world @ World { a, b, c, .. }| {
        let osd = world.separate_x_from_its_records().await;
        let holder = &mount(&world.cluster, "others").await;
        let open = async |mount: &Mount| {
            mount.machine.run(OpenOptions::new().write(true).open(mount.cache.client(), X)).await.unwrap()
        };
        assert!(try_lock(holder, LockKind::Write).await);
        let old = open(holder).await;
        let new = open(b).await;
        holder.machine.run(old.write_at(0, "o")).await.unwrap();
        world.hold_requests_of("others").await;
        let mut late = pin!(holder.machine.run(old.write_at(0, "aaaa")));
        timeout(CALL_TIME, &mut late).await.unwrap_err();
        world.inject(Fault::Freeze, "others").await;

        world.inject_at_mons(Fault::Hold, ["b", &osd]).await;
        c.mon().unwrap().end_session(holder.cache.client().id(), true).await.unwrap();
        // B and the OSD get no map without the holder. The rank does, and removes the lock for A.
        sleep(CALL_TIME).await;
        assert!(timeout(3 * SECOND, try_lock(a, LockKind::Write)).await.unwrap());
        assert!(try_lock(a, LockKind::Unspecified).await);
        let overwrite = async {
            assert!(try_lock(b, LockKind::Write).await);
            b.machine.run(new.write_at(0, "bbbb")).await.unwrap();
        };
        let lag = async {
            sleep(2 * SECOND).await;
            world.deliver_requests().await;
            world.inject_at_mons(Fault::Release, ["b", &osd]).await;
        };
        tokio::join!(overwrite, lag);
        assert_eq!(world.start_of_x().await, "bbbb");
        world.inject(Fault::Thaw, "others").await;
        late.await.unwrap_err();
    });
}

/// Waits until the first object of a file has neither data nor a tombstone.
async fn wait_until_forgotten(World { cluster, c, .. }: &World, ino: u64) {
    let forgotten = async {
        loop {
            let (map, _sender) = pando_mon_client::MapWatch::fixed(c.map());
            let osds = ObjectClient::new(cluster.env().net, map, c.id(), cluster.env().shutdown);
            let object =
                osds.stat(ObjectId { pool: c.map().data_pool().0, ino, index: 0, vintage: None }).await.unwrap();
            if !object.exists && object.generation == 0 {
                return;
            }
            sleep(CALL_TIME).await;
        }
    };
    timeout(10 * SECOND, forgotten).await.expect("the tombstone stays while older sessions live");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s35_tombstones_expire_while_sessions_live_and_late_requests_are_refused() {
    scenario_with(LONG_TICK, async |world @ World { a, b, c, .. }| {
        set(c, "token_lifetime_millis", TOKEN_LIFETIME_MILLIS).await;
        c.write(X, large("o")).await.unwrap();
        let writer = a.machine.run(OpenOptions::new().write(true).open(a.cache.client(), X)).await.unwrap();
        a.machine.run(writer.write_at(0, "o")).await.unwrap();
        b.machine.run(b.cache.client().read(X)).await.unwrap();
        tokio::join!(world.hold_requests_of("a"), world.hold_requests_of("b"));
        let mut write = pin!(a.machine.run(writer.write_at(100, "late")));
        let mut read = pin!(b.machine.run(b.cache.client().read(X)));
        timeout(CALL_TIME, async { tokio::join!(&mut write, &mut read) }).await.unwrap_err();
        tokio::join!(world.inject(Fault::Freeze, "a"), world.inject(Fault::Freeze, "b"));

        c.write(X, "new").await.unwrap();
        wait_until_forgotten(world, writer.ino()).await;
        world.deliver_requests().await;
        wait_until_forgotten(world, writer.ino()).await;
        world.inject(Fault::Thaw, "b").await;
        assert_eq!(read.await.unwrap(), "new", "the read has taken deleted data for a hole");
        world.inject(Fault::Thaw, "a").await;
        write.await.unwrap();
        assert_eq!(c.read(X).await.unwrap(), format!("new{}late", "\0".repeat(97)));
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s35_reads_and_writes_that_outlast_their_tokens_go_on() {
    scenario_with(LONG_TICK, async |world @ World { a, b, c, .. }| {
        set(c, "token_lifetime_millis", TOKEN_LIFETIME_MILLIS).await;
        c.write(X, large("o")).await.unwrap();
        c.write("/whole", large("w")).await.unwrap();
        let client = b.cache.client();
        let log = b.machine.run(OpenOptions::new().append(true).create(true).open(client, "/log")).await.unwrap();
        b.machine.run(log.write_at(0, large("-"))).await.unwrap();
        lease_exclusively(a, D).await;
        ok(a, Open(0, X)).await;
        let links = || OSDS.into_iter().flat_map(|osd| [(osd, "a"), (osd, "b")]);
        join_all(links().map(|(osd, host)| world.inject_between(Fault::Hold, osd, host))).await;
        local(a, Write(0, Some(0), "aaaa"));
        let delay = async {
            sleep(SECOND).await;
            let issued = c.map().epoch;
            world.cluster.until("the tokens expire", || c.map().token_expiry.oldest_token() > issued).await.unwrap();
            join_all(links().map(|(osd, host)| world.inject_between(Fault::Release, osd, host))).await;
        };
        let append = b.machine.run(log.write_at(0, "end"));
        let (_, appended, whole, ()) =
            tokio::join!(ok(a, Fsync(0)), append, b.machine.run(client.read("/whole")), delay);
        appended.unwrap();
        assert!(whole.unwrap() == large("w"));
        assert!(c.read_to_string("/log").await.unwrap() == large("-") + "end");
        assert_eq!(world.start_of_x().await, "aaaa");
    });
}
