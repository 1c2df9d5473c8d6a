//! Path resolution (path_resolution(7)): from a base inode and a path to an inode, or to another subtree (R15, R16).

mod tree;

use bytes::Bytes;
use pando_proto::mds::{FileKind, Target};
use pando_proto::{Errno, Ino, MAX_NAME_BYTES, SubtreeId};
use smallvec::SmallVec;
use std::sync::Arc;

pub(crate) use self::tree::{Tree, checked_target, cross};
use crate::api::Crossing;
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::operation::permission::{Credentials, EXECUTE};
use crate::operation::view::View;
use crate::store::inode::{Dentry, Inode, is_dir, is_primary};

/// Largest number of symlinks in one resolution, as in Linux.
const MAX_SYMLINKS: u32 = 40;

/// Object of the operation at the end of a path. It decides whether the root of another subtree is handled here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastComponent {
    /// The operation concerns the inode, which the other subtree owns.
    Inode,
    /// The operation concerns the inode, or creates a file if the name is free.
    Created,
    /// The operation concerns the name, which belongs to this subtree.
    Name,
    /// The path ends as with `Name`, or earlier at a missing directory.
    FirstMissing,
}

/// End of a path.
#[derive(Debug)]
pub(crate) enum Resolved {
    /// A name in a directory. It may not exist.
    Entry(Entry),
    /// An inode that was reached by `.`, `..`, `/` or the base itself. The base may be any inode.
    Inode(Ino, End),
}

/// Last component of a path that does not end with a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Base,
    Dot,
    DotDot,
}

/// Name in a directory, as a path leads to it.
#[derive(Debug)]
pub(crate) struct Entry {
    /// The directory.
    pub dir: Ino,
    /// The directory's inode. Search permission was checked.
    pub dir_inode: Arc<Inode>,
    /// The name.
    pub name: Bytes,
    /// The dentry, if the name exists.
    pub found: Option<Dentry>,
    /// A slash followed the name, so the name must stand for a directory.
    pub slash: bool,
}

impl Entry {
    pub fn is_too_long(&self) -> bool {
        self.name.len() > MAX_NAME_BYTES
    }
}

/// Paths that are not resolved yet, as (path, position). The innermost symlink is the last one.
pub(crate) type RemainingPath = SmallVec<(Bytes, usize), 2>;

/// The path that is not resolved yet. Each piece except the innermost one begins with a slash, or is at its end.
fn remainder(rest: &[(Bytes, usize)]) -> Bytes {
    let left = |bytes: &[u8]| bytes.iter().take_while(|byte| **byte == b'/').count();
    if let [(path, at)] = rest {
        return path.slice(*at + left(&path[*at..])..);
    }
    let whole: Vec<u8> = rest.iter().rev().flat_map(|(path, at)| path[*at..].iter().copied()).collect();
    let skipped = left(&whole);
    Bytes::from(whole).slice(skipped..)
}

/// The next name, whether it is the last one, and whether a slash follows it.
fn next(rest: &mut RemainingPath) -> Option<(Bytes, bool, bool)> {
    let name = loop {
        let (path, at) = rest.last_mut()?;
        let begin = *at + path[*at..].iter().take_while(|byte| **byte == b'/').count();
        if begin == path.len() {
            rest.pop();
            continue;
        }
        let length = path[begin..].iter().position(|byte| *byte == b'/').unwrap_or(path.len() - begin);
        *at = begin + length;
        break path.slice(begin..begin + length);
    };
    let blank = |(path, at): &(Bytes, usize)| path[*at..].iter().all(|byte| *byte == b'/');
    let last = rest.iter().all(blank);
    let slash = last && rest.iter().any(|(path, at)| *at < path.len());
    Some((name, last, slash))
}

/// Resolves a path. `follow`: a symlink at its end is followed too.
pub(crate) fn walk(
    view: &mut View<'_>,
    who: Credentials<'_>,
    target: Option<&Target>,
    follow: bool,
) -> OpResult<Resolved> {
    walk_to(view, who, target, follow, LastComponent::Inode)
}

/// Resolves the path of open(2) with O_CREAT. A slash at the end of the path is refused with EISDIR, even if the name
/// exists.
pub(crate) fn walk_to_create(
    view: &mut View<'_>,
    who: Credentials<'_>,
    target: Option<&Target>,
    follow: bool,
) -> OpResult<Resolved> {
    match walk_to(view, who, target, follow, LastComponent::Created)? {
        Resolved::Entry(Entry { slash: true, .. }) => Err(Errno::EISDIR.into()),
        spot => Ok(spot),
    }
}

/// Walks through the names of a path, in the living tree or in a snapshot.
fn walk_to(
    tree: &mut impl Tree,
    who: Credentials<'_>,
    target: Option<&Target>,
    follow: bool,
    to: LastComponent,
) -> OpResult<Resolved> {
    let (start, path) = tree.start(target)?;
    walk_from(tree, who, (start, &mut SmallVec::from([(path, 0)])), follow, to)
}

/// Resolves a path up to its first name that does not exist. Returns that name, and the path behind it.
///
/// Errors: ENOENT if that name comes from a symlink, because mkdir(2) would not create it either.
pub(crate) fn first_missing(
    view: &mut View<'_>,
    who: Credentials<'_>,
    target: Option<&Target>,
) -> OpResult<(Entry, Bytes)> {
    let (start, path) = view.start(target)?;
    let mut rest = SmallVec::from([(path, 0)]);
    match walk_from(view, who, (start, &mut rest), false, LastComponent::FirstMissing)? {
        Resolved::Entry(entry @ Entry { found: None, .. }) if rest.len() == 1 => Ok((entry, remainder(&rest))),
        _ => Err(Errno::ENOENT.into()),
    }
}

/// Does as [`walk_to`], from an inode of the tree. `rest` keeps the names that the walk has not reached.
fn walk_from(
    tree: &mut impl Tree,
    who: Credentials<'_>,
    (mut here, rest): (Ino, &mut RemainingPath),
    follow: bool,
    to: LastComponent,
) -> OpResult<Resolved> {
    let mut end = End::Base;
    let mut links = 0;
    // The path has led only through directories, without symlinks and `..`.
    let mut is_plain = true;
    // A name has led here, so the directory is not stale, but lost, if it does not exist.
    let mut is_named = false;
    loop {
        tree.visit(here);
        let Some((name, last, slash)) = next(rest) else { return Ok(Resolved::Inode(here, end)) };
        // The operation concerns this name, and not the inode behind it.
        let ends_at_name = last && matches!(to, LastComponent::Name | LastComponent::FirstMissing);
        let inode = if is_named { tree.child(here)? } else { tree.inode(here)? };
        if !is_dir(&inode) {
            return Err(Errno::ENOTDIR.into());
        }
        tree.check(who, &inode, EXECUTE)?;
        *tree.path_time() = inode.placed_at.max(*tree.path_time());
        match name.as_ref() {
            b"." => {
                end = End::Dot;
                continue;
            }
            b".." => {
                end = End::DotDot;
                is_plain = false;
                here = tree.parent(here, &inode, rest, ends_at_name)?;
                if ends_at_name {
                    return Ok(Resolved::Inode(here, end));
                }
                continue;
            }
            _ if name.len() > MAX_NAME_BYTES => {
                // Linux looks up the last name after other checks, which the caller makes.
                let is_looked_up_later = ends_at_name || last && to == LastComponent::Created && slash;
                if !is_looked_up_later {
                    return Err(Errno::ENAMETOOLONG.into());
                }
                return Ok(Resolved::Entry(Entry { dir: here, dir_inode: inode, name, found: None, slash }));
            }
            _ => {}
        }
        let found = tree.lookup(here, &inode, &name, rest)?;
        // A slash behind the last name follows a symlink only for operations on the inode: `rmdir link/` is ENOTDIR.
        let follows = !last || if slash { to == LastComponent::Inode } else { follow };
        match found {
            Some(dentry) if dentry.kind == FileKind::Symlink && follows => {
                links += 1;
                if links > MAX_SYMLINKS || who.follows_no_symlink {
                    return Err(Errno::ELOOP.into());
                }
                // The text of the symlink goes before the rest of the path.
                let text = tree.child(dentry.ino)?.link_target.clone();
                let is_absolute = text.first() == Some(&b'/');
                end = End::Base;
                is_plain = false;
                rest.push((text, 0));
                if is_absolute {
                    here = tree.absolute_root(rest)?;
                }
                continue;
            }
            Some(dentry) if !ends_at_name => tree.check_border(dentry.ino, rest, is_plain)?,
            _ => {}
        }
        if last || found.is_none() && to == LastComponent::FirstMissing {
            return Ok(Resolved::Entry(Entry { dir: here, dir_inode: inode, name, found, slash }));
        }
        let dentry = found.ok_or(Errno::ENOENT)?;
        if dentry.kind != FileKind::Directory {
            return Err(Errno::ENOTDIR.into());
        }
        here = dentry.ino;
        is_named = true;
        end = End::Base;
    }
}

/// Resolves a path to an existing inode.
pub(crate) fn find(
    tree: &mut impl Tree,
    who: Credentials<'_>,
    target: Option<&Target>,
    follow: bool,
) -> OpResult<(Ino, Arc<Inode>)> {
    match walk_to(tree, who, target, follow, LastComponent::Inode)? {
        Resolved::Inode(ino, _) => Ok((ino, tree.inode(ino)?)),
        Resolved::Entry(entry) => {
            let dentry = entry.found.ok_or(Errno::ENOENT)?;
            if entry.slash && dentry.kind != FileKind::Directory {
                return Err(Errno::ENOTDIR.into());
            }
            Ok((dentry.ino, tree.last_inode(entry.dir, &entry.name, dentry)?))
        }
    }
}

/// Does as [`find`], and fails with ENOTDIR unless the inode is a directory.
pub(crate) fn find_dir(
    tree: &mut impl Tree,
    who: Credentials<'_>,
    target: Option<&Target>,
    follow: bool,
) -> OpResult<(Ino, Arc<Inode>)> {
    let (ino, inode) = find(tree, who, target, follow)?;
    if is_dir(&inode) { Ok((ino, inode)) } else { Err(Errno::ENOTDIR.into()) }
}

/// Reads the inode of a name for an operation on the inode. If the inode belongs to another subtree, the operation
/// continues there (R15).
pub(crate) fn local_inode(view: &mut View<'_>, dir: Ino, name: &Bytes, dentry: Dentry) -> OpResult<Arc<Inode>> {
    let inode = view.child(dentry.ino)?;
    match remote_owner(view, dir, name, dentry.ino, &inode)? {
        None => Ok(inode),
        Some(subtree) => Err(view.cross_to_inode(subtree, dentry.ino)),
    }
}

/// The other subtree to which the inode of the name (dir, name) belongs; `None` if it belongs to this one. The link
/// count does not tell: it changes before the names do, or after.
pub(crate) fn remote_owner(
    view: &mut View<'_>,
    dir: Ino,
    name: &Bytes,
    ino: Ino,
    inode: &Inode,
) -> OpResult<Option<SubtreeId>> {
    if view.is_only_subtree() || is_dir(inode) || is_primary(inode, dir, name) {
        return Ok(None);
    }
    view.owner(ino)
}

/// Resolves a path to a name that is created, removed or moved. `special` is the error for a path that ends with `.`,
/// `..` or the base.
pub(crate) fn entry(
    view: &mut View<'_>,
    who: Credentials<'_>,
    target: Option<&Target>,
    special: impl Fn(End) -> Errno,
) -> OpResult<Entry> {
    match walk_to_name(view, who, target)? {
        Resolved::Entry(entry) if entry.is_too_long() => Err(Errno::ENAMETOOLONG.into()),
        Resolved::Entry(entry) => Ok(entry),
        Resolved::Inode(_, end) => Err(special(end).into()),
    }
}

/// Resolves a path to a name. The name may be longer than allowed; the caller checks that.
pub(crate) fn walk_to_name(view: &mut View<'_>, who: Credentials<'_>, target: Option<&Target>) -> OpResult<Resolved> {
    walk_to(view, who, target, false, LastComponent::Name)
}

/// Both targets of an operation with two paths. `T` is the result for the first one.
pub(crate) enum Pair<T> {
    /// Both targets are in this subtree.
    Here(T, Entry),
    /// The first target is in this subtree; the second one is a name in a directory of another subtree.
    SecondRemote(T, Crossing),
}

/// Resolves both targets of an operation, in order: link(2) and rename(2).
///
/// A client that gets `Cross` continues in the subtree of the first crossing. So that the client ends at the subtree of
/// the first target, a target that was resolved here is passed on as (directory, name), which no other subtree knows
/// better. If only the second target is in another subtree, and its directory is certain, the operation becomes a
/// transaction ([`Pair::SecondRemote`]).
///
/// `first_name` returns the directory entry of the first target. It is `None` if the operation needs the inode of the
/// first target, and not its name.
pub(crate) fn resolve_pair<T>(
    view: &mut View<'_>,
    targets: [Option<&Target>; 2],
    find_first: impl FnOnce(&mut View<'_>) -> OpResult<T>,
    find_second: impl FnOnce(&mut View<'_>) -> OpResult<Entry>,
    first_name: Option<fn(&T) -> &Entry>,
) -> OpResult<Pair<T>> {
    let first = match find_first(view) {
        Ok(first) => first,
        Err(Interrupt::Cross) => {
            // A rename looks up the first name only after its directory was found. So only a single name was checked by
            // its subtree before.
            let resolved = targets[0].filter(|target| first_name.is_none() || is_single_name(target));
            return Err(cross_first_target(view, resolved, find_second));
        }
        Err(interrupt) => return Err(interrupt),
    };
    view.target = 1;
    match (find_second(view), first_name) {
        (Ok(second), _) => Ok(Pair::Here(first, second)),
        (Err(Interrupt::Cross), _) if targets[1].is_some_and(is_single_name) => match view.crossings.pop() {
            Some(crossing) => Ok(Pair::SecondRemote(first, crossing)),
            None => Err(Interrupt::Cross),
        },
        (Err(Interrupt::Cross), Some(first_name)) => {
            // The client resolves the second target elsewhere first. The crossing tells that subtree that the first
            // target was resolved up to its name.
            Err(cross_to_name(view, 0, first_name(&first)))
        }
        (Err(interrupt), _) => Err(interrupt),
    }
}

/// Adds a crossing back to this subtree for a target that was resolved here up to its name.
fn cross_to_name(view: &mut View<'_>, target: u32, entry: &Entry) -> Interrupt {
    let path = if entry.slash { [&entry.name[..], b"/"].concat().into() } else { entry.name.clone() };
    let subtree = view.ns.config.subtree;
    view.crossings.push(Crossing { target, subtree, base: entry.dir, path, consumed: 0, path_time: 0 });
    Interrupt::Cross
}

/// Continues in the subtree of the first target. The second target is resolved here as far as possible, for the other
/// subtree to know it.
fn cross_first_target(
    view: &mut View<'_>,
    target: Option<&Target>,
    second: impl FnOnce(&mut View<'_>) -> OpResult<Entry>,
) -> Interrupt {
    // If the other subtree has returned the first target as it is in the request, it has checked this target already.
    // Then an error of the second target is the answer. Otherwise errors of the first target come first.
    let same = |crossing: &Crossing, target: &Target| {
        let base = if target.base == 0 { Ino::ROOT } else { Ino(target.base) };
        target.path == crossing.path && base == crossing.base
    };
    let settled = view.crossings.first().zip(target).is_some_and(|(crossing, target)| same(crossing, target));
    view.target = 1;
    match second(view) {
        Ok(entry) => cross_to_name(view, 1, &entry),
        // R18: the operation waits here for a lock. The other subtree would only send the client back.
        Err(stop @ (Interrupt::Missing | Interrupt::Wait(_))) => stop,
        Err(stop @ (Interrupt::Posix(_) | Interrupt::Error(_))) if settled => stop,
        Err(_) => Interrupt::Cross,
    }
}

/// True if the path is one name. Its directory is the base, so no other subtree is needed to find the name.
fn is_single_name(target: &Target) -> bool {
    let name = target.path.strip_suffix(b"/").unwrap_or(&target.path);
    !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/')
}
