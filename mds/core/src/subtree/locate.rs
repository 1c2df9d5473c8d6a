//! Search for the directory of a split.

use pando_proto::mds::Target;
use pando_proto::{Error, Ino, Reason, SubtreeId};
use smallvec::SmallVec;

use crate::Namespace;
use crate::api::{Context, Fetch, Located};
use crate::features::hooks::check_splittable;
use crate::operation::interrupt::Interrupt;
use crate::operation::permission::Credentials;
use crate::operation::resolve::find;
use crate::operation::view::{MAX_DEPTH, View, filter_map_children};
use crate::store::inode::is_dir;

impl Namespace {
    /// Finds the directory that will become a subtree. Repeat the call on `Missing`, as for an operation.
    pub fn locate(&mut self, target: &Target, ctx: &Context) -> Located {
        let root = self.config.root;
        let mut view = View::new(self, ctx);
        // R127: the map names only stored directories.
        let found = find(&mut view, Credentials::new(None), Some(target), true)
            .and_then(|(ino, inode)| check_splittable(&mut view, ino).map(|()| (ino, inode)))
            .and_then(|(ino, inode)| view.check_stored(ino, &inode).map(|()| (ino, inode)));
        if !matches!(found, Err(Interrupt::Missing)) {
            view.forget_foreign();
        }
        match found {
            Err(Interrupt::Missing) => Located::Missing(view.missing),
            Err(Interrupt::Cross) => Located::Cross(view.crossings),
            Err(Interrupt::Posix(errno)) => Located::Refused(Error::posix(errno).at(target.path.as_ref())),
            Err(Interrupt::Error(error)) => Located::Refused(*error),
            Err(_) => Located::Refused(Error::new(Reason::Unavailable, "the directory is being changed: try again")),
            Ok((ino, _)) if ino == root => refuse("this is the root of a subtree already"),
            Ok((_, inode)) if !is_dir(&inode) || inode.dead => refuse("only a directory can become a subtree"),
            Ok((ino, inode)) => Located::Directory {
                ino,
                parent_dir: Ino(inode.parent),
                name: inode.name.clone(),
                path_hint: target.path.clone(),
                reads: view.reads,
            },
        }
    }

    /// Returns the directories between the root and `dir`.
    ///
    /// # Errors
    /// Records that are not in memory: fetch and install them, then ask again.
    pub fn directories_above(&mut self, dir: Ino) -> Result<Vec<Ino>, SmallVec<Fetch, 2>> {
        let ctx = Context::default();
        let mut view = View::new(self, &ctx);
        view.ignore_locks = true;
        let (mut at, mut above) = (dir, Vec::new());
        while above.len() < MAX_DEPTH as usize
            && let Ok(Some(inode)) = view.try_inode(at)
            && inode.parent != view.root().0
        {
            at = Ino(inode.parent);
            above.push(at);
        }
        if view.missing.is_empty() { Ok(above) } else { Err(view.missing) }
    }

    /// Child subtrees below `dir`. They become children of the new subtree when `dir` is split off.
    ///
    /// # Errors
    /// Records that are not in memory: fetch and install them, then ask again.
    pub fn children_below(&mut self, dir: Ino) -> Result<Vec<SubtreeId>, SmallVec<Fetch, 2>> {
        filter_map_children(self, |view, child, parent_dir| view.is_below(dir, parent_dir).ok()?.then_some(child))
    }
}

fn refuse(message: &str) -> Located {
    Located::Refused(Error::new(Reason::InvalidRequest, message))
}
