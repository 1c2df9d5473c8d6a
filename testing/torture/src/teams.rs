//! Quotas and trashes during a run (R96 to R100). The load runs below both, and each fault meets a deleted tree.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::ensure;
use loadgen_harness::content;
use serde_json::Value;

use super::admin::Admin;
use super::clients::files::{self, ROOT};

/// The directory whose trash keeps the deleted trees for the whole run, and one whose quota is reached.
const KEPT: &str = "/kept";
const FULL: &str = "/full";
/// The sizes of the files in a deleted tree: empty, inline, in one object, and in two.
const SIZES: [usize; 4] = [0, 3000, 200_000, 5 << 20];
/// The longest time until the totals equal a walk.
const COUNT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// See the [module](self).
pub struct Teams {
    admin: Admin,
    /// A directory of this machine, with the original of the deleted trees.
    tree: PathBuf,
    /// The number of the last deleted tree.
    round: u32,
    /// No shortage of space ends the entries of [`KEPT`].
    has_lasting_trash: bool,
}

fn content_of(size: usize) -> Vec<u8> {
    content::generated(size as u64, 0, size).to_vec()
}

impl Teams {
    /// Sets the quotas and trashes.
    pub fn set_up(pando: &Path, dir: &Path) -> anyhow::Result<Self> {
        let admin = Admin(pando.to_owned());
        let level = admin.json(&["status"])?["feature_level"].as_u64();
        let teams = Self { admin, tree: dir.join("deleted-tree"), round: 0, has_lasting_trash: level >= Some(5) };
        std::fs::create_dir(&teams.tree)?;
        for size in SIZES {
            std::fs::write(teams.tree.join(size.to_string()), content_of(size))?;
        }
        teams.admin.run(&["mkdir", "-p", KEPT, &format!("{FULL}/only")])?;
        teams.admin.run(&["trash", "on", KEPT, "--keep", "7d"])?;
        teams.admin.run(&["quota", "set", FULL, "--files", "1"])?;
        // The load never reaches these quotas. The short time keeps the sweep busy.
        teams.admin.run(&["quota", "set", ROOT, "--bytes", "1T"])?;
        teams.admin.run(&["quota", "set", &format!("{ROOT}/{}", files::subtree(1)), "--files", "1M"])?;
        teams.admin.run(&["trash", "on", ROOT, "--keep", "5s"])?;
        // The deletes of the load then have to work on a full disk too.
        if teams.has_lasting_trash {
            teams.admin.run(&["trash", "on", ROOT, "--keep", "5s", "--expire-early"])?;
        }
        Ok(teams)
    }

    /// Writes a tree, and deletes it.
    pub fn delete_tree(&mut self) -> anyhow::Result<()> {
        self.round += 1;
        let path = format!("{KEPT}/{}", self.round);
        self.admin.run(&["put", "-r", &self.tree.to_string_lossy(), &path])?;
        self.admin.run(&["rm", "-r", &path])
    }

    /// Checks that the last deleted tree comes back, and that the quota still holds.
    pub fn check(&self, was_space_low: bool) -> anyhow::Result<()> {
        let refusal = self.admin.output(&["mkdir", &format!("{FULL}/more")]).err().map(|error| error.to_string());
        ensure!(refusal.as_ref().is_some_and(|text| text.contains("quota")), "a mkdir above a quota has {refusal:?}");
        if was_space_low && !self.has_lasting_trash {
            return Ok(());
        }
        let path = format!("{KEPT}/{}", self.round);
        self.admin.run(&["trash", "restore", &path])?;
        for size in SIZES {
            ensure!(
                self.admin.output(&["cat", &format!("{path}/{size}")])? == content_of(size),
                "{path}/{size} has wrong bytes"
            );
        }
        self.admin.run(&["rm", "-r", &path])?;
        self.admin.run(&["trash", "empty", KEPT])
    }

    /// Checks that the totals of the load equal a walk. Nothing may change any more.
    pub fn check_totals(&self) -> anyhow::Result<()> {
        let sums = |found: Value| ["bytes", "files", "directories"].map(|key| found[key].as_u64());
        let deadline = Instant::now() + COUNT_TIMEOUT;
        loop {
            let [walked, counted] =
                [self.admin.json(&["du", "-s", ROOT])?, self.admin.json(&["du", "--fast", ROOT])?].map(sums);
            if walked == counted {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "a walk finds {walked:?}, and the totals are {counted:?}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
