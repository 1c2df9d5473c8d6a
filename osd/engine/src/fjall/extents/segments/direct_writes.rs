//! Writes to the segments of large writes, which pass the page cache (R181).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::{PAGE_BYTES, SEGMENT_PAGES, Segments, by_segment, bytes_of, offset_of, segment_of};
use crate::fjall::direct;
use crate::{EngineError, Result};

/// Threads that write scattered pages directly, and the runs of pages that are worth one.
const MAX_WRITERS: usize = 4;
const MIN_RUNS_PER_WRITER: usize = 8;

impl Segments {
    /// Writes aligned pages past the page cache. Returns the descriptors for [`Self::sync_direct_writes`].
    ///
    /// # Errors
    /// [`EngineError::Full`], [`EngineError::Io`].
    pub fn write_directly(&self, address: u64, mut pages: &[u8]) -> Result<Vec<(u64, Arc<File>)>> {
        let mut files = Vec::new();
        for (segment, part) in by_segment(address..address + (pages.len() / PAGE_BYTES) as u64) {
            let (first, rest) = pages.split_at(bytes_of(&part) as usize);
            let written = self.open_for_direct_writes(segment).and_then(|file| {
                direct::transfer(&file, |file| file.write_all_at(first, offset_of(part.start)))?;
                files.push((segment, file));
                Ok(())
            });
            self.end_change(segment, written)?;
            pages = rest;
        }
        Ok(files)
    }

    /// The writes that wait for a commit share a descriptor. Only commits sync it, so they learn of each failure.
    fn open_for_direct_writes(&self, segment: u64) -> io::Result<Arc<File>> {
        let mut writing = self.writing.lock();
        if let Some(file) = writing.get(&segment).and_then(Weak::upgrade)
            && file.metadata()?.nlink() > 0
        {
            return Ok(file);
        }
        let file = Arc::new(direct::request(self.open_for_writes(segment)?));
        writing.retain(|_, file| file.strong_count() > 0);
        writing.insert(segment, Arc::downgrade(&file));
        Ok(file)
    }

    /// Makes direct writes durable.
    ///
    /// # Errors
    /// [`EngineError::Io`], also on a full disk: a second sync would succeed although the pages are lost.
    pub fn sync_direct_writes(&self, files: &[(u64, Arc<File>)]) -> Result<()> {
        let distinct: BTreeMap<_, _> =
            files.iter().map(|(segment, file)| (Arc::as_ptr(file), (segment, file))).collect();
        distinct.into_values().try_for_each(|(segment, file)| {
            let exists = |links: u64| (links > 0).ok_or_else(|| io::Error::other("somebody has deleted it"));
            let synced = file.sync_data().and_then(|()| exists(file.metadata()?.nlink()));
            synced.map_err(|error| EngineError::Io(format!("cannot write {}: {error}", self.path(*segment).display())))
        })
    }

    /// Returns the disk space of the addresses of large writes from this one on. Nobody has got any of them.
    pub fn release_from(&self, address: u64) {
        let release = || {
            let first_unused = address.div_ceil(SEGMENT_PAGES);
            let unused = Vec::from_iter((first_unused..).take_while(|segment| self.path(*segment).exists()));
            // In this order, a crash leaves no gap.
            unused.into_iter().rev().try_for_each(|segment| self.remove(segment))?;
            let path = self.path(segment_of(address));
            if !fs::metadata(&path).is_ok_and(|file| file.len() > offset_of(address)) {
                return Ok(());
            }
            let cut = File::options().write(true).open(path).and_then(|file| file.set_len(offset_of(address)));
            self.end_change(segment_of(address), cut)
        };
        if let Err(error) = release() {
            tracing::warn!(%error, "cannot give unused space back; later writes will use it");
        }
    }
}

/// Writes runs past the page cache, a few at a time. So a sync of the log never waits behind many of them.
pub(super) fn write_runs_directly(file: &File, runs: &[&[(u64, Bytes)]]) -> io::Result<()> {
    let write = |runs: &[&[(u64, Bytes)]]| {
        let mut memory = Vec::new();
        runs.iter().try_for_each(|run| {
            let buffer = direct::aligned(&mut memory, run.len() * PAGE_BYTES);
            for (page, (_, content)) in buffer.chunks_mut(PAGE_BYTES).zip(*run) {
                page[..content.len()].copy_from_slice(content);
                page[content.len()..].fill(0);
            }
            direct::transfer(file, |file| file.write_all_at(buffer, offset_of(run[0].0)))
        })
    };
    let mut parts = runs.chunks(runs.len().div_ceil(MAX_WRITERS).max(MIN_RUNS_PER_WRITER));
    let own = parts.next().unwrap_or_default();
    std::thread::scope(|scope| {
        let start = |part| std::thread::Builder::new().spawn_scoped(scope, move || write(part)).map_err(|_| part);
        let others = Vec::from_iter(parts.map(start));
        others.into_iter().fold(write(own), |outcome, other| {
            // Without a further thread, this one writes the part.
            let panicked = |_| Err(io::Error::other("a thread has panicked"));
            outcome.and(other.map_or_else(write, |thread| thread.join().unwrap_or_else(panicked)))
        })
    })
}
