//! [`Tree`]: what a path walks through, and what the operations that only read need of it.
//!
//! The living tree of a subtree is implemented here. `snapshots/tree.rs` has the tree below `.snapshots` (R107).

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::{Attr, Placement, Target};
use pando_proto::{Errno, Ino, MAX_PATH_BYTES, SubtreeId};

use super::{RemainingPath, local_inode, remainder, remote_owner};
use crate::api::Crossing;
use crate::cache::names::Page;
use crate::features::hooks::{MAX_READ_DEPTH, check_cleared, check_way};
use crate::files::data::check_readable;
use crate::operation::interrupt::{Interrupt, OpResult, invalid};
use crate::operation::permission::Credentials;
use crate::operation::view::View;
use crate::store::inode::{self, Dentry, Inode, check_whole};

/// See the [module](self). Each method may stop with missing records. `rest` is the part of the path that follows.
pub(crate) trait Tree {
    /// Returns the inode at which the path of a request begins, and that path.
    fn start(&mut self, target: Option<&Target>) -> OpResult<(Ino, Bytes)>;
    /// Notes that a path has reached an inode.
    fn visit(&mut self, _ino: Ino) {}
    /// Returns the last time at which a directory on the path so far was placed (R163).
    fn path_time(&mut self) -> &mut i64;
    /// Reads an inode that was reached by its number.
    fn inode(&mut self, ino: Ino) -> OpResult<Arc<Inode>>;
    /// Reads an inode that was reached by a name.
    fn child(&mut self, ino: Ino) -> OpResult<Arc<Inode>>;
    /// Checks the permissions in a mask of access(2).
    fn check(&self, who: Credentials<'_>, inode: &Inode, mask: u32) -> OpResult<()>;
    /// Looks up a name in a directory.
    fn lookup(&mut self, dir: Ino, inode: &Inode, name: &Bytes, rest: &RemainingPath) -> OpResult<Option<Dentry>>;
    /// Follows `..`. If the path `ends_there`, the result may be a directory outside of the tree.
    fn parent(&mut self, dir: Ino, inode: &Inode, rest: &RemainingPath, ends_there: bool) -> OpResult<Ino>;
    /// Returns the directory at which an absolute symlink goes on.
    fn absolute_root(&mut self, rest: &RemainingPath) -> OpResult<Ino>;
    /// Stops at the root of another subtree. A path `is_plain` if it has led only through directories.
    fn check_border(&mut self, _ino: Ino, _rest: &RemainingPath, _is_plain: bool) -> OpResult<()> {
        Ok(())
    }
    /// Reads the inode of the last name of a path.
    fn last_inode(&mut self, dir: Ino, name: &Bytes, dentry: Dentry) -> OpResult<Arc<Inode>>;

    /// Returns the attributes of an inode.
    fn attr(&self, ino: Ino, inode: &Inode) -> Attr;
    /// Returns the placement of a file, as far as the caller may know it.
    fn placement(&self, who: Credentials<'_>, ino: Ino, inode: &Inode) -> Option<Placement>;
    /// Returns a path that always leads to this inode, if it is in a snapshot.
    fn path_in_snapshot(&self, _ino: Ino) -> Option<Target> {
        None
    }
    /// Checks that the content of a file can be read now.
    fn check_content(&self, _ino: Ino, _inode: &Inode) -> OpResult<()> {
        Ok(())
    }
    /// Reads the content of an inline file.
    fn body(&mut self, ino: Ino, inode: &Inode) -> OpResult<Bytes>;
    /// Returns the largest number of entries in the page of a listing, and the bytes of its bodies.
    fn page_limits(&self) -> (u32, usize);
    /// Reads a page of a directory. Only the last page may be empty.
    fn page(&mut self, dir: Ino, inode: &Inode, after: &Bytes, limit: usize) -> OpResult<Page>;
    /// Looks up a name that such a page would have.
    fn listed_name(&mut self, dir: Ino, inode: &Inode, name: &Bytes) -> OpResult<Option<Dentry>>;
    /// Reads the inode of an entry of that page, unless the listing may show only its name.
    fn listed_inode(&mut self, dir: Ino, name: &Bytes, dentry: Dentry) -> OpResult<Option<Arc<Inode>>>;
}

/// Returns the target of a request, if its path is well-formed.
pub(crate) fn checked_target(target: Option<&Target>) -> OpResult<&Target> {
    let Some(target) = target else { return Err(invalid("the request has no target")) };
    let path = &target.path;
    let fits_snapshot = || {
        let depth = path.split(|byte| *byte == b'/').count();
        target.in_snapshot().is_some()
            && path.len() <= pando_proto::snapshots::MAX_PATH_BYTES
            && depth <= MAX_READ_DEPTH
    };
    if path.len() > MAX_PATH_BYTES && !fits_snapshot() {
        return Err(Errno::ENAMETOOLONG.into());
    }
    if path.contains(&0) {
        return Err(invalid("a path has no NUL byte"));
    }
    if path.first() == Some(&b'/') {
        return Err(invalid("a path is relative to its base: leave the leading slash out"));
    }
    Ok(target)
}

/// Records that another subtree continues from `base`.
pub(crate) fn cross(
    view: &mut View<'_>,
    subtree: SubtreeId,
    base: Ino,
    rest: &[(Bytes, usize)],
    is_plain: bool,
) -> Interrupt {
    let consumed = if is_plain && rest.len() == 1 { rest[0].1 as u32 } else { 0 };
    let path_time = view.path_time;
    view.crossings.push(Crossing { target: view.target, subtree, base, path: remainder(rest), consumed, path_time });
    Interrupt::Cross
}

impl Tree for View<'_> {
    fn start(&mut self, target: Option<&Target>) -> OpResult<(Ino, Bytes)> {
        let Target { base, path } = checked_target(target)?;
        self.path_time = 0;
        let base = match *base {
            0 if self.ns.bounds.parent.is_some() => Ino::ROOT,
            0 => self.root(),
            base => Ino(base),
        };
        match self.owner(base)? {
            Some(subtree) => Err(cross(self, subtree, base, &[(path.clone(), 0)], false)),
            None => Ok((base, path.clone())),
        }
    }

    fn visit(&mut self, ino: Ino) {
        self.ns.heat.current = ino;
    }

    fn path_time(&mut self) -> &mut i64 {
        &mut self.path_time
    }

    fn inode(&mut self, ino: Ino) -> OpResult<Arc<Inode>> {
        let inode = View::inode(self, ino)?;
        check_cleared(self, &inode).map(|()| inode)
    }

    fn child(&mut self, ino: Ino) -> OpResult<Arc<Inode>> {
        let inode = View::child(self, ino)?;
        check_cleared(self, &inode).map(|()| inode)
    }

    fn check(&self, who: Credentials<'_>, inode: &Inode, mask: u32) -> OpResult<()> {
        who.check(inode, mask)
    }

    fn lookup(&mut self, dir: Ino, inode: &Inode, name: &Bytes, rest: &RemainingPath) -> OpResult<Option<Dentry>> {
        if name != pando_proto::snapshots::DIRECTORY {
            return View::lookup(self, dir, inode, name);
        }
        // No entry hides the number of a snapshot. So that path needs no look, which would fill a clone.
        check_way(self, dir, true, remainder(rest))?;
        let found = View::lookup(self, dir, inode, name)?;
        check_way(self, dir, found.is_some(), remainder(rest))?;
        Ok(found)
    }

    fn parent(&mut self, dir: Ino, inode: &Inode, rest: &RemainingPath, ends_there: bool) -> OpResult<Ino> {
        if dir != self.root() {
            return Ok(Ino(inode.parent));
        }
        match self.ns.bounds.parent {
            None => Ok(dir),
            Some((_, above)) if ends_there => Ok(above),
            Some((subtree, above)) => Err(cross(self, subtree, above, rest, false)),
        }
    }

    fn absolute_root(&mut self, rest: &RemainingPath) -> OpResult<Ino> {
        match self.ns.bounds.parent {
            Some(_) => Err(cross(self, ROOT_SUBTREE, Ino::ROOT, rest, false)),
            None => Ok(self.root()),
        }
    }

    fn check_border(&mut self, ino: Ino, rest: &RemainingPath, is_plain: bool) -> OpResult<()> {
        match self.foreign_root(ino) {
            Some(subtree) => Err(cross(self, subtree, ino, rest, is_plain)),
            None => Ok(()),
        }
    }

    fn last_inode(&mut self, dir: Ino, name: &Bytes, dentry: Dentry) -> OpResult<Arc<Inode>> {
        local_inode(self, dir, name, dentry)
    }

    fn attr(&self, ino: Ino, inode: &Inode) -> Attr {
        inode::attr(ino, inode)
    }

    fn placement(&self, _who: Credentials<'_>, _ino: Ino, inode: &Inode) -> Option<Placement> {
        inode::placement(inode)
    }

    fn check_content(&self, ino: Ino, inode: &Inode) -> OpResult<()> {
        check_readable(self, ino)?;
        Ok(check_whole(inode)?)
    }

    fn body(&mut self, ino: Ino, inode: &Inode) -> OpResult<Bytes> {
        View::body(self, ino, inode)
    }

    fn page_limits(&self) -> (u32, usize) {
        (self.ns.config.max_page_entries.max(1), self.ns.config.max_page_body_bytes)
    }

    fn page(&mut self, dir: Ino, inode: &Inode, after: &Bytes, limit: usize) -> OpResult<Page> {
        View::page(self, dir, inode, after, limit)
    }

    fn listed_name(&mut self, dir: Ino, inode: &Inode, name: &Bytes) -> OpResult<Option<Dentry>> {
        View::lookup(self, dir, inode, name)
    }

    fn listed_inode(&mut self, dir: Ino, name: &Bytes, dentry: Dentry) -> OpResult<Option<Arc<Inode>>> {
        // Only the owner of an inode can report its attributes (R15).
        if self.foreign_root(dentry.ino).is_some() {
            return Ok(None);
        }
        let inode = View::child(self, dentry.ino)?;
        Ok(remote_owner(self, dir, name, dentry.ino, &inode)?.is_none().then_some(inode))
    }
}
