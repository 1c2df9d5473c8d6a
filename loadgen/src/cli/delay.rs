//! Arguments of `loadgen delay`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use pando_grammar::duration::{self, MILLISECOND, SECOND};

use crate::delay::FarNetwork;

/// The time between two updates of the file with the round trips.
const TRIPS_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Args)]
pub(super) struct DelayArgs {
    /// The servers that the clients reach, as IP:PORT.
    #[arg(required = true)]
    servers: Vec<SocketAddr>,
    /// Delay in each direction.
    #[arg(long, default_value = "1ms", value_parser = duration::within(MILLISECOND, Duration::ZERO..=SECOND))]
    delay: Duration,
    /// Keep the number of dependent round trips so far in this file.
    #[arg(long, value_name = "FILE")]
    trips: Option<PathBuf>,
}

impl DelayArgs {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        let network = FarNetwork::start()?;
        network.set_delay(self.delay);
        for server in self.servers {
            network.forward(server, self.trips.is_some())?;
        }
        pando_rpc::say!("{}", network.namespace().display());
        // A signal ends the process.
        loop {
            if let Some(path) = &self.trips {
                let next = path.with_extension("next");
                std::fs::write(&next, network.traffic().trips.to_string())?;
                std::fs::rename(next, path)?;
            }
            std::thread::sleep(TRIPS_INTERVAL);
        }
    }
}
