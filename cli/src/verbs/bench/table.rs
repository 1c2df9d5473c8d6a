//! Output of `pando bench`.
//!
//! `pando bench`. JSON, for each test: `test`, `unit` (`files/s` or `bytes/s`), `dir` and `compare` with `path`,
//! `file_system` (or null), `per_s` (a median) and `missing_files` (files not created in time), `ratio` (above 1, the
//! first directory is faster), `rounds`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::side::Test;
use crate::failure::Result;
use crate::output;

/// Measured rates. Index 0 is the directory that the user has named, index 1 the one to compare with.
pub struct Results {
    dirs: [PathBuf; 2],
    large_file_bytes: u64,
    rates: BTreeMap<Test, [Vec<f64>; 2]>,
    /// Number of files in each directory for which the time was too short.
    pub missing_files: [usize; 2],
}

impl Results {
    pub fn new(dirs: [&Path; 2], large_file_bytes: u64) -> Self {
        Self { dirs: dirs.map(Path::to_owned), large_file_bytes, rates: BTreeMap::new(), missing_files: [0; 2] }
    }

    pub fn add(&mut self, test: Test, dir: usize, rate: f64) {
        self.rates.entry(test).or_default()[dir].push(rate);
    }

    pub fn print(mut self, is_json: bool) -> Result<()> {
        let rounds = self.rates.values().map(|[rates, _]| rates.len()).max().unwrap_or(0);
        let medians: Vec<_> =
            std::mem::take(&mut self.rates).into_iter().map(|(test, rates)| (test, rates.map(median))).collect();
        if is_json {
            return medians.into_iter().try_for_each(|(test, rates)| output::object(self.object(test, rates, rounds)));
        }
        let rows: Vec<_> = medians.iter().map(|(test, rates)| row(*test, *rates)).collect();
        let [first, second] = self.dirs.each_ref().map(|dir| self.title(dir));
        let comparison = format!("{} is", output::shown(self.dirs[0].as_os_str().as_encoded_bytes()));
        output::table(&["", &first, &second, &comparison, "what is measured"], &rows)?;
        output::line(self.footer(rounds, medians.iter().any(|(test, _)| *test == Test::GitStatus)))
    }

    fn title(&self, dir: &Path) -> String {
        let shown = output::shown(dir.as_os_str().as_encoded_bytes());
        file_system(dir).map_or(shown.clone(), |kind| format!("{shown} ({kind})"))
    }

    fn footer(&self, rounds: usize, has_git: bool) -> String {
        let mut text = format!(
            "\nOne thread, the same files in both directories; median of {rounds} {}. The large file has {}.",
            if rounds == 1 { "round" } else { "rounds" },
            output::bytes_text(self.large_file_bytes),
        );
        if !has_git {
            text.push_str("\ngit is not installed: `git status` was left out.");
        }
        for (dir, missing) in self.dirs.iter().zip(self.missing_files).filter(|(_, missing)| *missing > 0) {
            let dir = output::shown(dir.as_os_str().as_encoded_bytes());
            let _ = write!(text, "\nThe time was too short for {missing} small files in {dir}: --seconds gives more.");
        }
        if device(&self.dirs[0]).is_some() && device(&self.dirs[0]) == device(&self.dirs[1]) {
            text.push_str("\nBoth directories are in the same file system: choose another one with --compare.");
        }
        if self.dirs.iter().any(|dir| file_system(dir).is_some_and(|kind| kind == "tmpfs")) {
            text.push_str("\ntmpfs is in memory: its files do not survive a restart of the machine.");
        }
        text
    }

    fn object(&self, test: Test, rates: [f64; 2], rounds: usize) -> Value {
        let side = |index: usize| {
            let dir = &self.dirs[index];
            let rest = json!({"file_system": file_system(dir), "per_s": rates[index], "missing_files": self.missing_files[index]});
            output::named("path", dir.as_os_str().as_encoded_bytes(), rest)
        };
        json!({
            "test": test.to_string(),
            "unit": if test.counts_bytes() { "bytes/s" } else { "files/s" },
            "dir": side(0),
            "compare": side(1),
            "ratio": rates[0] / rates[1],
            "rounds": rounds,
        })
    }
}

fn row(test: Test, rates: [f64; 2]) -> Vec<String> {
    let rate = |rate: f64| {
        let (rate, unit) = if test.counts_bytes() { (rate / f64::from(1 << 20), "MiB/s") } else { (rate, "files/s") };
        let decimals = usize::from(rate < 100.0);
        format!("{rate:>8.decimals$} {unit}")
    };
    vec![
        test.to_string(),
        rate(rates[0]),
        rate(rates[1]),
        ratio_text(rates[0] / rates[1]),
        test.explanation().to_owned(),
    ]
}

/// Formats a ratio of speeds: `1.5x faster`, `12x slower`.
pub fn ratio_text(ratio: f64) -> String {
    let (factor, word) = if ratio < 1.0 { (1.0 / ratio, "slower") } else { (ratio, "faster") };
    let decimals = usize::from(factor < 10.0);
    format!("{factor:>5.decimals$}x {word}")
}

/// Returns the middle value, or the higher one of two.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

fn device(path: &Path) -> Option<u64> {
    std::fs::metadata(path).ok().map(|metadata| metadata.dev())
}

/// Returns the type of the file system, such as `ext4`. `None` if the system does not list its device, as for btrfs.
pub fn file_system(path: &Path) -> Option<String> {
    let device = device(path)?;
    let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    Some(pando_rpc::procfs::MountInfo::all().ok()?.into_iter().find(|mount| mount.device == device)?.kind)
}
