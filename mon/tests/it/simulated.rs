//! Three mons on a simulated network, with crashes and partitions from a seed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use pando_mon::{Config, PoolSpec, Storage};
use pando_mon_client::{MonClient, RankReport};
use pando_proto::{ClientId, Epoch, Rank};
use pando_rpc::net::{BoxIo, Listener, Net};
use pando_rpc::{Env, Lease, Shutdown, TokioClock};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::{TcpListener, TcpStream};

use crate::support::rank;

const PORT: u16 = 7300;
/// Length of a simulation step in milliseconds.
pub const TICK: u64 = 4;
pub const MONS: [&str; 3] = ["mon1", "mon2", "mon3"];

pub struct SimNet;

struct SimIo(TcpStream);

impl Net for SimNet {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        Box::pin(async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await?;
            let incoming = futures_util::stream::unfold(listener, |listener| async move {
                let accepted = listener.accept().await.map(|(stream, _)| BoxIo::new(SimIo(stream)));
                Some((accepted, listener))
            });
            Ok(Listener { local: address, incoming: Box::pin(incoming) })
        })
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<BoxIo>> {
        Box::pin(async move { Ok(BoxIo::new(SimIo(TcpStream::connect(address).await?))) })
    }
}

impl AsyncRead for SimIo {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for SimIo {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// A disk that survives its process. Writes of a process that was killed are lost.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<Mutex<(u64, Vec<u8>)>>);

#[derive(Debug)]
struct Backend {
    disk: Disk,
    generation: u64,
}

impl Disk {
    fn open(&self) -> Backend {
        let mut state = self.0.lock().unwrap();
        state.0 += 1;
        Backend { disk: self.clone(), generation: state.0 }
    }
}

impl Backend {
    fn with<T>(&self, act: impl FnOnce(&mut Vec<u8>) -> T) -> Result<T, redb::BackendError> {
        let mut state = self.disk.0.lock().unwrap();
        if state.0 != self.generation {
            return Err(io::Error::other("this process is dead").into());
        }
        Ok(act(&mut state.1))
    }
}

impl redb::StorageBackend for Backend {
    fn len(&self) -> Result<u64, redb::BackendError> {
        self.with(|bytes| bytes.len() as u64)
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        self.with(|bytes| out.copy_from_slice(&bytes[offset as usize..][..out.len()]))
    }
    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        self.with(|bytes| bytes.resize(len as usize, 0))
    }
    fn sync_data(&self) -> Result<(), redb::BackendError> {
        self.with(|_| ())
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        self.with(|bytes| bytes[offset as usize..][..data.len()].copy_from_slice(data))
    }
}

pub fn env() -> Env {
    Env { net: Arc::new(SimNet), clock: Arc::new(TokioClock::new(0)), shutdown: Shutdown::default() }
}

pub fn client() -> MonClient {
    let mons = MONS.iter().map(|mon| format!("{mon}:{PORT}")).collect();
    MonClient::new(Arc::new(SimNet), mons).unwrap()
}

pub async fn run_mon(id: u64, disk: Disk, seed: u64) -> turmoil::Result {
    let config = || {
        let listen = (Ipv4Addr::UNSPECIFIED, PORT).into();
        let mut config = Config::new(id, listen, Storage::Backend(Box::new(disk.open())));
        config.peers = (1..).zip(MONS.iter().map(|mon| format!("{mon}:{PORT}"))).collect();
        (config.metadata_pool, config.data_pool) = (PoolSpec::new(1, 2), PoolSpec::new(1, 2));
        config.compact_every = 15;
        config.election_seed = Some(seed);
        config
    };
    let env = env();
    if id == 1 {
        match pando_mon::bootstrap(config(), &*env.clock) {
            Ok(_) | Err(pando_mon::Error::Exists { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    pando_mon::start(config(), env).await?.join().await;
    Ok(())
}

/// The time during which each process of the rank held a valid lease: first and last moment.
type Held = Arc<Mutex<BTreeMap<u8, (Duration, Duration)>>>;

/// Runs one process of rank 0 after the other on a host. Two hosts compete for the rank.
async fn contend(first_boot: u8, held: Held) -> turmoil::Result {
    for boot in (first_boot..200).step_by(2) {
        let env = env();
        let Ok(registered) = client().register_rank(rank(boot)).await else { continue };
        let lease = Arc::new(Lease::new(Arc::clone(&env.clock)));
        let load = Arc::new(RankReport::default);
        client().heartbeat_rank(Rank(0), registered.incarnation, Arc::clone(&lease), &env, load, Arc::new(|_| {}));
        // The process stops after a while, without a message to the mons.
        for _ in 0..150 {
            if env.shutdown.is_stopping() {
                break;
            }
            if lease.is_valid() {
                let now = turmoil::sim_elapsed().unwrap();
                held.lock().unwrap().entry(boot).or_insert((now, now)).1 = now;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        env.shutdown.stop();
    }
    Ok(())
}

/// Registers clients until the time is over. Then checks that the map has all of them.
async fn register(acknowledged: Arc<Mutex<BTreeSet<ClientId>>>, length: Duration) -> turmoil::Result {
    let client = client();
    while turmoil::sim_elapsed().unwrap() < length {
        if let Ok((id, map)) = client.register_client("simulated").await {
            assert!(acknowledged.lock().unwrap().insert(id), "{id} was given twice");
            assert!(map.session_is_live(id));
        }
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    let map = client.get_map(Epoch(0)).await?;
    let lost: Vec<_> = (acknowledged.lock().unwrap().iter()).filter(|id| !map.session_is_live(**id)).copied().collect();
    assert_eq!(lost, vec![], "I1: acknowledged, but not there");
    Ok(())
}

/// Runs one seed for this time. Returns a log of events, for comparison.
fn simulate(seed: u64, length: Duration) -> (BTreeSet<ClientId>, BTreeMap<u8, (Duration, Duration)>) {
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .epoch(std::time::UNIX_EPOCH)
        .simulation_duration(Duration::from_secs(120))
        .tick_duration(Duration::from_millis(TICK))
        .max_message_latency(Duration::from_millis(20))
        .build();
    let disks: Vec<Disk> = MONS.iter().map(|_| Disk::default()).collect();
    for (index, mon) in MONS.iter().enumerate() {
        let disk = disks[index].clone();
        sim.host(*mon, move || run_mon(index as u64 + 1, disk.clone(), seed));
    }
    let held = Held::default();
    for (host, boot) in [("mds1", 1), ("mds2", 2)] {
        let held = Arc::clone(&held);
        sim.host(host, move || contend(boot, Arc::clone(&held)));
    }
    let acknowledged = Arc::default();
    sim.client("client", register(Arc::clone(&acknowledged), length));
    run_with_faults(&mut sim, seed, length);
    let acknowledged = std::mem::take(&mut *acknowledged.lock().unwrap());
    let held = std::mem::take(&mut *held.lock().unwrap());
    (acknowledged, held)
}

/// Causes a fault of 2 s every 3 s, chosen by the seed.
pub fn run_with_faults(sim: &mut turmoil::Sim<'_>, seed: u64, length: Duration) {
    let mut dice = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut undo: Option<(u64, &str, &str)> = None;
    let mut millis = 0u64;
    loop {
        if sim.step().unwrap() {
            return;
        }
        millis += TICK;
        if millis % 3000 == 1000 && u128::from(millis) < length.as_millis() {
            dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let (kind, mon) = ((dice >> 33) % 4, MONS[(dice >> 40) as usize % 3]);
            let other = match kind {
                1 => MONS[((dice >> 40) as usize + 1) % 3],
                2 => "mds1",
                _ => mon,
            };
            match kind {
                0 => sim.crash(mon),
                3 => MONS.iter().filter(|peer| **peer != mon).for_each(|peer| sim.partition(mon, *peer)),
                _ => sim.partition(mon, other),
            }
            undo = Some((kind, mon, other));
        }
        if millis.is_multiple_of(3000)
            && let Some((kind, mon, other)) = undo.take()
        {
            match kind {
                0 => sim.bounce(mon),
                3 => MONS.iter().filter(|peer| **peer != mon).for_each(|peer| sim.repair(mon, *peer)),
                _ => sim.repair(mon, other),
            }
        }
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn nothing_acknowledged_is_lost_and_a_rank_has_one_holder() {
    // `PANDO_SEEDS=100` runs more seeds.
    let seeds = std::env::var("PANDO_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(2);
    for seed in 1..=seeds {
        let (acknowledged, held) = simulate(seed, Duration::from_secs(20));
        assert!(acknowledged.len() > 20, "seed {seed}: only {} registrations", acknowledged.len());
        assert!(held.len() > 2, "seed {seed}: the rank changed hands only {} times", held.len());
        let mut holders: Vec<_> = held.into_iter().map(|(boot, (from, to))| (from, to, boot)).collect();
        holders.sort_unstable();
        for pair in holders.windows(2) {
            assert!(pair[0].1 < pair[1].0, "R13, seed {seed}: two processes held the rank at once: {pair:?}");
        }
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    let length = Duration::from_secs(10);
    assert_eq!(simulate(7, length), simulate(7, length));
}
