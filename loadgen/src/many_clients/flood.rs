//! The latency of one client, while another one keeps all requests in flight that a session may have.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures_util::future::try_join_all;
use loadgen_harness::runtime::Runtime;
use pando_client::Client;

use super::Options;
use crate::figures::Figures;
use crate::measure::Recorder;

/// Calls that the flooding client has in flight.
const FLOOD_CALLS: u64 = 1000;
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
const BODY: [u8; 1024] = [7; 1024];

/// The call that a client repeats.
#[derive(Clone, Copy)]
enum Call {
    Stat,
    Write,
}

impl Call {
    fn name(self) -> &'static str {
        match self {
            Self::Stat => "stat",
            Self::Write => "write",
        }
    }

    async fn run(self, client: &Client, path: &str) -> pando_client::Result<()> {
        match self {
            Self::Stat => client.metadata(path).await.map(drop),
            Self::Write => client.write(path, BODY).await,
        }
    }
}

async fn connect(mons: &str) -> anyhow::Result<Client> {
    let builder = crate::network::client(mons).reduced_map(true).connect_limit(CONNECT_LIMIT);
    let connected = builder.description("loadgen, for a flood").connect().await;
    connected.with_context(|| format!("no session at {mons}: check that the cluster runs, with `pando status`"))
}

/// The progress of a flood.
#[derive(Default)]
struct Flood {
    calls: AtomicU64,
    is_stopped: AtomicBool,
}

/// Repeats a call until the flood is stopped.
fn flood(mons: &str, call: Call, path: &str, state: &Flood) -> anyhow::Result<()> {
    Runtime::new()?.block_on(async {
        let client = connect(mons).await?;
        let repeat = async || {
            while !state.is_stopped.load(Ordering::Relaxed) {
                call.run(&client, path).await?;
                state.calls.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<(), pando_client::Error>(())
        };
        try_join_all((0..FLOOD_CALLS).map(|_| repeat())).await?;
        Ok(client.close().await?)
    })
}

/// Returns the median latency of a call in microseconds.
async fn median(client: &Client, call: Call, path: &str, duration: Duration) -> anyhow::Result<f64> {
    let mut recorder = Recorder::default();
    let began = Instant::now();
    while began.elapsed() < duration {
        let start = Instant::now();
        call.run(client, path).await?;
        recorder.ended(call.name(), start);
    }
    Ok(recorder.percentile_us(call.name(), 50.0))
}

/// Measures each call alone and beside a flood of the same call. Returns the number of the flood's calls.
pub(super) async fn run(mons: &str, options: &Options, figures: &mut Figures) -> anyhow::Result<u64> {
    let client = connect(mons).await?;
    let dirs = ["quiet", "flood"].map(|name| format!("/loadgen-{}-{name}", client.id().0));
    let [quiet, flooded] = dirs.each_ref().map(|dir| format!("{dir}/file"));
    for (dir, file) in dirs.iter().zip([&quiet, &flooded]) {
        client.create_dir(dir).await?;
        client.write(file, BODY).await?;
    }
    let mut all_calls = 0;
    for call in [Call::Stat, Call::Write] {
        let alone = median(&client, call, &quiet, options.seconds).await?;
        let state = Arc::new(Flood::default());
        let flooding = tokio::task::spawn_blocking({
            let mons = mons.to_owned();
            let path = flooded.clone();
            let state = Arc::clone(&state);
            move || flood(&mons, call, &path, &state)
        });
        // The quick calls before the flood has begun would outnumber the slow ones.
        while state.calls.load(Ordering::Relaxed) < FLOOD_CALLS && !flooding.is_finished() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let calls_before = state.calls.load(Ordering::Relaxed);
        let beside = median(&client, call, &quiet, options.seconds).await;
        state.is_stopped.store(true, Ordering::Relaxed);
        flooding.await??;
        let calls = state.calls.load(Ordering::Relaxed) - calls_before;
        let beside = beside?;
        let name = call.name();
        figures.add(format!("{name} alone, median"), alone, "us");
        figures.add(format!("{name} beside a flood, median"), beside, "us");
        figures.add(format!("{name}: flood against alone"), beside / alone, "ratio");
        figures.add(format!("{name}: the flood"), calls as f64 / options.seconds.as_secs_f64(), "calls/s");
        all_calls += calls;
    }
    for dir in dirs {
        client.remove_dir_all(dir).await?;
    }
    client.close().await?;
    Ok(all_calls)
}
