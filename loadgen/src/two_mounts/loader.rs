//! The row in which a loader reads a dataset at random, while the dataset grows.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{CALLERS, Options, content_of, create_file, fill, in_parallel};
use crate::content::mix;
use crate::figures::Figures;

/// The two measurements alternate so many times.
const ROUNDS: u64 = 2;
const ADD_INTERVAL: Duration = Duration::from_secs(1);

fn read_file(dir: &Path, number: u64) -> io::Result<()> {
    let path = dir.join(number.to_string());
    if fs::read(&path)? == content_of(number) {
        Ok(())
    } else {
        Err(io::Error::other(format!("{} has wrong bytes", path.display())))
    }
}

/// Reads files at random for the time of one measurement. Returns their number.
fn read_for(dir: &Path, seed: u64, options: &Options) -> io::Result<u64> {
    let began = Instant::now();
    let mut reads = 0;
    while began.elapsed() < options.seconds {
        read_file(dir, mix(seed, reads) % options.loader_files)?;
        reads += 1;
    }
    Ok(reads)
}

/// Adds a file each second, for the time of one measurement.
fn add_for(dir: &Path, round: u64, duration: Duration) -> io::Result<()> {
    let began = Instant::now();
    for added in 0.. {
        create_file(&dir.join(format!("new-{round}-{added}")), &content_of(added))?;
        if began.elapsed() + ADD_INTERVAL >= duration {
            break;
        }
        std::thread::sleep(ADD_INTERVAL);
    }
    Ok(())
}

/// Compares a loader that is alone with one whose directory the other mount changes. Returns the number of reads.
pub(super) fn run(mounts: &[PathBuf; 2], options: &Options, figures: &mut Figures) -> io::Result<u64> {
    let [written, read] = mounts.each_ref().map(|mount| mount.join("dataset"));
    fill(&written, options.loader_files)?;
    let began = Instant::now();
    in_parallel(CALLERS, |caller| {
        (caller as u64..options.loader_files).step_by(CALLERS).try_for_each(|number| read_file(&read, number))
    })?;
    figures.add("loader, first pass", options.loader_files as f64 / began.elapsed().as_secs_f64(), "files/s");

    let mut reads = [0, 0];
    for round in 0..2 * ROUNDS {
        let is_disturbed = round % 2 == 1;
        let counts = in_parallel(CALLERS + usize::from(is_disturbed), |caller| match caller {
            CALLERS => add_for(&written, round, options.seconds).map(|()| 0),
            _ => read_for(&read, mix(round, caller as u64), options),
        })?;
        reads[usize::from(is_disturbed)] += counts.iter().sum::<u64>();
    }
    let [alone, disturbed] = reads.map(|count| count as f64 / options.seconds.as_secs_f64() / ROUNDS as f64);
    figures.add("loader alone", alone, "files/s");
    figures.add("loader while the other mount adds files", disturbed, "files/s");
    figures.add("disturbed against alone", disturbed / alone, "ratio");
    Ok(options.loader_files + reads.iter().sum::<u64>())
}
