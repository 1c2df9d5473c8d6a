//! The place of a job's clone.
//!
//! The directories above a source may keep users out whom its own mode lets in. A clone outside of these directories goes into
//! a private directory, so that it is never more visible than its source.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use pando_client::{Client, Errno, Metadata};
use pando_proto::JOBS_PREFIX;
use pando_proto::snapshots::DIRECTORY;

use crate::args::TreeArgs;
use crate::error::{JobError, Result};

/// The bytes of the base's name that the name of the clone has.
const MAX_NAME_PART: usize = 200;
/// The names that are tried for a clone or for a private directory, if other entries have them.
pub const MAX_NAMES: u32 = 100;
/// The directories above a path that are looked at.
const MAX_DEPTH: usize = 256;

/// Returns the first name for 0, and others for higher numbers.
fn numbered(name: &[u8], number: u32) -> OsString {
    let suffix = if number == 0 { String::new() } else { format!("-{}", number + 1) };
    OsString::from_vec([name, suffix.as_bytes()].concat())
}

/// Returns the absolute path of a base, or of the directory that has its snapshot.
pub fn living_dir(base: &Path) -> PathBuf {
    Path::new("/").join(base).components().take_while(|part| part.as_os_str() != DIRECTORY).collect()
}

/// See the [module](self).
#[derive(Debug)]
pub struct Place {
    base: PathBuf,
    /// The base, or the directory that has its snapshot.
    living: PathBuf,
    /// The directory for the clone, or for the private directory that gets it.
    pub parent: PathBuf,
    name: Vec<u8>,
    /// The cluster is secured, so a credential may have a right to the parent, and none to the source.
    pub has_rights: bool,
}

impl Place {
    /// Returns the place beside the base, beside the directory that has the snapshot, or in the directory of `--in`.
    pub fn of(args: &TreeArgs, session: u64) -> Result<Self> {
        let base = Path::new("/").join(&args.base);
        let living = living_dir(&base);
        let parent = args.parent.as_deref().map(|dir| Path::new("/").join(dir));
        let parent = parent.or(living.file_name().and(living.parent()).map(Path::to_owned));
        let Some(parent) = parent.filter(|parent| living != base || !parent.starts_with(&base)) else {
            let text = "the clone needs a place outside of the base: name a directory with --in";
            return Err(JobError::Usage(text.into()));
        };
        let name = living.file_name().map_or(&b"root"[..], |name| name.as_bytes());
        let name = [&name[..name.len().min(MAX_NAME_PART)], format!(".run-{session}").as_bytes()].concat();
        Ok(Self { base, living, parent, name, has_rights: false })
    }

    /// Returns the same place for the clone of another base, such as a fallback.
    #[must_use]
    pub fn for_source(self, base: &Path) -> Self {
        Self { base: Path::new("/").join(base), living: living_dir(base), ..self }
    }

    /// Returns the name of the clone for 0, and others for higher numbers.
    pub fn name(&self, number: u32) -> OsString {
        numbered(&self.name, number)
    }

    /// Returns the directory for a clone that this user makes.
    pub async fn directory(&self, client: &Client) -> pando_client::Result<PathBuf> {
        if self.is_source_as_visible(client).await? { Ok(self.parent.clone()) } else { self.private_dir(client).await }
    }

    /// Returns true if each user who can reach the parent directory can reach the source too.
    async fn is_source_as_visible(&self, client: &Client) -> pando_client::Result<bool> {
        let from_parent = way_up(client, &self.parent).await?;
        let common = BTreeSet::from_iter(from_parent.iter().map(Metadata::ino));
        let mut way = way_up(client, &self.base).await?;
        if self.living != self.base {
            way.extend(way_up(client, &self.living).await?);
        }
        let Some((source, above)) = way.split_first() else { return Ok(false) };
        if self.has_rights && !from_parent.first().is_some_and(|parent| way.iter().any(|dir| dir.ino() == parent.ino()))
        {
            return Ok(false);
        }
        // A directory with the permissions of the source keeps nobody out whom the clone lets in.
        let permissions = |dir: &Metadata| (dir.uid(), dir.gid(), dir.mode());
        let is_open = |dir: &Metadata| {
            !dir.has_acl()
                && (dir.mode() & 0o111 == 0o111 || !source.has_acl() && permissions(dir) == permissions(source))
        };
        let first_obstacle = above.iter().find(|dir| common.contains(&dir.ino()) || !is_open(dir));
        Ok(common.contains(&source.ino()) || first_obstacle.is_some_and(|dir| common.contains(&dir.ino())))
    }

    /// Finds or creates a directory in the parent that only this user can enter. Later jobs use it again.
    async fn private_dir(&self, client: &Client) -> pando_client::Result<PathBuf> {
        let uid = pando_client::internal::uid_of(client);
        let mut number = 0;
        loop {
            let path = self.parent.join(numbered(format!("{JOBS_PREFIX}{uid}").as_bytes(), number));
            let taken = match client.create_dir_with_mode(&path, 0o700).await {
                Err(error) if error.errno() == Errno::EEXIST => error,
                created => return created.map(|_| path),
            };
            let found = client.symlink_metadata(&path).await?;
            if found.is_dir() && found.uid() == uid && found.mode() & 0o777 == 0o700 {
                return Ok(path);
            }
            number += 1;
            if number == MAX_NAMES {
                return Err(taken);
            }
        }
    }
}

/// Returns a directory and the real ones above it, as far as the user can follow them. In a snapshot, that ends at its top.
async fn way_up(client: &Client, dir: &Path) -> pando_client::Result<Vec<Metadata>> {
    let mut way: Vec<Metadata> = Vec::new();
    let mut path = dir.to_owned();
    while way.len() < MAX_DEPTH {
        match client.metadata(&path).await {
            Ok(found) if way.last().is_some_and(|last| last.ino() == found.ino()) => break,
            Ok(found) => way.push(found),
            Err(error) if error.is_retryable() => return Err(error),
            // The way goes on at the directory that has the snapshot, so no directory may be missing before.
            Err(error) if way.last().is_some_and(Metadata::is_in_snapshot) && error.errno() != Errno::EXDEV => {
                return Err(error);
            }
            Err(_) => break,
        }
        path.push("..");
    }
    Ok(way)
}
