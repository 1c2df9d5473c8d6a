//! `pando warm`: prefetches trees into a mount's caches. JSON: `files`, `bytes`, `dropped_bytes`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use pando_fuse::MountEntry;
use pando_rpc::ParallelWalk;
use rustix::fs::{Advice, Mode, OFlags};
use serde_json::json;

use crate::args::WarmArgs;
use crate::failure::{Failure, Failures, Result};
use crate::output;
use crate::progress::Progress;

/// Directories that are listed, and groups of files that are read, at the same time.
const MAX_PARALLEL_JOBS: usize = 16;
/// Files that one job reads, and their bytes. A larger file has a job of its own.
const JOB_FILES: usize = 64;
const JOB_BYTES: u64 = 512 << 10;
const READ_BYTES: usize = 256 << 10;

enum Job {
    /// Lists a directory of the file system with this device number.
    List(PathBuf, u64),
    /// Reads files, each with its size in the listing.
    Read(Vec<(PathBuf, u64)>),
}

/// The result of a job.
#[derive(Default)]
struct Found {
    jobs: Vec<Job>,
    errors: Vec<(PathBuf, io::Error)>,
}

pub async fn run(args: WarmArgs, is_json: bool) -> Result<()> {
    let progress = Progress::new(is_json);
    let jobs = args.paths.iter().rev().map(|path| first_job(path, &progress)).collect::<Result<_>>()?;
    let dropped_before = dropped_bytes(&args.paths);
    let fills_disk = dropped_before.is_some();
    let mut failures = Failures::default();
    // The newest job goes first. So the files of a directory are read while the mount has their inodes.
    let mut walk = ParallelWalk::new(MAX_PARALLEL_JOBS, jobs, |job| {
        let progress = progress.clone();
        tokio::task::spawn_blocking(move || job.run(&progress, fills_disk))
    });
    while let Some(found) = walk.next().await {
        let found = found.map_err(|error| Failure::Local(error.to_string()))?;
        walk.add(found.jobs);
        // Other programs may remove files meanwhile.
        for (path, error) in found.errors.iter().filter(|(_, error)| error.kind() != io::ErrorKind::NotFound) {
            let mut noted = Ok(());
            progress.print(|| noted = failures.note(Err(Failure::local(path, error))));
            noted?;
        }
    }
    progress.clear();
    let (files, bytes) = progress.done();
    let dropped = dropped_before.and_then(|before| Some(dropped_bytes(&args.paths)?.saturating_sub(before)));
    if let Some(dropped @ 1..) = dropped {
        pando_rpc::complain!(
            "pando: warning: the disk cache has not kept about {} MiB: raise `cache_dir_bytes`, unless the log of the \
             mount names another cause",
            dropped.div_ceil(1 << 20)
        );
    }
    output::line(if is_json {
        json!({ "files": files, "bytes": bytes, "dropped_bytes": dropped }).to_string()
    } else {
        format!("read {}", progress.sum())
    })?;
    failures.finish()
}

/// Returns the bytes that the disk caches of the mounts of some paths have not kept, if any of them has one.
fn dropped_bytes(paths: &[PathBuf]) -> Option<u64> {
    let by_mount = BTreeMap::from_iter(paths.iter().filter_map(|path| Some((fs::metadata(path).ok()?.dev(), path))));
    let answers = by_mount.values().filter_map(|path| MountEntry::bytes_dropped_by_disk_cache(path));
    let warn = |cause: &String| pando_rpc::complain!("pando: warning: {cause}");
    answers.filter_map(|answer| answer.inspect_err(warn).ok()).reduce(u64::saturating_add)
}

/// Returns the job for a path that the user has named. The path has to be on a mount.
fn first_job(path: &Path, progress: &Progress) -> Result<Job> {
    let failure = |error: io::Error| Failure::local(path, &error);
    let real = fs::canonicalize(path).map_err(failure)?;
    let mount = real.ancestors().find_map(|dir| MountEntry::at(dir).ok().flatten());
    if !mount.is_some_and(|mount| mount.is_pando()) {
        let shown = output::text_of(path);
        return Err(Failure::Local(format!("{shown} is not on a Pando mount: name a local path below a mount point")));
    }
    let found = fs::metadata(&real).map_err(failure)?;
    if found.is_dir() {
        Ok(Job::List(path.to_owned(), found.dev()))
    } else if found.is_file() {
        progress.add_found(found.len());
        Ok(Job::Read(vec![(real, found.len())]))
    } else {
        Err(Failure::Local(format!(
            "{} has no content to keep: name a directory or a regular file",
            output::text_of(path)
        )))
    }
}

impl Job {
    fn run(self, progress: &Progress, fills_disk: bool) -> Found {
        let mut found = Found::default();
        match self {
            Self::List(dir, device) => {
                if let Err(error) = list(&dir, device, progress, &mut found) {
                    found.errors.push((dir, error));
                }
            }
            Self::Read(files) => {
                let mut buffer = vec![0; READ_BYTES];
                for (path, size) in files {
                    match read(&path, size, &mut buffer, fills_disk) {
                        Ok(bytes) => progress.add_done(bytes),
                        Err(error) => found.errors.push((path, error)),
                    }
                }
            }
        }
        found
    }
}

/// Adds the jobs for the entries of a directory. Symlinks and other file systems are left out.
fn list(dir: &Path, device: u64, progress: &Progress, found: &mut Found) -> io::Result<()> {
    if fs::metadata(dir)?.dev() != device {
        return Ok(());
    }
    let mut groups: Vec<Vec<(PathBuf, u64)>> = Vec::new();
    let mut group_bytes = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            found.jobs.push(Job::List(entry.path(), device));
        } else if kind.is_file() {
            // The read reports a file that cannot be examined.
            let size = entry.metadata().map_or(0, |file| file.len());
            progress.add_found(size);
            group_bytes += size;
            match groups.last_mut().filter(|group| group.len() < JOB_FILES && group_bytes <= JOB_BYTES) {
                Some(group) => group.push((entry.path(), size)),
                None => {
                    groups.push(vec![(entry.path(), size)]);
                    group_bytes = size;
                }
            }
        }
    }
    found.jobs.extend(groups.into_iter().map(Job::Read));
    Ok(())
}

/// Reads a file of about this size, and returns the number of its bytes.
fn read(path: &Path, size: u64, buffer: &mut [u8], fills_disk: bool) -> io::Result<u64> {
    // The name may lead to a symlink or a FIFO by now.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    // The mount sees no read that the kernel answers from its pages.
    if fills_disk {
        let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
    }
    let mut bytes = 0;
    // A further read at the end would cost a request, and a file that grows would never end.
    while bytes < size.max(1) {
        match file.read(buffer)? {
            0 => break,
            count => bytes += count as u64,
        }
    }
    Ok(bytes)
}
