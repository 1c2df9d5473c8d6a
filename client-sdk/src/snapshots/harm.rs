//! The search for an entry that a rollback or a promotion would lose, because its user cannot copy it as it is (R153).
//!
//! The index of a snapshot answers for a whole tree, also for directories that the user may not read. The search lists only
//! the directories for which that answer is bad or unsure, in order to name the entry.

use std::path::{Path, PathBuf};

use pando_mds_core::snapshots::{harms_of, taker_of};
use pando_proto::acl::ACCESS_XATTR;
use pando_proto::mds::{CloneHarm, GetXattrRequest, InodeRecord, Taker, Xattr};
use pando_proto::snapshots::name_of;
use pando_proto::{Errno, shown};
use pando_rpc::ParallelWalk;

use crate::client::{call, request};
use crate::path::{Checked, check};
use crate::{Client, Dir, Error, Metadata, ReadDirOptions, Result};

/// Directories that are searched at the same time.
const PARALLEL_DIRS: usize = 16;

/// An entry for which a clone is no substitute.
pub(super) struct Harmed {
    /// The path from the top of the tree.
    path: PathBuf,
    harm: CloneHarm,
    /// The path is that of a directory which has the entry, and which the user cannot list whole.
    is_hidden: bool,
}

impl Harmed {
    /// Returns the refusal of an action, such as "the rollback".
    pub fn into_error(self, action: &str) -> Error {
        let path = shown(Path::new(".").join(&self.path).as_os_str().as_encoded_bytes());
        let path = path.trim_start_matches("./");
        let entry = if self.is_hidden {
            format!("entries of `{}/`", if path.is_empty() { "." } else { path })
        } else {
            format!("`{path}`")
        };
        let fault = match self.harm {
            CloneHarm::Taken => format!("would take {entry} from another user or group"),
            CloneHarm::Unremovable => format!("would leave an old copy of {entry}, which this user may not empty"),
            CloneHarm::Dropped | CloneHarm::Unspecified => format!("would lose {entry}, which this user may not copy"),
        };
        let text = format!("{action} {fault}: ask an administrator to do it, or to change the owner or the mode");
        Error::with_message(Errno::EPERM, text)
    }
}

/// The search for one user's clone.
pub(super) struct HarmSearch<'a> {
    client: &'a Client,
    taker: Taker,
    /// The kinds of harm that count.
    wanted: &'a [CloneHarm],
}

/// The result for one directory: a harmed entry, or else the directories in it.
type Searched = std::result::Result<Vec<(Dir, PathBuf)>, Harmed>;

impl<'a> HarmSearch<'a> {
    pub fn new(client: &'a Client, takes_ownership: bool, wanted: &'a [CloneHarm]) -> Self {
        let taker = taker_of(&client.summary_request(takes_ownership));
        Self { client, taker, wanted }
    }

    /// Returns true if the user gets an exact clone of any tree. `snapshot` is a directory in a snapshot.
    pub async fn is_needless(&self, snapshot: &Checked) -> Result<bool> {
        Ok(self.client.summarize(snapshot, self.taker.takes_ownership).await?.is_exact)
    }

    /// Searches a snapshot of a directory. `owner` may ask for the index of that snapshot.
    pub async fn in_snapshot(&self, owner: &Client, dir: &Path, number: u32) -> Result<Option<Harmed>> {
        let top = super::path_of_snapshot(dir, number);
        if self.is_needless(&check(&top)?).await? {
            return Ok(None);
        }
        // Without an index, the search lists each directory.
        let _ = owner.index_snapshot(dir, &name_of(number)).await;
        self.in_tree(&top).await
    }

    /// Searches a tree. In a living one, the search passes over what the user may not list, because the user cannot
    /// remove that either.
    pub async fn in_tree(&self, top: &Path) -> Result<Option<Harmed>> {
        let (top, found) = Dir::find_with_metadata(self.client, &check(top)?, true).await?;
        if let Some(harm) = self.harm_to(top.checked(), &found).await? {
            return Ok(Some(Harmed { path: PathBuf::new(), harm, is_hidden: false }));
        }
        let search = |(dir, path)| self.in_directory(dir, path, found.is_in_snapshot());
        let mut walk = ParallelWalk::new(PARALLEL_DIRS, vec![(top, PathBuf::new())], search);
        while let Some(searched) = walk.next().await {
            match searched? {
                Ok(subdirs) => walk.add(subdirs),
                Err(harmed) => return Ok(Some(harmed)),
            }
        }
        Ok(None)
    }

    async fn in_directory(&self, dir: Dir, path: PathBuf, is_in_snapshot: bool) -> Result<Searched> {
        let mut known_harm = None;
        if is_in_snapshot {
            let summary = self.client.summarize(dir.checked(), self.taker.takes_ownership).await?;
            known_harm = summary.harms().find(|harm| self.wanted.contains(harm));
            if known_harm.is_none() && summary.knows_all_harms {
                return Ok(Ok(Vec::new()));
            }
        }
        match self.in_entries(&dir, &path).await {
            Err(error) if error.errno() == Errno::EACCES && is_in_snapshot => {
                Ok(Err(Harmed { path, harm: known_harm.unwrap_or(CloneHarm::Dropped), is_hidden: true }))
            }
            // A living directory may also be gone by now.
            Err(error) if matches!(error.errno(), Errno::EACCES | Errno::ENOENT) && !is_in_snapshot => {
                Ok(Ok(Vec::new()))
            }
            searched => searched,
        }
    }

    async fn in_entries(&self, dir: &Dir, path: &Path) -> Result<Searched> {
        let mut subdirs = Vec::new();
        let mut listing = dir.read_dir_with(ReadDirOptions { metadata: true, ..Default::default() }).await?;
        while let Some(entry) = listing.next_entry().await? {
            let path = path.join(entry.file_name());
            // The entry may be a hard link whose first name is outside of the user's rights (R122).
            let Some(found) = entry.metadata() else {
                return Ok(Err(Harmed { path, harm: CloneHarm::Dropped, is_hidden: false }));
            };
            if let Some(harm) = self.harm_to(&dir.entry(&entry.file_name())?, found).await? {
                return Ok(Err(Harmed { path, harm, is_hidden: false }));
            }
            if found.is_dir() && found.entries() > 0 {
                subdirs.push((dir.child(entry.name(), entry.ino()), path));
            }
        }
        Ok(Ok(subdirs))
    }

    /// Returns the first wanted harm to one entry.
    pub async fn harm_to(&self, entry: &Checked, found: &Metadata) -> Result<Option<CloneHarm>> {
        let mut inode = InodeRecord {
            kind: found.as_proto().kind,
            mode: found.mode(),
            uid: found.uid(),
            gid: found.gid(),
            device: found.device(),
            ..InodeRecord::default()
        };
        if found.has_acl() {
            let name = bytes::Bytes::from_static(ACCESS_XATTR);
            let request = request!(self.client, entry, GetXattrRequest { name: name.clone(), follow: false });
            match call!(self.client, entry, GetXattr, request) {
                // The directory has only a default ACL.
                Err(error) if error.errno() == Errno::ENODATA => {}
                answer => inode.xattrs.push(Xattr { name, value: answer?.value }),
            }
        }
        Ok(harms_of(&self.taker, &inode).into_iter().find(|harm| self.wanted.contains(harm)))
    }
}
