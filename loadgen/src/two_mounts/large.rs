//! The row that shows how the cost of a directory grows with its size.

use std::fs;
use std::io;
use std::path::Path;

use super::{fill, sync};
use crate::figures::Figures;
use crate::ranks::usage::Usage;

/// Creates, lists and removes the files of one directory. Returns the CPU time of the whole machine, in seconds.
fn measure(dir: &Path, files: u64) -> io::Result<f64> {
    let usage = Usage::now();
    fill(dir, files)?;
    let entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    if entries.len() as u64 != files {
        return Err(io::Error::other(format!("{files} files were created, and {} are listed", entries.len())));
    }
    for entry in entries {
        fs::remove_file(entry.path())?;
    }
    sync(dir)?;
    Ok(Usage::now().since(&usage).machine_cpu.as_secs_f64())
}

/// Compares a directory with one that has a tenth of its files. Returns the number of files.
pub(super) fn run(mount: &Path, files: u64, figures: &mut Figures) -> io::Result<u64> {
    let few = files / 10;
    let small = measure(&mount.join("small"), few)?;
    let large = measure(&mount.join("large"), files)?;
    figures.add(format!("create, list and remove {few} files"), small, "CPU s");
    figures.add(format!("create, list and remove {files} files"), large, "CPU s");
    figures.add("large against small", large / small.max(f64::EPSILON), "ratio");
    Ok(few + files)
}
