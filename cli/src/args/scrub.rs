//! Arguments of `pando scrub`.

use clap::Subcommand;

#[derive(Subcommand, Clone, Copy, Debug)]
pub enum ScrubCommand {
    /// Check all copies now, instead of at their weekly turn.
    ///
    /// The setting `scrub_bytes_per_second` limits the rate.
    Start {
        /// Wait for the end, and print the result as `status` does. The scrub goes on after Ctrl-C.
        #[arg(long)]
        wait: bool,
    },
    /// Show the progress, the repairs, and the files that could not be repaired.
    ///
    /// Exit codes: 0 no damage is known, 1 damaged, 3 the cluster cannot be reached.
    Status,
}
