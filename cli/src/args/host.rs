//! Arguments of `pando init`, `join`, `leave`, `token` and `host`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use pando_grammar::duration::{self, DAY, MINUTE, SECOND};
use pando_grammar::path;

use super::RightArgs;

#[derive(Args, Clone, Debug, Default)]
pub struct MachineArgs {
    /// An empty directory for this host's data, usually the mount point of a disk. Repeat it for each disk.
    #[arg(long = "disk", value_name = "DIR", value_parser = path::parser())]
    pub disks: Vec<PathBuf>,
    /// This host's name in the cluster [default: this machine's name].
    #[arg(long)]
    pub name: Option<String>,
    /// The IP address at which the other machines reach this one [default: for `init` its only address, for `join` the one
    /// that leads to the first host].
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
}

#[derive(Args, Clone, Debug)]
pub struct InitArgs {
    #[command(flatten)]
    pub machine: MachineArgs,
    /// The number of copies of each file, which need as many hosts. `pando pool replicas` changes it later [default: 3].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=3))]
    pub replicas: Option<u32>,
}

#[derive(Args, Clone, Debug)]
pub struct JoinArgs {
    /// The token from `pando init` or `pando token create`, or `-` to read it from standard input.
    pub token: String,
    #[command(flatten)]
    pub machine: MachineArgs,
    /// Only mount the file system on this directory, now and at each boot. Needs a client's token.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["disks", "address"], value_parser = path::parser())]
    pub client: Option<PathBuf>,
}

#[derive(Args, Clone, Copy, Debug)]
pub struct LeaveArgs {
    /// Leave even if the cluster still has this host, or does not answer.
    #[arg(long)]
    pub force: bool,
}

#[derive(Subcommand, Clone, Debug)]
pub enum TokenCommand {
    /// Print a line that lets another machine join, as a host or as a client.
    Create(Box<CreateTokenArgs>),
    /// List the tokens that have not expired.
    Ls,
    /// Cancel a token. Machines that have joined with it stay.
    Rm {
        /// The token, or the ID that `pando token ls` shows.
        id: String,
    },
    /// Answer joins until the last token has expired. The unit `pando-join` runs this.
    Serve,
}

#[derive(Args, Clone, Debug)]
pub struct CreateTokenArgs {
    /// Make the token for a machine that only mounts, as this user. A new user is added as by `pando user add`, and an
    /// existing one keeps its rights. The machine mounts the first --path.
    #[arg(long, value_name = "USER")]
    pub client: Option<String>,
    #[command(flatten)]
    pub rights: RightArgs,
    /// How many machines can join with the token.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub uses: u32,
    /// How long the token works. Default unit: minutes [default: 1h].
    #[arg(long, value_name = "DURATION", value_parser = duration::within(MINUTE, SECOND..=7 * DAY))]
    pub valid_for: Option<Duration>,
}

#[derive(Subcommand, Clone, Debug)]
pub enum HostCommand {
    /// List the hosts with their state, space and daemons.
    Ls,
    /// Move all copies and subtrees off a host, and wait until it is empty.
    ///
    /// The drain continues if you interrupt the command.
    Drain {
        /// The name that `pando host ls` shows.
        host: String,
        /// Return as soon as the drain has begun.
        #[arg(long)]
        no_wait: bool,
        /// Ignore the estimate that the other hosts lack space.
        #[arg(long)]
        force: bool,
    },
    /// Let a host get copies and subtrees again.
    Undrain {
        /// The name that `pando host ls` shows.
        host: String,
    },
    /// Remove a drained or lost host with all its daemons, and revoke its credentials.
    ///
    /// Run it on another machine, which has the cluster's authority.
    Rm {
        /// The name that `pando host ls` shows.
        host: String,
        /// Revoke nothing, because the host was set up by hand or the authority is lost. Stop its daemons first.
        #[arg(long)]
        keep_credentials: bool,
    },
}
