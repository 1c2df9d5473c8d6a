//! rename(2), renameat2(2).

use std::sync::Arc;

use pando_proto::mds::{FileKind, RenameMode, RenameRequest, RenameResponse, Target};
use pando_proto::{Errno, Ino};

use crate::features::hooks::{admit_clearing, check_living};
use crate::files::data::check_unblocked;
use crate::operation::interrupt::{Interrupt, OpResult, corrupt, invalid};
use crate::operation::permission::{Credentials, EXECUTE, WRITE};
use crate::operation::resolve::{Entry, Pair, Resolved, resolve_pair, walk_to_name};
use crate::operation::view::{MAX_DEPTH, View};
use crate::store::inode::{
    Dentry, Inode, is_dir, is_primary, is_remains, raise_version, set_name, touch, touch_content,
};
use crate::subtree::cross_subtree::check;
use crate::subtree::cross_subtree::plan::{self, DentryTarget, MovedName, dentry_target, load_target};

pub(crate) fn run(view: &mut View<'_>, request: &RenameRequest) -> OpResult<RenameResponse> {
    let mode = RenameMode::try_from(request.mode).map_err(|_| invalid("mode is a RenameMode"))?;
    let who = Credentials::new(request.caller.as_ref());
    admit_clearing(view, request)?;
    let targets = [request.from.as_ref(), request.to.as_ref()];
    let find_from = |view: &mut View<'_>| find_name(view, who, targets, 0, mode);
    let find_to = |view: &mut View<'_>| find_name(view, who, targets, 1, mode);
    let (from, to) = match resolve_pair(view, targets, find_from, find_to, Some(|from: &Entry| from))? {
        Pair::Here(from, to) => (from, to),
        Pair::SecondRemote(from, crossing) => {
            check_length(&from, None)?;
            if mode == RenameMode::Exchange {
                check_living(view, from.dir)?;
            }
            return plan::rename(view, request, mode, &from, &crossing);
        }
    };
    check_length(&from, Some(&to))?;
    // R130: a late rename of a clearing would take an entry of the new tree.
    if is_remains(&to.dir_inode) && !view.sees_old_entries {
        return Err(Errno::ENOENT.into());
    }
    let source = from.found.ok_or(Errno::ENOENT)?;
    if to.found.is_some() && mode == RenameMode::NoReplace {
        return Err(Errno::EEXIST.into());
    }
    if to.dir_inode.dead {
        return Err(Errno::ENOENT.into());
    }
    check_living(view, to.dir)?;
    if mode == RenameMode::Exchange {
        check_living(view, from.dir)?;
    }
    let slash = |entry: &Entry, dentry: Dentry| entry.slash && dentry.kind != FileKind::Directory;
    let target = if mode == RenameMode::Exchange { to.found.ok_or(Errno::ENOENT)? } else { source };
    if slash(&from, source) || slash(&to, target) {
        return Err(Errno::ENOTDIR.into());
    }
    check_not_above(view, source, to.dir, from.dir, Errno::EINVAL)?;
    if let Some(other) = to.found {
        let errno = if mode == RenameMode::Exchange { Errno::EINVAL } else { Errno::ENOTEMPTY };
        check_not_above(view, other, from.dir, to.dir, errno)?;
        // Both names belong to one inode, so nothing is done, not even a check of permissions (rename(2)).
        if other.ino == source.ino {
            return Ok(RenameResponse {});
        }
    }
    let moved = load_target(view, source)?;
    who.check_delete(&from.dir_inode, &moved)?;
    match (mode, to.found) {
        (RenameMode::Exchange, Some(other)) => exchange(view, request, &from, &to, &moved, other)?,
        (_, other) => replace(view, request, &from, &to, &moved, other)?,
    }
    view.ns.heat.traffic.note_tie([from.dir, to.dir]);
    Ok(RenameResponse {})
}

/// Finds one of the two names. As in Linux, both paths are resolved before an old name like `.` is refused.
fn find_name(
    view: &mut View<'_>,
    who: Credentials<'_>,
    targets: [Option<&Target>; 2],
    at: usize,
    mode: RenameMode,
) -> OpResult<Entry> {
    match walk_to_name(view, who, targets[at])? {
        Resolved::Entry(entry) => return Ok(entry),
        Resolved::Inode(..) if at == 1 && mode == RenameMode::NoReplace => return Err(Errno::EEXIST.into()),
        Resolved::Inode(..) => {}
    }
    if at == 0
        && let Err(stop @ (Interrupt::Posix(_) | Interrupt::Missing | Interrupt::Wait(_))) =
            walk_to_name(view, who, targets[1])
    {
        return Err(stop);
    }
    Err(Errno::EBUSY.into())
}

/// Refuses names that are too long, in the order of the look-ups.
fn check_length(from: &Entry, to: Option<&Entry>) -> OpResult<()> {
    let refused = from.is_too_long() || from.found.is_some() && to.is_some_and(Entry::is_too_long);
    if refused { Err(Errno::ENAMETOOLONG.into()) } else { Ok(()) }
}

/// Returns `errno` if the directory `dentry` is `dir` or above it. `from` is the directory that contains `dentry`.
fn check_not_above(view: &mut View<'_>, dentry: Dentry, dir: Ino, from: Ino, errno: Errno) -> OpResult<()> {
    if dentry.kind != FileKind::Directory || from == dir {
        return Ok(());
    }
    let (root, mut above) = (view.root(), dir);
    for _ in 0..MAX_DEPTH {
        if above == dentry.ino {
            return Err(errno.into());
        }
        if above == root {
            return Ok(());
        }
        above = Ino(view.ancestor(above)?.parent);
    }
    Err(corrupt("cycle among the parents", dir).into())
}

/// Checks that a directory is writable if its `..` changes.
fn check_parent_change(who: Credentials<'_>, inode: &Inode, from: &Entry, to: &Entry) -> OpResult<()> {
    if is_dir(inode) && from.dir != to.dir { who.check(inode, WRITE) } else { Ok(()) }
}

fn replace(
    view: &mut View<'_>,
    request: &RenameRequest,
    from: &Entry,
    to: &Entry,
    moved: &Arc<Inode>,
    other: Option<Dentry>,
) -> OpResult<()> {
    let Some(source) = from.found else { return Ok(()) };
    let (who, directory) = (Credentials::new(request.caller.as_ref()), source.kind == FileKind::Directory);
    let replaced_link = match other {
        Some(other) => {
            let replaced = check::check_victim(view, who, directory, to, other)?;
            check_parent_change(who, moved, from, to)?;
            check::remove_replaced(view, to, other, &replaced)?
        }
        None => {
            who.check(&to.dir_inode, WRITE | EXECUTE)?;
            check_parent_change(who, moved, from, to)?;
            None
        }
    };
    let stand = dentry_target(view, from.dir, &from.name, source, moved)?;
    if replaced_link.is_some() || stand.is_remote() {
        if let (Some(other), None) = (other, &replaced_link) {
            check_unblocked(view, other.ino)?;
        }
        // The staged changes are dropped, and become part of a transaction instead.
        return Err(plan::rename_within_subtree(
            view,
            request,
            &[MovedName { dentry: source, target: stand, from, to }],
            other,
            replaced_link,
        ));
    }
    view.raise_routes(&[(source.ino, moved)])?;
    view.put_name(from.dir, &from.name, None);
    view.put_name(to.dir, &to.name, Some(source));
    update_parent(view, source.ino, moved, from, to)?;
    let links = u32::from(directory);
    let now = view.now();
    edit(view, from.dir, |dir| {
        dir.entries = dir.entries.saturating_sub(1);
        dir.nlink = dir.nlink.saturating_sub(links);
        touch_content(dir, now);
    })?;
    let new = u64::from(other.is_none());
    let replaced_dir = u32::from(other.is_some() && directory);
    edit(view, to.dir, |dir| {
        dir.entries += new;
        dir.nlink = (dir.nlink + links).saturating_sub(replaced_dir);
        touch_content(dir, now);
    })
}

fn exchange(
    view: &mut View<'_>,
    request: &RenameRequest,
    from: &Entry,
    to: &Entry,
    moved: &Arc<Inode>,
    other: Dentry,
) -> OpResult<()> {
    let Some(source) = from.found else { return Ok(()) };
    let who = Credentials::new(request.caller.as_ref());
    let swapped = load_target(view, other)?;
    who.check_delete(&to.dir_inode, &swapped)?;
    check_parent_change(who, moved, from, to)?;
    check_parent_change(who, &swapped, from, to)?;
    let forward =
        MovedName { dentry: source, target: dentry_target(view, from.dir, &from.name, source, moved)?, from, to };
    let back = MovedName {
        dentry: other,
        target: dentry_target(view, to.dir, &to.name, other, &swapped)?,
        from: to,
        to: from,
    };
    let plain = |stand: DentryTarget| stand == DentryTarget::Plain;
    if plain(forward.target) {
        view.raise_routes(&[(source.ino, moved)])?;
    }
    if plain(back.target) {
        view.raise_routes(&[(other.ino, &swapped)])?;
    }
    if forward.target.is_remote() || back.target.is_remote() {
        return Err(plan::rename_within_subtree(view, request, &[forward, back], None, None));
    }
    view.put_name(from.dir, &from.name, Some(other));
    view.put_name(to.dir, &to.name, Some(source));
    update_parent(view, source.ino, moved, from, to)?;
    update_parent(view, other.ino, &swapped, to, from)?;
    let link = |dentry: Dentry| u32::from(dentry.kind == FileKind::Directory);
    let (gone, come, now) = (link(source), link(other), view.now());
    edit(view, from.dir, |dir| {
        dir.nlink = (dir.nlink + come).saturating_sub(gone);
        touch_content(dir, now);
    })?;
    edit(view, to.dir, |dir| {
        dir.nlink = (dir.nlink + gone).saturating_sub(come);
        touch_content(dir, now);
    })
}

/// Updates the name in the inode, or its back link.
fn update_parent(view: &mut View<'_>, ino: Ino, inode: &Inode, from: &Entry, to: &Entry) -> OpResult<()> {
    let mut bound = inode.clone();
    if view.sees_old_entries && is_remains(&from.dir_inode) {
        // R170: the entries of a draft keep the ctimes of their source, as in any clone.
        raise_version(&mut bound);
    } else {
        touch(&mut bound, view.now());
    }
    if is_primary(inode, from.dir, &from.name) {
        set_name(&mut bound, to.dir, &to.name);
    } else {
        view.put_link(ino, from.dir, &from.name, false);
        view.put_link(ino, to.dir, &to.name, true);
    }
    view.put_inode(ino, Arc::new(bound));
    Ok(())
}

/// Changes an inode, including changes that are staged already.
fn edit(view: &mut View<'_>, ino: Ino, change: impl FnOnce(&mut Inode)) -> OpResult<()> {
    let mut inode = view.inode(ino)?;
    change(Arc::make_mut(&mut inode));
    view.put_inode(ino, inode);
    Ok(())
}
