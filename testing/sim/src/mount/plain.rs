//! System calls through a client without a cache.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use pando_client::{Client, File, OpenOptions, Result};

use super::{MAX_FILE_BYTES, Syscall, stat_text, text_of};

/// A client without a cache, and its open files.
pub struct PlainClient {
    /// The client.
    pub client: Client,
    files: RefCell<BTreeMap<usize, Rc<File>>>,
}

impl PlainClient {
    /// Wraps a client.
    pub fn new(client: Client) -> Self {
        Self { client, files: RefCell::default() }
    }

    /// Runs a system call.
    pub async fn call(&self, call: Syscall<'_>) -> Result<String> {
        let (client, file) = (&self.client, |fd| Rc::clone(&self.files.borrow()[&fd]));
        match call {
            Syscall::Mkdir(path) => client.create_dir(path).await?,
            Syscall::Rmdir(path) => client.remove_dir(path).await?,
            Syscall::Unlink(path) => client.remove_file(path).await?,
            Syscall::Rename(from, to) => client.rename(from, to).await?,
            Syscall::Exchange(one, other) => client.exchange(one, other).await?,
            Syscall::Link(old, new) => client.hard_link(old, new).await?,
            Syscall::Symlink(path, target) => client.symlink(target, path).await?,
            Syscall::Truncate(path, size) => client.truncate(path, size).await?,
            Syscall::Put(path, data) => client.write(path, data).await?,
            Syscall::Open(fd, path) => {
                let file = OpenOptions::new().read(true).write(true).open(client, path).await?;
                self.files.borrow_mut().insert(fd, Rc::new(file));
            }
            Syscall::Close(fd) => drop(self.files.borrow_mut().remove(&fd)),
            Syscall::Write(fd, Some(offset), data) => file(fd).write_at(offset, data).await?,
            Syscall::Write(fd, None, data) => drop(file(fd).append_at_end(data).await?),
            Syscall::Fsync(_) | Syscall::Sync => {}
            Syscall::Read(fd) => return file(fd).read_at(0, MAX_FILE_BYTES).await.map(text_of),
            Syscall::Fstat(fd) => return file(fd).metadata().await.map(stat_text),
            Syscall::Get(path) => return client.read(path).await.map(text_of),
            Syscall::Stat(path) => return client.symlink_metadata(path).await.map(stat_text),
            Syscall::ReadLink(path) => return Ok(client.read_link(path).await?.display().to_string()),
            Syscall::List(path) => {
                let (mut listing, mut names) = (client.read_dir(path).await?, Vec::new());
                while let Some(entry) = listing.next_entry().await? {
                    names.push(text_of(entry.name()));
                }
                return Ok(names.join(" "));
            }
        }
        Ok(String::new())
    }
}
