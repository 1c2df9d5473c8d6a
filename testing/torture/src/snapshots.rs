//! Snapshots and clones of the running load (R102 to R108).
//!
//! Before each fault, a subtree of the load gets a snapshot, which is read and cloned. A further snapshot is
//! attempted during the fault. Afterwards, the first snapshot and the clone must have the same bytes as before.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::admin::Admin;
use super::clients::files::{self, KEPT_RANK, ROOT};

const CLONE: &str = "/clone";
/// The longest time in which the sweep frees nothing. A lent content begins to end only after the snapshots that have
/// shared it, and each of the two waits for several passes and for the tokens.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The time between the start of a fault and the snapshot that meets it, at most.
const MAX_DELAY_MILLIS: u64 = 1000;

/// The hashes of the files of a tree, by their paths.
type Hashes = BTreeMap<PathBuf, u64>;

/// See the [module](self).
pub struct Snapshots {
    admin: Admin,
    /// A directory of this machine for the copies.
    copy: PathBuf,
    /// The number of the last snapshot.
    pub round: u32,
    hashes: Hashes,
    attempt: Option<JoinHandle<()>>,
}

/// Returns the directory with the snapshots. The other subtrees show how the cluster works without any.
fn top() -> String {
    format!("{ROOT}/{}", files::subtree(KEPT_RANK))
}

fn hash_files(top: &Path, below: &Path, hashes: &mut Hashes) -> std::io::Result<()> {
    for entry in top.join(below).read_dir()? {
        let entry = entry?;
        let path = below.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            hash_files(top, &path, hashes)?;
        } else if entry.file_type()?.is_file() {
            let mut hasher = DefaultHasher::new();
            hasher.write(&std::fs::read(entry.path())?);
            hashes.insert(path, hasher.finish());
        }
    }
    Ok(())
}

impl Snapshots {
    pub fn new(pando: &Path, dir: &Path) -> Self {
        let admin = Admin(pando.to_owned());
        Self { admin, copy: dir.join("snapshot"), round: 0, hashes: Hashes::new(), attempt: None }
    }

    /// Returns the path of the last snapshot.
    fn last(&self) -> String {
        format!("{}/.snapshots/{}", top(), self.round)
    }

    fn read(&self, path: &str) -> anyhow::Result<Hashes> {
        self.admin.run(&["get", "-r", path, &self.copy.to_string_lossy()])?;
        let mut hashes = Hashes::new();
        hash_files(&self.copy, Path::new(""), &mut hashes)?;
        std::fs::remove_dir_all(&self.copy)?;
        Ok(hashes)
    }

    fn expect(&self, path: &str) -> anyhow::Result<()> {
        let found = self.read(path)?;
        let changed = found.keys().chain(self.hashes.keys()).find(|file| found.get(*file) != self.hashes.get(*file));
        ensure!(changed.is_none(), "{changed:?} in {path} has changed");
        Ok(())
    }

    /// Makes, reads and clones a snapshot.
    pub fn make(&mut self) -> anyhow::Result<()> {
        self.round += 1;
        let path = self.last();
        self.admin.run(&["snapshot", "create", &top(), &self.round.to_string()])?;
        self.hashes = self.read(&path)?;
        self.admin.run(&["clone", &path, CLONE])
    }

    /// Begins a snapshot that meets the next fault. The cluster may refuse it.
    pub fn attempt(&mut self) {
        let admin = self.admin.clone();
        let delay = Duration::from_millis(u64::from(self.round) * 137 % MAX_DELAY_MILLIS);
        self.attempt = Some(std::thread::spawn(move || {
            std::thread::sleep(delay);
            let _ = admin.run(&["snapshot", "create", &top()]);
        }));
    }

    /// Checks that the last snapshot and its clone are unchanged, and removes all snapshots and the clone.
    pub fn check(&mut self) -> anyhow::Result<()> {
        if let Some(attempt) = self.attempt.take() {
            attempt.join().ok().context("the attempt has panicked")?;
        }
        self.expect(&self.last())?;
        for line in String::from_utf8(self.admin.output(&["--json", "snapshot", "ls"])?)?.lines() {
            let found: serde_json::Value = serde_json::from_str(line)?;
            let [dir, name] = ["path", "name"].map(|key| found[key].as_str().unwrap_or_default());
            if dir != top() {
                continue;
            }
            if name != self.round.to_string() {
                self.read(&format!("{dir}/.snapshots/{name}"))?;
            }
            self.admin.run(&["snapshot", "rm", dir, name])?;
        }
        if self.round.is_multiple_of(3) {
            self.admin.run(&["clone", "--finish", CLONE])?;
        }
        self.expect(CLONE)?;
        self.admin.run(&["rm", "-r", CLONE])
    }

    /// Waits until the removed snapshots have left no version.
    pub fn check_sweep(&self) -> anyhow::Result<()> {
        let mut deadline = Instant::now();
        let mut fewest = u64::MAX;
        loop {
            let versions = self.admin.json(&["fsck", "--quick", "--allow-holes"])?["versions"].as_u64();
            let versions = versions.context("fsck counts no versions")?;
            if versions == 0 {
                return Ok(());
            }
            if versions < fewest {
                fewest = versions;
                deadline = Instant::now() + SWEEP_TIMEOUT;
            }
            ensure!(Instant::now() < deadline, "{versions} versions are left");
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
