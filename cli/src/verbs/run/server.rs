//! The process that gets the tree of a job, and serves its mount.

use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use pando_fuse::MountOptions;
use pando_job::mount::Audience;
use pando_job::{Finish, JobError, Turn, lost};
use pando_launcher::namespaces::{self, Users};
use pando_launcher::server::{STARTED, SUCCEEDED};
use pando_launcher::{JobProcesses, MountNamespace, isolation};
use tokio::sync::mpsc;

use crate::args::RunArgs;
use crate::failure::{Failure, Result};
use crate::interrupts::Interrupts;
use crate::session::Session;
use crate::verbs::job::{Printer, Site, options, start, while_parent_lives};
use crate::verbs::mount;

/// The way in which a job has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Ending {
    NotStarted,
    /// The job may have a reason to skip its promotion.
    Succeeded(Option<String>),
    Failed,
}

pub fn run(session: &Session, args: &RunArgs, at: &Path) -> Result<()> {
    let options = options(&args.tree)?;
    let _ = rustix::process::setsid();
    mount::outlive_file_size_limit();
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    std::env::set_current_dir("/").map_err(|error| Failure::local("/", &error))?;
    let local = |error| Failure::local("/proc/self", &error);
    let outside = MountNamespace::of("self").map_err(local)?;
    let (users, temporary) = namespaces::create(at).map_err(Failure::Local)?;
    let processes = JobProcesses::of_server(&outside).map_err(local)?;
    // The cluster removes the clone as the user of the command, so the program has to act as that user.
    let users = if session.ids().0 == 0 { users } else { Users::OnlyOwn };
    crate::run(async {
        // A CI system may signal all processes of a job. The program needs its files until it has ended.
        let _ignored = Interrupts::watch()?;
        let job = Job { args, at, users, options, processes, temporary: temporary.path() };
        let _turn = match args.isolate {
            true => None,
            false => Some(while_front_lives(&job, Turn::take(at, args.tree.max_wait, &Printer)).await?),
        };
        serve(session, job).await
    })
}

/// Tells the front that all work is done. Whoever reads the output of the job must not wait for this process either.
pub fn announce_end(has_succeeded: bool) {
    if has_succeeded {
        let _ = io::stdout().write_all(SUCCEEDED.as_bytes()).and_then(|()| io::stdout().flush());
    }
    if let Ok(null) = std::fs::File::options().write(true).open("/dev/null") {
        let _ = rustix::stdio::dup2_stderr(&null).and_then(|()| rustix::stdio::dup2_stdout(&null));
    }
}

struct Job<'a> {
    args: &'a RunArgs,
    at: &'a Path,
    users: Users,
    options: MountOptions,
    processes: JobProcesses,
    /// The local directory for the job's servers.
    temporary: &'a Path,
}

async fn serve(session: &Session, job: Job<'_>) -> Result<()> {
    let args = job.args;
    let site = Site { at: job.at, users: job.users, options: &job.options, command: &args.command };
    let local = while_front_lives(&job, start(session, &args.tree, site, args.promote)).await?;
    let serving = async {
        let mut mount = local.mount(job.at, "", Audience::All, &job.options).await?;
        let own = |error| JobError::Local(format!("the namespaces of the job: {error}"));
        let number = if args.isolate { isolation::create() } else { pando_rpc::procfs::own_number() }.map_err(own)?;
        let processes = job.processes.in_namespace_of(number).map_err(own)?;
        let failure = tokio::select! {
            ending = follow_front(&job, &local, number, processes.clone()) => return Ok(ending),
            error = local.tree.await_failure() => lost(&args.tree, error),
            () = mount.ended() => JobError::Local("the mount of the job has stopped: somebody has unmounted it".into()),
        };
        kill_processes(processes).await;
        Err(failure)
    };
    let outcome = match serving.await {
        Ok(Ending::NotStarted) => Ok(()),
        Ok(ending) => {
            let (has_succeeded, skipped) =
                if let Ending::Succeeded(skipped) = ending { (true, skipped) } else { (false, None) };
            let result = Finish {
                has_succeeded,
                promotes: has_succeeded && args.promote && skipped.is_none(),
                skips_if_changed: args.skip_if_changed,
                kept_for: if has_succeeded && !args.promote { None } else { args.keep_on_failure },
                is_json: session.json,
                skipped,
            };
            // A tree is also kept if the front was killed.
            let finishing = local.finish(&result);
            if has_succeeded { while_front_lives(&job, finishing).await } else { Ok(finishing.await?) }
        }
        Err(failure) => Err(failure.into()),
    };
    local.close(outcome).await
}

/// Gives up some work when a signal has ended the front.
async fn while_front_lives<T>(job: &Job<'_>, work: impl Future<Output = Result<T, JobError>>) -> Result<T> {
    while_parent_lives(|| job.processes.is_front_the_parent(), work).await
}

/// Kills the processes of the job. The mount goes on meanwhile, because they write their last pages when they exit.
async fn kill_processes(processes: JobProcesses) {
    let _ = tokio::task::spawn_blocking(move || processes.kill()).await;
}

fn send_words(words: &[&[u8]]) -> io::Result<()> {
    for word in words {
        io::stdout().write_all(&[word, &b"\0"[..]].concat())?;
    }
    io::stdout().flush()
}

/// Tells the front that the tree is there, and waits until the job has ended. `number` has the job's namespaces.
async fn follow_front(job: &Job<'_>, local: &pando_job::Job<'_>, number: u32, mut processes: JobProcesses) -> Ending {
    let [base, temporary] = [local.base(), job.temporary].map(|path| path.as_os_str().as_bytes());
    let entries = local.tree.counts().entries.to_string();
    if send_words(&[number.to_string().as_bytes(), base, temporary, entries.as_bytes()]).is_err() {
        return Ending::NotStarted;
    }
    let (sender, mut lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let mut ending = Ending::NotStarted;
    while let Some(line) = lines.recv().await {
        let (word, rest) = line.split_once(' ').unwrap_or((&line, ""));
        match word {
            STARTED => {
                ending = Ending::Failed;
                processes.known.extend(rest.split_whitespace().flat_map(str::parse::<u32>));
            }
            SUCCEEDED => return Ending::Succeeded((!rest.is_empty()).then(|| rest.to_owned())),
            _ => return Ending::Failed,
        }
    }
    // The front may have been killed between the start of the program and its message about that.
    kill_processes(processes).await;
    ending
}
