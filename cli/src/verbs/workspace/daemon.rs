//! The process that serves the mount of a workspace, until a `close` or its expiry.

use std::os::fd::{OwnedFd, RawFd};
use std::path::Path;
use std::time::{Duration, SystemTime};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use pando_fuse::supervisor::control;
use pando_fuse::{Link, Listener, MountEntry, MountOptions, MountPoint};
use pando_job::mount::{Audience, JobMount};
use pando_job::{Finish, Job, JobError, Report as _, Turn};
use pando_launcher::namespaces::Users;
use rustix::process::{geteuid, getppid};
use tokio::time::Instant;

use super::messages::{Answer, Close, Request, Status};
use crate::args::OpenArgs;
use crate::failure::{Failure, Result, print_as_json, print_note};
use crate::output::{self, nanos, text_of};
use crate::session::Session;
use crate::verbs::job::{self, OWN_FAILURE, Printer, Site, mount_point, while_parent_lives};
use crate::verbs::mount::outlive_file_size_limit;

/// The longest time between two looks at the use of the tree.
const USE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub fn run(session: &Session, args: &OpenArgs) -> Result<()> {
    let parent = getppid();
    close_inherited_files();
    let args = &OpenArgs { tree: args.tree.of_branch(), ..args.clone() };
    let at = mount_point(session, &args.tree)?;
    let options = job::options(&args.tree)?;
    let _ = rustix::process::setsid();
    outlive_file_size_limit();
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    std::env::set_current_dir("/").map_err(|error| Failure::local("/", &error))?;
    let users = if geteuid().is_root() { Users::All } else { Users::OnlyOwn };
    crate::run(async {
        let command = ["workspace".into(), args.name.clone()];
        let site = Site { at: &at, users, options: &options, command: &command };
        let starting = async {
            let turn = Turn::take(&at, args.tree.max_wait, &Printer).await?;
            Ok((turn, job::start(session, &args.tree, site, false).await?))
        };
        let (turn, job) = while_parent_lives(|| getppid() == parent, starting).await?;
        let outcome = async { Daemon::start(&job, args, &at, &options).await?.serve().await }.await;
        let closer = job.close(outcome).await?;
        drop(turn);
        // The command returns when the session has ended, and with it the hold of the snapshot.
        if let Some((link, has_succeeded)) = closer {
            silence();
            let _ = link.send(&Answer::Closed { has_succeeded }, &[]).await;
        }
        Ok(())
    })
}

/// Closes all files but the standard ones. The caller may wait for the end of a pipe, or hold a lock by one.
fn close_inherited_files() {
    let listing = std::fs::read_dir(pando_rpc::procfs::path("self", "fd")).into_iter().flatten().flatten();
    let numbers = Vec::from_iter(listing.filter_map(|file| file.file_name().to_str()?.parse::<RawFd>().ok()));
    for number in numbers.into_iter().filter(|number| *number > 2) {
        let _ = nix::unistd::close(number);
    }
}

/// Lets go of the outputs. A runner waits for the end of these before it begins the next step.
fn silence() {
    if let Ok(null) = std::fs::File::options().write(true).open("/dev/null") {
        let _ = rustix::stdio::dup2_stderr(&null).and_then(|()| rustix::stdio::dup2_stdout(&null));
    }
}

/// Returns true for a directory of this user that no other one can enter. The bits of the group also limit an ACL.
fn is_private(dir: &Path) -> bool {
    rustix::fs::stat(dir).is_ok_and(|found| found.st_uid == geteuid().as_raw() && found.st_mode & 0o011 == 0)
}

/// Mounts for this user and for root.
async fn mount(job: &Job<'_>, at: &Path, tag: &str, options: &MountOptions) -> Result<JobMount, JobError> {
    if geteuid().is_root() {
        return job.mount(at, tag, Audience::Owner, options).await;
    }
    let audience = if at.ancestors().skip(1).any(is_private) { Audience::All } else { Audience::OwnerAndRoot };
    if let Ok(mount) = job.mount(at, tag, audience, options).await {
        if audience == Audience::OwnerAndRoot {
            let cure = "for full speed, open it below a directory of yours that has the mode 700";
            Printer.note(&format!("{}: each path costs a check that keeps other users out: {cure}", text_of(at)));
        }
        return Ok(mount);
    }
    let mount = job.mount(at, tag, Audience::Owner, options).await?;
    let cure = "add the line `user_allow_other` to /etc/fuse.conf";
    pando_rpc::complain!("pando: warning: root and its container engines cannot enter the workspace: {cure}");
    Ok(mount)
}

struct Daemon<'a> {
    job: &'a Job<'a>,
    /// The device number of the mount.
    device: String,
    mount: JobMount,
    listener: Listener,
    expire: Duration,
    /// The changes and the bytes of the base that the job has read, at the last look; and the time of the last use.
    work: u64,
    used_at: Instant,
    /// The reason why the tree could not be kept at its last expiry.
    unexpired: Option<String>,
}

impl<'a> Daemon<'a> {
    /// Mounts the tree, and tells `open` that.
    async fn start(job: &'a Job<'a>, args: &OpenArgs, at: &Path, options: &MountOptions) -> Result<Self> {
        let tag = args.job.as_deref().map(super::tag_of).unwrap_or_default();
        let mount = mount(job, at, &tag, options).await?;
        let device = MountEntry::at(at).ok().flatten().unwrap_or_default().device.clone();
        let listener = match control::listen(&device) {
            Ok(listener) => listener,
            Err(error) => {
                mount.point().abort().await;
                return Err(Failure::local(at, &error));
            }
        };
        let daemon = Self {
            job,
            device,
            mount,
            listener,
            expire: args.expire,
            work: 0,
            used_at: Instant::now(),
            unexpired: None,
        };
        // Nobody would know of a workspace whose `open` was cancelled.
        if let Err(failure) = output::line(serde_json::json!(daemon.status()).to_string()) {
            daemon.mount.point().abort().await;
            return Err(failure);
        }
        silence();
        Ok(daemon)
    }

    fn status(&self) -> Status {
        Status {
            base: self.job.base().into(),
            target: self.job.target().into(),
            entries: self.job.tree.counts().entries,
            pid: std::process::id(),
            expires_ns: nanos(SystemTime::now() + self.expire.saturating_sub(self.used_at.elapsed())),
            failure: self.job.check_base().err().map(|error| Printer.line_of(&error)),
            unexpired: self.unexpired.clone(),
            is_best_effort: self.job.is_best_effort(),
        }
    }

    /// Returns true if nothing has used the workspace for too long. The looks of `df` and of monitors are no use.
    fn has_expired(&mut self) -> bool {
        let counts = self.job.tree.counts();
        let work = self.job.tree.change_count() + counts.fetched_bytes + counts.reused_bytes;
        let is_due = self.used_at.elapsed() >= self.expire;
        // A step may only read what the kernel has cached.
        if std::mem::replace(&mut self.work, work) != work
            || is_due && pando_launcher::Users::of(&self.device, &[]).names().is_some()
        {
            self.used_at = Instant::now();
        }
        self.used_at.elapsed() >= self.expire
    }

    /// Answers commands until the mount has ended. Returns the `close` that waits for its answer, with that answer.
    async fn serve(mut self) -> Result<Option<(Link, bool)>> {
        let mut checks = tokio::time::interval(USE_CHECK_INTERVAL.min(self.expire / 4));
        let mut callers = FuturesUnordered::new();
        // At most one attempt to keep the tree of an expired workspace.
        let mut expiring = FuturesUnordered::new();
        loop {
            tokio::select! {
                link = control::next_caller(&self.listener) => callers.push(greet(link, self.status())),
                Some(asked) = callers.next() => {
                    let Some((link, request, stderr)) = asked else { continue };
                    expiring.clear();
                    self.job.discard_clone();
                    self.used_at = Instant::now();
                    if let (Request::Close(close), Some(stderr)) = (request, stderr)
                        && let Some(has_succeeded) = self.answer_close(&link, &close, &stderr).await
                    {
                        return Ok(Some((link, has_succeeded)));
                    }
                }
                _ = checks.tick() => {
                    if expiring.is_empty() && self.has_expired() {
                        expiring.push(self.job.keep_abandoned());
                    }
                }
                Some(kept) = expiring.next() => {
                    // The dead mount keeps a late step out of the bare directory.
                    let Err(failure) = kept else { return Ok(None) };
                    self.job.discard_clone();
                    self.unexpired = Some(Printer.line_of(&failure));
                    self.used_at = Instant::now();
                }
                () = self.mount.ended() => return Ok(None),
            }
        }
    }

    /// Returns the outcome of a `close`, unless the workspace stays open.
    async fn answer_close(&mut self, link: &Link, close: &Close, stderr: &OwnedFd) -> Option<bool> {
        let Close { is_forced, detaches, .. } = *close;
        let mut finish = close.finish.clone();
        let job = self.job;
        let changes = job.tree.change_count();
        let _ = rustix::stdio::dup2_stderr(stderr);
        print_as_json(finish.is_json);
        let stored = tokio::select! {
            stored = while_caller_waits(link, store(job, &mut finish, changes)) => stored,
            () = self.mount.ended() => {
                Failure::Local("somebody has discarded the workspace meanwhile".to_owned()).print_with_code(OWN_FAILURE);
                return Some(is_forced);
            }
        };
        if let Err(failure) = if stored.is_ok() { self.unmount(detaches).await } else { stored } {
            job.discard_clone();
            self.used_at = Instant::now();
            // A forced close tries the unmount itself now, because it may run as root.
            if !is_forced {
                failure.print_with_code(OWN_FAILURE);
                let note = "the workspace stays open: close it again in a few seconds, or discard it with --force";
                print_note(note, 0, 0);
            }
            silence();
            let _ = link.send(&Answer::Closed { has_succeeded: false }, &[]).await;
            return None;
        }
        let outcome = while_caller_waits(link, job.finish(&finish)).await;
        Some(is_forced || outcome.inspect_err(|failure| failure.print_with_code(OWN_FAILURE)).is_ok())
    }

    async fn unmount(&self, detaches: bool) -> Result<()> {
        // A directory above may have been renamed.
        let table = MountEntry::all().map_err(|error| Failure::local("/proc", &error))?;
        let Some(entry) = table.iter().find(|entry| entry.device == self.device && entry.is_of_job()) else {
            return Ok(());
        };
        let point = MountPoint::new(entry.point.clone());
        let unmounted = if detaches { point.detach().await } else { point.unmount_if_idle().await };
        unmounted.map_err(|error| super::not_unmounted(&entry.point, &error))
    }
}

/// Stores the tree while it is still mounted, so that the user can repair the cause of a failure. Nothing repairs a lost
/// tree, so that fails only after the unmount. `changes` is the tree's count when the close began.
async fn store(job: &Job<'_>, finish: &mut Finish, changes: u64) -> Result<(), JobError> {
    if job.is_lost() || !finish.needs_clone() {
        return Ok(());
    }
    let mut stored = job.store(finish).await;
    if job.tree.change_count() != changes {
        stored = Err(JobError::Local("the workspace is in use: a program has changed it during the close".to_owned()));
    }
    match stored {
        Err(failure) if job.excuses(finish, &failure) => {
            job.discard_clone();
            finish.give_up(Printer.line_of(&failure), &Printer);
            Ok(())
        }
        stored => stored,
    }
}

/// Gives up some work when its command has ended.
async fn while_caller_waits<T>(link: &Link, work: impl Future<Output = Result<T, JobError>>) -> Result<T> {
    tokio::select! {
        outcome = work => Ok(outcome?),
        _ = link.receive::<Request>() => Err(Failure::Local("the command was cancelled".to_owned())),
    }
}

/// Sends a command the status, and returns its request with the file that it carries.
async fn greet(link: Link, status: Status) -> Option<(Link, Request, Option<OwnedFd>)> {
    link.send(&Answer::Status(status), &[]).await.ok()?;
    let (request, mut files) = link.receive().await.ok()?;
    Some((link, request, files.pop()))
}
