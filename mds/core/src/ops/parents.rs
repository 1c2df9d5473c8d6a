//! Implicit directories, which come with the first name below them and go with the last, in the same change (R149).

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{Digest, FileKind, PutFileRequest};
use pando_proto::{Errno, Ino, MAX_NAME_BYTES, is_file_name, snapshots};

use super::create::{NewMode, create_inode};
use super::remove::{drop_directory, drop_name};
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::operation::permission::Credentials;
use crate::operation::resolve::{Entry, first_missing};
use crate::operation::view::View;

/// The mode of an implicit directory, before the umask or a default ACL limits it.
const MODE: u32 = 0o777;
/// One change makes so many directories at most. An S3 key cannot have more.
const MAX_NEW_PARENTS: u32 = 512;

/// The end of a path whose directories do not all exist.
pub(super) struct MissingParents {
    /// The first missing directory.
    first: Entry,
    /// The names behind it. The last one is the target of the path.
    names: Vec<Bytes>,
    has_slash: bool,
}

impl MissingParents {
    /// Finds the directories that a put has to make, after its path has failed with `stop`. Returns `stop` if it makes none.
    pub fn find(
        view: &mut View<'_>,
        who: Credentials<'_>,
        request: &PutFileRequest,
        stop: Interrupt,
    ) -> OpResult<Self> {
        let needs_name = request.condition.is_some_and(|it| it.exists);
        if !matches!(stop, Interrupt::Posix(Errno::ENOENT)) || request.parents == 0 || needs_name {
            return Err(stop);
        }
        let (first, rest) = first_missing(view, who, request.target.as_ref())?;
        let names = rest.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).map(|name| rest.slice_ref(name));
        let names = Vec::from_iter(names);
        if !(1..=request.parents.min(MAX_NEW_PARENTS) as usize).contains(&names.len()) {
            return Err(stop);
        }
        if names.iter().any(|name| name.len() > MAX_NAME_BYTES) {
            return Err(Errno::ENAMETOOLONG.into());
        }
        if names.iter().chain([&first.name]).any(|name| !is_file_name(name) || name == snapshots::DIRECTORY) {
            return Err(stop);
        }
        Ok(Self { first, names, has_slash: rest.ends_with(b"/") })
    }

    /// Returns the deepest directory that exists.
    pub fn base(&self) -> Ino {
        self.first.dir
    }

    /// Stages the directories. Returns the free name in the last one.
    pub fn create(self, view: &mut View<'_>, who: Credentials<'_>, umask: u32) -> OpResult<Entry> {
        let mut entry = self.first;
        for name in self.names {
            let (dir, mut inode) = create_inode(view, who, &entry, FileKind::Directory, NewMode { mode: MODE, umask })?;
            inode.digest = Some(Box::new(Digest::IMPLICIT));
            let dir_inode = Arc::new(inode);
            view.put_new_dir(dir, Arc::clone(&dir_inode));
            entry = Entry { dir, dir_inode, name, found: None, slash: false };
        }
        Ok(Entry { slash: self.has_slash, ..entry })
    }
}

/// Removes `dir` and the directories above it, up to `count`, while they are implicit and empty, and the caller may.
pub(super) fn remove_emptied(view: &mut View<'_>, who: Credentials<'_>, mut dir: Ino, count: u32) -> OpResult<()> {
    for _ in 0..count {
        let inode = view.child(dir)?;
        // The name of the root belongs to another subtree.
        if inode.entries > 0 || inode.digest.as_deref() != Some(&Digest::IMPLICIT) || dir == view.root() {
            break;
        }
        let parent = Ino(inode.parent);
        let above = view.child(parent)?;
        let has_name = view.lookup(parent, &above, &inode.name)?.is_some_and(|found| found.ino == dir);
        if !has_name || who.check_delete(&above, &inode).is_err() {
            break;
        }
        drop_directory(view, dir, &inode)?;
        drop_name(view, (parent, &above), &inode.name, FileKind::Directory);
        dir = parent;
    }
    Ok(())
}
