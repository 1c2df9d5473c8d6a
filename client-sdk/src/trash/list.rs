//! Listings of the trash.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::place::{Entry, PARALLEL_PLACES, Place, find_removals, names_of, nothing_kept};
use crate::types::from_nanos;
use crate::{Client, Error, Metadata, Result};

/// A name that was removed, and that a trash keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TrashEntry {
    /// The path that the name would have now.
    pub path: PathBuf,
    /// The time of the removal.
    pub removed_at: SystemTime,
    /// The time at which the entry ends, unless space runs low before.
    pub expires: SystemTime,
    /// The attributes at the removal. Of a file with further names, only the number, kind, user and size are known.
    pub metadata: Metadata,
}

fn describe((place, entry): &(&Place, &Entry)) -> Result<TrashEntry> {
    Ok(TrashEntry {
        path: place.path_of(&entry.key.name),
        removed_at: from_nanos(entry.key.removed_at),
        expires: from_nanos(entry.expires),
        metadata: Metadata::from_proto(Some(entry.attr))?,
    })
}

impl Client {
    /// Returns the removals of a path, and those in all living directories at and below it, the oldest one first. With
    /// `descends`, the contents of removed directories are listed too. Directories that the caller may not list are left out.
    ///
    /// Errors: ENOENT if the path neither exists nor is in a trash.
    pub async fn list_trash(&self, path: impl AsRef<Path>, descends: bool) -> Result<Vec<TrashEntry>> {
        let path = path.as_ref();
        let names = names_of(path)?;
        let mut level: Vec<(Place, Vec<Entry>)> = Vec::new();
        if self.map().trash.is_some() {
            level.extend(find_removals(self, &names).await?.into_iter().map(|(place, entry)| (place, vec![entry])));
            if let Some(living) = Place::living(self, &names).await? {
                level.extend(living.walk().await?.into_iter().map(|(place, entries)| (place, entries.list)));
            }
        }
        if level.is_empty() && !self.try_exists(path).await? {
            return Err(nothing_kept(self, path));
        }
        let mut listed = Vec::new();
        while !level.is_empty() {
            let all = level.iter().flat_map(|(place, entries)| entries.iter().map(move |entry| (place, entry)));
            listed.extend(all.clone().map(|found| describe(&found)).collect::<Result<Vec<_>>>()?);
            let dirs = all
                .filter(|(place, entry)| descends && entry.is_dir() && !place.is_last_level())
                .map(|(place, entry)| place.enter(entry));
            let read = async |place: Place| {
                let entries = place.reachable_entries(None).await?.list;
                Ok::<_, Error>((place, entries))
            };
            level = stream::iter(dirs.collect::<Vec<_>>()).map(read).buffered(PARALLEL_PLACES).try_collect().await?;
        }
        listed.sort_by(|one, other| (one.removed_at, &one.path).cmp(&(other.removed_at, &other.path)));
        Ok(listed)
    }
}
