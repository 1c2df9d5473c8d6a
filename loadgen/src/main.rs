//! The `loadgen` command.

use std::process::ExitCode;

use anyhow::Context as _;
use loadgen::cli::Cli;
use loadgen::leftovers;

/// Each request needs many small buffers, which other threads free. glibc's allocator needs much more time for them.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    pando_rpc::log_to_stderr("warn");
    let run = || {
        let cli = Cli::read()?;
        if !cli.handles_signals() {
            leftovers::remove_on_signals().context("cannot watch signals")?;
        }
        cli.run()
    };
    match run() {
        Ok(code) => code,
        Err(error) => {
            pando_rpc::complain!("loadgen: {error:#}");
            ExitCode::from(2)
        }
    }
}
