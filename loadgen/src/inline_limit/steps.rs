//! What clients do with a generated tree. In each step all clients work at the same time, each on its share.

use std::collections::BTreeSet;
use std::time::Instant;

use super::files::{File, Tree};
use crate::clients;
use crate::content::{generated, mix};
use crate::mismatches::{Checks, Mismatches};
use crate::random::{Random, Zipf};
use crate::report::{PhaseReport, Report};
use crate::target::pando::{Pando, PandoSession};
use crate::target::{Outcome, Session as _, Target as _};
use crate::trace::OpenFlags;

const FILE_MODE: u32 = 0o644;
const DIR_MODE: u32 = 0o755;
/// In one use of the packages, as many are loaded as there are packages, times this.
const LOADS_PER_PACKAGE: usize = 6;
/// Files of a package that a program looks at before it finds those that it needs.
const STATS_PER_LOAD: u64 = 8;
/// Files of a package that a program reads.
const READS_PER_LOAD: u64 = 2;
/// Bytes of one line of a log.
const LINE_BYTES: u64 = 100;

/// One thing that all clients do. A number tells repetitions apart: each has an order of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Makes the root and all directories.
    MakeDirectories,
    /// Writes every file: create, write, close.
    WriteAll,
    /// Loads packages as programs do: popular ones often; many files are looked at, few are read.
    LoadPackages(u64),
    /// Reads every file once, in random order.
    ReadShuffled(u64),
    /// Lists every directory and looks at every file, as `find` does.
    Find,
    /// Appends lines to every file until it has its size. Each line is synced.
    AppendLines,
}

/// Work of one client in a step.
#[derive(Default)]
struct Done {
    operations: u64,
    bytes_read: u64,
    bytes_written: u64,
}

/// What the clients work on.
pub(super) struct Work<'a> {
    pub target: &'a Pando,
    pub tree: &'a Tree,
    pub clients: usize,
    pub threads: usize,
    pub seed: u64,
    pub mismatches: &'a Mismatches,
}

impl Work<'_> {
    /// Runs a step with all clients, and adds it to a report.
    ///
    /// Errors: the cluster does not answer. Wrong results are counted as mismatches.
    pub(super) fn run(&self, step: Step, report: &mut Report) -> anyhow::Result<()> {
        let start = Instant::now();
        let mut operations = 0;
        for done in clients::run(self.clients, self.threads, |number| self.run_client(step, number))? {
            let done = done?;
            operations += done.operations;
            report.bytes_verified += done.bytes_read;
            report.bytes_written += done.bytes_written;
        }
        report.phases.push(PhaseReport::new(format!("{step:?}"), start.elapsed().as_secs_f64(), operations));
        Ok(())
    }

    async fn run_client(&self, step: Step, number: usize) -> Outcome<Done> {
        // All clients share one tree, which is that of client 0.
        let session = self.target.session(0).await?;
        let mut client =
            Client { work: self, session, checks: self.mismatches.of(number), number, done: Done::default() };
        client.step(step).await?;
        client.session.end().await?;
        Ok(client.done)
    }
}

struct Client<'a> {
    work: &'a Work<'a>,
    session: PandoSession,
    checks: Checks<'a>,
    number: usize,
    done: Done,
}

impl<'a> Client<'a> {
    async fn step(&mut self, step: Step) -> Outcome<()> {
        match step {
            Step::MakeDirectories => self.make_directories().await,
            Step::WriteAll => self.write_all().await,
            Step::LoadPackages(pass) => self.load_packages(pass).await,
            Step::ReadShuffled(epoch) => {
                // All clients have the same order, and take turns in it.
                let order = Random::new(mix(self.work.seed, epoch)).order(self.work.tree.files.len());
                for file in order.into_iter().skip(self.number).step_by(self.work.clients) {
                    self.read(file).await?;
                }
                Ok(())
            }
            Step::Find => self.find().await,
            Step::AppendLines => self.append_lines().await,
        }
    }

    /// Positions of this client's share.
    fn share(&self, count: usize) -> impl Iterator<Item = usize> + use<> {
        (self.number..count).step_by(self.work.clients)
    }

    fn file(&self, number: usize) -> &'a File {
        &self.work.tree.files[number]
    }

    /// Counts an operation, and a mismatch if it failed. A cluster that is gone ends the client.
    fn judge<T>(&mut self, operation: &str, path: &str, outcome: Outcome<T>) -> Outcome<Option<T>> {
        self.done.operations += 1;
        self.checks.success(operation, path, outcome)
    }

    async fn make_directories(&mut self) -> Outcome<()> {
        if self.number > 0 {
            return Ok(());
        }
        self.session.make_root().await?;
        for directory in &self.work.tree.directories {
            let outcome = self.session.mkdir(&directory.name, DIR_MODE).await;
            self.judge("mkdir", &directory.name, outcome)?;
        }
        Ok(())
    }

    async fn write_all(&mut self) -> Outcome<()> {
        let directories = &self.work.tree.directories;
        for directory in self.share(directories.len()) {
            for number in directories[directory].files.clone() {
                let File { path, body } = self.file(number);
                let outcome = self.session.create(path, FILE_MODE, *body).await;
                if self.judge("create", path, outcome)?.is_some() {
                    self.done.bytes_written += body.size;
                }
            }
        }
        Ok(())
    }

    async fn load_packages(&mut self, pass: u64) -> Outcome<()> {
        let directories = &self.work.tree.directories;
        // The same packages are popular in every pass.
        let popular = Zipf::new(directories.len(), self.work.seed);
        let mut random = Random::new(mix(mix(self.work.seed, pass), self.number as u64));
        for _ in self.share(directories.len() * LOADS_PER_PACKAGE) {
            let Some(package) = popular.choose(&mut random) else { continue };
            let files = &directories[package].files;
            let mut any = || files.start + random.below(files.len() as u64) as usize;
            for _ in 0..STATS_PER_LOAD {
                self.stat(any()).await?;
            }
            for _ in 0..READS_PER_LOAD {
                self.read(any()).await?;
            }
        }
        Ok(())
    }

    async fn find(&mut self) -> Outcome<()> {
        let directories = &self.work.tree.directories;
        for directory in self.share(directories.len()) {
            let directory = &directories[directory];
            let outcome = self.session.list(&directory.name).await;
            let Some(names) = self.judge("list", &directory.name, outcome)? else { continue };
            let path = |name: &String| format!("{}/{name}", directory.name);
            let found: BTreeSet<String> = names.iter().map(path).collect();
            let expected = &self.work.tree.files[directory.files.clone()];
            if names.len() != expected.len() || !expected.iter().all(|file| found.contains(&file.path)) {
                let expected = format!("{} names", expected.len());
                self.checks.wrong(format!("list {}", directory.name), expected, format!("{} others", names.len()));
            }
            for number in directory.files.clone() {
                self.stat(number).await?;
            }
        }
        Ok(())
    }

    async fn stat(&mut self, number: usize) -> Outcome<()> {
        let File { path, body } = self.file(number);
        self.done.operations += 1;
        self.checks.stat(path, body.size, self.session.stat(path, true).await)
    }

    async fn read(&mut self, number: usize) -> Outcome<()> {
        let File { path, body } = self.file(number);
        self.done.operations += 1;
        self.done.bytes_read += self.checks.read(path, *body, self.session.read_file(path).await)?;
        Ok(())
    }

    async fn append_lines(&mut self) -> Outcome<()> {
        let flags = OpenFlags(OpenFlags::WRITE | OpenFlags::CREATE | OpenFlags::APPEND);
        for number in self.share(self.work.tree.files.len()) {
            let File { path, body } = self.file(number);
            let outcome = self.session.open(path, flags, FILE_MODE).await;
            let Some(mut log) = self.judge("open", path, outcome)? else { continue };
            for offset in (0..body.size).step_by(LINE_BYTES as usize) {
                let line = generated(body.seed, offset, LINE_BYTES.min(body.size - offset) as usize);
                let appended = self.session.append(&mut log, &line).await;
                let synced = match appended {
                    Ok(_) => self.session.sync(&mut log).await,
                    Err(failure) => Err(failure),
                };
                if self.judge("append", path, synced)?.is_some() {
                    self.done.bytes_written += line.len() as u64;
                }
            }
            let closed = self.session.close(log).await;
            self.judge("close", path, closed)?;
        }
        Ok(())
    }
}
