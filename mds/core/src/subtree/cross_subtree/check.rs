//! Checks of a participant for a prepare request, in the order in which one subtree alone makes them (R18).

use std::sync::Arc;

use pando_proto::mds::{FileKind, LinkChange, NameInsertion, NameRemoval, Target};
use pando_proto::{Errno, Error, Ino};

use super::plan::{DentryTarget, deleted_link, dentry_target, load_target, prepare_inode_transfer, unsettled_batches};
use super::types::{
    CheckStage, Directory, InsertMode, PrepareOp, PrepareOutcome, PreparedChange, RemoteLinkChange, link_change,
};
use crate::Namespace;
use crate::api::Context;
use crate::features::hooks::check_living;
use crate::files::data::check_unblocked;
use crate::operation::interrupt::{Interrupt, OpResult, corrupt};
use crate::operation::permission::{Credentials, EXECUTE, WRITE};
use crate::operation::resolve::{Entry, entry};
use crate::operation::view::View;
use crate::ops::remove::{drop_directory, drop_link};
use crate::store::inode::{Dentry, Inode, is_dir, is_primary};

impl Namespace {
    /// Checks whether the requested changes are possible here. Changes nothing.
    pub fn prepare(&mut self, op: &PrepareOp, ctx: &Context) -> PrepareOutcome {
        let mut view = View::new(self, ctx);
        let step = check_prepare(&mut view, op);
        if !matches!(step, Err(Interrupt::Missing)) {
            view.forget_foreign();
        }
        let name = op.insertion.as_ref().map(|insertion| insertion.name.clone()).unwrap_or_default();
        match step {
            Ok(Some(prepared)) => PrepareOutcome::Ready(Box::new(PreparedChange { reads: view.reads, ..prepared })),
            Ok(None) => PrepareOutcome::Unchanged(view.reads),
            Err(Interrupt::Missing) => PrepareOutcome::Missing(view.missing),
            Err(Interrupt::Cross) => PrepareOutcome::Cross(view.crossings),
            Err(Interrupt::NeedMerge(child)) => PrepareOutcome::NeedMerge(child),
            Err(Interrupt::CrossSubtree(first)) => PrepareOutcome::RunFirst(first),
            Err(Interrupt::Posix(errno)) => PrepareOutcome::Refused(Error::posix(errno).at(name.as_ref()), view.reads),
            Err(Interrupt::Error(error)) => PrepareOutcome::Refused(*error, view.reads),
            Err(_) => PrepareOutcome::Busy,
        }
    }
}

/// The change to lock and store. `None`: the names are as requested already.
fn check_prepare(view: &mut View<'_>, op: &PrepareOp) -> OpResult<Option<PreparedChange>> {
    let mut prepared = PreparedChange::default();
    if let Some(insertion) = &op.insertion {
        let has_changes = match op.mode {
            InsertMode::Adopt => {
                prepared.insertion = Some(insertion.clone());
                check_existing_name(view, insertion)?
            }
            _ => check_name(view, op, insertion, &mut prepared)?,
        };
        if !has_changes {
            return Ok(None);
        }
    }
    for change in &op.links {
        check_links(view, change)?;
    }
    prepared.links.extend(op.links.iter().cloned());
    // R127: a clone stores all that is going to change.
    if let Some(insertion) = &prepared.insertion {
        view.check_names_changeable(Ino(insertion.dir))?;
    }
    prepared.links.iter().try_for_each(|link| view.check_changeable(Ino(link.ino)))?;
    Ok(Some(prepared))
}

/// Returns the error of the coordinator if its turn in the order of checks has come.
fn check_refusal(op: &PrepareOp, after: CheckStage) -> OpResult<()> {
    match op.refusal {
        // The error has no path: it concerns the name at the coordinator, which adds the path.
        Some(refusal) if refusal.after == after => Err(Error::posix(refusal.errno).into()),
        _ => Ok(()),
    }
}

fn target_of(insertion: &NameInsertion, slash: bool) -> Target {
    let path = if slash { [&insertion.name[..], b"/"].concat().into() } else { insertion.name.clone() };
    Target { base: insertion.dir, path }
}

/// Checks a name that is added. `false`: nothing has to be done.
fn check_name(
    view: &mut View<'_>,
    op: &PrepareOp,
    insertion: &NameInsertion,
    prepared: &mut PreparedChange,
) -> OpResult<bool> {
    let (who, mode) = (Credentials::new(op.caller.as_ref()), op.mode);
    let target = target_of(insertion, op.slash);
    let entry = entry(view, who, Some(&target), |_| Errno::EBUSY)?;
    check_refusal(op, CheckStage::Path)?;
    if entry.found.is_some() && matches!(mode, InsertMode::NoReplace | InsertMode::Link) {
        return Err(Errno::EEXIST.into());
    }
    let missing = mode == InsertMode::Exchange && entry.found.is_none();
    if entry.dir_inode.dead || missing || mode == InsertMode::Link && entry.slash {
        return Err(Errno::ENOENT.into());
    }
    check_living(view, entry.dir)?;
    check_refusal(op, CheckStage::Name)?;
    let kind = FileKind::try_from(insertion.kind).unwrap_or(FileKind::Unspecified);
    let last = if mode == InsertMode::Exchange { entry.found.map(|found| found.kind) } else { Some(kind) };
    if entry.slash && last != Some(FileKind::Directory) {
        return Err(Errno::ENOTDIR.into());
    }
    // Both names belong to one inode, so nothing is done, not even a check of permissions (rename(2)).
    if entry.found.is_some_and(|other| other.ino.0 == insertion.ino) {
        return Ok(false);
    }
    check_refusal(op, CheckStage::Slash)?;
    who.check(&entry.dir_inode, WRITE | EXECUTE)?;
    check_refusal(op, CheckStage::Permission)?;
    prepared.insertion = Some(NameInsertion { replaces: 0, replaced_is_remote: false, ..insertion.clone() });
    let Some(other) = entry.found else { return Ok(true) };
    if mode == InsertMode::Exchange {
        return check_exchange(view, who, op, &entry, other, prepared);
    }
    let victim = check_victim(view, who, kind == FileKind::Directory, &entry, other)?;
    let remote_link = remove_replaced(view, &entry, other, &victim)?;
    let replaced_is_remote = remote_link.is_some();
    if !replaced_is_remote {
        check_unblocked(view, other.ino)?;
    }
    prepared.remote_links.extend(remote_link);
    prepared.insertion = Some(NameInsertion { replaces: other.ino.0, replaced_is_remote, ..insertion.clone() });
    Ok(true)
}

/// Checks that the caller may replace the name `other`, by a directory or by something else. Returns the replaced
/// inode.
pub(crate) fn check_victim(
    view: &mut View<'_>,
    who: Credentials<'_>,
    directory: bool,
    entry: &Entry,
    other: Dentry,
) -> OpResult<Arc<Inode>> {
    let victim = load_target(view, other)?;
    who.check_delete(&entry.dir_inode, &victim)?;
    match (directory, is_dir(&victim)) {
        (true, false) => Err(Errno::ENOTDIR.into()),
        (false, true) => Err(Errno::EISDIR.into()),
        (true, true) | (false, false) => Ok(victim),
    }
}

/// Stages the removal of the replaced inode. Returns the change for its owner if it belongs to another subtree.
pub(crate) fn remove_replaced(
    view: &mut View<'_>,
    entry: &Entry,
    other: Dentry,
    victim: &Inode,
) -> OpResult<Option<RemoteLinkChange>> {
    if is_dir(victim) {
        return match view.foreign_root(other.ino) {
            Some(subtree) => Err(Interrupt::NeedMerge(subtree)),
            None => drop_directory(view, other.ino, victim).map(|()| None),
        };
    }
    if let DentryTarget::Remote(subtree) = dentry_target(view, entry.dir, &entry.name, other, victim)? {
        return Ok(Some(deleted_link(view, entry, other, subtree)));
    }
    drop_link(view, entry.dir, &entry.name, other.ino, victim).map(|()| None)
}

/// Checks an exchange, and plans the change of the inode that gets the coordinator's name.
fn check_exchange(
    view: &mut View<'_>,
    who: Credentials<'_>,
    op: &PrepareOp,
    entry: &Entry,
    other: Dentry,
    prepared: &mut PreparedChange,
) -> OpResult<bool> {
    let swapped = load_target(view, other)?;
    who.check_delete(&entry.dir_inode, &swapped)?;
    if is_dir(&swapped) {
        // The `..` of the directory changes.
        who.check(&swapped, WRITE)?;
    }
    let (to_dir, to_name) = (op.from.0, &op.from.1);
    let mut removal = NameRemoval {
        dir: entry.dir.0,
        name: entry.name.clone(),
        ino: other.ino.0,
        kind: other.kind as i32,
        ..NameRemoval::default()
    };
    let moved = link_change(other.ino, Some((entry.dir, &entry.name)), Some((to_dir, to_name)));
    match dentry_target(view, entry.dir, &entry.name, other, &swapped)? {
        DentryTarget::Root(subtree) => prepared.directory = Directory::Root(subtree),
        DentryTarget::Plain => prepared.directory = Directory::Plain(other.ino),
        DentryTarget::Primary => {
            (prepared.inode, prepared.unsettled) = prepare_inode_transfer(view, other.ino, &swapped)?;
            (removal.moves_inode, removal.to_dir, removal.to_name) = (true, to_dir.0, to_name.clone());
            removal.size = crate::store::inode::counted_size(&swapped);
            removal.shared_size = crate::store::inode::shared_size(&swapped);
        }
        DentryTarget::Link => {
            prepared.unsettled = unsettled_batches(view, other.ino);
            prepared.links.push(moved);
        }
        DentryTarget::Remote(subtree) => prepared.remote_links.push(RemoteLinkChange { subtree, change: moved }),
    }
    prepared.removal = Some(removal);
    Ok(true)
}

/// Checks that the name exists and stands for the inode.
fn check_existing_name(view: &mut View<'_>, insertion: &NameInsertion) -> OpResult<bool> {
    // R130: the clearing of this name may wait for the coordinator's lock.
    view.sees_old_entries = true;
    let entry = entry(view, Credentials::new(None), Some(&target_of(insertion, false)), |_| Errno::EBUSY)?;
    if entry.found.is_none_or(|found| found.ino.0 != insertion.ino) {
        // The name was renamed or removed meanwhile: the coordinator tries again and sees the new state.
        return Err(Interrupt::Wait(Ino(insertion.ino)));
    }
    Ok(true)
}

/// Checks a change of names of an inode that belongs to this subtree.
fn check_links(view: &mut View<'_>, change: &LinkChange) -> OpResult<()> {
    let ino = Ino(change.ino);
    match view.owner(ino) {
        Ok(None) => {}
        Ok(Some(subtree)) => return Err(view.cross_to_inode(subtree, ino)),
        Err(Interrupt::Posix(_)) => return Err(Interrupt::Wait(ino)),
        Err(stop) => return Err(stop),
    }
    let Some(inode) = view.try_inode(ino)? else { return Err(Interrupt::Wait(ino)) };
    view.ns.note_read(ino, &inode);
    let primary = is_primary(&inode, Ino(change.old_dir), &change.old_name);
    if inode.dead || inode.nlink == 0 || primary {
        // The coordinator saw an older state of the inode: it tries again.
        return Err(Interrupt::Wait(ino));
    }
    if is_dir(&inode) || change.new_dir == 0 && inode.nlink < 2 {
        return Err(corrupt("link count", ino).into());
    }
    Ok(())
}
