//! Progress of a command that works on many files: a bar on a terminal, and the sum at the end.

use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressState, ProgressStyle};

use crate::output::bytes_text;

/// Interval of updates while nothing is finished.
const TICK: Duration = Duration::from_millis(250);
/// Time that a file takes beside its data, expressed as bytes. So the estimate is right for small and large files.
const FILE_COST_BYTES: u64 = 32 << 10;

/// Files and bytes.
#[derive(Debug, Default)]
struct Count {
    files: AtomicU64,
    bytes: AtomicU64,
}

impl Count {
    fn add(&self, files: u64, bytes: u64) {
        self.files.fetch_add(files, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn get(&self) -> (u64, u64) {
        (self.files.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }
}

/// Progress of one command. Clones count together.
#[derive(Clone, Debug)]
pub struct Progress {
    bar: ProgressBar,
    done: Arc<Count>,
    /// The files that were found so far.
    found: Arc<Count>,
    began: Instant,
}

impl Progress {
    /// Progress that is shown if standard error is a terminal, and `quiet` is false.
    pub fn new(quiet: bool) -> Self {
        let (done, found) = (Arc::new(Count::default()), Arc::new(Count::default()));
        let is_shown = !quiet && std::io::stderr().is_terminal();
        let bar = if is_shown { bar(&done, &found) } else { ProgressBar::hidden() };
        Self { bar, done, found, began: Instant::now() }
    }

    /// Returns whether somebody sees the bar. Otherwise the command need not look for the number of files.
    pub fn is_shown(&self) -> bool {
        !self.bar.is_hidden()
    }

    /// Counts a file that is still to do.
    pub fn add_found(&self, bytes: u64) {
        self.found.add(1, bytes);
        self.bar.inc_length(FILE_COST_BYTES + bytes);
    }

    /// Counts a file that is done.
    pub fn add_done(&self, bytes: u64) {
        self.done.add(1, bytes);
        self.bar.inc(FILE_COST_BYTES + bytes);
    }

    /// Takes the files and bytes that somebody else has counted.
    pub(crate) fn set(&self, done: (u64, u64), found: (u64, u64)) {
        for (count, (files, bytes)) in [(&self.done, done), (&self.found, found)] {
            count.files.store(files, Ordering::Relaxed);
            count.bytes.store(bytes, Ordering::Relaxed);
        }
        let cost = |(files, bytes): (u64, u64)| (files * FILE_COST_BYTES).saturating_add(bytes);
        self.bar.set_length(cost(found));
        self.bar.set_position(cost(done));
    }

    /// Returns the text of the bar, for a log.
    pub(crate) fn line(&self) -> String {
        counts_text(self.done.get(), self.found.get(), self.began.elapsed())
    }

    /// Prints something above the bar. The bar is locked meanwhile, so `print` may only read the counts.
    pub(crate) fn print(&self, print: impl FnOnce()) {
        self.bar.suspend(print);
    }

    /// Removes the bar from the terminal.
    pub(crate) fn clear(&self) {
        self.bar.finish_and_clear();
    }

    /// Number and size of the files that are done: `12 files (1.50 MiB)`.
    pub fn sum(&self) -> String {
        sum_text(self.done.get())
    }

    /// Number of the files that are done, and their bytes.
    pub fn done(&self) -> (u64, u64) {
        self.done.get()
    }
}

fn bar(done: &Arc<Count>, found: &Arc<Count>) -> ProgressBar {
    let (done, found) = (Arc::clone(done), Arc::clone(found));
    let counts = move |state: &ProgressState, out: &mut dyn std::fmt::Write| {
        let _ = out.write_str(&counts_text(done.get(), found.get(), state.elapsed()));
    };
    let style = ProgressStyle::with_template("{wide_bar} {counts}, {eta} left").unwrap_or(ProgressStyle::default_bar());
    let bar = ProgressBar::new(0).with_style(style.with_key("counts", counts));
    bar.enable_steady_tick(TICK);
    bar
}

fn sum_text((files, bytes): (u64, u64)) -> String {
    let mut text = format!("{files} {}", if files == 1 { "file" } else { "files" });
    if bytes > 0 {
        let _ = write!(text, " ({})", bytes_text(bytes));
    }
    text
}

/// `12 of 100 files, 1.50 MiB of 2.00 GiB, 10.00 MiB/s`. Commands that move no data show files per second.
pub fn counts_text(done: (u64, u64), found: (u64, u64), elapsed: Duration) -> String {
    let per_second = |count: u64| (count as f64 / elapsed.as_secs_f64().max(0.001)) as u64;
    // The search may be slower than the work.
    let of = (found.0.max(done.0), found.1.max(done.1));
    let files = format!("{} of {} files", done.0, of.0);
    if of.1 == 0 {
        return format!("{files}, {}/s", per_second(done.0));
    }
    format!("{files}, {} of {}, {}/s", bytes_text(done.1), bytes_text(of.1), bytes_text(per_second(done.1)))
}
