//! Temporary files of `put` in the cluster: their names, and their removal.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use futures_util::StreamExt as _;
use pando_client::{Client, ReadDirOptions};
use pando_proto::ClientId;

use super::directory_of;

/// Start of the names of temporary files.
const PREFIX: &str = ".pando-put-";
/// Number of entries of a directory that are searched for abandoned files. Names come in byte order, so these files are
/// among the first.
const MAX_SEARCHED: usize = 512;
/// Number of entries in one request of this search.
const PAGE_ENTRIES: u32 = 64;
/// Largest number of removals that are under way.
const MAX_PARALLEL_REMOVALS: usize = 128;

/// The temporary files of one command.
pub struct Temporaries {
    client: Client,
    /// Temporary files that exist, or may exist.
    under_way: RefCell<BTreeSet<PathBuf>>,
    /// Number of names that were given.
    count: Cell<u64>,
    /// Directories in which no abandoned files are left.
    swept: RefCell<BTreeSet<PathBuf>>,
    /// The answers of the mons about sessions that have left temporary files: true for one that has ended.
    ended: RefCell<BTreeMap<ClientId, bool>>,
}

impl Temporaries {
    pub fn new(client: Client) -> Self {
        let (under_way, count, swept, ended) = Default::default();
        Self { client, under_way, count, swept, ended }
    }

    /// Returns a name beside `path` that no other command uses, because it contains the id of the session.
    pub fn add(&self, path: &Path) -> PathBuf {
        let number = self.count.replace(self.count.get() + 1);
        let name = temporary_name(&self.client.map().cluster_id, self.client.id(), number);
        let temporary = directory_of(path).join(name);
        self.under_way.borrow_mut().insert(temporary.clone());
        temporary
    }

    /// Forgets a temporary file that has its final name now.
    pub fn forget(&self, temporary: &Path) {
        self.under_way.borrow_mut().remove(temporary);
    }

    /// Removes a temporary file. Errors are ignored, because an earlier error was reported already.
    pub async fn remove(&self, temporary: &Path) {
        let _ = self.client.remove_file(temporary).await;
        self.forget(temporary);
    }

    /// Removes all temporary files that are left.
    pub async fn clean_up(&self) {
        let left = self.under_way.borrow().clone();
        futures_util::stream::iter(&left)
            .for_each_concurrent(MAX_PARALLEL_REMOVALS, |temporary| self.remove(temporary))
            .await;
    }

    /// Removes the files that killed commands have left in a directory, if the user may.
    pub async fn sweep(&self, dir: &Path) {
        if !self.swept.borrow_mut().insert(dir.to_owned()) {
            return;
        }
        let options = ReadDirOptions { page: PAGE_ENTRIES, ..ReadDirOptions::default() };
        let Ok(dir) = self.client.open_dir(dir).await else { return };
        let Ok(mut listing) = dir.read_dir_with(options).await else { return };
        for _ in 0..MAX_SEARCHED {
            let Ok(Some(entry)) = listing.next_entry().await else { return };
            let name = entry.file_name();
            if let Some(session) = session_of(&self.client.map().cluster_id, name.as_bytes()) {
                if self.has_ended(session).await {
                    let _ = dir.remove_file(name).await;
                }
            } else if name.as_bytes() > PREFIX.as_bytes() && !name.as_bytes().starts_with(PREFIX.as_bytes()) {
                return;
            }
        }
    }

    /// Asks the mons, because the map of the command has no other sessions. Without an answer the file stays.
    async fn has_ended(&self, session: ClientId) -> bool {
        if let Some(has_ended) = self.ended.borrow().get(&session) {
            return *has_ended;
        }
        let has_ended = session != self.client.id() && self.client.session_has_ended(session).await.unwrap_or(false);
        self.ended.borrow_mut().insert(session, has_ended);
        has_ended
    }
}

/// The name of a temporary file. No other program makes names with this checksum, so no file of a user is taken for a
/// temporary file.
fn temporary_name(cluster: &[u8; 16], session: ClientId, number: u64) -> String {
    let name = format!("{PREFIX}{}-{number}", session.0);
    let sum = crc32c::crc32c_append(crc32c::crc32c(cluster), name.as_bytes());
    format!("{name}-{sum:08x}")
}

/// Returns the session that has made a temporary file, by its name.
fn session_of(cluster: &[u8; 16], name: &[u8]) -> Option<ClientId> {
    let name = std::str::from_utf8(name).ok()?;
    let mut parts = name.strip_prefix(PREFIX)?.split('-');
    let session = ClientId(parts.next()?.parse().ok()?);
    let number = parts.next()?.parse().ok()?;
    (name == temporary_name(cluster, session, number)).then_some(session)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_this_command_made_are_its_own() {
        let (cluster, other) = ([7; 16], [8; 16]);
        let name = temporary_name(&cluster, ClientId(20), 3);
        assert_eq!(session_of(&cluster, name.as_bytes()), Some(ClientId(20)));
        assert_eq!(session_of(&other, name.as_bytes()), None);
        for theirs in [".pando-put-20-3", ".pando-put-20-3-", ".pando-put-20-3-00000000", ".pando-put-", "x"] {
            assert_eq!(session_of(&cluster, theirs.as_bytes()), None, "{theirs}");
        }
        assert_eq!(session_of(&cluster, format!("{name}0").as_bytes()), None);
        assert_eq!(session_of(&cluster, name.replace("-20-", "-020-").as_bytes()), None);
    }
}
