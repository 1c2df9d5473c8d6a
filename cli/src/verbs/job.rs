//! The parts that `pando run` and `pando workspace` share: the start of a [`Job`], and its output.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pando_fuse::MountOptions;
use pando_job::mount::JobDiskCache;
use pando_job::{Job, JobError, Report, Start, Summary, TreeArgs};
use pando_launcher::namespaces::Users;
use serde_json::Value;

use crate::args::MountArgs;
use crate::failure::{Failure, Result, print_note, prints_json};
use crate::output::{bytes_text, nanos, object_with, text_of, time_text};
use crate::session::Session;

/// The exit code for a failure of this command, as env(1) has it.
pub const OWN_FAILURE: u8 = 125;
/// Has the base or the fallback that a job has started from.
pub const BASE_VARIABLE: &str = "PANDO_BASE";
const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The default memory. Its half holds the names of more than a million files.
const CACHE_OPTION: &str = "cache_bytes=1G";
/// The mount options that have a meaning for a job.
const OPTIONS: [&str; 13] = [
    "cache_bytes",
    "cache_dir",
    "cache_dir_bytes",
    "data_threads",
    "ro",
    "rw",
    "nosuid",
    "suid",
    "nodev",
    "dev",
    "noexec",
    "exec",
    "nospin",
];

/// Returns the options of the mount.
pub fn options(args: &TreeArgs) -> Result<MountOptions> {
    if let Some(option) = args.options.iter().find(|option| option.trim().starts_with("subdir=")) {
        return Err(Failure::Usage(format!("a job has no option `{option}`: name that directory as the base")));
    }
    // The options of the user come after the default, and so replace it.
    let words = [&[CACHE_OPTION.to_owned()], &args.options[..]].concat();
    let options = MountArgs::parse_options(words).map_err(Failure::Usage)?;
    let mut names = args.options.iter().filter_map(|option| option.trim().split('=').next());
    match names.find(|name| !name.is_empty() && !OPTIONS.contains(name)) {
        Some(name) => Err(Failure::Usage(format!("a job has no option `{name}`: use {}", OPTIONS.join(", ")))),
        None => Ok(options),
    }
}

/// Returns the absolute path of `--at`, if it can be used.
pub fn mount_point(session: &Session, args: &TreeArgs) -> Result<PathBuf> {
    let refusal = |text: String| Failure::Local(format!("--at {}: {text}", text_of(&args.at)));
    let at =
        args.at.canonicalize().map_err(|error| refusal(format!("{error}: create this local directory with mkdir")))?;
    at.is_dir().ok_or_else(|| refusal("this is not a directory: name a local one".to_owned()))?;
    // The mount needs these files, and must not wait for itself.
    let own_files = ["/dev/fuse", "/proc/self", "/etc/hosts"].map(PathBuf::from);
    let credential = session.credential.iter().flat_map(|path| [path.clone(), path.canonicalize().unwrap_or_default()]);
    match own_files.into_iter().chain(credential).find(|path| path.starts_with(&at)) {
        Some(path) => Err(refusal(format!("the tree would hide {}: choose another directory", text_of(&path)))),
        None => Ok(at),
    }
}

/// Gives up some work when the command that has started this process has ended.
pub async fn while_parent_lives<T>(
    is_alive: impl Fn() -> bool,
    work: impl Future<Output = Result<T, JobError>>,
) -> Result<T> {
    let has_ended = async {
        while is_alive() {
            tokio::time::sleep(PARENT_CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = has_ended => Err(Failure::Local("the command was cancelled".to_owned())),
        outcome = work => Ok(outcome?),
    }
}

/// The local side of a job.
pub struct Site<'a> {
    pub at: &'a Path,
    pub users: Users,
    pub options: &'a MountOptions,
    /// The words that choose the prefetch file.
    pub command: &'a [OsString],
}

/// Starts a job in a session of its own.
pub async fn start<'a>(
    session: &Session,
    args: &'a TreeArgs,
    site: Site<'a>,
    promotes: bool,
) -> Result<Job<'a>, JobError> {
    let Site { at, users, options, command } = site;
    let start = Start {
        args,
        at,
        users,
        options,
        command,
        mons: session.mons(),
        has_credential: session.credential.is_some(),
        prefetch_deadline: session.call_limit(),
        report: &Printer,
    };
    let connect =
        async |cache: &JobDiskCache| session.client_with("pando job", |builder| cache.attach(builder, options)).await;
    Job::start(start, promotes, connect).await
}

/// Prints for a job, on standard error.
pub struct Printer;

impl Report for Printer {
    fn note(&self, text: &str) {
        print_note(text, 0, 0);
    }

    fn line_of(&self, error: &JobError) -> String {
        Failure::from(error.clone()).line().unwrap_or_default()
    }

    fn kept(&self, path: &Path, until: SystemTime) {
        if prints_json() {
            pando_rpc::complain!("{}", Value::Object(object_with(path, [("ends_ns", nanos(until).into())])));
        } else {
            pando_rpc::complain!(
                "pando: the tree of the job stays at {} until {}",
                text_of(path),
                time_text(nanos(until))
            );
        }
    }

    fn summary(&self, summary: Summary<'_>) {
        let Summary { base, counts, disk_cache_bytes, stored, prefetch_file_bytes, promoted_to, skipped } = summary;
        if prints_json() {
            let fields = [
                ("entries", counts.entries.into()),
                ("fetched_bytes", counts.fetched_bytes.into()),
                ("fetches", counts.fetches.into()),
                ("reused_bytes", counts.reused_bytes.into()),
                ("disk_cache_bytes", disk_cache_bytes.unwrap_or(0).into()),
                ("stored_entries", stored.entries.into()),
                ("stored_bytes", stored.bytes.into()),
                ("prefetch_file_bytes", prefetch_file_bytes.into()),
                ("fuse_requests", counts.requests.into()),
                ("promoted", promoted_to.is_some().into()),
                ("promotion_skipped", skipped.into()),
            ];
            return pando_rpc::complain!("{}", Value::Object(object_with(base, fields)));
        }
        let mut line = format!(
            "pando: {}: fetched {} on demand, reused {} by prefetching",
            text_of(base),
            bytes_text(counts.fetched_bytes),
            bytes_text(counts.reused_bytes)
        );
        if let Some(bytes) = disk_cache_bytes {
            line += &format!(" ({} from the disk cache)", bytes_text(bytes));
        }
        line += &format!(", stored {} in {} entries", bytes_text(stored.bytes), stored.entries);
        if let Some(target) = promoted_to {
            line += &format!(", promoted to {}", text_of(target));
        }
        if let Some(cause) = skipped {
            line += &format!("; nothing was promoted, because: {cause}");
        }
        pando_rpc::complain!("{line}");
    }
}
