//! Resolution of paths on a cache, which knows only inodes. On a mount, the kernel does this (path_resolution(7)).

use pando_client::{Cache, Caller, Ino, Metadata};
use pando_proto::Errno;

use crate::target::{Failure, Outcome};

/// Symlinks that one path may contain.
const MAX_SYMLINKS: usize = 40;

/// The last component of a path.
pub(super) struct Entry {
    pub dir: u64,
    pub name: Vec<u8>,
    /// The inode, if the name exists.
    pub found: Option<Metadata>,
}

impl Entry {
    pub fn existing(self) -> Outcome<Metadata> {
        self.found.ok_or(Failure::new(Errno::ENOENT))
    }
}

/// Returns the components of a path, the last one first.
fn reversed(path: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    path.rsplit(|byte| *byte == b'/').filter(|name| !name.is_empty()).map(<[u8]>::to_vec)
}

/// Resolves a path that begins at the directory `dir`. `follow`: a symlink at the end of the path is followed too.
pub(super) async fn resolve(cache: &Cache, mut dir: u64, path: &str, follow: bool) -> Outcome<Entry> {
    let inode = |ino| cache.inode(ino, Caller::default());
    let needs_directory = path.ends_with('/');
    let mut left: Vec<Vec<u8>> = reversed(path.as_bytes()).collect();
    let mut symlinks = 0;
    while let Some(name) = left.pop() {
        let found = match &name[..] {
            b"." => Some(inode(dir).metadata().await?.value),
            b".." => {
                let parent = inode(dir).metadata().await?.value.as_proto().parent;
                Some(inode(parent.max(Ino::ROOT.0)).metadata().await?.value)
            }
            name => inode(dir).find(name).await?.value,
        };
        let is_last = left.is_empty();
        match found {
            Some(link) if link.is_symlink() && (!is_last || follow || needs_directory) => {
                symlinks += 1;
                if symlinks > MAX_SYMLINKS {
                    return Err(Failure::new(Errno::ELOOP));
                }
                let target = inode(link.ino()).read_link().await?;
                if target.starts_with(b"/") {
                    dir = Ino::ROOT.0;
                }
                left.extend(reversed(&target));
            }
            Some(file) if !file.is_dir() && (!is_last || needs_directory) => return Err(Failure::new(Errno::ENOTDIR)),
            found if is_last => return Ok(Entry { dir, name, found }),
            Some(child) => dir = child.ino(),
            None => break,
        }
    }
    Err(Failure::new(Errno::ENOENT))
}
