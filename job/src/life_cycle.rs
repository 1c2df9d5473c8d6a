//! [`Job`]: a job that keeps its changes on this machine, from its start to its promotion (R160).
//!
//! `pando run` and `pando workspace` differ only in the place of the mount, and in who says how the job has ended.

use std::cell::Cell;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::mount::{Audience, JobDiskCache, JobMount, JobSource, LoadedJob, Owner, PrefetchChoice, Stored};
use pando_client::internal::uid_of;
use pando_client::{Client, CloneEnd};
use pando_fuse::MountOptions;
use pando_launcher::namespaces::Users;
use rustix::process::{getegid, geteuid};

use crate::args::TreeArgs;
use crate::clone::{self, lost};
use crate::ending::{Finish, Setback, UNPROMOTED_TIME, is_over_quota, is_passing};
use crate::error::text_of;
use crate::error::{JobError, Result};
use crate::origin::Origin;
use crate::place::living_dir;
use crate::report::{Report, Summary};
use crate::{base, nesting};

/// The attempts to store a tree that a quota refuses. A quota notices free room a few seconds late.
const QUOTA_ATTEMPTS: usize = 5;
/// The longest wait for the end of the session.
const CLOSE_LIMIT: Duration = Duration::from_secs(5);

/// The circumstances of a job's start.
pub struct Start<'a> {
    /// The tree.
    pub args: &'a TreeArgs,
    /// The absolute path of the mount.
    pub at: &'a Path,
    /// The local users that can own files in the tree.
    pub users: Users,
    /// The options of the mount.
    pub options: &'a MountOptions,
    /// The addresses of the mons, for the table of mounts.
    pub mons: String,
    /// The cluster is secured.
    pub has_credential: bool,
    /// The longest wait for a prefetch file.
    pub prefetch_deadline: Duration,
    /// The output.
    pub report: &'a dyn Report,
    /// The words that choose the prefetch file.
    pub command: &'a [OsString],
}

/// See the [module](self).
pub struct Job<'a> {
    args: &'a TreeArgs,
    report: &'a dyn Report,
    /// A job with `--best-effort` that could not get its base has the reason instead. It stores nothing.
    origin: Result<Origin<'a>, String>,
    disk_cache: JobDiskCache,
    shown_source: String,
    /// The clone that gets the changes.
    clone: Cell<Option<PathBuf>>,
    /// Set when it has them, with the count of the tree's changes before that work.
    stored: Cell<Option<(u64, Stored)>>,
    /// The files.
    pub tree: Arc<LoadedJob>,
}

fn local_owner() -> Owner {
    Owner { uid: geteuid().as_raw(), gid: getegid().as_raw() }
}

/// Ends a session. All its changes are durable already, so an error does not matter.
async fn end_session(client: Client) {
    let _ = tokio::time::timeout(CLOSE_LIMIT, client.close()).await;
}

/// Chooses the base, and fetches its names.
async fn load<'a>(client: Client, start: &Start<'a>) -> Result<(Origin<'a>, LoadedJob)> {
    let Start { args, report, .. } = *start;
    let base = base::choose(&client, args, report).await?;
    let place = match clone::find_place(&client, args, start.has_credential).await {
        Ok(place) => Ok(place.for_source(&base.path)),
        Err(JobError::Usage(text)) => Err(text),
        Err(failure) => return Err(failure),
    };
    let takes_ownership = start.users != Users::All || uid_of(&client) != 0;
    let tree = if let Some(path) = base.source.clone() {
        // A new branch has no prefetch file yet, and those of its fallbacks fit it well.
        let later = [&args.base].into_iter().chain(&args.fallbacks).skip_while(|path| **path != base.path);
        let prefetch =
            PrefetchChoice { bases: later.map(|path| living_dir(path)).collect(), command: start.command.into() };
        let only_owner = takes_ownership.then(local_owner);
        let source = JobSource {
            reader: client.clone(),
            path,
            only_owner,
            prefetch,
            prefetch_deadline: start.prefetch_deadline,
        };
        LoadedJob::load(source, start.options).await
    } else {
        report.note(&format!("{}: the job starts with an empty tree, because it has no base yet", text_of(&args.base)));
        LoadedJob::empty(local_owner(), takes_ownership, start.options)
    };
    let tree = tree.map_err(|error| JobError::of_mount(error, &base.path))?;
    Ok((Origin { args, report, client, takes_ownership, base, place }, tree))
}

impl<'a> Job<'a> {
    /// Begins a session, and fetches the names of the base. With `promotes`, fails now if the promotion would be refused.
    pub async fn start(
        start: Start<'a>,
        promotes: bool,
        connect: impl AsyncFnOnce(&JobDiskCache) -> Result<Client, pando_proto::Error>,
    ) -> Result<Self> {
        let Start { args, report, .. } = start;
        nesting::check_fallbacks(args)?;
        let disk_cache = JobDiskCache::open(start.options, start.at).await;
        let disk_cache = disk_cache.map_err(|error| JobError::of_mount(error, &args.base))?;
        let loading = async {
            let client = connect(&disk_cache).await?;
            match load(client.with_deadline(args.max_outage), &start).await {
                Ok(loaded) => Ok(loaded),
                Err(failure) => {
                    end_session(client).await;
                    Err(failure)
                }
            }
        };
        let (origin, tree) = match loading.await {
            Ok((origin, tree)) => (Ok(origin), tree),
            Err(failure) if args.best_effort && is_passing(&failure) => {
                let cause = report.line_of(&failure);
                report.note(&format!("warning: the job starts with an empty tree: {cause}"));
                let tree = LoadedJob::empty(local_owner(), start.users != Users::All, start.options);
                (Err(cause), tree.map_err(|error| JobError::of_mount(error, &args.base))?)
            }
            Err(failure) => return Err(failure),
        };
        let shown = origin.as_ref().map_or(&args.base, |origin| &origin.base.path);
        let shown_source = format!("{}:{}", start.mons, Path::new("/").join(shown).display());
        let (clone, stored) = Default::default();
        let job = Self { args, report, origin, disk_cache, shown_source, clone, stored, tree: Arc::new(tree) };
        let wish = Finish { promotes, ..Finish::default() };
        match job.check_wish(&wish).await {
            Err(failure) if !job.excuses(&wish, &failure) => job.close(Err(failure)).await,
            _ => Ok(job),
        }
    }

    /// Returns the base or the fallback that the job has started from. It is empty if there was none.
    pub fn base(&self) -> &Path {
        match &self.origin {
            Ok(Origin { base, .. }) if base.source.is_some() => &base.path,
            _ => Path::new(""),
        }
    }

    /// Mounts the tree. In the table of mounts, its source ends with `tag`.
    pub async fn mount(&self, at: &Path, tag: &str, audience: Audience, options: &MountOptions) -> Result<JobMount> {
        let mounted = self.tree.mount(at, &format!("{}{tag}", self.shown_source), audience, options).await;
        mounted.map_err(|error| JobError::of_mount(error, &self.args.base))
    }

    fn origin(&self) -> Result<&Origin<'a>> {
        self.origin.as_ref().map_err(|cause| JobError::Local(format!("the job has started without its base: {cause}")))
    }

    /// Fails if the cluster would refuse to promote or to keep even an unchanged tree.
    async fn check_wish(&self, finish: &Finish) -> Result<()> {
        if finish.promotes {
            self.origin()?.check_promotion().await?;
        } else if finish.needs_clone() {
            self.origin()?.usable_place().await?;
        }
        Ok(())
    }

    /// Returns true if the flags of the job turn this failure to store its tree into a warning.
    pub fn excuses(&self, finish: &Finish, failure: &JobError) -> bool {
        !finish.verdict(Setback::of(failure), self.args.best_effort).fails
    }

    /// Fails if the job has lost its base, or a change.
    pub fn check_base(&self) -> Result<()> {
        if let Some(error) = self.tree.failure() {
            return Err(lost(self.args, error));
        }
        let Some(errno) = self.tree.lost_write() else { return Ok(()) };
        let cure = "free space in TMPDIR, or in the directory of `cache_dir`, and run the job again";
        Err(JobError::Local(format!("the local disk has lost a write to a mapped file: {}: {cure}", errno.text())))
    }

    /// Ends all changes, promotes or keeps the tree, stores the prefetch file, and prints the summary.
    pub async fn finish(&self, finish: &Finish) -> Result<()> {
        self.tree.freeze();
        let is_stored = self.stored.get().is_some_and(|(changes, _)| changes == self.tree.change_count());
        let stored = if is_stored { Ok(()) } else { self.store(finish).await };
        self.check_base()?;
        let (mut outcome, clone) = match (stored, self.clone.take()) {
            (Ok(()), Some(clone)) if finish.promotes => (self.origin()?.promote(&clone).await, Some(clone)),
            (Ok(()), clone) => (Ok(()), clone),
            (failed, _) => (failed, None),
        };
        let is_promoted = finish.promotes && outcome.is_ok();
        let kept_for = match &outcome {
            Ok(()) => finish.kept_for.filter(|_time| !is_promoted),
            Err(failure) => finish.verdict(Setback::of(failure), self.args.best_effort).kept_for,
        };
        // The end of the session removes a clone that is not kept.
        if let (Some(clone), Some(time), Ok(origin)) = (clone, kept_for, &self.origin) {
            match origin.client.release_clone(&clone, time).await {
                Ok(CloneEnd::At(until)) => self.report.kept(&clone, until),
                Ok(_) => {}
                Err(error) => outcome = outcome.and(Err(origin.explain(error))),
            }
        }
        let is_away = self.is_lost() || outcome.as_ref().is_err_and(|it| it.errno().is_none() || is_passing(it));
        let prefetch_bytes = if is_away { 0 } else { self.tree.store_prefetch_file(finish.has_succeeded).await };
        if let Some(cause) = self.tree.lack_of_room() {
            self.report.note(&format!("the job has got ENOSPC {cause}"));
        }
        let mut skipped = finish.skipped.clone();
        if let Err(failure) = &outcome
            && self.excuses(finish, failure)
        {
            skipped = match Setback::of(failure) {
                Setback::LostRace => Some(format!("{} has changed meanwhile", text_of(&self.args.base))),
                _ if finish.promotes => Some(self.report.line_of(failure)),
                _ => {
                    self.report.note(&format!("warning: the tree was not kept: {}", self.report.line_of(failure)));
                    skipped
                }
            };
            outcome = Ok(());
        }
        self.report.summary(Summary {
            base: self.origin.as_ref().map_or(&self.args.base, |origin| &origin.base.path),
            counts: self.tree.counts(),
            disk_cache_bytes: self.disk_cache.finish().await,
            stored: self.stored.get().unwrap_or_default().1,
            prefetch_file_bytes: prefetch_bytes,
            promoted_to: is_promoted.then_some(&self.args.base),
            skipped,
        });
        outcome
    }

    /// Gives a new clone the changes, if the tree is promoted or kept. [`finish`](Self::finish) repeats this only
    /// after further changes. If a quota lacks room, prefetch files give way (R161), and then the bases of branches (R179).
    pub async fn store(&self, finish: &Finish) -> Result<()> {
        let mut discarded = Vec::new();
        let mut attempt = 1;
        loop {
            let stored = self.store_once(finish).await;
            let Ok(origin @ Origin { place: Ok(place), .. }) = &self.origin else { return stored };
            if !stored.as_ref().is_err_and(is_over_quota) || attempt == QUOTA_ATTEMPTS {
                return stored;
            }
            attempt += 1;
            discarded.extend(self.discard_clone());
            if !origin.room().in_quotas(&place.parent, &self.tree, &discarded).await.unwrap_or(false) {
                return stored;
            }
        }
    }

    async fn store_once(&self, finish: &Finish) -> Result<()> {
        self.discard_clone();
        self.check_base()?;
        if !finish.needs_clone() {
            return Ok(());
        }
        let origin = self.origin()?;
        // Much may have changed since a check at the start.
        self.check_wish(finish).await.map_err(|failure| match failure {
            JobError::Operation(error, None) => origin.explain(error.into()),
            other => other,
        })?;
        let clone = origin.make_clone().await?;
        self.clone.set(Some(clone.clone()));
        let changes = self.tree.change_count();
        self.stored.set(Some((changes, origin.store(&self.tree, &clone).await?)));
        Ok(())
    }

    /// Keeps the changes of a tree that nobody has closed, and ends all further ones. After a failure, the tree stays usable.
    pub async fn keep_abandoned(&self) -> Result<()> {
        if self.tree.freeze_if_unchanged(0) {
            return Ok(());
        }
        let changes = self.tree.change_count();
        self.store(&Finish { kept_for: Some(UNPROMOTED_TIME), ..Finish::default() }).await?;
        if let Some(clone) = self.clone.take() {
            let origin = self.origin()?;
            origin.client.release_clone(&clone, UNPROMOTED_TIME).await.map_err(|error| origin.explain(error))?;
        }
        if self.tree.freeze_if_unchanged(changes) {
            return Ok(());
        }
        Err(JobError::Local("a program has changed the tree meanwhile".to_owned()))
    }

    /// Lets the cluster remove the clone of [`store`](Self::store), as soon as it answers. Returns its path.
    pub fn discard_clone(&self) -> Option<PathBuf> {
        self.stored.take();
        let clone = self.clone.take()?;
        self.origin.as_ref().ok()?.discard(clone.clone());
        Some(clone)
    }

    /// Returns true if nothing can store the tree any more.
    pub fn is_lost(&self) -> bool {
        self.check_base().is_err() || !self.origin.as_ref().is_ok_and(|origin| !origin.client.is_ended())
    }

    /// Ends the session, and with it the hold of the snapshot.
    pub async fn close<T>(self, outcome: T) -> T {
        if let Ok(origin) = self.origin {
            end_session(origin.client).await;
        }
        outcome
    }

    /// Returns true if the job has `--best-effort`.
    pub fn is_best_effort(&self) -> bool {
        self.args.best_effort
    }

    /// Returns the absolute path of the directory that a promotion replaces.
    pub fn target(&self) -> PathBuf {
        Path::new("/").join(&self.args.base)
    }
}
