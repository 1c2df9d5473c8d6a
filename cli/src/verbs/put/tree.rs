//! `pando put -r`: a directory of this machine, with everything below it.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use pando_client::Client;
use pando_client::internal::masked;
use pando_proto::{Errno, Error};
use rustix::fs::FileType;

use super::{Links, Put};
use crate::attributes::Attributes;
use crate::failure::{Failure, Result};
use crate::progress::Progress;
use crate::tree_copy::{Listing, TreeCopy, copy_all};
use crate::walk::LocalDir;

/// A directory of this machine, and its copy.
struct Directory {
    dir: LocalDir,
    from: PathBuf,
    to: PathBuf,
    /// This command has created the copy.
    is_new: bool,
}

/// An entry of a directory. It is found by its name in the open directory, so nobody can redirect the copy by a symlink.
pub struct Entry {
    parent: Rc<Directory>,
    name: OsString,
}

/// Copies a directory. `remote` is the path of its copy.
pub async fn copy(put: &Put, local: &Path, remote: &Path) -> Result<()> {
    let top = LocalDir::open(local).map_err(|error| Failure::local(local, &error))?;
    count_in_background(&put.report.progress, local);
    // A symlink is accepted for the directory that the user has named, as with `cp`.
    let listing = put.create_directory(top, local.to_owned(), remote.to_owned(), true).await?;
    let copied = copy_all(put, listing, &put.report).await;
    // Directories close from the bottom, because the way to one leads through those above it.
    for (dir, added) in put.opened_dirs.take().into_iter().rev() {
        let mode = put.client.metadata(&dir).await?.mode();
        put.client.set_permissions(&dir, mode & !added).await?;
    }
    copied
}

impl TreeCopy for Put {
    type Entry = Entry;

    async fn directory(&self, entry: Entry) -> Result<Listing<Entry>> {
        let Entry { parent, name } = entry;
        let (from, to) = (parent.from.join(&name), parent.to.join(&name));
        let dir = parent.dir.open_dir(&name).map_err(|error| Failure::local(&from, &error))?;
        self.create_directory(dir, from, to, false).await
    }

    async fn file(&self, entry: Entry) -> Result<()> {
        let Entry { parent, name } = entry;
        let (from, to) = (parent.from.join(&name), parent.to.join(&name));
        let local = |error| Failure::local(&from, &error);
        let size = match parent.dir.kind(&name).map_err(local)? {
            FileType::Symlink => {
                let attributes = if self.preserve {
                    self.attributes(&parent.dir.link_metadata(&name).map_err(local)?)
                } else {
                    None
                };
                self.symlink(&parent.dir.read_link(&name).map_err(local)?, &to, attributes).await?;
                0
            }
            FileType::RegularFile => {
                let file = parent.dir.open_file(&name).map_err(local)?;
                if !file.metadata().map_err(local)?.is_file() {
                    return self.leave_out(&from);
                }
                let links = if parent.is_new { Links::None } else { Links::Replace };
                self.file(file, &from, &to, links).await?
            }
            _ => return self.leave_out(&from),
        };
        self.report.progress.add_done(size);
        Ok(())
    }

    async fn set_attributes(&self, copy: PathBuf, attributes: Attributes) -> Result<()> {
        attributes.set_in_cluster(&self.client, &copy, false).await
    }
}

impl Put {
    /// Creates the copy of a directory, or finds it, and lists the directory.
    async fn create_directory(
        &self,
        dir: LocalDir,
        from: PathBuf,
        to: PathBuf,
        follow: bool,
    ) -> Result<Listing<Entry>> {
        let local = |error| Failure::local(&from, &error);
        let found = dir.metadata().map_err(local)?;
        let attributes = self.preserve.then(|| dir.attributes()).transpose().map_err(local)?;
        if let Some(attributes) = &attributes {
            attributes.check_for(&self.client, &from)?;
        }
        // The user must be able to write into the copy until its attributes are set.
        let mode = found.mode() & 0o7777 | 0o700;
        let is_new = make_directory(&self.client, &to, if self.preserve { mode } else { masked(mode) }, follow).await?;
        let added = 0o700 & !found.mode();
        if is_new && !self.preserve && added != 0 {
            self.opened_dirs.borrow_mut().push((to.clone(), added));
        }
        if self.preserve && !is_new && found.mode() & 0o700 != 0o700 {
            // An earlier copy has left the directory read-only. If it has another owner, its entries report the error.
            let _ = self.client.set_permissions(&to, mode).await;
        }
        if let Some(attributes) = &attributes {
            attributes.set_inline_limit(&self.client, &to).await?;
        }
        let entries = dir.entries().map_err(local)?;
        // With the dot, the path leads to the directory also if the user has named a symlink.
        let attributes = attributes.map(|attributes| (if follow { to.join(".") } else { to.clone() }, attributes));
        let parent = Rc::new(Directory { dir, from, to, is_new });
        let mut listing = Listing { attributes, ..Listing::default() };
        for (name, is_directory) in entries {
            let entry = Entry { parent: Rc::clone(&parent), name };
            if is_directory { listing.directories.push(entry) } else { listing.files.push(entry) }
        }
        Ok(listing)
    }

    /// Reports something that cannot be copied, such as a socket.
    fn leave_out(&self, from: &Path) -> Result<()> {
        let text = format!("{}: neither file, directory nor symlink, left out", crate::output::text_of(from));
        self.report.warn(Failure::Local(text))
    }
}

/// Creates a directory, or finds it. Returns true if it is new. With `follow`, a symlink to a directory is accepted:
/// see [`Links::Follow`].
async fn make_directory(client: &Client, to: &Path, mode: u32, follow: bool) -> Result<bool> {
    let found = match client.create_dir_with_mode(to, mode).await {
        Err(error) if error.errno() == Errno::EEXIST && follow => client.metadata(to).await?,
        Err(error) if error.errno() == Errno::EEXIST => client.symlink_metadata(to).await?,
        other => return other.map(|_| true).map_err(Failure::from),
    };
    if found.is_dir() { Ok(false) } else { Err(Failure::from(Error::posix(Errno::ENOTDIR)).at(to)) }
}

/// Counts the files on another thread, if there is a progress bar to show the time left.
fn count_in_background(progress: &Progress, local: &Path) {
    if !progress.is_shown() {
        return;
    }
    let (progress, mut stack) = (progress.clone(), vec![local.to_owned()]);
    std::thread::spawn(move || {
        while let Some(directory) = stack.pop() {
            // The copy reports what cannot be read.
            for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
                match entry.metadata() {
                    Ok(found) if found.is_dir() => stack.push(entry.path()),
                    Ok(found) => progress.add_found(if found.is_file() { found.len() } else { 0 }),
                    Err(_) => {}
                }
            }
        }
    });
}
