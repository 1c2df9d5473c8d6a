//! Work of `pando bench` in one of its two directories.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::Ordering;
use std::time::Instant;

use rustix::fs::{Advice, fadvise, syncfs};

use super::Limits;
use super::tree::{BLOCK_BYTES, Tree, TreeFile};
use crate::failure::{Failure, Result};

/// Begin of the names of all directories that the command creates.
pub const PREFIX: &str = "pando-bench-";
const NOBODY: &str = "bench <bench@localhost> 0 +0000";

/// Step of a round. Later steps use the files of earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum Test {
    Unpack,
    Stat,
    Read,
    List,
    #[strum(serialize = "git status")]
    GitStatus,
    Copy,
    Remove,
    #[strum(serialize = "write large")]
    WriteLarge,
    #[strum(serialize = "read large")]
    ReadLarge,
}

impl Test {
    pub fn explanation(self) -> &'static str {
        match self {
            Self::Unpack => "create and write small files, then sync",
            Self::Stat => "attributes of each file; the kernel may have them cached",
            Self::Read => "open, read and close each file; page cache emptied before",
            Self::List => "names in each directory; the kernel may have them cached",
            Self::GitStatus => "`git status` without changes; attributes may be cached",
            Self::Copy => "read each file and write a new one, then sync",
            Self::Remove => "remove files and directories, then sync",
            Self::WriteLarge => "one file in blocks of 1 MiB, then fsync",
            Self::ReadLarge => "one file in blocks of 1 MiB; page cache emptied before",
        }
    }

    /// Returns how much of the time the step may use, in shares. All later steps need the files of the first one.
    pub const fn shares(self) -> u32 {
        if matches!(self, Self::Unpack) { 4 } else { 1 }
    }

    /// Returns whether the rate is in bytes, not in files.
    pub fn counts_bytes(self) -> bool {
        matches!(self, Self::WriteLarge | Self::ReadLarge)
    }
}

/// One of the two directories. The files of the command are in a new directory there, which is removed at the end.
pub struct Side<'a> {
    pub dir: PathBuf,
    root: PathBuf,
    tree: &'a Tree,
    large_file_bytes: u64,
    /// Number of files that the last [`Test::Unpack`] has created before its time was over.
    unpacked: Cell<usize>,
}

impl<'a> Side<'a> {
    pub fn create(dir: &Path, tree: &'a Tree, large_file_bytes: u64) -> Result<Self> {
        let unique = |number: u32| dir.join(format!("{PREFIX}{}-{number}", std::process::id()));
        let mut root = unique(0);
        // Both directories may be the same one.
        if root.exists() {
            root = unique(1);
        }
        fs::create_dir(&root).map_err(|error| Failure::local(&root, &error))?;
        Ok(Self { dir: dir.to_owned(), root, tree, large_file_bytes, unpacked: Cell::new(0) })
    }

    /// Runs a step, and returns files or bytes per second. `None` if the step is impossible on this machine.
    pub fn run(&self, test: Test, limits: &Limits) -> Result<Option<f64>> {
        let limits = &Limits { step: limits.step * test.shares(), ..limits.clone() };
        let outcome = match test {
            Test::Unpack => self.unpack(limits),
            Test::Stat => self.each(limits, |path, _| fs::symlink_metadata(path).map(drop)),
            Test::Read => self.read(limits),
            Test::List => self.list(limits),
            Test::GitStatus => return self.git_status(limits),
            Test::Copy => self.copy(limits),
            Test::Remove => self.remove(limits),
            Test::WriteLarge => self.write_large(limits),
            Test::ReadLarge => self.read_large(limits),
        };
        outcome.map(Some)
    }

    fn unpack(&self, limits: &Limits) -> Result<f64> {
        self.sync()?;
        let watch = Stopwatch::start(limits);
        let tree = self.path("tree");
        let created = self.create_files(&watch, &tree, &self.tree.files, |file| Ok(self.tree.data(file).to_vec()))?;
        self.sync()?;
        self.unpacked.set(created);
        Ok(watch.rate(created as u64))
    }

    fn read(&self, limits: &Limits) -> Result<f64> {
        for file in self.files() {
            self.forget_data(&self.path("tree").join(&file.path))?;
        }
        self.each(limits, |path, file| match fs::read(path)? == self.tree.data(file) {
            true => Ok(()),
            false => Err(io::Error::other("the file's content differs from what was written")),
        })
    }

    fn list(&self, limits: &Limits) -> Result<f64> {
        let watch = Stopwatch::start(limits);
        let mut names = 0;
        let mut dirs: Vec<_> = self.files().iter().filter_map(|file| file.path.parent()).collect();
        dirs.dedup();
        for dir in dirs {
            let dir = self.path("tree").join(dir);
            let listed = fs::read_dir(&dir).and_then(|entries| entries.map(|entry| entry.map(drop)).collect());
            let listed: Vec<()> = listed.map_err(|error| Failure::local(&dir, &error))?;
            names += listed.len() as u64;
            if watch.is_over()? {
                break;
            }
        }
        Ok(watch.rate(names))
    }

    fn copy(&self, limits: &Limits) -> Result<f64> {
        self.sync()?;
        let watch = Stopwatch::start(limits);
        let copied = self.create_files(&watch, &self.path("copy"), self.files(), |file| {
            fs::read(self.path("tree").join(&file.path))
        })?;
        self.sync()?;
        Ok(watch.rate(copied as u64))
    }

    /// Removes the unpacked tree. Its copy, and the repository of git, are removed before, and do not count.
    fn remove(&self, limits: &Limits) -> Result<f64> {
        let tree = self.path("tree");
        for other in [self.path("copy"), tree.join(".git")] {
            remove_tree(&other)?;
        }
        self.sync()?;
        let watch = Stopwatch::start(limits);
        let mut removed = 0;
        for file in self.files() {
            let path = tree.join(&file.path);
            fs::remove_file(&path).map_err(|error| Failure::local(&path, &error))?;
            removed += 1;
            if watch.is_over()? {
                break;
            }
        }
        if removed == self.files().len() as u64 {
            remove_tree(&tree)?;
        }
        self.sync()?;
        let rate = watch.rate(removed);
        remove_tree(&tree)?;
        Ok(rate)
    }

    fn write_large(&self, limits: &Limits) -> Result<f64> {
        let (path, mut written) = (self.path("large"), 0);
        let watch = Stopwatch::start(limits);
        let failed = |error: io::Error| Failure::local(&path, &error);
        let mut file = File::create(&path).map_err(failed)?;
        while written < self.large_file_bytes {
            file.write_all(&self.tree.block).map_err(failed)?;
            written += BLOCK_BYTES as u64;
            if watch.is_over()? {
                break;
            }
        }
        file.sync_all().map_err(failed)?;
        Ok(watch.rate(written))
    }

    fn read_large(&self, limits: &Limits) -> Result<f64> {
        let path = self.path("large");
        self.forget_data(&path)?;
        let failed = |error: io::Error| Failure::local(&path, &error);
        let (mut block, mut read) = (vec![0; BLOCK_BYTES], 0);
        let watch = Stopwatch::start(limits);
        let mut file = File::open(&path).map_err(failed)?;
        loop {
            let bytes = file.read(&mut block).map_err(failed)?;
            read += bytes as u64;
            if bytes == 0 || watch.is_over()? {
                break;
            }
        }
        let rate = watch.rate(read);
        fs::remove_file(&path).map_err(failed)?;
        Ok(rate)
    }

    fn git_status(&self, limits: &Limits) -> Result<Option<f64>> {
        let failed = |error: io::Error| Failure::local("git", &error);
        match self.git(&["init", "-q"], &[]) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            outcome => drop(outcome.map_err(failed)?),
        }
        self.git(&["symbolic-ref", "HEAD", "refs/heads/bench"], &[]).map_err(failed)?;
        self.git(&["fast-import", "--quiet"], &self.commit()).map_err(failed)?;
        // Writes the index, with the attributes of all files.
        self.git(&["reset", "-q"], &[]).map_err(failed)?;
        let watch = Stopwatch::start(limits);
        let status = self.git(&["status", "--porcelain"], &[]).map_err(failed)?;
        let rate = watch.rate(self.files().len() as u64);
        watch.is_over()?;
        match status.stdout.is_empty() {
            true => Ok(Some(rate)),
            false => Err(Failure::Local("git status reports changes that nobody has made".to_owned())),
        }
    }

    /// Returns a commit of all files, as input of `git fast-import`.
    fn commit(&self) -> Vec<u8> {
        let mut stream = format!("commit refs/heads/bench\ncommitter {NOBODY}\ndata 0\n").into_bytes();
        for file in self.files() {
            let data = self.tree.data(file);
            stream.extend(format!("M 100644 inline {}\ndata {}\n", file.path.display(), data.len()).into_bytes());
            stream.extend(data);
            stream.push(b'\n');
        }
        stream
    }

    /// Runs git in the tree, without the settings of the user.
    fn git(&self, args: &[&str], input: &[u8]) -> io::Result<Output> {
        let mut command = Command::new("git");
        command.args(["-c", "safe.directory=*"]).args(args).current_dir(self.path("tree"));
        command.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1");
        for variable in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY"] {
            command.env_remove(variable);
        }
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // If git ends early, its message says more than this error.
            let _ = stdin.write_all(input);
        }
        let output = child.wait_with_output()?;
        match output.status.success() {
            true => Ok(output),
            false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
        }
    }

    /// Creates files in the new directory `root` until the time is over, and each directory before its first file.
    fn create_files(
        &self,
        watch: &Stopwatch<'_>,
        root: &Path,
        files: &[TreeFile],
        data: impl Fn(&TreeFile) -> io::Result<Vec<u8>>,
    ) -> Result<usize> {
        fs::create_dir(root).map_err(|error| Failure::local(root, &error))?;
        let (mut created, mut dir) = (0, Path::new(""));
        for file in files {
            let path = root.join(&file.path);
            if let Some(parent) = file.path.parent().filter(|parent| *parent != dir) {
                fs::create_dir_all(root.join(parent)).map_err(|error| Failure::local(&path, &error))?;
                dir = parent;
            }
            data(file).and_then(|data| fs::write(&path, data)).map_err(|error| Failure::local(&path, &error))?;
            created += 1;
            if watch.is_over()? {
                break;
            }
        }
        Ok(created)
    }

    /// Measures a call for each unpacked file.
    fn each(&self, limits: &Limits, call: impl Fn(&Path, &TreeFile) -> io::Result<()>) -> Result<f64> {
        let watch = Stopwatch::start(limits);
        let mut done = 0;
        for file in self.files() {
            let path = self.path("tree").join(&file.path);
            call(&path, file).map_err(|error| Failure::local(&path, &error))?;
            done += 1;
            if watch.is_over()? {
                break;
            }
        }
        Ok(watch.rate(done))
    }

    /// Number of files that could not be created in time.
    pub fn missing_files(&self) -> usize {
        self.tree.files.len() - self.unpacked.get()
    }

    fn files(&self) -> &[TreeFile] {
        &self.tree.files[..self.unpacked.get()]
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Makes all changes in this directory durable. A network file system may not hear of syncfs(2), but of fsync(2).
    fn sync(&self) -> Result<()> {
        let dir = File::open(&self.root).map_err(|error| Failure::local(&self.root, &error))?;
        let outcome = syncfs(&dir).map_err(io::Error::from).and_then(|()| dir.sync_all());
        outcome.map_err(|error| Failure::local(&self.root, &error))
    }

    /// Removes the data of a file from the page cache. They must be on the disk already.
    fn forget_data(&self, path: &Path) -> Result<()> {
        let file = File::open(path).map_err(|error| Failure::local(path, &error))?;
        fadvise(&file, 0, None, Advice::DontNeed).map_err(|error| Failure::local(path, &error.into()))
    }
}

impl Drop for Side<'_> {
    fn drop(&mut self) {
        if let Err(failure) = remove_tree(&self.root) {
            failure.print();
        }
    }
}

fn remove_tree(path: &Path) -> Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Failure::local(path, &error)),
        _ => Ok(()),
    }
}

/// Time of a step.
struct Stopwatch<'a> {
    start: Instant,
    limits: &'a Limits,
}

impl<'a> Stopwatch<'a> {
    fn start(limits: &'a Limits) -> Self {
        Self { start: Instant::now(), limits }
    }

    /// Returns whether the step has used its time. Returns an error after a signal.
    fn is_over(&self) -> Result<bool> {
        match self.limits.is_stopped.load(Ordering::Relaxed) {
            // The command has seen the signal, and knows the exit code.
            true => Err(Failure::Printed(1)),
            false => Ok(self.start.elapsed() >= self.limits.step),
        }
    }

    fn rate(&self, amount: u64) -> f64 {
        amount as f64 / self.start.elapsed().as_secs_f64().max(1e-9)
    }
}
