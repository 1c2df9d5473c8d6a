//! The `pando` command: a cluster on this machine, and the files in any cluster.
//!
//! Exit codes: 0 success, 1 an operation failed, 2 wrong usage, 3 the cluster cannot be reached; 129, 130 and 143
//! interrupted by SIGHUP, SIGINT and SIGTERM (`up` then ends with 0).
//!
//! Each file in `verbs/` implements one command. `args.rs` and `args/` define the arguments, `help.rs` adds groups and
//! examples, and `output.rs` formats the output.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "all items except `main` are public only for tests")]

mod args;
mod attributes;
mod failure;
mod follow;
mod help;
mod identity;
mod interrupts;
mod local;
mod mount_paths;
mod output;
mod progress;
mod session;
mod setup;
mod snapshot_paths;
mod snapshot_usage;
mod sparse;
mod subtrees;
#[allow(async_fn_in_trait, reason = "public only for tests")]
mod tree_copy;
mod verbs;
mod walk;

/// The items that `tests/it` needs. Their modules stay private, so that the compiler still finds unused code there.
pub mod for_tests {
    pub use crate::args::files::parse_mode;
    pub use crate::args::find::{Comparison, FileType, parse_days, parse_size, with_long_flags};
    pub use crate::args::mirror::{MirrorTarget, parse_target};
    pub use crate::args::mount::{MountArgs, NETDEV_WAIT};
    pub use crate::args::subtree::{SubtreeName, parse_place, parse_subtree};
    pub use crate::args::up::{DEFAULT_DATA, UpArgs};
    pub use crate::args::{Args, Command, RunArgs};
    pub use crate::attributes::Attributes;
    pub use crate::failure::Failure;
    pub use crate::help::command;
    pub use crate::identity::{acting_user, is_administrative};
    pub use crate::local::{Place, Temporary, no_follow};
    pub use crate::output::{bytes_text, mode_text, put_name, text_of, time_text};
    pub use crate::progress::{Progress, counts_text};
    pub use crate::session::{CONNECT_LIMIT, Session};
    pub use crate::setup::admission::{Decision, decide};
    pub use crate::setup::files::with_line;
    pub use crate::setup::ledger::{ClientGrant, Join, JoinedHost, OpenToken};
    pub use crate::setup::protocol::{Holder, HostRequest, JoinRequest, Welcome};
    pub use crate::setup::token::Token;
    pub use crate::snapshot_paths::all_named;
    pub use crate::sparse::{has_holes, next_data, write_data};
    pub use crate::tree_copy::{Listing, MAX_PARALLEL, Report, TreeCopy, copy_all};
    pub use crate::verbs::backup::tar::lower_time;
    pub use crate::verbs::balancer::{fields, lines};
    pub use crate::verbs::bench::table::{median, ratio_text};
    pub use crate::verbs::osd::set::Forecast;
    pub use crate::verbs::rank::nowhere_to_go;
    pub use crate::verbs::rm::is_root;
    pub use crate::verbs::session::row;
    pub use crate::verbs::subtree::{as_tree, by_subtree, unpinned_in_vain};
    pub use crate::verbs::top::frame::{Line, lines as frame_lines};
    pub use crate::walk::LocalDir;
}

use std::process::ExitCode;

use clap::FromArgMatches as _;
use futures_util::future::LocalBoxFuture;

use args::{Args, Command, DaemonCommand};
use failure::Failure;
use session::Session;

use crate::failure::Result;

/// Runs the command that the arguments of this process name.
pub fn main() -> ExitCode {
    if let Some(code) = pando_fuse::serve_as_helper() {
        return code;
    }
    let line = help::command().get_matches_from(args::with_long_flags(std::env::args_os()));
    let args = Args::from_arg_matches(&line).unwrap_or_else(|error| error.exit());
    let verbose = args.verbose;
    let command = args.command.clone().unwrap_or_else(|| Command::Up(Box::default()));
    if let Command::Daemon(daemon) = command {
        if let Some(flag) = args.flag_without_effect_on(&daemon) {
            let failure = Failure::Usage(format!("this daemon does not take {flag}: leave it out"));
            failure.print();
            return ExitCode::from(failure.exit_code());
        }
        return match daemon {
            DaemonCommand::Mon(flags) => pando_mon::program::run(*flags),
            DaemonCommand::Osd(flags) => pando_osd::program::run(*flags),
            DaemonCommand::Mds(flags) => pando_mds::program::run(*flags),
        };
    }
    if matches!(command, Command::Mount(_)) {
        verbs::mount::outlive_file_size_limit();
    }
    log_to_stderr(&command, verbose);
    failure::print_as_json(args.json);
    let checked_session = || {
        let can_delete = mount_paths::check(&line)?;
        Session::new(&args).map(|session| session.for_deleting(can_delete))
    };
    let outcome = match command {
        Command::Completion { shell } => {
            // The generator panics if a write fails, so it writes to memory.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut help::command(), "pando", &mut script);
            output::line(String::from_utf8_lossy(&script).trim_end())
        }
        Command::Man { dir } => std::fs::create_dir_all(&dir)
            .and_then(|()| clap_mangen::generate_to(help::command(), &dir))
            .map_err(|error| Failure::local(&dir, &error)),
        Command::Secure(command) => verbs::secure::run(command, args.json),
        Command::Up(_) if args.credential.is_some() => {
            Err(Failure::Usage("`up` makes its own credentials: use --secure instead of --credential".to_owned()))
        }
        Command::Up(up) => match up.checked(args.mons.as_deref()) {
            Ok(up) => run(verbs::up::run(up, args.json)),
            Err(text) => Err(Failure::Usage(text)),
        },
        // This command changes its namespaces, which only a process with one thread can.
        Command::Run(job) => {
            return verbs::run::run(checked_session(), &job);
        }
        Command::Workspace(command) => {
            return verbs::workspace::run(checked_session(), command);
        }
        other => checked_session().and_then(|session| run(perform(session, other))),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            failure.print();
            ExitCode::from(failure.exit_code())
        }
    }
}

/// One thread is enough, because the daemons of `up` have their own threads.
fn run(verb: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::local("runtime", &error))?;
    let outcome = runtime.block_on(verb);
    // A read of standard input may still block a thread: do not wait for it.
    runtime.shutdown_background();
    outcome
}

/// Runs a command. If no rank answers, the error also says how many ranks are up.
async fn perform(session: Session, command: Command) -> Result<()> {
    match dispatch(&session, command).await {
        Err(failure) if failure.exit_code() == 3 => Err(failure.seen_by_mons(session.ranks_up().await)),
        Err(failure) if session.can_delete => Err(mount_paths::explain_symlink(failure)),
        outcome => outcome,
    }
}

async fn dispatch(session: &Session, command: Command) -> Result<()> {
    match command {
        Command::Up(_)
        | Command::Daemon(_)
        | Command::Run(_)
        | Command::Workspace(_)
        | Command::Secure(_)
        | Command::Completion { .. }
        | Command::Man { .. } => {
            unreachable!("handled by main")
        }
        Command::Init(args) => apart(verbs::init::run(session, args)).await,
        Command::Join(args) => apart(verbs::join::run(session, args)).await,
        Command::Leave(args) => apart(verbs::leave::run(session, args)).await,
        Command::Token(command) => apart(verbs::token::run(session, command)).await,
        Command::Host(command) => apart(verbs::host::run(session, command)).await.map_err(Failure::by_state),
        Command::Mount(args) => apart(verbs::mount::run(session, args)).await,
        Command::Umount(args) => verbs::umount::run(&args),
        Command::UpdateMount(args) => apart(verbs::mount::update::run(session, args)).await,
        Command::Csi(command) => apart(verbs::csi::run(session, command)).await,
        Command::Warm(args) => apart(verbs::warm::run(args, session.json)).await,
        Command::Bench(args) => apart(verbs::bench::run(session, args)).await,
        Command::Ls(args) => apart(session.with_client(verbs::ls::run, args)).await,
        Command::Cat(args) => apart(session.with_client(verbs::cat::run, &args)).await,
        Command::Put(args) => apart(verbs::put::run(session, args)).await,
        Command::Get(args) => apart(verbs::get::run(session, args)).await,
        Command::Mkdir(args) => apart(session.with_client(verbs::mkdir::run, &args)).await,
        Command::Rm(args) => apart(verbs::rm::run(session, args)).await,
        Command::Mv(args) => apart(session.with_client(verbs::mv::run, args)).await,
        Command::Cp(args) => apart(session.with_client(verbs::cp::run, &args)).await,
        Command::Chmod(args) => apart(session.with_client(verbs::chmod::run, args)).await,
        Command::Chown(args) => apart(session.with_client(verbs::chown::run, args)).await,
        Command::Ln(args) => apart(session.with_client(verbs::ln::run, args)).await,
        Command::Stat(args) => apart(session.with_client(verbs::stat::run, &args)).await,
        Command::Df => apart(verbs::df::run(session)).await,
        Command::Du(args) => apart(session.with_client(verbs::du::run, args)).await,
        Command::Quota(command) => apart(session.with_client(verbs::quota::run, command)).await,
        Command::Expiry(command) => apart(session.with_client(verbs::expiry::run, command)).await,
        Command::Trash(command) => apart(session.with_client(verbs::trash::run, command)).await,
        Command::Snapshot(command) => apart(session.with_client(verbs::snapshot::run, command)).await,
        Command::Diff(args) => apart(verbs::diff::run(session, args)).await,
        Command::Clone(args) => apart(session.with_client(verbs::clone::run, &args)).await,
        Command::Backup(args) => apart(verbs::backup::run(session, &args)).await,
        Command::Mirror(command) => apart(verbs::mirror::run(session, command)).await,
        Command::S3(command) => apart(verbs::s3::run(session, command)).await,
        Command::Config(command) => apart(verbs::config::run(session, command)).await,
        Command::Find(args) => apart(session.with_client(verbs::find::run, &args)).await,
        Command::Xattr(command) => apart(session.with_client(verbs::xattr::run, &command)).await,
        Command::Fsck(args) => apart(verbs::fsck::run(session, &args)).await,
        Command::Scrub(command) => apart(verbs::scrub::run(session, command)).await,
        Command::Status => apart(verbs::status::run(session)).await,
        Command::Health => apart(verbs::health::run(session)).await,
        Command::Top(args) => apart(verbs::top::run(session, &args)).await,
        Command::Slow(args) => apart(verbs::slow::run(session, &args)).await,
        Command::Console => apart(verbs::console::run(session)).await,
        Command::Setting(command) => apart(verbs::setting::run(session, command)).await,
        Command::Inline(command) => apart(session.with_client(verbs::inline::run, command)).await,
        Command::Osd(command) => apart(verbs::osd::run(session, command)).await.map_err(Failure::by_state),
        Command::Pg(command) => apart(verbs::pg::run(session, command)).await.map_err(Failure::by_state),
        Command::Pool(command) => apart(verbs::pool::run(session, command)).await,
        Command::Mon(command) => apart(verbs::mon::run(session, command)).await,
        Command::Rank(command) => apart(verbs::rank::run(session, command)).await.map_err(Failure::by_state),
        Command::Cache(args) => apart(verbs::cache::run(session, args)).await.map_err(Failure::by_state),
        Command::Subtree(command) => apart(verbs::subtree::run(session, command)).await.map_err(Failure::by_state),
        Command::Balancer(command) => apart(verbs::balancer::run(session, command)).await,
        Command::User(command) => apart(verbs::user::run(session, command)).await,
        Command::Session(command) => apart(verbs::session::run(session, command)).await.map_err(Failure::by_state),
    }
}

/// Hides the type of a command. Otherwise the optimizer joins all commands into one function, which takes long to compile.
fn apart<'a, T>(verb: impl Future<Output = T> + 'a) -> LocalBoxFuture<'a, T> {
    std::hint::black_box(Box::pin(verb) as LocalBoxFuture<'a, T>)
}

/// Starts the log. `RUST_LOG` selects its content; otherwise `up` and `-v` log important events.
fn log_to_stderr(command: &Command, verbose: bool) {
    let default = match (command, verbose) {
        (_, true) => "info,pando=debug,fjall=warn,lsm_tree=warn",
        // fuser warns of each optional request that the mount leaves to the kernel.
        (Command::Up(_) | Command::Mount(_), false) => {
            "warn,pando::audit=info,fuser=error,slatedb=error,slatedb::dispatcher=off"
        }
        // The end of a backup or a job may close the mount before the answer to a read-ahead.
        (Command::Backup(_) | Command::Run(_) | Command::Workspace(_), false) => {
            "warn,fuser=error,fuser::reply=off,fuser::mnt=off"
        }
        (Command::Mirror(_), false) => "error,pando_mirror=warn",
        (Command::S3(_), false) => "warn",
        (Command::Token(_), false) => "error,pando::audit=info",
        (Command::Csi(_), false) => "warn,pando_csi=info",
        _ => "error",
    };
    pando_rpc::log_to_stderr(default);
}
