//! `pando bench`: speed of a mount beside the speed of a local directory.
//!
//! One thread does the same work in both directories, with the same names, sizes and data: a tree of small files, then
//! one large file. [`Test`] lists the steps. The command repeats all steps while time is left, at most [`MAX_ROUNDS`]
//! times, and prints the medians.
//!
//! A local file system acknowledges changes before they are on the disk, and Pando does not. So each step that changes
//! something ends with a sync, which counts. Steps that read data begin after the page cache of this machine has been
//! emptied for these files. Names and attributes may stay in the caches of the kernel, as in daily use.

mod side;
pub(crate) mod table;
mod tree;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use strum::VariantArray as _;

use crate::args::BenchArgs;
use crate::failure::{Failure, Result};
use crate::interrupts::Interrupts;
use crate::session::Session;
use side::{Side, Test};
use table::Results;
use tree::Tree;

const MAX_ROUNDS: usize = 5;
/// Shares into which the time is divided: for all steps in both directories, and for what is not measured.
const SHARES: u32 = 2 * (Test::VARIANTS.len() as u32 - 1 + Test::Unpack.shares() + 3);
const LARGE_FILE_BYTES: u64 = 256 << 20;
/// Part of the free space that the large file may use.
const LARGE_FILE_SHARE: u64 = 4;
/// Interval of the animation on the terminal.
const TICK: Duration = Duration::from_millis(100);

/// Time limits of a measurement.
#[derive(Clone)]
struct Limits {
    /// Set by a signal: the measurement removes its files, and ends.
    is_stopped: Arc<AtomicBool>,
    /// Length of a share. A step ends early when its shares are over, and its rate still counts.
    step: Duration,
}

pub async fn run(session: &Session, args: BenchArgs) -> Result<()> {
    let mut interrupts = Interrupts::watch()?;
    let time = args.seconds;
    let limits = Limits { is_stopped: Arc::default(), step: time / SHARES };
    let is_stopped = Arc::clone(&limits.is_stopped);
    let is_json = session.json;
    let mut measurement = tokio::task::spawn_blocking(move || measure(&args, time, &limits, is_json));
    let interrupted = tokio::select! {
        results = &mut measurement => return results.map_err(|error| Failure::Local(error.to_string()))??.print(is_json),
        interrupted = interrupts.next() => interrupted,
    };
    is_stopped.store(true, Ordering::Relaxed);
    // A mount may hang: a second signal ends the command at once.
    tokio::select! {
        _ = measurement => {}
        _ = interrupts.next() => pando_rpc::complain!("pando: directories `{}*` are left", side::PREFIX),
    }
    Err(interrupted)
}

fn measure(args: &BenchArgs, time: Duration, limits: &Limits, is_json: bool) -> Result<Results> {
    let start = Instant::now();
    let compared = args.compare.clone().unwrap_or_else(local_directory);
    let large_file = large_file_bytes(&[&args.dir, &compared])?;
    let tree = Tree::generate();
    let sides = [Side::create(&args.dir, &tree, large_file)?, Side::create(&compared, &tree, large_file)?];
    let mut results = Results::new([&args.dir, &compared], large_file);
    let spinner = if is_json { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
    spinner.enable_steady_tick(TICK);
    for round in 0..MAX_ROUNDS {
        let begin = Instant::now();
        for &test in Test::VARIANTS {
            // The directories take turns in being first.
            for side in [round % 2, 1 - round % 2] {
                spinner.set_message(format!("round {}: {test} in {}", round + 1, sides[side].dir.display()));
                if let Some(rate) = sides[side].run(test, limits)? {
                    results.add(test, side, rate);
                }
            }
        }
        if start.elapsed() + begin.elapsed() > time {
            break;
        }
    }
    spinner.finish_and_clear();
    results.missing_files = sides.each_ref().map(Side::missing_files);
    Ok(results)
}

/// Returns the directory for temporary files, or `/var/tmp` if the former is in memory only.
fn local_directory() -> PathBuf {
    let temporary = std::env::temp_dir();
    let on_disk = Path::new("/var/tmp");
    let is_in_memory = table::file_system(&temporary).is_some_and(|kind| kind == "tmpfs");
    if is_in_memory && on_disk.is_dir() { on_disk.to_owned() } else { temporary }
}

/// Returns the size of the large file: less than usual if one of the directories has little space. A multiple of the
/// block size.
fn large_file_bytes(dirs: &[&Path]) -> Result<u64> {
    let mut bytes = LARGE_FILE_BYTES;
    for dir in dirs {
        let space = rustix::fs::statvfs(*dir).map_err(|error| Failure::local(dir, &error.into()))?;
        bytes = bytes.min(space.f_bavail.saturating_mul(space.f_frsize) / LARGE_FILE_SHARE);
    }
    Ok((bytes - bytes % tree::BLOCK_BYTES as u64).max(tree::BLOCK_BYTES as u64))
}
