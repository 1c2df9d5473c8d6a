//! Arguments of `pando bench`.

use std::path::PathBuf;
use std::time::Duration;

use pando_grammar::duration::{self, DAY, SECOND};

#[derive(clap::Args, Clone, Debug)]
pub struct BenchArgs {
    /// Directory to measure: a mount, or any other directory.
    pub dir: PathBuf,
    /// Directory to compare with, on a local disk [default: a temporary directory].
    #[arg(long, value_name = "DIR", value_parser = pando_grammar::path::parser())]
    pub compare: Option<PathBuf>,
    /// End after about this time. A short run is less exact.
    #[arg(long, value_name = "DURATION", default_value = "120s", value_parser = duration::within(SECOND, SECOND..=DAY))]
    pub seconds: Duration,
}
