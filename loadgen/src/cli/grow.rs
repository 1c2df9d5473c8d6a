//! Arguments of `loadgen grow`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, value_parser};
use pando_grammar::size::{self, MIB};

use crate::grow::{self, PACKAGE_FILES};

#[derive(Args)]
pub(super) struct GrowArgs {
    /// Number of files in the end, a multiple of 1000.
    #[arg(long, default_value = "10000000", value_parser = parse_files)]
    files: u64,
    /// Number of files at the first measurement. Each further one has ten times as many.
    #[arg(long, default_value = "10000", value_parser = parse_files)]
    first_files: u64,
    /// Size of each file, in bytes [default: sizes with a mean of 2 KiB].
    #[arg(long, value_parser = size::within(1, 0..=MIB))]
    size: Option<u64>,
    /// Number of clients. Each works on one directory at a time.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u32).range(1..=1024))]
    clients: u32,
    /// Number of OSDs.
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u32).range(1..=64))]
    osds: u32,
    /// Copies of everything. With 3, files are written while an OSD is away.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=3))]
    replicas: u32,
    /// Budget of the cache of each rank, in MiB.
    #[arg(long, default_value_t = 32, value_parser = size::within(MIB, 1..=1 << 30))]
    mds_cache_mib: u64,
    /// Budget of the cache of each OSD, in MiB.
    #[arg(long, default_value_t = 16, value_parser = size::within(MIB, 1..=1 << 30))]
    osd_cache_mib: u64,
    /// Directory for the data of the cluster, which take about 3 KB for each copy of a file. They are in a
    /// subdirectory, which is removed at the end [default: the system's temporary directory].
    #[arg(long, value_name = "DIR", value_parser = pando_grammar::path::parser())]
    data: Option<PathBuf>,
    /// Writes the report as JSON at the end of the run.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    json: Option<PathBuf>,
}

fn parse_files(text: &str) -> Result<u64, String> {
    let files = text.parse().ok().filter(|files: &u64| (1..1 << 40).contains(files));
    files
        .filter(|files| files.is_multiple_of(PACKAGE_FILES))
        .ok_or_else(|| "give a multiple of 1000, such as 50000".into())
}

impl GrowArgs {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        anyhow::ensure!(self.replicas <= self.osds, "each copy needs an OSD: give --osds {} or more", self.replicas);
        let (report, page) = grow::run(&grow::Options {
            first_files: self.first_files,
            files: self.files,
            file_bytes: self.size,
            clients: self.clients,
            osds: self.osds,
            replicas: self.replicas,
            mds_cache_bytes: self.mds_cache_mib * MIB,
            osd_cache_bytes: self.osd_cache_mib * MIB,
            data: self.data,
        })?;
        pando_rpc::say!("{}", page.plain().trim_end());
        super::publish(&report, self.json.as_deref())
    }
}
