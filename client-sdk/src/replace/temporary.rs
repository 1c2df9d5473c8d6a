//! Temporary files of replacements: their names, and their removal.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::StreamExt as _;
use lru::LruCache;
use pando_proto::ClientId;
use pando_proto::checksum::{crc32c, crc32c_append};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::directory_of;
use crate::{Client, ReadDirOptions, Result};

/// Start of the names of temporary files.
const PREFIX: &str = ".pando-put-";
/// Largest number of names with this start that one sweep looks at.
const MAX_SEARCHED: usize = 4096;
/// Number of entries in one request of a sweep.
const PAGE_ENTRIES: u32 = 64;
/// Time after which a session sweeps a directory again.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
/// Number of directories whose last sweep a session remembers.
const MAX_SWEPT: NonZeroUsize = NonZeroUsize::new(1024).unwrap();
/// Largest number of removals that are under way.
const MAX_PARALLEL_REMOVALS: usize = 128;

/// The temporary files of one session.
#[derive(Default)]
pub(crate) struct Temporaries(Mutex<State>);

#[derive(Default)]
struct State {
    /// Temporary files that exist, or may exist.
    under_way: BTreeSet<PathBuf>,
    /// Number of names that were given.
    count: u64,
    /// The time of the last sweep of each directory. Most sessions never need the table.
    swept: Option<LruCache<PathBuf, Instant>>,
}

/// The name of a temporary file. A drop removes the file in the background, unless it was renamed or removed.
#[derive(Debug)]
pub(crate) struct Temporary {
    pub client: Client,
    pub path: PathBuf,
}

impl Temporary {
    /// Returns a name beside `path` that nobody else uses, because it contains the id of the session.
    pub fn beside(client: &Client, path: &Path) -> Self {
        let mut state = client.session().temporaries.0.lock();
        let path = directory_of(path).join(temporary_name(&client.map().cluster_id, client.id(), state.count));
        state.count += 1;
        state.under_way.insert(path.clone());
        Self { client: client.clone(), path }
    }

    /// Forgets the name, because the file has its final one now.
    pub fn forget(self) {
        self.client.session().temporaries.0.lock().under_way.remove(&self.path);
    }

    /// Removes the file.
    pub async fn remove(&self) {
        remove(&self.client, &self.path).await;
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let may_exist = self.client.session().temporaries.0.lock().under_way.contains(&self.path);
        if let (true, Ok(runtime)) = (may_exist, tokio::runtime::Handle::try_current()) {
            let client = self.client.clone();
            let path = std::mem::take(&mut self.path);
            pando_rpc::spawn_on(&runtime, async move { remove(&client, &path).await });
        }
    }
}

/// Removes a temporary file. After an error, it stays until a sweep after the end of this session.
async fn remove(client: &Client, path: &Path) {
    let _ = client.remove_file(path).await;
    client.session().temporaries.0.lock().under_way.remove(path);
}

impl Client {
    /// Returns true for the name of the temporary file of a [replacement](crate::Replacement). Such a file is incomplete.
    pub fn is_temporary_name(&self, name: &[u8]) -> bool {
        name.starts_with(PREFIX.as_bytes()) && session_of(&self.map().cluster_id, name).is_some()
    }

    /// Removes the temporary files of all unfinished [replacements](crate::Replacement) of this session, which fail then.
    /// A program calls this before an early end, because a dropped replacement is removed only in the background.
    pub async fn discard_replacements(&self) {
        let left = self.session().temporaries.0.lock().under_way.clone();
        futures_util::stream::iter(&left).for_each_concurrent(MAX_PARALLEL_REMOVALS, |path| remove(self, path)).await;
    }

    /// Removes the temporary files that ended sessions have left in a directory, as far as the user may.
    pub(crate) async fn sweep_temporaries(&self, dir: &Path) -> Result<()> {
        if !self.session().temporaries.begin_sweep(dir) {
            return Ok(());
        }
        for name in abandoned_temporaries(self, dir).await? {
            let _ = self.remove_file(dir.join(name)).await;
        }
        Ok(())
    }
}

/// Returns the names of the temporary files in a directory whose sessions have ended.
pub async fn abandoned_temporaries(client: &Client, dir: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    let options = ReadDirOptions { page: PAGE_ENTRIES, ..ReadDirOptions::default() };
    let mut listing = client.read_dir_after(dir, PREFIX, options).await?;
    let mut has_ended = BTreeMap::from([(client.id(), false)]);
    for _ in 0..MAX_SEARCHED {
        let next = listing.next_entry().await?;
        let Some(entry) = next.filter(|entry| entry.name().starts_with(PREFIX.as_bytes())) else { break };
        let Some(session) = session_of(&client.map().cluster_id, entry.name()) else { continue };
        // A reduced map has no other sessions, so the mons are asked.
        if let Entry::Vacant(unknown) = has_ended.entry(session) {
            unknown.insert(client.session_has_ended(session).await?);
        }
        if has_ended[&session] {
            names.push(String::from_utf8_lossy(entry.name()).into_owned());
        }
    }
    Ok(names)
}

impl Temporaries {
    /// Returns false if the directory was swept a short time ago.
    fn begin_sweep(&self, dir: &Path) -> bool {
        let mut state = self.0.lock();
        let swept = state.swept.get_or_insert_with(|| LruCache::new(MAX_SWEPT));
        let is_due = swept.get(dir).is_none_or(|last| last.elapsed() >= SWEEP_INTERVAL);
        if is_due {
            swept.put(dir.to_owned(), Instant::now());
        }
        is_due
    }
}

/// The name of a temporary file. No other program makes names with this checksum, so no file of a user is taken for a
/// temporary file.
fn temporary_name(cluster: &[u8; 16], session: ClientId, number: u64) -> String {
    let name = format!("{PREFIX}{}-{number}", session.0);
    let sum = crc32c_append(crc32c(cluster), name.as_bytes());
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
    fn only_names_that_a_session_made_are_temporary() {
        let cluster = [7; 16];
        let other = [8; 16];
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
