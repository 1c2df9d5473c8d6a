//! Workload with many small files. It measures each kind of operation, and checks all contents.

pub mod inline_2013;
pub mod shared_dir;

use std::time::Instant;

use indicatif::ProgressBar;
use pando_proto::Errno;
use tokio::sync::Barrier;

use crate::clients;
use crate::content::mix;
use crate::measure::{Recorder, Span};
use crate::mismatches::{Checks, Mismatches};
use crate::progress::{self, Ticker};
use crate::replay::client_seed;
use crate::report::{PhaseReport, Report};
use crate::target::{Body, Outcome, Session, Target};

/// Number of files in one directory.
const PER_DIRECTORY: usize = 1000;
const FILE_MODE: u32 = 0o644;
const DIR_MODE: u32 = 0o755;

/// Operation on every file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Phase {
    /// create + write + close
    Create,
    /// stat; the size is checked
    Stat,
    /// open + read + close; the content is checked
    Read,
    /// open + truncate + write + close
    Overwrite,
    /// rename within the directory
    Rename,
    /// listing of each directory; the names are checked
    List,
    /// unlink
    Unlink,
}

impl Phase {
    /// All phases in their order.
    pub const ALL: [Self; 7] =
        [Self::Create, Self::Stat, Self::Read, Self::Overwrite, Self::Rename, Self::List, Self::Unlink];

    /// Returns the name of the phase.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Stat => "stat",
            Self::Read => "read",
            Self::Overwrite => "overwrite",
            Self::Rename => "rename",
            Self::List => "list",
            Self::Unlink => "unlink",
        }
    }
}

/// Directories in which the clients create their files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Directories {
    /// Each client has directories of its own, with 1000 files in each.
    #[default]
    Small,
    /// Each client has one directory of its own.
    OnePerClient,
    /// All clients have one directory together.
    Shared,
}

/// Options of the workload.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of files.
    pub files: usize,
    /// Size of each file, in bytes.
    pub size: u64,
    /// Number of clients. Each works on its share of the files.
    pub clients: usize,
    /// Number of threads for the clients, if the target does not block threads.
    pub threads: usize,
    /// Phases to run, in order. Without `create`, the files of an earlier run must exist.
    pub phases: Vec<Phase>,
    /// Number of files in one call of create, stat and read (`write_many` and similar).
    pub batch: usize,
    /// Seed of the file contents.
    pub seed: u64,
    /// Where the files are.
    pub directories: Directories,
}

struct Shared<'a, T> {
    target: &'a T,
    options: &'a Options,
    mismatches: Mismatches,
    bar: ProgressBar,
    barrier: Barrier,
    spans: Vec<Span>,
}

#[derive(Default)]
struct Tally {
    recorder: Recorder,
    bytes_verified: u64,
    bytes_written: u64,
    operations: Vec<u64>,
}

/// Runs the phases.
///
/// # Errors
/// The run could not start, or the target became unreachable.
pub fn run<T: Target>(target: &T, options: &Options) -> anyhow::Result<Report> {
    anyhow::ensure!(options.clients > 0 && options.batch > 0, "at least one client and one file a call are needed");
    let shared = Shared {
        target,
        options,
        mismatches: Mismatches::default(),
        bar: progress::bar((options.files * options.phases.len()) as u64),
        barrier: Barrier::new(options.clients),
        spans: options.phases.iter().map(|_| Span::default()).collect(),
    };
    let threads = if target.blocks() { options.clients } else { options.threads };
    let tallies = clients::run(options.clients, threads, |number| client(&shared, number))?;
    shared.bar.finish_and_clear();

    let mut report = Report::new("small-files", target.describe(), options.clients);
    let mut recorder = Recorder::default();
    let mut operations = vec![0; options.phases.len()];
    for tally in tallies {
        let tally = tally?;
        recorder.merge(tally.recorder);
        report.bytes_verified += tally.bytes_verified;
        report.bytes_written += tally.bytes_written;
        operations.iter_mut().zip(&tally.operations).for_each(|(sum, one)| *sum += one);
    }
    report.latencies_us = recorder.latencies();
    for ((phase, span), operations) in options.phases.iter().zip(&shared.spans).zip(operations) {
        report.phases.push(PhaseReport::new(phase.as_str(), span.seconds(), operations));
    }
    report.sum_up();
    shared.mismatches.report(&mut report);
    report.set("files", options.files);
    report.set("size", options.size);
    report.set("batch", options.batch);
    Ok(report)
}

async fn client<T: Target>(shared: &Shared<'_, T>, number: usize) -> anyhow::Result<Tally> {
    let mut worker = Worker::start(shared, number).await;
    shared.barrier.wait().await;
    for (index, phase) in shared.options.phases.iter().enumerate() {
        shared.barrier.wait().await;
        let start = Instant::now();
        if let Ok(running) = &mut worker
            && let Err(failure) = running.phase(*phase).await
        {
            worker = Err(failure);
        }
        shared.spans[index].add(start);
    }
    shared.barrier.wait().await;
    Ok(worker?.finish().await?)
}

struct Worker<'a, T: Target> {
    shared: &'a Shared<'a, T>,
    session: T::Session,
    checks: Checks<'a>,
    number: usize,
    seed: u64,
    files: usize,
    /// Version of the file contents. It rises with `overwrite`.
    version: u64,
    /// The files have the names from after `rename`.
    renamed: bool,
    tally: Tally,
}

impl<'a, T: Target> Worker<'a, T> {
    async fn start(shared: &'a Shared<'a, T>, number: usize) -> Outcome<Self> {
        let options = shared.options;
        let share = share(options, number);
        let is_shared = options.directories == Directories::Shared;
        // The shared directory is in the tree of client 0, so all sessions are in that tree.
        let mut session = shared.target.session(if is_shared { 0 } else { number }).await?;
        let seed = client_seed(options.seed, number);
        if options.phases.contains(&Phase::Create) && !(is_shared && number > 0) {
            let root = session.make_root().await;
            if !root.as_ref().is_err_and(|failure| failure.errno == Errno::EEXIST) {
                root?;
            }
            for directory in directory_names(options.directories, share) {
                session.mkdir(&directory, DIR_MODE).await?;
            }
        }
        let tally = Tally::default();
        let checks = shared.mismatches.of(number);
        Ok(Self { shared, session, checks, number, seed, files: share, version: 0, renamed: false, tally })
    }

    fn path(&self, file: usize) -> String {
        self.path_of(self.number, file)
    }

    /// Path of a file of any client. Only in a shared directory do the names tell the clients apart.
    fn path_of(&self, client: usize, file: usize) -> String {
        let letter = if self.renamed { 'r' } else { 'f' };
        match self.shared.options.directories {
            Directories::Small => format!("d{}/{letter}{file}", file / PER_DIRECTORY),
            Directories::OnePerClient => format!("own/{letter}{file}"),
            Directories::Shared => format!("shared/{letter}{client}.{file}"),
        }
    }

    /// Names that a directory must have, sorted.
    fn names(&self, directory: usize) -> Vec<String> {
        let options = self.shared.options;
        let paths: Vec<String> = match options.directories {
            Directories::Small => {
                let first = directory * PER_DIRECTORY;
                (first..self.files.min(first + PER_DIRECTORY)).map(|file| self.path(file)).collect()
            }
            Directories::OnePerClient => (0..self.files).map(|file| self.path(file)).collect(),
            Directories::Shared => {
                let files = |client| (0..share(options, client)).map(move |file| (client, file));
                (0..options.clients).flat_map(files).map(|(client, file)| self.path_of(client, file)).collect()
            }
        };
        let name = |path: String| path.split_once('/').map(|(_, name)| name.to_owned()).unwrap_or_default();
        let mut names: Vec<String> = paths.into_iter().map(name).collect();
        names.sort_unstable();
        names
    }

    fn body(&self, file: usize) -> Body {
        Body { seed: mix(mix(self.seed, file as u64), self.version), size: self.shared.options.size }
    }

    async fn phase(&mut self, phase: Phase) -> Outcome<()> {
        let mut ticker = Ticker::new(&self.shared.bar);
        if phase == Phase::Overwrite {
            self.version += 1;
        }
        let before = self.tally.recorder.total();
        let batch = self.shared.options.batch;
        let mut files = 0;
        if phase == Phase::List {
            files = self.list().await?;
        } else if batch > 1 && matches!(phase, Phase::Create | Phase::Stat | Phase::Read) {
            for first in (0..self.files).step_by(batch) {
                let range = first..self.files.min(first + batch);
                files += range.len() as u64;
                range.clone().for_each(|_| ticker.tick());
                self.many(phase, range).await?;
            }
        } else {
            for file in 0..self.files {
                self.one(phase, file).await?;
                ticker.tick();
            }
            files = self.tally.recorder.total() - before;
        }
        self.renamed |= phase == Phase::Rename;
        self.tally.operations.push(files);
        Ok(())
    }

    async fn one(&mut self, phase: Phase, file: usize) -> Outcome<()> {
        let (path, body) = (self.path(file), self.body(file));
        let start = Instant::now();
        let session = &mut self.session;
        let outcome = match phase {
            Phase::Create | Phase::Overwrite => session.create(&path, FILE_MODE, body).await,
            Phase::Rename => session.rename(&path, &path.replacen("/f", "/r", 1), false).await,
            Phase::Unlink => session.unlink(&path).await,
            Phase::Stat => {
                let outcome = session.stat(&path, true).await;
                self.tally.recorder.ended(phase.as_str(), start);
                return self.checks.stat(&path, body.size, outcome);
            }
            Phase::Read | Phase::List => {
                let outcome = session.read_file(&path).await;
                self.tally.recorder.ended(phase.as_str(), start);
                self.tally.bytes_verified += self.checks.read(&path, body, outcome)?;
                return Ok(());
            }
        };
        self.tally.recorder.ended(phase.as_str(), start);
        if self.checks.success(phase.as_str(), &path, outcome)?.is_some()
            && matches!(phase, Phase::Create | Phase::Overwrite)
        {
            self.tally.bytes_written += body.size;
        }
        Ok(())
    }

    /// Runs one call for many files.
    async fn many(&mut self, phase: Phase, range: std::ops::Range<usize>) -> Outcome<()> {
        let paths: Vec<String> = range.clone().map(|file| self.path(file)).collect();
        let start = Instant::now();
        match phase {
            Phase::Create => {
                let files: Vec<_> = paths.into_iter().zip(range.clone().map(|file| self.body(file))).collect();
                let outcomes = self.session.create_many(&files, FILE_MODE).await;
                self.tally.recorder.ended("create_many", start);
                for ((path, _), outcome) in files.iter().zip(outcomes) {
                    if self.checks.success("create", path, outcome)?.is_some() {
                        self.tally.bytes_written += self.shared.options.size;
                    }
                }
            }
            Phase::Stat => {
                let outcomes = self.session.stat_many(&paths).await;
                self.tally.recorder.ended("stat_many", start);
                for (path, outcome) in paths.iter().zip(outcomes) {
                    self.checks.stat(path, self.shared.options.size, outcome)?;
                }
            }
            _ => {
                let outcomes = self.session.read_many(&paths).await;
                self.tally.recorder.ended("read_many", start);
                for ((file, path), outcome) in range.zip(&paths).zip(outcomes) {
                    self.tally.bytes_verified += self.checks.read(path, self.body(file), outcome)?;
                }
            }
        }
        Ok(())
    }

    /// Lists every directory. Returns the number of names.
    async fn list(&mut self) -> Outcome<u64> {
        let mut count = 0;
        for (directory, name) in directory_names(self.shared.options.directories, self.files).iter().enumerate() {
            let start = Instant::now();
            let outcome = self.session.list(name).await;
            self.tally.recorder.ended("list", start);
            let Some(mut got) = self.checks.success("list", name, outcome)? else { continue };
            count += got.len() as u64;
            let expected = self.names(directory);
            got.sort_unstable();
            if expected != got {
                let (expected, got) = (format!("{} names", expected.len()), format!("{} others", got.len()));
                self.checks.wrong(format!("list {name}"), expected, got);
            }
        }
        Ok(count)
    }

    async fn finish(mut self) -> Outcome<Tally> {
        let options = self.shared.options;
        let is_empty = options.phases.last() == Some(&Phase::Unlink) && self.shared.mismatches.count() == 0;
        if is_empty && (self.number == 0 || options.directories != Directories::Shared) {
            for directory in directory_names(options.directories, self.files) {
                self.session.rmdir(&directory).await?;
            }
            self.session.remove_root().await?;
        }
        self.session.end().await?;
        Ok(self.tally)
    }
}

/// Number of files of a client.
fn share(options: &Options, client: usize) -> usize {
    options.files / options.clients + usize::from(client < options.files % options.clients)
}

/// Directories of a client with so many files.
fn directory_names(directories: Directories, files: usize) -> Vec<String> {
    match directories {
        Directories::Small => (0..files.div_ceil(PER_DIRECTORY)).map(|directory| format!("d{directory}")).collect(),
        Directories::OnePerClient => vec!["own".to_owned()],
        Directories::Shared => vec!["shared".to_owned()],
    }
}
