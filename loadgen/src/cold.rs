//! Work on new mounts that are some milliseconds away from their cluster.

mod sqlite;
mod trees;

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use clap::ValueEnum;
use pando_grammar::duration::{self, MILLISECOND, SECOND};
use pando_local_cluster::process::program;

use self::trees::Dataset;
use crate::content::generated;
use crate::figures::Figures;
use crate::lab::{Cost, Lab};
use crate::random::Random;
use crate::report::page::Page;
use crate::report::{PhaseReport, Report};

/// Writes go on in the background. Only with so much delay do their round trips decide, and not the processors.
const WRITE_DELAY: Duration = Duration::from_millis(50);
const IMAGES: u64 = 200;
const LABELLED_IMAGES: u64 = 50;
/// One file in so many of a dataset is read at random.
const RANDOM_READ_DIVISOR: u64 = 100;
/// The bodies of so many files need about four times the memory that a mount with these options has for them.
const SCAN_FILES: u64 = 30_000;
const SCAN_OPTIONS: &str = "cache_bytes=32M";
const SUBDIRECTORIES: u64 = 2000;
const TEMPORARY_WRITES: u64 = 1000;
const WRITE_BYTES: usize = 4096;
const SQLITE_MOUNTS: usize = 5;
const SQLITE_TIME: Duration = Duration::from_secs(10);
const MIB: f64 = (1 << 20) as f64;

/// One kind of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Row {
    /// `ls -lR`, `tar c`, `pando warm`, `pando get -r` and `rm -rf` of a source tree.
    Tree,
    /// `git status` in that tree. Needs git.
    Git,
    /// `tar c` of files of 115 KB.
    Images,
    /// `tar x` of the tree, of images, and of images with labels, at 50 ms each way or more.
    Untar,
    /// `import numpy, requests`. Needs --venv.
    Import,
    /// Random reads of 1% of a dataset, then a walk through all of it.
    Random,
    /// Two passes over a dataset that fits the page cache.
    SecondPass,
    /// `tar c` of a dataset that exceeds the cache of the mount.
    Scan,
    /// The listing of 2,000 directories.
    Subdirectories,
    /// 1,000 writes to a file with a name, and to one without, without delay.
    Temporary,
    /// Commits in one SQLite database from five mounts, without delay. Needs sqlite3.
    Sqlite,
}

/// Options of the experiment.
#[derive(clap::Args)]
pub struct Options {
    /// The workloads to measure [default: all; `import` only with --venv].
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Delay between the mounts and the cluster, in each direction.
    #[arg(long, default_value = "2ms", value_parser = duration::within(MILLISECOND, Duration::ZERO..=SECOND / 5))]
    delay: Duration,
    /// The binary for daemons and mounts, such as another release's [default: the one beside loadgen].
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    pando: Option<PathBuf>,
    /// A Python environment with numpy and requests: `python3 -m venv DIR; DIR/bin/pip install numpy requests`.
    #[arg(long, value_name = "DIR", value_parser = pando_grammar::path::parser())]
    venv: Option<PathBuf>,
    /// Number of files in the dataset for random reads.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(100..=100_000_000))]
    random_files: u64,
    /// Number of files in the dataset that is read twice.
    #[arg(long, default_value_t = 80_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pass_files: u64,
    /// Directory for the cluster's data, in a subdirectory that is deleted afterwards [default: the system's temporary
    /// directory].
    #[arg(long, value_name = "DIR", value_parser = pando_grammar::path::parser())]
    data: Option<PathBuf>,
}

struct Experiment<'o> {
    lab: Lab,
    options: &'o Options,
    figures: Figures,
}

/// Starts a cluster, and runs the rows.
///
/// # Errors
/// A need is not met, a program has failed, or a file has wrong bytes.
pub fn run(options: &Options) -> anyhow::Result<(Report, Page)> {
    if let Some(venv) = &options.venv {
        let shown = venv.display();
        anyhow::ensure!(
            venv.join("bin/python").exists(),
            "{shown} is no Python environment: run `python3 -m venv {shown}`"
        );
    } else {
        anyhow::ensure!(
            !options.rows.contains(&Row::Import),
            "the row `import` needs a Python environment: add --venv DIR"
        );
    }
    // Each row runs once, because it creates its files.
    let is_chosen = |row: &Row| {
        if options.rows.is_empty() { *row != Row::Import || options.venv.is_some() } else { options.rows.contains(row) }
    };
    let rows = Row::value_variants().iter().copied().filter(is_chosen);
    let pando = std::path::absolute(options.pando.clone().map_or_else(|| program("pando"), Ok)?)?;
    anyhow::ensure!(pando.is_file(), "{} is no program: name the file `pando` with --pando", pando.display());
    let data = options.data.as_ref().map(std::path::absolute).transpose()?;
    let lab = Lab::start(&pando, data.as_deref())?;
    trees::create_tree(&lab.path().join("tree"))?;
    trees::create_images(&lab.path().join("images"), IMAGES, false)?;
    let mut experiment = Experiment { lab, options, figures: Figures::default() };
    let mut report = Report::new("cold", pando.display().to_string(), 1);
    for row in rows {
        let began = Instant::now();
        let name = row.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
        let outcome = match row {
            Row::Tree => experiment.tree(),
            Row::Git => experiment.git(),
            Row::Images => experiment.images(),
            Row::Untar => experiment.untar(),
            Row::Import => experiment.import(),
            Row::Random => experiment.random(),
            Row::SecondPass => experiment.second_pass(),
            Row::Scan => experiment.scan(),
            Row::Subdirectories => experiment.subdirectories(),
            Row::Temporary => experiment.temporary(),
            Row::Sqlite => experiment.sqlite(),
        };
        outcome.with_context(|| format!("the row `{name}` has failed"))?;
        report.phases.push(PhaseReport::new(name, began.elapsed().as_secs_f64(), 1));
    }
    let page = experiment.figures.publish("Cold mounts", &mut report)?;
    Ok((report, page))
}

impl Experiment<'_> {
    fn add(&mut self, name: &str, cost: &Cost) {
        self.figures.add(name, cost.traffic.trips as f64, "trips");
        self.figures.add(name, cost.seconds, "s");
    }

    /// Measures a script on the new mount `m`.
    fn cold(&mut self, name: &str, delay: Duration, script: &str) -> anyhow::Result<Cost> {
        let mount = self.lab.mount("m")?;
        let cost = self.lab.measure(delay, || self.lab.run_far(script))?;
        self.lab.unmount(mount)?;
        self.add(name, &cost);
        Ok(cost)
    }

    /// Measures `tar c` of a directory below `/d`, and compares the archive with the local directory of that name.
    fn pack(&mut self, name: &str, dir: &str) -> anyhow::Result<Cost> {
        let cost = self.cold(name, self.options.delay, &format!("tar cf read.tar -C m/d {dir}"))?;
        self.lab.run(&format!("mkdir read; tar xf read.tar -C read; diff -r {dir} read/{dir}; rm -r read read.tar"))?;
        Ok(cost)
    }

    fn tree(&mut self) -> anyhow::Result<()> {
        let delay = self.options.delay;
        let files = trees::count_files(&self.lab.path().join("tree"))?;
        self.lab.run("$PANDO put -rp tree /d/tree")?;
        self.cold("ls -lR", delay, &format!("test $(ls -lR m/d/tree | grep -c '^-') = {files}"))?;
        self.pack("tar c", "tree")?;
        self.cold("pando warm", delay, "$PANDO warm m/d/tree")?;
        self.cold("pando get -r", delay, "$PANDO get -r /d/tree got")?;
        self.cold("rm -rf", delay, "rm -rf m/d/tree; sync m")?;
        self.lab.run("diff -r tree got; rm -r got; test -z \"$($PANDO ls /d | grep -x tree)\"")
    }

    fn git(&mut self) -> anyhow::Result<()> {
        let git = "GIT_CONFIG_GLOBAL=/dev/null git -c user.name=loadgen -c user.email=loadgen@example.org -C m/d/repo";
        // The index has to name the inodes of the cluster, and to be younger than the files.
        self.lab.run("$PANDO put -rp tree /d/repo")?;
        let mount = self.lab.mount("m")?;
        let steps = ["init -q", "add -A", "commit -qm all", "gc -q"].map(|words| format!("{git} {words}"));
        self.lab.run(&format!("sleep 1; {}", steps.join("; ")))?;
        self.lab.unmount(mount)?;
        self.cold("git status", self.options.delay, &format!("changes=$({git} status -s); test -z \"$changes\""))
            .map(drop)
    }

    fn images(&mut self) -> anyhow::Result<()> {
        self.lab.run("$PANDO put -rp images /d/images")?;
        let name = "tar c of files of 115 KB";
        let cost = self.pack(name, "images")?;
        self.figures.add(name, cost.traffic.trips as f64 / IMAGES as f64, "trips a file");
        Ok(())
    }

    fn untar(&mut self) -> anyhow::Result<()> {
        trees::create_images(&self.lab.path().join("labelled"), LABELLED_IMAGES, true)?;
        self.lab.run("$PANDO mkdir /d/new")?;
        for (name, dir) in
            [("tar x", "tree"), ("tar x of images", "images"), ("tar x of images with labels", "labelled")]
        {
            self.lab.run(&format!("tar cf {dir}.tar --sort=name {dir}"))?;
            let (before, _) = self.lab.rank_requests()?;
            self.cold(name, self.options.delay.max(WRITE_DELAY), &format!("tar xf {dir}.tar -C m/d/new; sync m"))?;
            let files = trees::count_files(&self.lab.path().join(dir))? as f64;
            self.figures.add(name, (self.lab.rank_requests()?.0 - before) / files, "entries a file");
            // Another mount compares contents, owners, modes and times.
            let mount = self.lab.mount("m")?;
            self.lab.run(&format!("tar df {dir}.tar -C m/d/new >&2"))?;
            self.lab.unmount(mount)?;
        }
        Ok(())
    }

    fn import(&mut self) -> anyhow::Result<()> {
        let venv = self.options.venv.as_ref().context("name a Python environment with --venv")?;
        std::os::unix::fs::symlink(std::path::absolute(venv)?, self.lab.path().join("venv"))?;
        self.lab.run("$PANDO put -rp \"$(realpath venv)\" /d/venv")?;
        let name = "import numpy, requests";
        let cost = self.cold(name, self.options.delay, &format!("m/d/venv/bin/python -B -c '{name}'"))?;
        self.figures.add(name, cost.traffic.reply_bytes as f64 / MIB, "MiB");
        Ok(())
    }

    fn random(&mut self) -> anyhow::Result<()> {
        let dataset = Dataset { name: "random", files: self.options.random_files };
        dataset.create(&self.lab.mons)?;
        let reads = dataset.files / RANDOM_READ_DIVISOR;
        let order = Random::new(1).order(dataset.files as usize).into_iter().take(reads as usize);
        let mount = self.lab.mount("m")?;
        let cost = self.lab.measure(self.options.delay, || dataset.read(&mount.dir, order.map(|it| it as u64)))?;
        self.add("random reads", &cost);
        self.figures.add("random reads", cost.traffic.marks as f64 / reads as f64, "bodies a read");

        let (_, before) = self.lab.rank_requests()?;
        let walk = format!("test $(find m/{} -type f -size +0 | wc -l) = {}", dataset.top().display(), dataset.files);
        let cost = self.lab.measure(self.options.delay, || self.lab.run(&walk))?;
        self.add("find after them", &cost);
        let requests = self.lab.rank_requests()?.1 - before;
        self.figures.add("find after them", requests / dataset.directories() as f64, "lease requests a directory");
        self.lab.unmount(mount)
    }

    fn second_pass(&mut self) -> anyhow::Result<()> {
        let dataset = Dataset { name: "passes", files: self.options.pass_files };
        dataset.create(&self.lab.mons)?;
        let mount = self.lab.mount("m")?;
        for name in ["first pass", "second pass"] {
            let cost = self.lab.measure(self.options.delay, || dataset.read(&mount.dir, 0..dataset.files))?;
            self.add(name, &cost);
            self.figures.add(name, cost.traffic.marks as f64 / dataset.files as f64, "bodies a read");
            self.figures.add(name, cost.traffic.reply_bytes as f64 / MIB, "MiB");
        }
        self.lab.unmount(mount)
    }

    fn scan(&mut self) -> anyhow::Result<()> {
        const NAME: &str = "tar c beyond the cache";
        let dataset = Dataset { name: "scan", files: SCAN_FILES };
        dataset.create(&self.lab.mons)?;
        let mount = self.lab.mount_with("m", SCAN_OPTIONS)?;
        let script = format!("tar c m/{} | wc -c >/dev/null", dataset.top().display());
        let cost = self.lab.measure(self.options.delay, || self.lab.run(&script))?;
        self.add(NAME, &cost);
        self.figures.add(NAME, cost.traffic.marks as f64 / dataset.files as f64, "bodies a read");
        self.lab.unmount(mount)
    }

    fn subdirectories(&mut self) -> anyhow::Result<()> {
        self.lab.run(&format!("mkdir wide; (cd wide; mkdir $(seq {SUBDIRECTORIES})); $PANDO put -r wide /d/wide"))?;
        let mount = self.lab.mount("m")?;
        let before = mount.kernel_requests()?;
        let listed = fs::read_dir(mount.dir.join("d/wide"))?.count() as u64;
        anyhow::ensure!(listed == SUBDIRECTORIES, "the listing has {listed} entries");
        self.figures.add("listing of 2,000 directories", (mount.kernel_requests()? - before) as f64, "FUSE requests");
        self.lab.unmount(mount)?;
        self.cold("ls -l of them", self.options.delay, "ls -l m/d/wide >/dev/null").map(drop)
    }

    fn temporary(&mut self) -> anyhow::Result<()> {
        let mount = self.lab.mount("m")?;
        let dir = mount.dir.join("d/temporary");
        fs::create_dir(&dir)?;
        let mut seconds = Vec::new();
        for (name, has_name) in [("writes to a file", true), ("writes to an unlinked file", false)] {
            let cost = self.lab.measure(Duration::ZERO, || write_temporary(&dir.join(name), has_name))?;
            self.add(name, &cost);
            seconds.push(cost.seconds);
        }
        self.figures.add("writes to an unlinked file", seconds[1] / seconds[0], "times as long");
        self.lab.unmount(mount)
    }

    fn sqlite(&mut self) -> anyhow::Result<()> {
        self.lab.run("$PANDO mkdir /d/sqlite")?;
        let mounts = (0..SQLITE_MOUNTS).map(|number| self.lab.mount(&format!("m{number}")));
        let mounts = mounts.collect::<anyhow::Result<Vec<_>>>()?;
        let paths: Vec<_> = mounts.iter().map(|mount| mount.dir.join("d/sqlite/database")).collect();
        let commits = sqlite::run(&paths, SQLITE_TIME)?;
        let rate = |count: u64| count as f64 / SQLITE_TIME.as_secs_f64();
        self.figures.add("SQLite", rate(commits.counts.iter().sum()), "commits/s");
        self.figures.add("SQLite, the slowest mount", rate(commits.counts.into_iter().min().unwrap_or(0)), "commits/s");
        self.figures.add("SQLite, the slowest commit", commits.longest.as_secs_f64(), "s");
        mounts.into_iter().try_for_each(|mount| self.lab.unmount(mount))
    }
}

/// Creates a file, writes it in small pieces, and reads it back.
fn write_temporary(path: &Path, has_name: bool) -> anyhow::Result<()> {
    let content = generated(1, 0, TEMPORARY_WRITES as usize * WRITE_BYTES);
    let mut file = File::options().read(true).write(true).create_new(true).open(path)?;
    if !has_name {
        fs::remove_file(path)?;
    }
    for piece in content.chunks(WRITE_BYTES) {
        file.write_all(piece)?;
    }
    let mut read = vec![0; content.len()];
    file.read_exact_at(&mut read, 0)?;
    anyhow::ensure!(read == content, "{} has wrong bytes", path.display());
    Ok(())
}
