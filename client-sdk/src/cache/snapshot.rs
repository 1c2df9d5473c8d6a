//! [`SnapshotCache`]: reads in a snapshot from the pages of its listings (R135).

mod pages;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use pando_proto::mds::{self, Caller, DataHome, ReaddirRequest, ReaddirResponse, Target};
use pando_rpc::waiting_for;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};

use self::pages::{Key, Page, Pages, SeenDir, body_bytes};
use super::prefetch::limits::DiskHistory;
use super::prefetch::read_ahead::ReadAhead;
use super::shell::Cache;
use super::types::ContentVersion;
use crate::disk::SessionDisk;
use crate::file::OpenFile;
use crate::path::check_name;
use crate::{Client, DirEntry, File, Metadata, Result, SnapshotPath};

/// The tokens in an older page may have expired (R55). An OSD would refuse each of them once.
const TOKEN_AGE: Duration = Duration::from_secs(45);

/// No directory is listed ahead beside so many fetches. Each answer may have a MiB.
const MAX_FETCHES: usize = 32;
/// A listing gets about as many bytes of bodies from the disk cache as from a rank.
const MAX_LOADED_BYTES: u64 = 1 << 20;

/// The calls of [`SnapshotPath`], with a cache of names, attributes and small files.
///
/// Nothing in a snapshot changes, but the cache does not notice its removal. So the owner checks that from time to time,
/// and calls [`disable`](Self::disable). A disabled cache passes each call on to the cluster.
#[derive(Debug)]
pub struct SnapshotCache {
    pages: Mutex<Option<Pages>>,
    /// The fetches that are under way.
    fetches: Mutex<BTreeMap<Key, Weak<OnceCell<()>>>>,
    read_ahead_memory: Arc<Semaphore>,
    disk_history: Mutex<DiskHistory>,
    /// Listings bring the extended attributes. A local job has them from its own listing.
    lists_xattrs: bool,
}

fn seen(client: &Client, dir: &SnapshotPath) -> Arc<SeenDir> {
    let Target { base, path } = dir.checked().target();
    let Caller { uid, gid, groups, .. } = client.caller().unwrap_or_default();
    Arc::new(SeenDir { path, base, session: client.id().0, user: (uid, gid, groups) })
}

/// Gives the first entries the missing bodies that the disk has. Returns false if it lacks most of them (R137).
async fn load_bodies(disk: &SessionDisk, entries: &mut [mds::DirEntry]) -> bool {
    let mut lacking = Vec::new();
    let mut ids = Vec::new();
    let mut bytes = 0;
    for entry in entries.iter_mut().filter(|entry| entry.body.is_none() && body_bytes(entry) > 0) {
        if let Some(id) = entry.content.filter(|id| id.size == body_bytes(entry) && bytes < MAX_LOADED_BYTES) {
            bytes += id.size;
            ids.push(id);
            lacking.push(entry);
        }
    }
    let bodies = disk.load_bodies(ids).await;
    let has_most = 2 * bodies.iter().flatten().count() >= bodies.len();
    for (entry, body) in lacking.into_iter().zip(bodies) {
        entry.body = body;
    }
    has_most
}

impl SnapshotCache {
    /// Creates a disabled cache. Its files read ahead within the memory that `cache` has for this.
    pub fn new(cache: &Cache) -> Arc<Self> {
        Self::with_memory(Arc::clone(cache.read_ahead_memory()), true)
    }

    pub(crate) fn with_memory(read_ahead_memory: Arc<Semaphore>, lists_xattrs: bool) -> Arc<Self> {
        Arc::new(Self {
            pages: Mutex::default(),
            fetches: Mutex::default(),
            disk_history: Mutex::default(),
            read_ahead_memory,
            lists_xattrs,
        })
    }

    /// Begins to keep up to so many bytes, unless the cache is enabled already.
    pub fn enable(&self, bytes: u64) {
        self.pages.lock().get_or_insert_with(|| Pages::new(bytes.min(isize::MAX as u64) as usize));
    }

    /// Drops all that the cache has.
    pub fn disable(&self) {
        self.pages.lock().take();
    }

    /// Returns true if the cache keeps what it fetches.
    pub fn is_enabled(&self) -> bool {
        self.pages.lock().is_some()
    }

    /// Returns the memory that the cache takes now.
    pub fn bytes(&self) -> u64 {
        self.pages.lock().as_ref().map_or(0, |pages| pages.bytes as u64)
    }

    /// Uses the pages, if they may answer for this directory.
    fn pages<T>(&self, client: &Client, dir: &SnapshotPath, work: impl FnOnce(&mut Pages) -> T) -> Option<T> {
        if client.is_ended() || dir.lists_snapshots() { None } else { self.pages.lock().as_mut().map(work) }
    }

    fn page_of(&self, client: &Client, dir: &SnapshotPath, name: &[u8]) -> Option<Arc<Page>> {
        self.pages(client, dir, |pages| pages.page_of(&seen(client, dir), name))?
    }

    /// Returns the page of a name. Lists a part of the directory if programs miss several names there.
    async fn page_or_guess(&self, client: &Client, dir: &SnapshotPath, name: &[u8]) -> Option<Arc<Page>> {
        if let Some(page) = self.page_of(client, dir, name) {
            return Some(page);
        }
        let after = self.pages(client, dir, |pages| pages.note_miss(&seen(client, dir), name))??;
        // The user may be allowed to search the directory, but not to list it.
        let listing = async { drop(self.list(client, dir, &after, true).await) };
        Box::pin(self.fetch_once((seen(client, dir), after.clone()), listing)).await;
        self.page_of(client, dir, name)
    }

    pub(crate) fn expect_neighbours(&self, client: &Client, file: &SnapshotPath) {
        if let Some((dir, _)) = file.split() {
            self.pages(client, dir, |pages| pages.expect_reads(seen(client, dir)));
        }
    }

    /// Runs the fetch of a page, or waits for that of another caller.
    async fn fetch_once(&self, key: Key, fetch: impl Future<Output = ()>) {
        self.fetch_of(key).get_or_init(|| fetch).await;
    }

    fn fetch_of(&self, key: Key) -> Arc<OnceCell<()>> {
        let mut fetches = self.fetches.lock();
        fetches.retain(|_, running| running.strong_count() > 0);
        let running = fetches.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        fetches.insert(key, Arc::downgrade(&running));
        running
    }

    /// Lists the directories that a walk enters after this one: its entries, and then its neighbours.
    fn list_ahead(self: &Arc<Self>, client: &Client, listed: &SnapshotPath) {
        let Some((parent, own_name)) = listed.split() else { return };
        let is_in_page = self.page_of(client, parent, own_name).is_some();
        if self.pages(client, listed, |pages| pages.note_listing(is_in_page)) != Some(true) {
            return;
        }
        for (dir, after) in [(listed, &[][..]), (parent, own_name)] {
            let seen_entry = |name: &[u8]| seen(client, &dir.entry(name));
            let names = self.pages(client, dir, |pages| pages.dirs_ahead(&seen(client, dir), after, seen_entry));
            for name in names.unwrap_or_default() {
                let running = self.fetch_of((seen_entry(&name), Bytes::new()));
                if Arc::strong_count(&running) == 1 && self.fetches.lock().len() <= MAX_FETCHES {
                    let this = Arc::clone(self);
                    let client = client.clone();
                    let next = dir.entry(&name);
                    let listing = async move { drop(this.list(&client, &next, &[], true).await) };
                    pando_rpc::spawn(async move { *running.get_or_init(|| listing).await });
                }
            }
        }
    }

    /// Fetches up to `limit` entries with their attributes, or with 0 as many as the rank sends.
    async fn list_at_rank(
        &self,
        client: &Client,
        dir: &SnapshotPath,
        after: &[u8],
        limit: u32,
        want_bodies: bool,
    ) -> Result<ReaddirResponse> {
        let disk = client.session().disk();
        let (want_details, want_content_ids) = (self.lists_xattrs, disk.is_some());
        let request =
            ReaddirRequest { limit, want_attrs: true, want_details, want_bodies, want_content_ids, ..<_>::default() };
        let answer = dir.list(client, after, request).await?;
        if want_bodies && let Some(disk) = disk {
            disk.store.count_miss(answer.entries.iter().map(body_bytes).sum());
        }
        Ok(answer)
    }

    async fn list(&self, client: &Client, dir: &SnapshotPath, after: &[u8], is_guess: bool) -> Result<ReaddirResponse> {
        let want_bodies = self.pages(client, dir, |pages| pages.wants_bodies()) == Some(true);
        let disk = client.session().disk();
        let mut answer = self.list_at_rank(client, dir, after, 0, want_bodies && disk.is_none()).await?;
        if want_bodies
            && let Some(disk) = disk
            && !Box::pin(load_bodies(disk, &mut answer.entries)).await
            && self.disk_history.lock().is_cold()
        {
            answer = self.list_at_rank(client, dir, after, 0, true).await?;
        }
        self.pages(client, dir, |pages| pages.add(&seen(client, dir), after, &answer, is_guess));
        Ok(answer)
    }

    /// Returns an entry with its body, if the disk cache has that. Its page then gets the other bodies from there.
    async fn entry_from_disk(
        &self,
        client: &Client,
        dir: &SnapshotPath,
        page: &Page,
        name: &[u8],
    ) -> Option<mds::DirEntry> {
        let disk = client.session().disk()?;
        let mut entry = page.entry(name)?.clone();
        load_bodies(disk, std::slice::from_mut(&mut entry)).await;
        self.disk_history.lock().note(entry.body.is_some());
        if entry.body.is_none() {
            disk.store.count_miss(body_bytes(&entry));
            return None;
        }
        if self.pages(client, dir, |pages| pages.note_incomplete())? {
            let loading = async {
                let entries = page.entries.iter().map(|other| if other.name == name { &entry } else { other });
                let mut answer =
                    ReaddirResponse { entries: entries.cloned().collect(), end: page.is_last, ..Default::default() };
                load_bodies(disk, &mut answer.entries).await;
                self.pages(client, dir, |pages| pages.add(&seen(client, dir), &page.after, &answer, true));
            };
            self.fetch_once((seen(client, dir), page.after.clone()), loading).await;
        }
        self.pages(client, dir, |pages| pages.note_read(&entry))?;
        Some(entry)
    }

    /// Replaces a page by a new one. After an error, each file is read alone.
    async fn fetch_again(&self, client: &Client, dir: &SnapshotPath, page: &Page, want_bodies: bool) {
        if let Ok(mut answer) =
            self.list_at_rank(client, dir, &page.after, page.entries.len() as u32, want_bodies).await
        {
            answer.end |= page.is_last && answer.entries.len() == page.entries.len();
            self.pages(client, dir, |pages| pages.add(&seen(client, dir), &page.after, &answer, true));
        }
    }

    /// Does the same as [`SnapshotPath::find`].
    pub async fn find(
        &self,
        client: &Client,
        dir: &SnapshotPath,
        name: &[u8],
    ) -> Result<Option<(Metadata, SnapshotPath)>> {
        check_name(name)?;
        if let Some(page) = self.page_or_guess(client, dir, name).await {
            self.pages(client, dir, |pages| pages.note_use(1));
            match page.entry(name) {
                Some(entry) if entry.attr.is_some() => {
                    return Ok(Some((Metadata::from_proto(entry.attr)?, dir.entry(name))));
                }
                // Only a user who may search the directory gets attributes, and ENOENT.
                None if page.entries.iter().any(|entry| entry.attr.is_some()) => return Ok(None),
                _ => {}
            }
        }
        Box::pin(dir.find(client, name)).await
    }

    /// Returns an entry of a directory, if the cache has its attributes. Sends no request.
    pub fn find_cached(&self, client: &Client, dir: &SnapshotPath, name: &[u8]) -> Option<(Metadata, SnapshotPath)> {
        let attr = self.page_of(client, dir, name)?.entry(name)?.attr?;
        Some((Metadata::from_proto(Some(attr)).ok()?, dir.entry(name)))
    }

    /// Does the same as [`SnapshotPath::metadata`].
    pub async fn metadata(&self, client: &Client, path: &SnapshotPath) -> Result<Metadata> {
        if let Some((dir, name)) = path.split()
            && let Some((found, _)) = self.find(client, dir, name).await?
        {
            return Ok(found);
        }
        Box::pin(path.metadata(client)).await
    }

    /// Returns the attributes of a path, if the cache has them. Sends no request.
    pub fn cached_metadata(&self, client: &Client, path: &SnapshotPath) -> Option<Metadata> {
        let (dir, name) = path.split()?;
        self.find_cached(client, dir, name).map(|(found, _)| found)
    }

    /// Returns the extended attributes that the user may see, if the cache has them. Sends no request.
    pub(crate) fn cached_xattrs(&self, client: &Client, path: &SnapshotPath) -> Option<Vec<mds::Xattr>> {
        let (dir, name) = path.split()?;
        Some(self.page_of(client, dir, name)?.entry(name)?.details.as_ref()?.xattrs.clone())
    }

    /// Does the same as [`SnapshotPath::read_dir_with_metadata`].
    pub async fn read_dir(
        self: &Arc<Self>,
        client: &Client,
        dir: &SnapshotPath,
        after: &[u8],
    ) -> Result<(Vec<DirEntry>, bool)> {
        let key = (seen(client, dir), Bytes::copy_from_slice(after));
        let cached = || self.pages(client, dir, |pages| pages.page_after(&key.0, after)).flatten();
        let mut own_answer = None;
        if cached().is_none() {
            let listing = async { own_answer = Some(self.list(client, dir, after, false).await) };
            Box::pin(self.fetch_once(key.clone(), listing)).await;
        }
        let ReaddirResponse { entries, end: is_last, .. } = match (own_answer, cached()) {
            (Some(answer), _) => answer?,
            (None, Some(page)) => {
                ReaddirResponse { entries: page.entries_after(after).to_vec(), end: page.is_last, ..Default::default() }
            }
            // The fetch of another caller has failed.
            (None, None) => Box::pin(self.list(client, dir, after, false)).await?,
        };
        self.pages(client, dir, |pages| pages.note_use(entries.len()));
        if after.is_empty() {
            self.list_ahead(client, dir);
        }
        Ok((entries.into_iter().map(DirEntry::from_proto).collect::<Result<_>>()?, is_last))
    }

    /// Opens a file to read.
    pub async fn open(&self, client: &Client, path: &SnapshotPath) -> Result<SnapshotFile> {
        let listed = self.entry_to_read(client, path).await;
        let file = match listed.and_then(|entry| OpenFile::from_listing(client, path.checked(), entry)) {
            Some(open) => File::new(open, false),
            None => Box::pin(path.open(client)).await?,
        };
        let mds::Attr { size, mode, .. } = *file.last_metadata()?.as_proto();
        let version = ContentVersion { invalidations: 0, inode_version: 0, size, is_program: mode & 0o111 != 0 };
        let memory = Arc::clone(&self.read_ahead_memory);
        Ok(SnapshotFile { file: Arc::new(file), client: client.clone(), version, read_ahead: Mutex::default(), memory })
    }

    /// Returns the entry of a file. If that lacks its body or a valid token, fetches its whole page again.
    async fn entry_to_read(&self, client: &Client, path: &SnapshotPath) -> Option<mds::DirEntry> {
        let (dir, name) = path.split()?;
        let mut page = self.page_or_guess(client, dir, name).await?;
        let entry = page.entry(name)?;
        let lacks_body = entry.body.is_none() && body_bytes(entry) > 0;
        let has_disk = client.session().disk().is_some();
        if lacks_body && has_disk {
            let loaded = Box::pin(self.entry_from_disk(client, dir, &page, name)).await;
            if loaded.is_some() || !self.disk_history.lock().is_cold() {
                return loaded;
            }
        }
        let is_in_objects = entry.placement?.home() == DataHome::Objects;
        if lacks_body || is_in_objects && page.fetched_at.elapsed() > TOKEN_AGE {
            if !self.pages(client, dir, |pages| pages.note_incomplete())? {
                return None;
            }
            let key = (seen(client, dir), page.after.clone());
            Box::pin(self.fetch_once(key, self.fetch_again(client, dir, &page, lacks_body || !has_disk))).await;
            page = self.page_of(client, dir, name)?;
        }
        let entry = page.entry(name)?;
        self.pages(client, dir, |pages| pages.note_read(entry));
        Some(entry.clone())
    }
}

/// An open file of a [`SnapshotCache`].
#[derive(Debug)]
pub struct SnapshotFile {
    file: Arc<File>,
    client: Client,
    version: ContentVersion,
    read_ahead: Mutex<ReadAhead>,
    memory: Arc<Semaphore>,
}

impl SnapshotFile {
    /// Returns the file, for calls that do not read ahead.
    pub fn uncached(&self) -> &File {
        &self.file
    }

    /// Returns the client that has opened the file.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the size of the file.
    pub fn size(&self) -> u64 {
        self.version.size
    }

    /// Reads up to `length` bytes from `offset`, and fetches what a sequential reader needs next (R64).
    pub async fn read_at(&self, offset: u64, length: usize) -> Result<Bytes> {
        let range = offset..offset.saturating_add(length as u64).min(self.size());
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        if self.file.is_in_objects() {
            let (prefetched, fetches) = self.read_ahead.lock().note_read(self.version, range, &self.memory);
            for fetch in fetches {
                let file = Arc::clone(&self.file);
                let std::ops::Range { start, end } = fetch.range;
                pando_rpc::spawn(fetch.run(async move { file.read_at(start, (end - start) as usize).await.ok() }));
            }
            if let Some(prefetched) = prefetched
                && let Some(data) = waiting_for("an OSD", prefetched.wait()).await
            {
                return Ok(data);
            }
        }
        Box::pin(self.file.read_at(offset, length)).await
    }
}
