//! The process that removes a name, and its last use of the directory. A restore finds one deletion by both (R116).

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lru::LruCache;
use pando_client::Cache;
use pando_proto::mds::{RemovalManner, Remover};
use pando_proto::removers::{DRIVER_PROGRAMS, REMOVAL_PROGRAMS};
use parking_lot::Mutex;
use smart_default::SmartDefault;

use crate::requests::call::Call;
use crate::requests::caller::{Process, Processes};

/// Threads whose processes the mount remembers.
const MAX_THREADS: NonZeroUsize = NonZeroUsize::new(256).unwrap();
/// Pairs of a process and a directory whose last use the mount remembers.
const MAX_USES: NonZeroUsize = NonZeroUsize::new(16 * 1024).unwrap();
/// The time after which `/proc` is read again for a thread, which may have started another program.
const PROCESS_LIFETIME: Duration = Duration::from_millis(5);
/// The shells between a driver and its removal program.
const SHELLS: [&str; 3] = ["sh", "bash", "dash"];
/// Shells between a driver and its removal program.
const MAX_SHELLS: usize = 2;

/// The last use of a directory by a process.
#[derive(Clone, Copy)]
enum Use {
    /// The process has created a name there, or has synced the directory.
    Work,
    /// The process has opened the directory. Each opening has a higher number.
    Listing(u64),
}

/// The process of a thread, and the one on whose behalf it removes names.
#[derive(Clone)]
struct Origin {
    process: Process,
    driver: Option<Process>,
}

#[derive(SmartDefault)]
struct Tables {
    /// The processes of the threads that have used a directory, each with the time at which it was read.
    #[default(LruCache::new(MAX_THREADS))]
    users: LruCache<u32, (Instant, Process)>,
    /// The processes of the threads that have removed a name. A shell that becomes `rm` is not in this table yet.
    #[default(LruCache::new(MAX_THREADS))]
    origins: LruCache<u32, (Instant, Origin)>,
    /// The uses by process, program and directory.
    #[default(LruCache::new(MAX_USES))]
    uses: LruCache<(u32, Bytes, u64), Use>,
    last_listing: u64,
}

/// See the [module](self).
#[derive(Default)]
pub struct Removers(Mutex<Tables>);

fn runs_one_of(process: &Process, programs: &[&str]) -> bool {
    programs.iter().any(|program| process.program == program.as_bytes())
}

/// Returns the value of a thread from a table, or reads it if the table has no recent one.
fn recent<T: Clone>(table: &mut LruCache<u32, (Instant, T)>, pid: u32, read: impl FnOnce() -> Option<T>) -> Option<T> {
    if let Some((_, value)) = table.get(&pid).filter(|(time, _)| time.elapsed() < PROCESS_LIFETIME) {
        return Some(value.clone());
    }
    let value = read()?;
    table.put(pid, (Instant::now(), value.clone()));
    Some(value)
}

/// Returns the `find` or `xargs` that has started a process like `rm`.
fn driver_of(processes: Processes, process: &Process) -> Option<Process> {
    if !runs_one_of(process, &REMOVAL_PROGRAMS) {
        return None;
    }
    let ancestors = std::iter::successors(Some(process.clone()), |it| processes.process_of(it.parent)).skip(1);
    let starter = ancestors.take(MAX_SHELLS + 1).find(|it| !runs_one_of(it, &SHELLS))?;
    runs_one_of(&starter, &DRIVER_PROGRAMS).then_some(starter)
}

/// Returns true if the cluster has ever had a trash. Other clusters do not pay for the looks into `/proc`.
fn has_trash(cache: &Cache) -> bool {
    cache.client().map().trash.is_some()
}

impl Call {
    fn note_use(&self, cache: &Cache, is_listing: bool) {
        if !has_trash(cache) {
            return;
        }
        let tables = &mut *self.mount.removers.0.lock();
        let Some(process) = recent(&mut tables.users, self.pid, || self.mount.processes.process_of(self.pid)) else {
            return;
        };
        tables.last_listing += 1;
        let last_use = if is_listing { Use::Listing(tables.last_listing) } else { Use::Work };
        tables.uses.put((process.id, process.program, self.ino), last_use);
    }

    /// Notes that the caller opens the directory of the request.
    pub fn note_listing(&self, cache: &Cache) {
        self.note_use(cache, true);
    }

    /// Notes that the caller has created a name in the directory of the request.
    pub fn note_work(&self, cache: &Cache) {
        self.note_use(cache, false);
    }

    /// Syncs a directory. A database opens its directory only for that, so the opening was no listing.
    pub async fn sync_directory(self) -> crate::Result<()> {
        self.note_work(&self.mount.connection.cache().await);
        self.sync_all().await
    }

    /// Describes the caller, who removes a name from the directory of the request.
    pub fn remover(&self, cache: &Cache) -> Option<Remover> {
        if !has_trash(cache) {
            return None;
        }
        let processes = self.mount.processes;
        let tables = &mut *self.mount.removers.0.lock();
        let read =
            || processes.process_of(self.pid).map(|it| Origin { driver: driver_of(processes, &it), process: it });
        let Origin { process, driver } = recent(&mut tables.origins, self.pid, read)?;
        let mut use_by = |it: &Process| tables.uses.get(&(it.id, it.program.clone(), self.ino)).copied();
        let (manner, listing) = match (use_by(&process), driver.as_ref().and_then(&mut use_by)) {
            // `rm` lists only the directories that it is going to remove.
            (Some(Use::Listing(number)), _) if runs_one_of(&process, &["rm"]) => (RemovalManner::Recursive, number),
            (Some(Use::Listing(number)), _) | (None, Some(Use::Listing(number))) => (RemovalManner::Listed, number),
            (Some(Use::Work), _) => (RemovalManner::AfterWork, 0),
            (None, _) => (RemovalManner::Named, 0),
        };
        let Process { id, program, .. } = driver.unwrap_or(process);
        Some(Remover { process: id, program, manner: manner.into(), listing, ..Remover::default() })
    }
}
