//! The keys of a bucket in the order of S3 (R149).
//!
//! A rank lists by names, but a directory sorts as `name/`. So `a.b` comes before `a/x`. The walk holds each entry back
//! until no later name can come before it.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use pando_proto::mds::{Attr, FileKind, ReaddirRequest, ReaddirResponse};
use pando_proto::{MAX_NAME_BYTES, is_file_name};

use super::names::{MAX_KEY_BYTES, is_hidden};
use super::{Bucket, Key, is_directory_object};
use crate::error::{Code, Error, Result};

/// No UTF-8 has this byte. So it sorts after all keys with the prefix before it.
const BEYOND: u8 = 0xff;
/// The further names of a first request, for those that are hidden or held back.
const SPARE_ENTRIES: usize = if cfg!(test) { 0 } else { 16 };
/// If the directories above hold more entries, a directory begins with a small page. A key can have 512 levels.
const MAX_HELD_ENTRIES: usize = if cfg!(test) { 3 } else { 2048 };
/// The search for a key below a common prefix reads so many pages of directories. If there are more, the prefix is listed.
const MAX_SEARCHED_PAGES: usize = if cfg!(test) { 16 } else { 256 };
const PARALLEL_SEARCHES: usize = 32;

/// The keys that a client asks for. An empty text means none.
#[derive(Debug, Default)]
pub(crate) struct Query<'a> {
    pub prefix: &'a str,
    pub delimiter: &'a str,
    pub after: &'a str,
}

impl Query<'_> {
    /// Returns the common prefix that stands for a key.
    pub fn group_of<'k>(&self, key: &'k str) -> Option<&'k str> {
        let at = key.strip_prefix(self.prefix)?.find(self.delimiter).filter(|_| !self.delimiter.is_empty())?;
        Some(&key[..self.prefix.len() + at + self.delimiter.len()])
    }

    /// Returns the place after which the listing goes on, once it has passed a key.
    fn place_after(&self, key: &str) -> Vec<u8> {
        self.group_of(key).map_or_else(|| key.into(), |group| [group.as_bytes(), &[BEYOND]].concat())
    }
}

/// An object, or without attributes a common prefix.
pub(crate) struct Listed {
    pub key: String,
    pub attr: Option<Attr>,
    /// The time since which the key has had its file (R163).
    pub modified: i64,
}

/// An entry of a page that a walk has found.
struct Candidate {
    listed: Listed,
    /// Set for a common prefix that may have no key. The search for one begins after this key.
    search_after: Option<String>,
}

/// A directory on the way to the present key.
struct Level {
    /// The start of its keys: empty, or ending with a slash.
    dir: String,
    /// The entries that were read and not yet passed. The name of a directory has its slash.
    held: BTreeMap<String, Option<Attr>>,
    /// The name after which the next page begins, unless no further name is needed.
    cursor: Option<Vec<u8>>,
    page_entries: usize,
    /// The path time of its pages (R163).
    path_time: i64,
}

impl Level {
    fn hold(&mut self, page: ReaddirResponse, name_prefix: &str) {
        self.path_time = self.path_time.max(page.path_time);
        for entry in page.entries {
            let Some(name) =
                str::from_utf8(&entry.name).ok().filter(|it| it.starts_with(name_prefix) && !is_hidden(it))
            else {
                continue;
            };
            match entry.kind() {
                FileKind::File => self.held.insert(name.to_owned(), entry.attr),
                FileKind::Directory => self.held.insert(format!("{name}/"), entry.attr),
                _ => None,
            };
        }
    }
}

struct Walk<'a> {
    bucket: &'a Bucket,
    query: &'a Query<'a>,
    /// Only greater keys are still wanted.
    place: Vec<u8>,
    found: Vec<Candidate>,
    limit: usize,
    /// The walk ends instead of reading more pages.
    pages_left: usize,
}

impl Bucket {
    /// Returns the first `limit` objects and common prefixes of a query.
    pub async fn list(&self, query: &Query<'_>, limit: usize) -> Result<Vec<Listed>> {
        let mut listed = Vec::new();
        let mut after = query.after.to_owned();
        while listed.len() < limit {
            let wanted = limit - listed.len();
            let rest = Query { after: &after, ..*query };
            let candidates = Walk::through(self, &rest, wanted, usize::MAX).await?.found;
            let next = candidates.get(wanted - 1).map(|last| last.listed.key.clone());
            let mut checked = stream::iter(candidates).map(|it| self.confirm(it)).buffered(PARALLEL_SEARCHES);
            while let Some(confirmed) = checked.next().await {
                listed.extend(confirmed);
            }
            let Some(next) = next else { break };
            after = next;
        }
        if listed.is_empty()
            && let error @ Error { code: Code::NoSuchBucket, .. } = self.missing(Code::NoSuchKey).await
        {
            return Err(error);
        }
        Ok(listed)
    }

    /// Returns a candidate, unless it is a common prefix without a key.
    async fn confirm(&self, candidate: Candidate) -> Option<Listed> {
        let Some(after) = &candidate.search_after else { return Some(candidate.listed) };
        let below = Query { prefix: &candidate.listed.key, delimiter: "", after };
        // After a failure, the listing of the prefix itself will tell the cause.
        let search = Box::pin(Walk::through(self, &below, 1, MAX_SEARCHED_PAGES)).await;
        let may_have_key = !search.is_ok_and(|walk| walk.found.is_empty() && walk.pages_left > 0);
        may_have_key.then_some(candidate.listed)
    }
}

impl<'a> Walk<'a> {
    /// Returns the finished walk for the first `limit` candidates of a query.
    async fn through(bucket: &'a Bucket, query: &'a Query<'a>, limit: usize, pages_left: usize) -> Result<Self> {
        let place = query.place_after(query.after);
        let mut walk = Self { bucket, query, place, found: Vec::new(), limit, pages_left };
        let top = &query.prefix[..query.prefix.rfind('/').map_or(0, |at| at + 1)];
        if (top.is_empty() || Key::to_read(top).is_ok()) && walk.has_keys_below(query.prefix) {
            walk.run(top).await?;
        }
        Ok(walk)
    }

    fn is_due(&self, key: &str) -> bool {
        key.as_bytes() > &self.place[..]
    }

    fn has_keys_below(&self, start: &str) -> bool {
        self.is_due(start) || self.place.strip_prefix(start.as_bytes()).is_some_and(|rest| rest != [BEYOND])
    }

    fn add(&mut self, listed: Listed, search_after: Option<String>) {
        self.place = self.query.place_after(&listed.key);
        self.found.push(Candidate { listed, search_after });
    }

    async fn run(&mut self, top: &str) -> Result<()> {
        if top == self.query.prefix
            && self.is_due(top)
            && let Some(attr) = self.bucket.stat(top).await?.filter(is_directory_object)
        {
            self.add(Listed { key: top.to_owned(), attr: Some(attr), modified: attr.changed_at() }, None);
        }
        let mut levels = vec![self.enter(top.to_owned()).await?];
        while self.found.len() < self.limit
            && self.pages_left > 0
            && let Some(level) = levels.last_mut()
        {
            let Some((key, attr)) = self.next_in(level).await? else {
                levels.pop();
                continue;
            };
            if let Some(mut below) = self.visit(key, attr, level.path_time).await? {
                if levels.iter().map(|above| above.held.len()).sum::<usize>() > MAX_HELD_ENTRIES {
                    below.page_entries = SPARE_ENTRIES + 1;
                }
                levels.push(below);
            }
        }
        Ok(())
    }

    /// Lists an entry if it is due. Returns the directory that the walk has to enter.
    async fn visit(&mut self, key: String, mut attr: Option<Attr>, path_time: i64) -> Result<Option<Level>> {
        let is_dir = key.ends_with('/');
        let is_object = |it: &Attr| if is_dir { is_directory_object(it) } else { it.kind() == FileKind::File };
        let is_bare = attr.is_some_and(|it| !is_object(&it) && it.entries == 0);
        if key.len() > MAX_KEY_BYTES || is_bare || !(self.is_due(&key) || is_dir && self.has_keys_below(&key)) {
            return Ok(None);
        }
        if let Some(group) = self.query.group_of(&key) {
            let search_after = match attr {
                Some(attr) if is_object(&attr) => None,
                // The prefix itself is no key, which saves the search a request.
                Some(_) => Some(group.to_owned()),
                None => Some(String::new()),
            };
            self.add(Listed { key: group.to_owned(), attr: None, modified: 0 }, search_after);
            return Ok(None);
        }
        if attr.is_none() {
            // R15: only another subtree has the attributes. The user may have no right there. A directory then fails the
            // listing, because `sync --delete` would take it for empty.
            attr = match self.bucket.stat(&key).await {
                Err(error) if error.code == Code::AccessDenied && !is_dir => {
                    // Without search permission, no file of a directory has attributes.
                    let dir = key.rsplit_once('/').map_or("", |(dir, _)| dir);
                    if self.bucket.may_enter(dir).await? { None } else { return Err(error) }
                }
                found => found?,
            };
        }
        if let Some(object) = attr.filter(is_object)
            && self.is_due(&key)
        {
            // The object of a directory has no bytes that another one could replace.
            let modified = if is_dir { object.changed_at() } else { object.changed_at().max(path_time) };
            self.add(Listed { key: key.clone(), attr, modified }, None);
        }
        if is_dir && attr.is_some_and(|it| it.entries > 0) { self.enter(key).await.map(Some) } else { Ok(None) }
    }

    /// Returns the start that the names in a directory need.
    fn name_prefix(&self, dir: &str) -> &'a str {
        self.query.prefix.strip_prefix(dir).unwrap_or_default()
    }

    /// Begins a directory at the present place.
    async fn enter(&self, dir: String) -> Result<Level> {
        let name_prefix = self.name_prefix(&dir);
        let start = self.place.strip_prefix(dir.as_bytes()).unwrap_or_default().max(name_prefix.as_bytes());
        let cursor = start.split_inclusive(|byte| *byte == b'/').next().unwrap_or_default();
        // These names are not after the cursor, but their keys can be: `a/x` follows `a.b`.
        let ends =
            (1..=cursor.len().min(MAX_NAME_BYTES)).filter(|end| cursor.get(*end).is_none_or(|next| *next <= b'/'));
        let earlier = ends
            .map(|end| &cursor[..end])
            .filter(|name| is_file_name(name) && name.starts_with(name_prefix.as_bytes()));
        let only_names = Vec::from_iter(earlier.map(Bytes::copy_from_slice));
        let page_entries = self.limit.saturating_sub(self.found.len()).max(1) + SPARE_ENTRIES;
        let mut level = Level { dir, held: BTreeMap::new(), cursor: Some(cursor.to_vec()), page_entries, path_time: 0 };
        if !only_names.is_empty() {
            let page = self.bucket.read_page(&level.dir, ReaddirRequest { only_names, ..Default::default() }).await?;
            level.hold(page, name_prefix);
        }
        Ok(level)
    }

    /// Returns the next entry of a directory, with its key.
    async fn next_in(&mut self, level: &mut Level) -> Result<Option<(String, Option<Attr>)>> {
        let name_prefix = self.name_prefix(&level.dir);
        while let Some(cursor) = level.cursor.as_deref()
            && self.pages_left > 0
            && level.held.keys().next().is_none_or(|first| first.as_bytes() > cursor)
        {
            // The names of a common prefix that is listed already are skipped.
            let passed = self.place.strip_prefix(level.dir.as_bytes()).filter(|rest| rest.ends_with(&[BEYOND]));
            let after = cursor.max(passed.unwrap_or_default());
            let after = Bytes::copy_from_slice(&after[..after.len().min(MAX_NAME_BYTES)]);
            let limit = level.page_entries.try_into().unwrap_or(u32::MAX);
            let page = self.bucket.read_page(&level.dir, ReaddirRequest { after, limit, ..Default::default() }).await?;
            self.pages_left -= 1;
            self.bucket.note_temporaries(&level.dir, &page);
            let last = page.entries.last().filter(|last| !page.end && last.name.starts_with(name_prefix.as_bytes()));
            level.cursor = last.map(|last| last.name.to_vec());
            level.page_entries = level.page_entries.saturating_mul(2);
            level.hold(page, name_prefix);
        }
        Ok(level.held.pop_first().map(|(name, attr)| (format!("{}{name}", level.dir), attr)))
    }
}
