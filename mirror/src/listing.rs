//! [`Listings`]: the entries of some directories in snapshots, name by name.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use pando_client::internal::Node;
use pando_proto::snapshots::MAX_PAGE_ENTRIES;
use pando_proto::{Errno, is_file_name};

use crate::entry::Entry;
use crate::error::Result;
use crate::request::{request, stat, wrong_answer};

/// The read of one directory.
struct Listing {
    /// The directory, until its last page has come.
    dir: Option<Node>,
    after: Bytes,
    ready: VecDeque<Rc<Entry>>,
}

/// See the [module](self).
pub(crate) struct Listings<const N: usize> {
    listings: [Listing; N],
    /// The wanted names in their order, or `None` for all.
    names: Option<Vec<Bytes>>,
    /// The entries of small files bring their bodies.
    pub wants_bodies: bool,
}

impl Listing {
    /// Reads pages until one has an entry, or until the end.
    async fn fill(&mut self, names: Option<&[Bytes]>, want_bodies: bool) -> Result<()> {
        while self.ready.is_empty()
            && let Some(dir) = self.dir.clone()
        {
            let rest = names.map(|names| &names[names.partition_point(|name| *name <= self.after)..]);
            let asked = match rest {
                Some([]) => {
                    self.dir = None;
                    break;
                }
                Some(rest) => &rest[..rest.len().min(MAX_PAGE_ENTRIES)],
                None => &[],
            };
            let after = self.after.clone();
            let only_names = asked.to_vec();
            let page = request!(
                &dir,
                Readdir,
                ReaddirRequest {
                    after,
                    only_names,
                    want_attrs: true,
                    want_details: true,
                    want_bodies,
                    want_content_ids: true
                }
            )?;
            if page.entries.is_empty() && !page.end {
                return Err(wrong_answer());
            }
            for entry in page.entries {
                // A name such as `..` would lead out of the target.
                if !is_file_name(&entry.name) || entry.name <= self.after {
                    return Err(wrong_answer());
                }
                // An entry that cannot be read is an error, and never a removal. Its own request names the cause.
                let Some(attr) = entry.attr else {
                    stat(&dir.below(&entry.name)).await?;
                    dir.open_listed(entry).await?;
                    return Err(wrong_answer());
                };
                self.after = entry.name.clone();
                self.ready.push_back(Entry::new(&dir, attr, entry));
            }
            match asked.last() {
                None if page.end => self.dir = None,
                Some(last) if page.end => self.after = last.clone(),
                _ => {}
            }
        }
        Ok(())
    }
}

impl<const N: usize> Listings<N> {
    pub fn new(dirs: [Option<Node>; N], names: Option<Vec<Bytes>>) -> Self {
        let listings = dirs.map(|dir| Listing { dir, after: Bytes::new(), ready: VecDeque::new() });
        Self { listings, names, wants_bodies: false }
    }

    async fn fill(&mut self) -> Result<()> {
        let empty = self.listings.iter_mut().filter(|it| it.ready.is_empty() && it.dir.is_some());
        try_join_all(empty.map(|it| it.fill(self.names.as_deref(), self.wants_bodies))).await.map(drop)
    }

    /// Returns the next name that any directory has, with the entry of each one.
    pub async fn next(&mut self) -> Result<Option<(Bytes, [Option<Rc<Entry>>; N])>> {
        match self.fill().await {
            // A damaged body must only fail the copy of its own file.
            Err(error) if error.is_damage() && std::mem::take(&mut self.wants_bodies) => self.fill().await?,
            outcome => outcome?,
        }
        let heads = self.listings.iter().filter_map(|it| it.ready.front());
        let Some(name) = heads.map(|entry| entry.name()).min().cloned() else { return Ok(None) };
        let entries = self.listings.each_mut().map(|it| {
            if it.ready.front().is_some_and(|entry| *entry.name() == name) { it.ready.pop_front() } else { None }
        });
        Ok(Some((name, entries)))
    }
}

/// Returns the entry that a snapshot has at a path from its top.
pub(crate) async fn entry_at(top: &Rc<Entry>, path: &[u8]) -> Result<Option<Rc<Entry>>> {
    if path.is_empty() {
        return Ok(Some(Rc::clone(top)));
    }
    let slash = path.iter().rposition(|byte| *byte == b'/');
    let (dir, name) = slash.map_or((&[][..], path), |at| (&path[..at], &path[at + 1..]));
    match Listings::new([Some(top.dir.below(dir))], Some(vec![Bytes::copy_from_slice(name)])).next().await {
        Err(it) if matches!(it.errno(), Some(Errno::ENOENT | Errno::ENOTDIR | Errno::EXDEV | Errno::ELOOP)) => Ok(None),
        found => Ok(found?.and_then(|(_, [entry])| entry)),
    }
}

/// The directories on which a pass works at the same time.
const PARALLEL_DIRS: usize = 128;

/// Visits items in parallel, and all that the visits return.
pub(crate) async fn walk<T, F: Future<Output = Result<Vec<T>>>>(
    first: Vec<T>,
    visit: impl FnMut(T) -> F,
) -> Result<()> {
    let mut walk = pando_rpc::ParallelWalk::new(PARALLEL_DIRS, first, visit);
    while let Some(below) = walk.next().await {
        walk.add(below?);
    }
    Ok(())
}
