//! The entries of a directory or a tree, as fsspec sees them.

use std::path::Path;

use pando_client::{Client, Errno, Error, FileKind, Result, Visitor, WalkEntry};

use crate::convert::Entry;
use crate::files::each;

/// Returns the attributes of a path. A symlink has those of its target. If that is missing, it has its own, unless
/// the caller `needs_target`.
pub async fn info(client: &Client, path: &Path, needs_target: bool) -> Result<Entry> {
    let own = client.symlink_metadata(path).await?;
    if !own.is_symlink() {
        return Ok(Entry::new(path.into(), own));
    }
    let target = match client.metadata(path).await {
        Err(error) if leads_nowhere(&error) && !needs_target => own,
        target => target?,
    };
    Ok(Entry { is_link: true, ..Entry::new(path.into(), target) })
}

/// Returns true for the errors of a symlink whose target the user cannot reach.
fn leads_nowhere(error: &Error) -> bool {
    matches!(error.errno(), Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP | Errno::EACCES | Errno::EXDEV)
}

struct Collector<'a> {
    client: &'a Client,
    max_depth: usize,
    /// The attributes are kept. They need more memory than the names.
    is_detailed: bool,
    entries: Vec<Entry>,
}

impl Visitor for Collector<'_> {
    type Dir = ();
    type Error = Error;

    fn visit(&mut self, entry: &WalkEntry, _: Option<&()>) -> Result<Option<()>> {
        if entry.path.file_name().is_some_and(|name| self.client.is_temporary_name(name.as_encoded_bytes())) {
            return Ok(None);
        }
        // The root has a slash at its end.
        let path = if entry.depth == 0 { entry.path.components().as_path() } else { &entry.path };
        let metadata = entry.metadata.as_ref().filter(|_| self.is_detailed).cloned().map(Box::new);
        let is_link = entry.kind == FileKind::Symlink;
        self.entries.push(Entry { path: path.into(), kind: entry.kind, is_link, metadata });
        Ok((entry.kind == FileKind::Directory && entry.depth < self.max_depth).then_some(()))
    }

    fn fail(&mut self, error: Error) -> Result<()> {
        // Somebody has removed the directory since its parent was listed. In a snapshot, that has ended as a whole.
        let is_gone =
            error.reason() == pando_client::Reason::Posix && matches!(error.errno(), Errno::ENOENT | Errno::ESTALE);
        let is_in_snapshot = error.path().is_some_and(|path| path.windows(12).any(|part| part == b"/.snapshots/"));
        if is_gone && !is_in_snapshot { Ok(()) } else { Err(error) }
    }
}

/// Returns `root` and all entries below it, sorted by path. For a file, returns only that.
///
/// A symlink to a file counts as that file. No symlink to a directory is followed, except for the root.
/// Files that are still being written under a temporary name are left out.
pub async fn tree(client: &Client, root: &Path, max_depth: usize, is_detailed: bool) -> Result<Vec<Entry>> {
    let mut found = Collector { client, max_depth, is_detailed, entries: Vec::new() };
    // The slash at the end follows a symlink.
    match client.walk(root.join(""), &mut found).await {
        Err(error) if found.entries.is_empty() && matches!(error.errno(), Errno::ENOTDIR | Errno::ENOENT) => {
            return Ok(vec![info(client, root, false).await?]);
        }
        outcome => outcome?,
    }
    let mut entries = found.entries;
    let links: Vec<&mut Entry> = entries.iter_mut().filter(|entry| entry.is_link).collect();
    let paths: Vec<_> = links.iter().map(|link| link.path.clone()).collect();
    let targets = each(paths.iter().map(|path| client.metadata(path)).collect()).await?;
    for (link, target) in links.into_iter().zip(targets) {
        match target {
            Ok(file) if file.is_file() => *link = Entry { is_link: true, ..Entry::new(link.path.clone(), file) },
            Err(error) if !leads_nowhere(&error) => return Err(error),
            _ => {}
        }
    }
    entries.sort_unstable_by(|one, other| one.path.cmp(&other.path));
    Ok(entries)
}
