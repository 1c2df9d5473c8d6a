//! The cost of a client's start and end, beside growing numbers of idle sessions.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_client::Client;
use pando_rpc::{BoxIo, Listener, Net, TcpNet};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::Options;
use crate::figures::Figures;
use crate::ranks::usage::cpu_of;

/// Idle sessions that start or end at the same time.
const MAX_PARALLEL_STARTS: usize = 16;
/// Sessions that share a source address. The mons limit the sessions of one address.
const SESSIONS_PER_ADDRESS: usize = 1000;

/// A network whose connections to a loopback address come from another loopback address.
struct LoopbackSource(Ipv4Addr);

impl Net for LoopbackSource {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        TcpNet.bind(address)
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<BoxIo>> {
        let to = address.parse::<SocketAddr>().ok().filter(|to| to.is_ipv4() && to.ip().is_loopback());
        let Some(to) = to else { return TcpNet.connect(address) };
        let from = SocketAddr::from((self.0, 0));
        Box::pin(async move {
            let socket = tokio::net::TcpSocket::new_v4()?;
            socket.bind(from)?;
            let stream = socket.connect(to).await?;
            stream.set_nodelay(true)?;
            Ok(BoxIo::new(stream))
        })
    }
}

async fn connect(mons: &str, number: usize) -> anyhow::Result<Client> {
    let source = LoopbackSource(Ipv4Addr::new(127, 0, 1, 1 + (number / SESSIONS_PER_ADDRESS) as u8));
    let builder = crate::network::client(mons).reduced_map(true).net(Arc::new(source));
    builder.description(format!("loadgen client {number}")).connect().await.with_context(|| format!("client {number}"))
}

/// Starts and ends clients, one after the other. Returns the time of one, and the CPU time that it costs the mon.
async fn measure(mons: &str, options: &Options) -> anyhow::Result<(Duration, Duration)> {
    let mon_cpu = || options.mon_pid.map(cpu_of).unwrap_or_default();
    let before = mon_cpu();
    let began = Instant::now();
    for _ in 0..options.starts {
        let client = connect(mons, 0).await?;
        client.metadata("/").await?;
        client.close().await?;
    }
    let took = began.elapsed();
    let busy = mon_cpu();
    if let Some(pid) = options.mon_pid.filter(|_| busy == before) {
        anyhow::bail!("the process {pid} has done no work for the clients: name that of the leading mon");
    }
    // The mon also has work while no client starts.
    tokio::time::sleep(took).await;
    let idle = mon_cpu().saturating_sub(busy);
    Ok((took / options.starts, busy.saturating_sub(before + idle) / options.starts))
}

/// Measures beside each number of sessions. Returns the number of all sessions.
pub(super) async fn run(mons: &str, options: &Options, figures: &mut Figures) -> anyhow::Result<u64> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    let mut idle = Vec::new();
    let mut counts = options.sessions.clone();
    counts.sort_unstable();
    for count in counts {
        let starting = stream::iter(idle.len()..count as usize).map(|number| connect(mons, number));
        idle.extend(starting.buffer_unordered(MAX_PARALLEL_STARTS).try_collect::<Vec<_>>().await?);
        let (time, mon_cpu) = measure(mons, options).await?;
        figures.add(format!("start and end beside {count} sessions"), time.as_secs_f64() * 1000.0, "ms");
        if options.mon_pid.is_some() {
            figures.add(format!("CPU of the mon for it, {count} sessions"), mon_cpu.as_secs_f64() * 1000.0, "ms");
        }
    }
    let sessions = idle.len() as u64 + u64::from(options.starts) * options.sessions.len() as u64;
    stream::iter(idle).map(Ok).try_for_each_concurrent(MAX_PARALLEL_STARTS, Client::close).await?;
    Ok(sessions)
}
