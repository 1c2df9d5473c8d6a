//! Arguments of `pando up`.

use std::path::PathBuf;

use clap::{Parser, ValueEnum};
use pando_grammar::http::{CONSOLE_PORT, HttpFlags, HttpOptions};
use pando_grammar::{network, path, size};
use pando_local_cluster::MIN_MDS_CACHE_BYTES;
use pando_mds::host::RankCount;

use super::s3;
use super::size::parse_inline_limit;

pub const DEFAULT_DATA: &str = "./pando-data";
const HTTP_HELP: &str = "Address of the console, or `off` [default: 127.0.0.1:7180, or a free port if that is taken]";

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// A log-structured merge tree.
    Fjall,
    /// Plain files, with metadata in redb.
    File,
    /// Memory only: all data is lost when the process exits.
    Memory,
}

#[derive(clap::Args, Clone, Debug)]
#[command(mut_arg("http", |flag| flag.help(HTTP_HELP)))]
pub struct UpArgs {
    /// Data directory [default: ./pando-data, or a temporary one with `--engine memory`].
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Number of mons (monitors): 1, 3 or 5. Same as `--mons N`.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = parse_mon_count)]
    pub mons_count: u32,
    /// Number of OSDs (storage servers).
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub osds: u32,
    /// Number of ranks (metadata servers); 3 with --demo. `auto` is half of the cores, at most 16, or 4 with
    /// PostgreSQL.
    #[arg(long, visible_alias = "ranks", value_name = "auto|N")]
    #[arg(default_value = "auto", default_value_if("demo", "true", "3"))]
    pub mds: RankCount,
    /// Number of replicas with which the cluster is created, 1 to 3. `pando pool replicas` changes it later [default: one
    /// per OSD, at most 3].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=3))]
    pub replicas: Option<u32>,
    /// Where to store metadata and small files: `osds`, postgres://USER@HOST/DATABASE or s3://BUCKET/PREFIX
    /// [default: unchanged, or osds].
    #[arg(long, value_name = "URL")]
    pub metadata_store: Option<String>,
    /// Where to store larger files: `osds` or s3://BUCKET/PREFIX [default: unchanged, or osds].
    #[arg(long, value_name = "URL")]
    pub data_store: Option<String>,
    /// Storage engine of the OSDs.
    #[arg(long, value_enum, default_value_t = Engine::Fjall)]
    pub engine: Engine,
    /// Cache size of each rank, at least 1M.
    #[arg(long, visible_alias = "budget", default_value = "256M", value_name = "SIZE")]
    #[arg(value_parser = size::within(1, MIN_MDS_CACHE_BYTES..=u64::MAX))]
    pub mds_cache_bytes: u64,
    /// Largest file to store with its inode, at most 256K. Changes the cluster setting `inline_limit`.
    #[arg(long, value_parser = parse_inline_limit, value_name = "SIZE")]
    pub inline_limit: Option<u64>,
    /// Also mount the file system on this local directory.
    #[arg(long, value_name = "DIR")]
    pub mount: Option<PathBuf>,
    /// Also serve the directories in /buckets to S3 clients, and print an access key for this run
    /// [default: 127.0.0.1:7280].
    #[arg(long, value_name = "HOST[:PORT]", num_args = 0..=1, default_missing_value = s3::DEFAULT_ADDRESS, value_parser = s3::parse_address)]
    pub s3: Option<std::net::SocketAddr>,
    /// Require credentials. The certificate authority is kept in the data directory, which stays secured permanently.
    #[arg(long)]
    pub secure: bool,
    /// Serve beyond loopback without protection: the console without --secure, and --s3 without TLS
    /// [default: $PANDO_TRUSTED_NETWORK].
    #[arg(long)]
    pub trusted_network: bool,
    /// Port of the first mon on 127.0.0.1; the others use the next ports. 0 chooses free ports.
    #[arg(long, default_value_t = 7100)]
    pub mon_port: u16,
    #[command(flatten)]
    pub http: HttpFlags,
    /// Run demo clients, so that you can watch the balancer move their subtrees in the console. All data is temporary.
    #[arg(long, conflicts_with_all = ["data", "metadata_store", "data_store"])]
    pub demo: bool,
}

impl UpArgs {
    /// Checks flags that contradict each other. For `up`, the value of `--mons` is a number of mons.
    pub fn checked(mut self, mons: Option<&str>) -> Result<Self, String> {
        self.data = self.data.as_deref().map(path::expand_home).transpose()?;
        self.mount = self.mount.as_deref().map(path::expand_home).transpose()?;
        self.trusted_network = network::is_trusted(self.trusted_network, None)?;
        if let Some(mons) = mons {
            let count = parse_mon_count(mons)
                .map_err(|_| "`up` starts its own mons: --mons or --mons-count is their number, 1, 3 or 5")?;
            if self.mons_count != 1 && self.mons_count != count {
                return Err("--mons and --mons-count contradict each other: leave one out".to_owned());
            }
            self.mons_count = count;
        }
        let is_external =
            [&self.metadata_store, &self.data_store].map(|url| url.as_ref().is_some_and(|url| url != "osds"));
        if is_external == [true; 2] && self.replicas.is_some() {
            return Err("no pool is on the disks of the OSDs: leave --replicas out".to_owned());
        }
        if is_external.contains(&true) && self.engine == Engine::Memory {
            return Err("an external store needs a persistent cluster map: leave `--engine memory` out".to_owned());
        }
        if self.replicas() > self.osds {
            let (replicas, osds) = (self.replicas(), self.osds);
            return Err(format!("{replicas} copies need {replicas} OSDs: use --osds {replicas} or --replicas {osds}"));
        }
        if self.mon_port != 0 && u32::from(self.mon_port) + self.mons_count > 1 + u32::from(u16::MAX) {
            let most = 1 + u32::from(u16::MAX) - self.mons_count;
            return Err(format!(
                "{} mons do not fit from --mon-port {}: use at most {most}",
                self.mons_count, self.mon_port
            ));
        }
        Ok(self)
    }

    /// Returns the port of the console.
    pub(crate) fn console(&self) -> Result<Option<HttpOptions>, String> {
        // A cluster on free ports is one of several, and leaves the usual port to the main one.
        let usual = format!("127.0.0.1:{}", if self.mon_port == 0 { 0 } else { CONSOLE_PORT });
        let mut console = self.http.clone().or(Some(usual), None, None).parse(CONSOLE_PORT)?;
        if let Some(console) = &mut console {
            console.allows_other_port = self.http.http.is_none();
        }
        Ok(console)
    }

    /// Copies of the data on the disks of the OSDs.
    pub(crate) fn replicas(&self) -> u32 {
        self.replicas.unwrap_or(self.osds.min(3))
    }

    /// Data directory; `None` if all data are temporary.
    pub fn data(&self) -> Option<PathBuf> {
        match (&self.data, self.engine) {
            _ if self.demo => None,
            (None, Engine::Memory) => None,
            (data, _) => Some(data.clone().unwrap_or_else(|| DEFAULT_DATA.into())),
        }
    }
}

impl Default for UpArgs {
    fn default() -> Self {
        #[derive(Parser)]
        struct Alone {
            #[command(flatten)]
            up: UpArgs,
        }
        Alone::parse_from(["pando"]).up
    }
}

fn parse_mon_count(text: &str) -> Result<u32, String> {
    let count = text.parse().ok().filter(|count| [1, 3, 5].contains(count));
    count.ok_or_else(|| "use 1, 3 or 5: an even number of mons survives no more failures than one fewer".to_owned())
}
