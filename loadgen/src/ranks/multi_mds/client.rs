//! The calls of one client, in all generated workloads except `jobs`.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use pando_proto::Errno;

use super::load::{FILE_BYTES, Load, Meter, TOP_CLIENT};
use super::workload::{AREAS, PROJECTS, WIDE_TREES, Workload};
use crate::content::mix;
use crate::mismatches::Checks;
use crate::random::Random;
use crate::target::{Body, OpenFlags, Outcome, Session, Target};

/// The time that `wander` spends in one area.
const AREA_TIME: Duration = Duration::from_secs(8);
/// The shortest and the longest duration of a job of `ci` and `runners`, in milliseconds.
const JOB_MILLIS: (u64, u64) = (2250, 3750);
/// A reader notes its progress after so many files. Without any change, a client with a cache would need no rank.
const READS_PER_NOTE: usize = 12;

struct Client<'l, S> {
    load: &'l Load,
    session: S,
    number: usize,
    meter: Meter<'l>,
    checks: Checks<'l>,
    random: Random,
    /// The number of files and directories that the client has named.
    names: usize,
}

/// Works until the end of the run, and waits until all changes are durable.
///
/// # Errors
/// A call has failed. Wrong results are mismatches instead.
pub(super) async fn run(target: &impl Target, load: &Load, number: usize) -> anyhow::Result<()> {
    let session = target.session(TOP_CLIENT).await;
    let meter = load.await_start().await;
    let random = Random::new(mix(load.seed, number as u64));
    let checks = load.mismatches.of(number);
    let mut client = Client { load, session: session.context("connect")?, number, meter, checks, random, names: 0 };
    while !load.has_ended() {
        client.run_step().await?;
    }
    client.session.flush().await.context("sync")?;
    client.session.end().await.context("disconnect")
}

/// Chooses a project by Zipf's law: the second one half as often as the first, and so on.
fn choose_project(random: &mut Random) -> usize {
    let weight = |project: usize| 1.0 / (project + 1) as f64;
    let mut rest = random.fraction() * (0..PROJECTS).map(weight).sum::<f64>();
    let is_chosen = |project: &usize| {
        rest -= weight(*project);
        rest < 0.0
    };
    (0..PROJECTS).find(is_chosen).unwrap_or_default()
}

impl<'l, S: Session> Client<'l, S> {
    async fn run_step(&mut self) -> anyhow::Result<()> {
        let first_dir = &self.load.layout.dirs[0];
        let dir = match self.load.workload {
            Workload::Even | Workload::Deep => self.own_dir(0),
            Workload::Wide => self.own_dir(self.names % WIDE_TREES),
            Workload::Skewed => {
                let project = choose_project(&mut self.random);
                self.own_dir(project)
            }
            Workload::Wander => self.own_dir(self.meter.started.elapsed().div_duration_f64(AREA_TIME) as usize % AREAS),
            Workload::HotWrite => first_dir,
            Workload::Ci => return self.run_job(first_dir).await,
            Workload::Runners => return self.run_job(self.own_dir(0)).await,
            Workload::Toolchain | Workload::HotRead => return self.read_shared_files().await,
            Workload::Publish => return self.publish_file().await,
            Workload::Jobs => unreachable!("jobs have their own clients"),
        };
        self.use_temporary_file(dir).await
    }

    fn own_dir(&self, index: usize) -> &'l str {
        &self.load.layout.dirs[index * self.load.clients + self.number]
    }

    /// Returns a path that no client has used.
    fn new_path(&mut self, dir: &str) -> String {
        self.names += 1;
        format!("{dir}/{}-{}", self.number, self.names)
    }

    /// Makes the nine calls that a build makes for a temporary file.
    async fn use_temporary_file(&mut self, dir: &str) -> anyhow::Result<()> {
        let path = self.new_path(dir);
        let found = self.session.stat(&path, true).await;
        if found.as_ref().is_err_and(|failure| failure.errno == Errno::ENOENT) {
            self.meter.count_call();
        } else {
            self.count("stat", &path, found)?;
            self.checks.wrong(format!("stat {path}"), "ENOENT", "success");
        }
        let body = self.write_file(&path).await?;
        self.read_file(&path, body).await?;
        self.remove_file(&path).await
    }

    async fn run_job(&mut self, parent: &str) -> anyhow::Result<()> {
        let dir = self.new_path(parent);
        let made = self.session.mkdir(&dir, 0o755).await;
        self.count("mkdir", &dir, made)?;
        let end = Instant::now() + self.random.millis(JOB_MILLIS);
        while Instant::now() < end && !self.load.has_ended() {
            self.use_temporary_file(&dir).await?;
        }
        let removed = self.session.rmdir(&dir).await;
        self.count("rmdir", &dir, removed)
    }

    async fn read_shared_files(&mut self) -> anyhow::Result<()> {
        let layout = &self.load.layout;
        for _ in 0..READS_PER_NOTE {
            let path = self.random.pick(&layout.files).context("there are no files to read")?;
            self.read_file(path, self.load.body(path)).await?;
        }
        let path = &layout.progress_files[self.number];
        let truncated = self.session.truncate(path, FILE_BYTES).await;
        self.count("truncate", path, truncated)
    }

    async fn publish_file(&mut self) -> anyhow::Result<()> {
        let temporary = self.new_path(self.own_dir(0));
        let published = self.new_path(self.own_dir(1));
        let body = self.write_file(&temporary).await?;
        let renamed = self.session.rename(&temporary, &published, false).await;
        self.count("rename", &temporary, renamed)?;
        self.read_file(&published, body).await?;
        self.remove_file(&published).await
    }

    async fn write_file(&mut self, path: &str) -> anyhow::Result<Body> {
        let body = self.load.body(path);
        let flags = OpenFlags(OpenFlags::WRITE | OpenFlags::CREATE | OpenFlags::EXCLUSIVE);
        let opened = self.session.open(path, flags, 0o644).await;
        let mut file = self.count("create", path, opened)?;
        let written = self.session.write_at(&mut file, 0, &body.piece(0, body.size)).await;
        self.load.bytes_written.fetch_add(self.count("write", path, written)?, Relaxed);
        let closed = self.session.close(file).await;
        self.count("close", path, closed)?;
        Ok(body)
    }

    async fn read_file(&mut self, path: &str, body: Body) -> anyhow::Result<()> {
        let found = self.session.stat(path, true).await;
        self.count("stat", path, self.checks.stat(path, body.size, found))?;
        let opened = self.session.open(path, OpenFlags(OpenFlags::READ), 0).await;
        let mut file = self.count("open", path, opened)?;
        let compared = self.checks.read(path, body, self.session.read_at(&mut file, 0, body.size).await);
        self.load.bytes_verified.fetch_add(self.count("read", path, compared)?, Relaxed);
        let closed = self.session.close(file).await;
        // With a cache, no call may have had to wait, but the other clients need this thread too.
        tokio::task::yield_now().await;
        self.count("close", path, closed)
    }

    async fn remove_file(&mut self, path: &str) -> anyhow::Result<()> {
        let removed = self.session.unlink(path).await;
        self.count("unlink", path, removed)
    }

    /// Counts a call that has to succeed, and returns its result.
    fn count<T>(&mut self, call: &str, path: &str, outcome: Outcome<T>) -> anyhow::Result<T> {
        self.meter.count_call();
        outcome.with_context(|| format!("{call} {path}"))
    }
}
