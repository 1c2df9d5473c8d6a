//! The ranks of one host in one process (`--ranks`): their numbers, ports and memory, and a thread for each.
//!
//! The ranks share the credential and the signal to stop, and nothing else. If one of them ends, all do, so that the
//! service manager restarts the process.

use std::net::SocketAddr;
use std::num::NonZero;
use std::str::FromStr;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use futures_util::future::join_all;
use pando_cluster_map::Feature;
use pando_mon_client::MonClient;
use pando_proto::mon::ReserveRanksRequest;
use pando_proto::{Epoch, Error, Rank, Reason};
use pando_rpc::{Env, Shutdown};
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::sync::oneshot;

use crate::Config;

/// Largest number of ranks in one process.
const MAX_RANKS: u32 = 64;
/// Largest number of ranks for [`RankCount::Auto`].
const MAX_AUTO_RANKS: usize = 16;

/// The number of ranks in one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RankCount {
    /// Half of the usable cores. The others are for OSDs, clients and the kernel's network code.
    Auto,
    /// The given number.
    Exactly(u32),
}

impl RankCount {
    /// Returns the number for this machine. The CPU affinity and the cgroup's quota limit the usable cores.
    pub fn get(self) -> u32 {
        self.for_cores(std::thread::available_parallelism().map_or(1, NonZero::get))
    }

    fn for_cores(self, cores: usize) -> u32 {
        match self {
            Self::Auto => (cores / 2).clamp(1, MAX_AUTO_RANKS) as u32,
            Self::Exactly(count) => count,
        }
    }
}

impl FromStr for RankCount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(count @ 1..=MAX_RANKS) => Ok(Self::Exactly(count)),
            _ if text == "auto" => Ok(Self::Auto),
            _ => Err(format!("the number of ranks is `auto`, or 1 to {MAX_RANKS}")),
        }
    }
}

/// Returns the name of this machine, unless other hosts could have the same one.
pub(crate) fn machine_name(listen: SocketAddr) -> anyhow::Result<String> {
    let name = whoami::hostname().context("cannot read the name of this machine: set --host")?;
    let is_unique = name.split('.').next() != Some("localhost") || listen.ip().is_loopback();
    ensure!(is_unique, "this machine is called {name}, like many others: give it a name, or set --host");
    Ok(name)
}

/// Returns a configuration without a number for each rank of a process. Each port that `process` names is the first
/// of a range.
pub(crate) fn spread_ports(process: &Config, count: u32) -> anyhow::Result<Vec<Config>> {
    let of_slot = |slot: u16| {
        let shift = |port: u16| match port {
            0 => Ok(0),
            first => first.checked_add(slot).with_context(|| format!("{count} ranks do not fit from port {first} on")),
        };
        let mut config = process.clone();
        config.listen.set_port(shift(process.listen.port())?);
        if let Some(http) = &mut config.http {
            http.listen.set_port(shift(http.listen.port())?);
        }
        if let Some((host, port)) = process.advertise.rsplit_once(':')
            && let Ok(port) = port.parse()
        {
            config.advertise = format!("{host}:{}", shift(port)?);
        }
        Ok(config)
    };
    (0..count as u16).map(of_slot).collect()
}

/// Asks the mons for the numbers of the ranks. Waits until the leases of the host's previous process have ended.
pub(crate) async fn reserve_numbers(configs: &mut [Config], env: &Env) -> Result<(), Error> {
    let Some(first) = configs.first() else { return Ok(()) };
    let mons = MonClient::new(Arc::clone(&env.net), first.mons.clone())?;
    // Older mons do not know the call, so they could not explain their refusal.
    if !mons.get_map(Epoch(0)).await?.supports(Feature::HostRanks) {
        let message = "--ranks needs all daemons to run release 0.7: update or remove those that `pando status` \
                       names, or use --rank until then";
        return Err(Error::new(Reason::InvalidRequest, message));
    }
    let count = configs.len() as u32;
    let request = ReserveRanksRequest { cluster_id: first.cluster()?, host: first.host.clone(), count };
    let numbers = mons.reserve_ranks(request).await?;
    if numbers.len() != configs.len() {
        return Err(Error::new(Reason::InUse, "another process with the same --host is starting"));
    }
    for (config, number) in configs.iter_mut().zip(numbers) {
        config.rank = number;
    }
    Ok(())
}

/// Returns the runtime for one rank.
pub(crate) fn runtime() -> std::io::Result<LocalRuntime> {
    // R27: one thread carries the rank, its connections and its heartbeats.
    // A LocalSet would cost each request another look for network events.
    Builder::new_current_thread().enable_all().build_local(LocalOptions::default())
}

/// Ranks that run on threads of their own.
pub(crate) struct RankThreads {
    /// The number and the address of each rank.
    pub addresses: Vec<(u32, SocketAddr)>,
    outcomes: Vec<oneshot::Receiver<anyhow::Result<()>>>,
}

impl RankThreads {
    /// Starts all ranks at the same time, and returns when they answer. If one cannot start, the others stop.
    pub async fn start(configs: Vec<Config>, env: &Env) -> anyhow::Result<Self> {
        let mut threads = Self { addresses: Vec::new(), outcomes: Vec::new() };
        let mut starts = Vec::new();
        for config in configs {
            let rank = config.rank;
            let (started, start) = oneshot::channel();
            let (ended, outcome) = oneshot::channel();
            let env = env.clone();
            let thread = std::thread::Builder::new().name(Rank(rank).to_string());
            // The receiver is dropped only when the process exits.
            let spawned = thread.spawn(move || drop(ended.send(run_rank(config, env, started))));
            spawned.context("cannot start a thread")?;
            starts.push((rank, start));
            threads.outcomes.push(outcome);
        }
        for (rank, start) in starts {
            let Ok(address) = start.await else {
                threads.outcome().await?;
                bail!("a rank has stopped during the start: see the log");
            };
            threads.addresses.push((rank, address));
        }
        Ok(threads)
    }

    /// Waits until all ranks have ended. Returns the first failure.
    pub async fn outcome(self) -> anyhow::Result<()> {
        for outcome in join_all(self.outcomes).await {
            outcome.context("the thread of a rank has panicked")??;
        }
        Ok(())
    }
}

/// Stops all ranks when the thread of one ends, also by a panic.
struct StopOnDrop(Shutdown);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Runs a rank on the calling thread until it stops. `started` gets its address.
fn run_rank(config: Config, env: Env, started: oneshot::Sender<SocketAddr>) -> anyhow::Result<()> {
    let stop = StopOnDrop(env.shutdown.clone());
    let rank = config.rank;
    // All tasks of the rank run on this thread, so each line of their log names the rank.
    let _span = tracing::error_span!("mds", rank).entered();
    runtime()?.block_on(async {
        let Some(handle) = stop.0.run_until_stopped(crate::start(config, env)).await else { return Ok(()) };
        let handle = handle.with_context(|| Rank(rank))?;
        let _ = started.send(handle.address());
        handle.outcome().await.with_context(|| Rank(rank))
    })
}

#[cfg(test)]
mod tests {
    use pando_grammar::http::HttpOptions;

    use super::*;

    #[test]
    fn auto_means_half_of_the_cores_but_1_to_16() {
        assert_eq!([1, 2, 3, 4, 32, 256].map(|cores| RankCount::Auto.for_cores(cores)), [1, 1, 1, 2, 16, 16]);
        assert_eq!(["auto", "64"].map(str::parse), [Ok(RankCount::Auto), Ok(RankCount::Exactly(64))]);
        assert!(["0", "65", "-1", "", "all"].iter().all(|text| text.parse::<RankCount>().is_err()));
    }

    #[test]
    fn a_named_port_begins_a_range() {
        let last_of_three = |listen: &str, advertise: &str, http: &str| {
            let http = Some(HttpOptions::new(http.parse().unwrap()));
            let listen = listen.parse().unwrap();
            let process = Config { listen, advertise: advertise.into(), http, ..Config::default() };
            let last = spread_ports(&process, 3).ok()?.pop()?;
            Some(format!("{} {} {}", last.listen, last.advertise, last.http?.listen))
        };
        assert_eq!(last_of_three("[::]:7300", "a:80", "[::]:90").unwrap(), "[::]:7302 a:82 [::]:92");
        assert_eq!(last_of_three("[::]:0", "[::1]", "[::]:0").unwrap(), "[::]:0 [::1] [::]:0");
        assert_eq!(last_of_three("[::]:65534", "a", "[::]:0"), None);
    }
}
