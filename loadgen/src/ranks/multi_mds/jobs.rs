//! The workload `jobs`: each client runs one job after the other, all from the same base.
//!
//! A job starts with the code of `pando run`: it opens a session, holds a snapshot of the base, and fetches all names.
//! It then reads files with the calls of its mount, but without a kernel. No job stores a prefetch file, so each one
//! fetches its files singly, as the first jobs of a new base do.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use futures_util::{StreamExt as _, stream};
use pando_client::internal::{place_below, snapshot_caches};
use pando_client::{Client, SnapshotPath};
use pando_fuse::MountOptions;
use pando_job::{Job, JobError, Start, Summary, TreeArgs};
use pando_launcher::namespaces::Users;

use super::load::{FILE_BYTES, Load, Meter, TOP};
use super::workload::{BASE_DIRS, BASE_FILES_PER_DIR};
use crate::content::mix;
use crate::random::Random;
use crate::target::Outcome;

/// The name of the base.
const BASE: &str = "base";
/// The files that a job reads in each directory. They are too few for a mount to fetch their neighbours.
const READS_PER_DIR: usize = 4;
/// The programs of a job that read at the same time.
const PARALLEL_READS: usize = 4;

/// The base, and the options of its jobs.
pub(super) struct Base {
    mons: String,
    args: TreeArgs,
    options: MountOptions,
    /// The base in its snapshot. All jobs hold that one, because the base does not change.
    top: SnapshotPath,
}

/// Sends the output of jobs to the log.
struct Log;

impl pando_job::Report for Log {
    fn note(&self, text: &str) {
        tracing::warn!("{text}");
    }

    fn line_of(&self, error: &JobError) -> String {
        match error {
            JobError::Operation(error, _) => error.to_string(),
            JobError::Local(text) | JobError::Usage(text) => text.clone(),
        }
    }

    fn kept(&self, _path: &Path, _until: SystemTime) {}

    fn summary(&self, _summary: Summary<'_>) {}
}

impl Base {
    /// Takes the snapshot, and starts one job, so that no later one waits for the index of the snapshot.
    pub async fn prepare(client: &Client, mons: &str, deadline: Duration) -> anyhow::Result<Self> {
        let path = Path::new(TOP).join(BASE);
        let snapshot = client.present_snapshot(&path).await?;
        let top = client.find_with_place(snapshot.path_in(&path)).await?.1.context("the base has no snapshot")?;
        let args = TreeArgs {
            base: path,
            branch: None,
            // Nothing is mounted there.
            at: PathBuf::from("/job"),
            fallbacks: Vec::new(),
            expire_base: pando_grammar::duration::DAY,
            parent: None,
            best_effort: false,
            max_outage: deadline,
            max_wait: deadline,
            options: Vec::new(),
        };
        let base = Self { mons: mons.to_owned(), args, options: MountOptions::default(), top };
        let (job, _) = base.start_job().await?;
        job.close(()).await;
        Ok(base)
    }

    async fn start_job(&self) -> anyhow::Result<(Job<'_>, Client)> {
        let builder = crate::network::client(&self.mons).reduced_map(true).description("loadgen job");
        let client = builder.deadline(self.args.max_outage).connect().await.context("connect")?;
        let start = Start {
            args: &self.args,
            at: &self.args.at,
            users: Users::All,
            options: &self.options,
            mons: self.mons.clone(),
            has_credential: crate::network::credential().is_some(),
            prefetch_deadline: self.args.max_outage,
            report: &Log,
            command: &[],
        };
        match Job::start(start, false, async |_| Ok(client.clone())).await {
            Ok(job) => Ok((job, client)),
            Err(error) => anyhow::bail!("start of a job: {}", pando_job::Report::line_of(&Log, &error)),
        }
    }

    /// Starts jobs until the time is up. The start of a job counts as one operation, and so does each file.
    ///
    /// # Errors
    /// A job could not start, or the cluster is unreachable.
    pub async fn run_jobs(&self, load: &Load, number: usize) -> anyhow::Result<()> {
        let mut meter = load.await_start().await;
        let mut random = Random::new(mix(load.seed, number as u64));
        let entries = (load.layout.dirs.len() + load.layout.files.len()) as u64;
        while meter.started.elapsed() < load.duration && !load.has_ended() {
            let (job, client) = self.start_job().await?;
            meter.count_call();
            let listed = job.tree.counts().entries;
            if listed != entries {
                load.mismatches.of(number).wrong("list the base", format!("{entries} names"), listed.to_string());
            }
            let read = self.read_files(&client, load, number, &mut random, &mut meter).await;
            job.close(read).await.context("read")?;
        }
        Ok(())
    }

    async fn read_files(
        &self,
        client: &Client,
        load: &Load,
        number: usize,
        random: &mut Random,
        meter: &mut Meter<'_>,
    ) -> Outcome<()> {
        let mut paths = Vec::new();
        for dir in random.order(BASE_DIRS) {
            let files = random.order(BASE_FILES_PER_DIR).into_iter().take(READS_PER_DIR);
            paths.extend(files.map(|file| &load.layout.files[dir * BASE_FILES_PER_DIR + file]));
        }
        let [cache] = snapshot_caches(0);
        let read = async |path: &String| {
            let place = place_below(&self.top, &path.as_bytes()[BASE.len() + 1..]);
            let bytes = async { cache.open(client, &place).await?.read_at(0, FILE_BYTES as usize).await }.await;
            load.mismatches.of(number).read(path, load.body(path), bytes.map_err(Into::into))
        };
        let mut reads = stream::iter(paths).map(read).buffer_unordered(PARALLEL_READS);
        while let Some(compared) = reads.next().await {
            meter.count_call();
            load.bytes_verified.fetch_add(compared?, Relaxed);
        }
        Ok(())
    }
}
