//! Arguments of `loadgen delay`.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use pando_grammar::duration::{self, MILLISECOND, SECOND};

use crate::delay::FarNetwork;

#[derive(Args)]
pub(super) struct DelayArgs {
    /// The servers that the clients reach, as IP:PORT.
    #[arg(required = true)]
    servers: Vec<SocketAddr>,
    /// Delay in each direction.
    #[arg(long, default_value = "1ms", value_parser = duration::within(MILLISECOND, Duration::ZERO..=SECOND))]
    delay: Duration,
}

impl DelayArgs {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        let network = FarNetwork::start()?;
        network.set_delay(self.delay);
        for server in self.servers {
            network.forward(server, false)?;
        }
        pando_rpc::say!("{}", network.namespace().display());
        // A signal ends the process.
        loop {
            std::thread::park();
        }
    }
}
