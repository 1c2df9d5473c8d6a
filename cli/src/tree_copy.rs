//! Recursive copies between this machine and the cluster, with many files under way.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;

use pando_client::internal::copy::Pieces;
use pando_client::{Dir, FileKind, Metadata, ReadDirOptions};
use pando_rpc::ParallelWalk;
use smart_default::SmartDefault;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::attributes::Attributes;
use crate::failure::{Failure, Failures, Result, UNREACHABLE, print_note};
use crate::progress::Progress;

/// Largest number of files and directories that are under way.
pub const MAX_PARALLEL: usize = 128;
/// Largest number of directories that are under way. Each keeps a directory of this machine open until all directories
/// in it are copied.
const MAX_PARALLEL_DIRECTORIES: usize = 16;
/// Largest amount of file data in memory, in KiB.
const MAX_MEMORY_KIB: usize = 64 << 10;
/// Files up to this size are copied at once. Larger files are copied in chunks of this size.
pub const CHUNK_BYTES: u64 = 4 << 20;
/// Largest number of chunks of a file that are under way.
pub const MAX_PARALLEL_CHUNKS: usize = 8;
pub const CHUNKS: Pieces = Pieces { bytes: CHUNK_BYTES, parallel: MAX_PARALLEL_CHUNKS };

/// The content of a directory that is still to copy.
#[derive(SmartDefault)]
pub struct Listing<E> {
    pub directories: Vec<E>,
    /// Files, symlinks, and everything else.
    pub files: Vec<E>,
    /// The path of the directory's copy, and the attributes that the copy gets when its content is complete. `None`
    /// without `-p`.
    pub attributes: Option<(PathBuf, Attributes)>,
}

/// A recursive copy in one direction.
pub trait TreeCopy {
    /// An entry of a directory.
    type Entry;

    /// Creates the copy of a directory, and lists the directory.
    async fn directory(&self, entry: Self::Entry) -> Result<Listing<Self::Entry>>;

    /// Copies an entry that is not a directory.
    async fn file(&self, entry: Self::Entry) -> Result<()>;

    /// Sets the attributes of a directory's copy. Everything in the directory was copied before.
    async fn set_attributes(&self, copy: PathBuf, attributes: Attributes) -> Result<()>;
}

/// The copy of a directory whose content is not complete. Each entry that is still to copy holds a reference, and so
/// does each incomplete directory in it.
struct Incomplete {
    copy: PathBuf,
    attributes: Attributes,
    parent: Parent,
}

/// The directory that an entry belongs to, if it gets attributes.
type Parent = Option<Rc<Incomplete>>;

/// Limit for the file data that a copy has in memory.
pub struct MemoryLimit(Semaphore);

impl MemoryLimit {
    pub fn new() -> Self {
        Self(Semaphore::new(MAX_MEMORY_KIB))
    }

    /// Waits until there is memory for so many bytes. The memory is free again when the permit is dropped.
    pub async fn reserve(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        let kib = bytes.div_ceil(1024).min(MAX_MEMORY_KIB as u64);
        // The semaphore is never closed.
        self.0.acquire_many(kib as u32).await.ok()
    }
}

/// Errors and progress of a command that works on many files.
pub struct Report {
    pub(crate) progress: Progress,
    /// True if the command continues after errors that concern one file.
    keep_going: bool,
    failures: RefCell<Failures>,
}

impl Report {
    pub fn new(quiet: bool, keep_going: bool) -> Self {
        Self { progress: Progress::new(quiet), keep_going, failures: RefCell::default() }
    }

    /// Takes the outcome for one file. Returns `Err` if the command has to stop.
    pub(crate) fn note(&self, outcome: Result<()>) -> Result<()> {
        match outcome {
            Err(failure) if self.keep_going => self.warn(failure),
            outcome => outcome,
        }
    }

    /// Prints an error after which the command continues. Returns `Err` if it cannot, as without a cluster.
    pub(crate) fn warn(&self, failure: Failure) -> Result<()> {
        let mut outcome = Ok(());
        self.progress.print(|| outcome = self.failures.borrow_mut().note(Err(failure)));
        outcome
    }

    /// Ends the command. If `outcome` is an error, `what` was done before is printed: `copied` or `removed`.
    pub fn finish(&self, what: &str, outcome: Result<()>) -> Result<()> {
        self.progress.clear();
        let outcome = outcome.and_then(|()| self.failures.take().finish());
        let (files, bytes) = self.progress.done();
        if files > 0 && !matches!(outcome, Ok(()) | Err(Failure::OutputClosed)) {
            print_note(&format!("{} {what}", self.progress.sum()), files, bytes);
        }
        outcome
    }
}

/// Entries that are still to copy.
struct Pending<E> {
    directories: Vec<(E, Parent)>,
    files: Vec<(E, Parent)>,
}

impl<E> Pending<E> {
    /// Makes entries out of a listing. `above` is the directory that the listed directory belongs to. Returns the parent
    /// of the entries, too.
    fn new(found: Listing<E>, above: Parent) -> (Self, Parent) {
        let parent = match found.attributes {
            Some((copy, attributes)) => Some(Rc::new(Incomplete { copy, attributes, parent: above })),
            None => above,
        };
        let with_parent =
            |entries: Vec<E>| entries.into_iter().map(|entry| (entry, parent.clone())).collect::<Vec<_>>();
        (Self { directories: with_parent(found.directories), files: with_parent(found.files) }, parent)
    }
}

/// Ends the copy of one entry of `parent`. If it was the last one, the directory gets its attributes, and has itself
/// ended in its parent. After an error, the directories above still get theirs.
async fn end_entry<C: TreeCopy>(copy: &C, mut parent: Parent, report: &Report) -> Result<()> {
    let mut outcome = Ok(());
    while let Some(directory) = parent.and_then(Rc::into_inner) {
        let set = copy.set_attributes(directory.copy, directory.attributes).await;
        outcome = outcome.and(report.note(set));
        parent = directory.parent;
    }
    outcome
}

/// Copies everything in `found`. Each directory is created before its content, and gets its attributes after it. After an
/// error that stops the copy, the files under way are finished, so that the report is right.
pub async fn copy_all<C: TreeCopy>(copy: &C, found: Listing<C::Entry>, report: &Report) -> Result<()> {
    let step = |((entry, parent), is_directory): ((C::Entry, Parent), bool)| async move {
        let listed = if is_directory {
            copy.directory(entry).await
        } else {
            copy.file(entry).await.map(|()| Listing::default())
        };
        let (outcome, parent) = match listed {
            Ok(found) => {
                let (entries, parent) = Pending::new(found, parent);
                (Ok(entries), parent)
            }
            Err(failure) => (Err(failure), parent),
        };
        let ended = end_entry(copy, parent, report).await;
        (is_directory, outcome.and_then(|entries| ended.map(|()| entries)))
    };
    let (Pending { mut directories, files }, top) = Pending::new(found, None);
    end_entry(copy, top, report).await?;
    let as_file = |file| (file, false);
    let mut walk = ParallelWalk::new(MAX_PARALLEL, files.into_iter().map(as_file).collect(), step);
    let mut running_directories = 0;
    let mut stopped_by = None;
    loop {
        // Files go first, and then the directory that was found last. So the list of pending entries stays short.
        while walk.has_room()
            && running_directories < MAX_PARALLEL_DIRECTORIES
            && let Some(directory) = directories.pop()
        {
            running_directories += 1;
            walk.add([(directory, true)]);
        }
        let Some((was_directory, outcome)) = walk.next().await else { break };
        running_directories -= usize::from(was_directory);
        let outcome = outcome.map(|found| {
            directories.extend(found.directories);
            walk.add(found.files.into_iter().map(as_file));
        });
        match report.note(outcome) {
            // Without a cluster, the others would wait for their timeouts.
            Err(failure) if failure.exit_code() == UNREACHABLE => return Err(failure),
            Err(failure) if stopped_by.is_some() => report.warn(failure)?,
            Err(failure) => {
                stopped_by = Some(failure);
                walk.stop();
            }
            Ok(()) => {}
        }
    }
    stopped_by.map_or(Ok(()), Err)
}

/// Counts the entries below a directory of the cluster.
async fn count_entries(top: Dir, count_directories: bool, progress: &Progress) -> pando_client::Result<()> {
    let mut stack = vec![top];
    while let Some(dir) = stack.pop() {
        // A removal takes such a directory as a whole, and a listing would copy its entries.
        if count_directories && dir.was_unfilled_clone() {
            continue;
        }
        let options = ReadDirOptions { metadata: !count_directories, ..ReadDirOptions::default() };
        let mut listing = dir.read_dir_with(options).await?;
        while let Some(entry) = listing.next_entry().await? {
            let is_directory = entry.kind() == FileKind::Directory;
            if !is_directory || count_directories {
                progress.add_found(entry.metadata().map_or(0, Metadata::len));
            }
            if is_directory {
                stack.push(dir.open_dir(entry.file_name()).await?);
            }
        }
    }
    Ok(())
}

/// Runs `work` on a directory of the cluster. Meanwhile the progress bar, if there is one, learns how much there is to
/// do. With `count_directories`, directories count like files, and sizes do not count.
pub async fn while_counting<T>(
    work: impl Future<Output = T>,
    top: &Dir,
    count_directories: bool,
    progress: &Progress,
) -> T {
    if !progress.is_shown() {
        return work.await;
    }
    let counting = async {
        // The work reports errors.
        let _ = count_entries(top.clone(), count_directories, progress).await;
        std::future::pending::<std::convert::Infallible>().await
    };
    tokio::select! {
        done = work => done,
        never = counting => match never {},
    }
}
