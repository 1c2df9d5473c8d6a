//! Rows in which files are created as fast as possible.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{CALLERS, content_of, create_file, in_parallel, sync};
use crate::figures::Figures;

/// Stalls count after this time, when the mounts have found their way to share the directory.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The work of creators.
#[derive(Default)]
struct Created {
    files: u64,
    per_second: f64,
    longest: Duration,
}

fn create_for(dir: &Path, caller: usize, duration: Duration) -> io::Result<Created> {
    let content = content_of(caller as u64);
    let mut created = Created::default();
    let began = Instant::now();
    while began.elapsed() < duration {
        let call = Instant::now();
        create_file(&dir.join(format!("{caller}-{}", created.files)), &content)?;
        created.files += 1;
        created.longest = created.longest.max(call.max(began + SETTLE_TIME).elapsed());
    }
    sync(dir)?;
    Ok(Created { per_second: created.files as f64 / began.elapsed().as_secs_f64(), ..created })
}

/// Runs one creator in each of these directories, and checks that `witness` finds all files afterwards.
fn create_in(dirs: &[PathBuf], witness: &Path, duration: Duration) -> io::Result<Created> {
    for dir in dirs {
        fs::create_dir_all(dir)?;
    }
    let mut all = Created::default();
    for one in in_parallel(dirs.len(), |caller| create_for(&dirs[caller], caller, duration))? {
        all.files += one.files;
        all.per_second += one.per_second;
        all.longest = all.longest.max(one.longest);
    }
    let mut names: Vec<_> = dirs.iter().filter_map(|dir| dir.file_name()).collect();
    names.dedup();
    let mut found = 0;
    for name in names {
        found += fs::read_dir(witness.join(name))?.count() as u64;
    }
    if found != all.files {
        return Err(io::Error::other(format!("{} files were created, and the other mount lists {found}", all.files)));
    }
    Ok(all)
}

/// Compares creators in their own directories with creators in one directory. Returns the number of files.
pub(super) fn shared(mounts: &[PathBuf; 2], duration: Duration, figures: &mut Figures) -> io::Result<u64> {
    let dirs = |name: fn(usize) -> String| (0..2 * CALLERS).map(|at| mounts[at % 2].join(name(at))).collect::<Vec<_>>();
    let own = create_in(&dirs(|caller| format!("own-{caller}")), &mounts[1], duration)?;
    let one = create_in(&dirs(|_| "all".to_owned()), &mounts[1], duration)?;
    figures.add("create in own directories", own.per_second, "files/s");
    figures.add("create in one directory", one.per_second, "files/s");
    figures.add("one directory against own ones", one.per_second / own.per_second, "ratio");
    if duration > SETTLE_TIME {
        figures.add("one directory: longest create", one.longest.as_secs_f64() * 1000.0, "ms");
    }
    Ok(own.files + one.files)
}

/// Compares a creator that is alone with one whose directory the other mount polls. Returns the number of files.
pub(super) fn polled(mounts: &[PathBuf; 2], duration: Duration, figures: &mut Figures) -> io::Result<u64> {
    let alone = create_in(&[mounts[0].join("alone")], &mounts[1], duration)?;
    let (polled, longest_poll) = std::thread::scope(|scope| {
        let creator = scope.spawn(|| create_in(&[mounts[0].join("polled")], &mounts[1], duration));
        let mut longest = Duration::ZERO;
        let began = Instant::now();
        while began.elapsed() < duration {
            let poll = Instant::now();
            if mounts[1].join("polled/done").try_exists()? {
                return Err(io::Error::other("the other mount finds a marker that nobody has created"));
            }
            longest = longest.max(poll.elapsed());
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok((creator.join().map_err(|_| io::Error::other("a thread has panicked"))??, longest))
    })?;
    figures.add("create alone", alone.per_second, "files/s");
    figures.add("create while the other mount polls", polled.per_second, "files/s");
    figures.add("polled against alone", polled.per_second / alone.per_second, "ratio");
    figures.add("longest poll", longest_poll.as_secs_f64() * 1000.0, "ms");
    Ok(alone.files + polled.files)
}
