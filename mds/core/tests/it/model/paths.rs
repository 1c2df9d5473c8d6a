//! Resolves paths, in the order of the checks of Linux.

use pando_proto::Errno;
use pando_proto::mds::FileKind;

use super::{Id, Model, ROOT, Res, Spot};

impl Model {
    /// Resolves a path for an operation on the inode. A slash at the end follows a symlink.
    fn walk(&self, uid: u32, path: &str, follow: bool) -> Res<Spot> {
        self.walk_with(uid, path, follow, true)
    }

    /// Resolves a path for an operation on the name, which may belong to a symlink.
    pub(super) fn walk_to_name(&self, uid: u32, path: &str) -> Res<Spot> {
        self.walk_with(uid, path, false, false)
    }

    /// Resolves a path with a list of names, into which symlinks are inserted.
    pub(super) fn walk_with(&self, uid: u32, path: &str, follow: bool, slash_follows: bool) -> Res<Spot> {
        let split = |path: &str| -> Vec<String> {
            let mut names: Vec<String> = path.split('/').filter(|name| !name.is_empty()).map(str::to_owned).collect();
            if path.ends_with('/')
                && let Some(last) = names.last_mut()
            {
                last.push('/');
            }
            names.reverse();
            names
        };
        let mut names = split(path);
        let mut here = self.top.unwrap_or(ROOT);
        let mut links = 0;
        let mut special = Errno::EBUSY;
        while let Some(name) = names.pop() {
            let slash = name.ends_with('/');
            let name = name.trim_end_matches('/').to_owned();
            let last = names.is_empty();
            if !self.is_dir(here) {
                return Err(Errno::ENOTDIR);
            }
            self.check(uid, here, 1)?;
            if name == "." {
                special = Errno::EINVAL;
                continue;
            }
            if name == ".." {
                if self.top == Some(here) {
                    return Err(Errno::EXDEV);
                }
                here = self.node(here).parent;
                special = Errno::ENOTEMPTY;
                continue;
            }
            let found = self.node(here).names.get(&name).copied();
            match found {
                Some(id)
                    if self.node(id).kind == FileKind::Symlink
                        && (!last || if slash { slash_follows } else { follow }) =>
                {
                    links += 1;
                    if links > 40 {
                        return Err(Errno::ELOOP);
                    }
                    let target = &self.node(id).target;
                    if target.starts_with('/') {
                        if self.top.is_some() {
                            return Err(Errno::EXDEV);
                        }
                        here = ROOT;
                    }
                    special = Errno::EBUSY;
                    let mut spliced = split(target);
                    if slash && let Some(last) = spliced.first_mut() {
                        last.push('/');
                    }
                    names.extend(spliced);
                }
                _ if last => return Ok(Spot::Name { dir: here, name, found, slash }),
                None => return Err(Errno::ENOENT),
                Some(id) if !self.is_dir(id) => return Err(Errno::ENOTDIR),
                Some(id) => {
                    here = id;
                    special = Errno::EBUSY;
                }
            }
        }
        Ok(Spot::Node(here, special))
    }

    pub fn find(&self, uid: u32, path: &str, follow: bool) -> Res<Id> {
        match self.walk(uid, path, follow)? {
            Spot::Node(id, _) => Ok(id),
            Spot::Name { found: None, .. } => Err(Errno::ENOENT),
            Spot::Name { found: Some(id), slash, .. } if slash && !self.is_dir(id) => Err(Errno::ENOTDIR),
            Spot::Name { found: Some(id), .. } => Ok(id),
        }
    }
}
