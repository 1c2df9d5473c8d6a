//! Arguments of `pando run` and `pando workspace`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use pando_grammar::duration::{self, HOUR, SECOND};
use pando_grammar::limit::MAX_TIME;
use pando_job::TreeArgs;

#[derive(Args, Clone, Debug)]
pub struct RunArgs {
    #[command(flatten)]
    pub tree: TreeArgs,
    /// Has no effect: each job keeps its changes on this machine until they are promoted.
    #[arg(long, hide = true)]
    pub local: bool,
    /// Give the job its own network and temporary directories, so that it can run beside others with the same --at.
    #[arg(long)]
    pub isolate: bool,
    /// Keep the job's tree in the cluster this long if the program fails or this command is killed. Default unit: hours.
    #[arg(long, value_name = "TIME", value_parser = duration::within(HOUR, SECOND..=MAX_TIME))]
    pub keep_on_failure: Option<Duration>,
    /// Replace the base with the job's tree if the program succeeds. Fails if the base has changed meanwhile.
    #[arg(long)]
    pub promote: bool,
    /// Exit with 0, and discard the job's tree, if the base has changed meanwhile.
    #[arg(long, requires = "promote")]
    pub skip_if_changed: bool,
    /// Stop the processes that are still there, and promote the tree as they leave it.
    #[arg(long, requires = "promote")]
    pub stop_leftovers: bool,
    /// The program and its arguments. It starts in the --at directory.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

#[derive(Subcommand, Clone, Debug)]
pub enum WorkspaceCommand {
    /// Mount a private copy of a base for all processes of your user, and for root.
    ///
    /// The changes stay on this machine until they are promoted, as with `pando run`.
    Open(OpenArgs),
    /// Run a program in an open workspace, and fail if that is not usable.
    ///
    /// The exit code is the program's, 125 if this command fails, or 126 or 127 if the program cannot start.
    Exec {
        /// The local directory of the workspace.
        #[arg(value_name = "DIR")]
        at: PathBuf,
        /// The program and its arguments. It starts in the workspace.
        #[arg(last = true, required = true, value_name = "COMMAND")]
        command: Vec<OsString>,
    },
    /// Unmount a workspace, and discard or promote its changes.
    ///
    /// The workspace waits for the cluster as long as the --max-outage of `open` allows. --timeout has no effect.
    Close(CloseArgs),
    /// List the workspaces on this machine.
    #[command(alias = "list")]
    Ls,
}

#[derive(Args, Clone, Debug)]
pub struct OpenArgs {
    #[command(flatten)]
    pub tree: TreeArgs,
    /// Close the workspace once nothing has used it for this long, and keep its changes in the cluster for 7 days.
    /// Default unit: hours.
    #[arg(long, value_name = "TIME", default_value = "12h", value_parser = duration::within(HOUR, SECOND..=MAX_TIME))]
    pub expire: Duration,
    /// The kind of job, such as `test`. A workspace prefetches what the last one with this name has read.
    #[arg(long, default_value = "default")]
    pub name: OsString,
    /// The ID of the CI job that the workspace belongs to, for `close --job`.
    #[arg(long, value_name = "ID")]
    pub job: Option<String>,
}

#[derive(Args, Clone, Debug)]
pub struct CloseArgs {
    /// The local directory of the workspace.
    #[arg(value_name = "DIR")]
    pub at: PathBuf,
    /// Replace the base with the workspace's tree. Fails if the base has changed meanwhile.
    #[arg(long)]
    pub promote: bool,
    /// Exit with 0, and discard the tree, if the base has changed meanwhile.
    #[arg(long, requires = "promote")]
    pub skip_if_changed: bool,
    /// Stop the processes that are still there, and promote the tree as they leave it.
    #[arg(long, requires = "promote")]
    pub stop_leftovers: bool,
    /// Keep the tree in the cluster this long, unless it is promoted. Default unit: hours.
    #[arg(long, value_name = "TIME", value_parser = duration::within(HOUR, SECOND..=MAX_TIME))]
    pub keep: Option<Duration>,
    /// Discard the workspace even if it is in use or broken, stop what `exec` has started, and succeed if there is none.
    #[arg(short, long, conflicts_with_all = ["promote", "keep"])]
    pub force: bool,
    /// Fail, and leave the workspace alone, unless it was opened with this --job.
    #[arg(long, value_name = "ID")]
    pub job: Option<String>,
}
