//! `pando du`. JSON: `path`, `bytes`, `files`, `directories`; with `--fast` also `is_complete`. A directory given as an
//! argument also has `unnamed_bytes`, and the keys of snapshot usage.
//!
//! `pando du --track|--untrack`. JSON: `path`, `is_tracked`.
//!
//! The size is the sum of the lengths of the files, as `ls -l` shows them, without copies on several OSDs. A file with
//! several names counts once.

mod fast;

use std::cell::Cell;
use std::collections::HashSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use pando_client::{Client, FileKind, SnapshotUsage, Visitor, WalkEntry};
use serde_json::json;

use crate::args::DuArgs;
use crate::failure::{Failure, Failures, Result};
use crate::output::{self, bytes_text};
use crate::session::Session;
use crate::snapshot_usage;

pub async fn run(session: &Session, client: &Client, args: DuArgs) -> Result<()> {
    match args {
        DuArgs { fast: true, .. } => fast::show(client, &args, session.json).await,
        DuArgs { track: true, .. } | DuArgs { untrack: true, .. } => fast::track(session, client, &args).await,
        _ => all(client, &args, session.json).await,
    }
}

async fn all(client: &Client, args: &DuArgs, json: bool) -> Result<()> {
    let max_depth = if args.summarize { 0 } else { args.max_depth.unwrap_or(usize::MAX) };
    let mut summer = Summer {
        printer: Printer { json, exact: args.bytes, beside: None },
        max_depth,
        linked: HashSet::new(),
        failures: Failures::default(),
    };
    for path in &args.paths {
        summer.printer.beside = Beside::of(client, path).await;
        let outcome = client.walk(path, &mut summer).await;
        summer.failures.note(outcome.map_err(|failure| failure.at(path)))?;
    }
    summer.failures.finish()
}

/// Sums of a directory and everything below it.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    bytes: u64,
    files: u64,
    directories: u64,
}

impl Totals {
    fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            files: self.files + other.files,
            directories: self.directories + other.directories,
        }
    }
}

/// A directory that gets a line of its own. It is complete when nobody refers to it any more: neither its own listing
/// nor a directory below it.
struct Line {
    path: PathBuf,
    totals: Cell<Totals>,
    parent: Option<Rc<Line>>,
}

struct Summer {
    printer: Printer,
    max_depth: usize,
    /// Inode numbers of files with several names.
    linked: HashSet<u64>,
    failures: Failures,
}

impl Visitor for Summer {
    type Dir = Rc<Line>;
    type Error = Failure;

    fn visit(&mut self, found: &WalkEntry, parent: Option<&Rc<Line>>) -> Result<Option<Rc<Line>>> {
        let is_directory = found.kind == FileKind::Directory;
        let attributes = found.metadata.as_ref();
        let counts = attributes.is_none_or(|file| is_directory || file.nlink() < 2 || self.linked.insert(file.ino()));
        let own = Totals {
            bytes: attributes.filter(|_| counts && !is_directory).map_or(0, pando_client::Metadata::len),
            files: u64::from(counts && !is_directory),
            directories: u64::from(is_directory),
        };
        if let Some(parent) = parent.filter(|_| !is_directory || found.depth > self.max_depth) {
            parent.totals.set(parent.totals.get().plus(own));
            return Ok(is_directory.then(|| Rc::clone(parent)));
        }
        let line = Line { path: found.path.clone(), totals: Cell::new(own), parent: parent.cloned() };
        if is_directory {
            return Ok(Some(Rc::new(line)));
        }
        self.printer.print(&line.path, own, None)?;
        Ok(None)
    }

    fn fail(&mut self, error: pando_client::Error) -> Result<()> {
        self.failures.note(Err(error.into()))
    }

    fn leave(&mut self, dir: Rc<Line>) -> Result<()> {
        let mut next = Some(dir);
        while let Some(line) = next.and_then(Rc::into_inner) {
            let totals = line.totals.get();
            self.printer.print(&line.path, totals, None)?;
            if let Some(parent) = &line.parent {
                parent.totals.set(parent.totals.get().plus(totals));
            }
            next = line.parent;
        }
        Ok(())
    }
}

/// The space that a named directory takes beside its files.
struct Beside {
    path: PathBuf,
    snapshots: SnapshotUsage,
    unnamed_bytes: u64,
}

impl Beside {
    /// Returns `None` for a path that is no readable directory. The walk reports that.
    async fn of(client: &Client, path: &Path) -> Option<Self> {
        let (snapshots, usage) = tokio::join!(client.snapshot_usage(path), client.usage(path));
        let unnamed_bytes = usage.ok()?.map_or(0, |usage| usage.unnamed_bytes);
        Some(Self { path: path.to_owned(), snapshots: snapshots.ok()?, unnamed_bytes })
    }

    /// Prints notes on standard error, so that the output keeps one line for each directory.
    fn print_notes(&self) {
        let mut lines = snapshot_usage::lines_of_kept(&self.snapshots);
        if self.snapshots.held_bytes > 0 {
            lines.insert(0, format!("snapshots hold {} more", bytes_text(self.snapshots.held_bytes)));
        }
        if self.unnamed_bytes > 0 {
            lines.push(format!("open files without a name have {} more", bytes_text(self.unnamed_bytes)));
        }
        for line in lines {
            pando_rpc::complain!("pando: {}: {line}", output::text_of(&self.path));
        }
    }
}

struct Printer {
    json: bool,
    exact: bool,
    beside: Option<Beside>,
}

impl Printer {
    /// `is_complete` is set for counted totals.
    fn print(&self, path: &Path, totals: Totals, is_complete: Option<bool>) -> Result<()> {
        let beside = self.beside.as_ref().filter(|beside| beside.path == path && totals.directories > 0);
        let path = path.as_os_str().as_bytes();
        if self.json {
            let numbers = json!({"bytes": totals.bytes, "files": totals.files, "directories": totals.directories});
            let mut fields = output::named("path", path, numbers);
            fields.extend(is_complete.map(|is_complete| ("is_complete".to_owned(), is_complete.into())));
            if let Some(beside) = beside {
                fields.insert("unnamed_bytes".to_owned(), beside.unnamed_bytes.into());
                snapshot_usage::put(&mut fields, &beside.snapshots);
            }
            return output::object(fields);
        }
        let size =
            if self.exact { format!("{:>10}", totals.bytes) } else { format!("{:>11}", bytes_text(totals.bytes)) };
        let note = if is_complete == Some(false) { "  (incomplete: still being counted)" } else { "" };
        output::line(format!("{size}  {}{note}", output::shown(path)))?;
        if let Some(beside) = beside {
            beside.print_notes();
        }
        Ok(())
    }
}
