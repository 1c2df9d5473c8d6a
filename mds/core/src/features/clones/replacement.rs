//! The replacement of a tree by a clone, for a rollback or a promotion (R130).
//!
//! The directory keeps its inode, and so all that hangs on it: quota, trash, rights, snapshots and mounts.
//! 1. One change decides. It notes the new attributes and the new origin in the directory, and creates the *remains*: a
//!    directory that no entry leads to.
//! 2. The next look at the directory waits for its *clearing*. Ordinary renames move its entries to the remains.
//! 3. The empty directory gets the attributes and the origin, as the last slice of a fill.
//! 4. The remains end like a clone (R128). If the user may not remove all in them, they get an entry.
//!
//! A tree with hard links comes from a draft (R170), which is a child of the root as the remains are. In step 3, further
//! renames then move the entries of the draft into the directory, which gets no origin.

use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{Caller, CloneEnd, CloneState, FileKind, LinkRule, RenameMode, RenameRequest, Replaced, Target};
use pando_proto::random::mix;
use pando_proto::snapshots::number_below;
use pando_proto::{Errno, Error, Ino, Reason, SubtreeId, is_file_name, shown};

use super::clone_tree::may_discard;
use super::drafts::{as_draft, check_own_draft};
use crate::Namespace;
use crate::api::{Fetch, Purpose};
use crate::features::excerpt::{Excerpt, Scan, for_shell};
use crate::features::snapshots::{FillKind, Filling, add_link_salt, apply_link_rule, put_pin, without_origin};
use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::permission::Credentials;
use crate::operation::view::{Unseen, View};
use crate::ops::remove::{delete_inode_and_data, drop_directory};
use crate::store::inode::{
    Dentry, Inode, awaited_remains, is_dir, is_remains, job_ctime, set_job_ctime, touch_content, unfilled,
};
use crate::store::records::Key;

/// The entries that are renamed at the same time.
const PAGE_ENTRIES: usize = 128;
/// A root with so many remains and drafts gets no further draft. No quota counts them.
const MAX_REMAINS: u32 = 64;

/// Returns the directories between which the clearing of the root moves entries now.
fn clearing_way(ino: Ino, root: &Inode) -> Option<(Ino, Ino)> {
    let remains = awaited_remains(root)?;
    let replaced = root.replaced.as_ref()?;
    Some(if replaced.takes_draft { (Ino(replaced.draft), ino) } else { (ino, remains) })
}

/// Returns an inode as users see it. A replaced directory has its new tree already.
pub fn after_clearing(mut dir: Inode) -> Inode {
    let Some(replaced) = &mut dir.replaced else { return dir };
    replaced.last_remains = 0;
    replaced.draft = 0;
    replaced.takes_draft = false;
    match replaced.next.take() {
        Some(next) => with_tree(dir, *next),
        None => dir,
    }
}

/// Gives a directory the attributes and the origin of the top of another tree.
#[rustfmt::skip]
fn with_tree(dir: Inode, top: Inode) -> Inode {
    let Inode {
        mode, uid, gid, nlink, entries, atime, mtime, ctime, birth_time, xattrs, origin, unfilled_ino, digest, job_ctime,
        // The directory keeps its place, its history and its settings.
        kind: _, parent: _, name: _, version: _, stamp: _, placed_at: _, received_at: _, locks: _, dead: _, orphan_of: _,
        retention: _, other_retentions: _, owed_to: _, clone_state: _, replaced: _, first_after_promotion: _,
        inherited_ino: _, inline_limit_plus_one: _,
        // Only other kinds have these.
        size: _, hole_bytes: _, device: _, link_target: _, home: _, pool: _, object_size: _, max_size: _, truncate_seq: _,
        generation: _, spill_generation: _, inline_version: _, body_shard: _, body_vintage: _, is_being_written: _,
        is_linkable: _, lost_parts: _, object_history: _, tag_ino: _, tag_version: _, was_linked: _, link_salt: _,
        is_guarded_link: _,
    } = top;
    Inode {
        mode, uid, gid, nlink, entries, atime, mtime, ctime, birth_time, xattrs, origin, unfilled_ino, digest, job_ctime,
        ..dir
    }
}

/// Refuses to replace a tree in which a directory has a quota, a trash, snapshots or a right, or which may be damaged.
///
/// # Errors
/// EBUSY, with the cure.
pub fn check_replaceable(map: &ClusterMap, top: SubtreeId) -> Result<(), Error> {
    // A name without its inode cannot be renamed, and so would stop the clearing.
    if map.has_unchecked_loss() {
        let text = "the cluster has lost records, and has not been checked since: run `pando fsck --repair` first";
        return Err(Error::explained(Errno::EBUSY, text.to_owned()));
    }
    for below in map.with_descendants([top]).into_iter().filter(|below| *below != top) {
        if let Err(error) = map.check_fixed_only_by_jobs(below) {
            let path = shown(&map.path_of(below));
            return Err(Error::explained(Errno::EBUSY, format!("{path} would lose its settings: {}", error.message)));
        }
    }
    Ok(())
}

/// Refuses to merge the subtree of a root that has remains. The root could then be removed before them.
///
/// # Errors
/// `InUse`.
pub fn check_without_remains(root: &Inode) -> Result<(), Error> {
    let text = "the cluster is still removing the earlier tree of this directory: try again in a minute";
    if root.replaced.is_some() { Err(Error::new(Reason::InUse, text)) } else { Ok(()) }
}

/// Stages a draft for the replacement of the subtree's root (R170). It is hidden, and removed, like remains.
pub(crate) fn create_draft(view: &mut View<'_>, root: &Inode, top: Inode) -> OpResult<(Ino, Inode)> {
    let parent = view.root();
    let remains = 1 + root.replaced.as_ref().map_or(0, |replaced| replaced.remains);
    if remains > MAX_REMAINS {
        let text = "the cluster is still removing earlier trees of this directory: try again in a minute";
        return Err(Error::explained(Errno::EBUSY, text.to_owned()).into());
    }
    let ino = view.allocate_ino(parent, parent.shard())?;
    let mut draft = Inode { parent: parent.0, name: format!("replaced-{}", ino.0).into(), ..top };
    // No path leads here, so the draft has only copies, which the rank may remove whoever owns them.
    let mut state = as_draft(view.ctx, CloneState { created: view.now(), ..CloneState::default() }, None, &draft)?;
    if let Some(end) = &mut state.end {
        end.is_remains = true;
    }
    draft.clone_state = Some(Box::new(state));
    add_link_salt(&mut draft, mix(ino.0));
    if let Some(origin) = &mut draft.origin {
        origin.clone = parent.0;
        origin.is_counted = true;
        put_pin(view, origin.snapshot, ino, 1, draft.version);
    }
    view.put_new_dir(ino, Arc::new(draft.clone()));
    let replaced = Some(Box::new(Replaced { remains, ..Replaced::default() }));
    view.put_inode(parent, Arc::new(Inode { replaced, ..root.clone() }));
    view.unseen = Unseen::RemainsAndRoot;
    Ok((ino, draft))
}

/// Stages the replacement of the subtree's root by the top of a clone. If `draft` is valid, that has the entries. Returns
/// the root as users see it.
pub(crate) fn replace(
    view: &mut View<'_>,
    caller: Option<&Caller>,
    root: &Inode,
    mut top: Inode,
    draft: Ino,
) -> OpResult<Inode> {
    let ino = view.root();
    if draft.is_valid() {
        let inode = view.inode(draft)?;
        check_own_draft(view.ctx, &inode)?;
        if !is_remains(&inode) || inode.parent != ino.0 {
            return Err(invalid("the draft was not made for this directory"));
        }
        view.check_filled(draft, &inode)?;
        // A snapshot from before the end of the clearing reads the origin, which has separate files.
        apply_link_rule(&mut top, LinkRule::Guarded);
    }

    // 1. Entries that were never copied are dropped, as by a removal.
    let mut dir = match unfilled(root) {
        Some(origin) if may_discard(view, Credentials::new(caller), root, 0) => without_origin(root.clone(), origin),
        _ => view.check_filled(ino, root).map(|()| root.clone())?,
    };
    view.check_unlocked(ino)?;
    view.raise_routes(&[(ino, &dir)])?;

    // 2. The files may be older than before. Incremental backups notice that only by new inode numbers (R107).
    dir.version += 1;
    dir.placed_at = view.now();
    let shown_ctime = job_ctime(&top);
    top.ctime = view.now();
    set_job_ctime(&mut top, shown_ctime);
    dir.first_after_promotion = view.ns.coverage.stamp + 1;
    top.unfilled_ino = number_below(ino, &dir.version.to_be_bytes()).0;
    if let Some(origin) = &mut top.origin {
        origin.clone = ino.0;
        origin.is_counted = true;
        put_pin(view, origin.snapshot, ino, 1, dir.version);
    }

    // 3. An empty directory needs no clearing.
    if dir.entries == 0 && !draft.is_valid() {
        dir = with_tree(dir, top);
    } else {
        let last_remains = create_remains(view, caller, &dir)?.0;
        let remains = 1 + dir.replaced.as_ref().map_or(0, |replaced| replaced.remains);
        let next = Some(Box::new(top));
        dir.replaced = Some(Box::new(Replaced { remains, last_remains, next, draft: draft.0, takes_draft: false }));
    }
    view.put_inode(ino, Arc::new(dir.clone()));
    Ok(after_clearing(dir))
}

/// Stages empty remains. They have the permissions of the root, by which a trash shows their entries.
fn create_remains(view: &mut View<'_>, remover: Option<&Caller>, root: &Inode) -> OpResult<Ino> {
    let parent = view.root();
    // In the shard of the root, the remains cannot be lost alone.
    let ino = view.allocate_ino(parent, parent.shard())?;
    let name = Bytes::from(format!("replaced-{}", ino.0));
    let now = view.now();
    let place = CloneEnd { parent: parent.0, name: name.clone(), ..CloneEnd::default() };
    let end = Some(CloneEnd { at: now, has_come: true, is_remains: true, remover: remover.cloned(), ..place });
    let clone_state = Some(Box::new(CloneState { created: now, end, ..CloneState::default() }));
    let empty = Inode { kind: root.kind, version: 1, parent: parent.0, name, clone_state, ..Inode::default() };
    let attributes = Inode { nlink: 2, entries: 0, unfilled_ino: 0, ..root.clone() };
    view.put_new_dir(ino, Arc::new(with_tree(empty, attributes)));
    Ok(ino)
}

/// Stages the end of a clearing, or the begin of the renames from its draft, if all entries have moved by now.
pub(crate) fn end_clearing(view: &mut View<'_>, ino: Ino) -> OpResult<()> {
    let dir = view.ancestor(ino)?;
    let Some((from, _)) = clearing_way(ino, &dir) else { return Ok(()) };
    let emptied = view.ancestor(from)?;
    if emptied.entries > 0 {
        return Ok(());
    }
    view.check_unlocked(ino)?;
    let mut changed = Inode { version: dir.version + 1, ..(*dir).clone() };
    match &mut changed.replaced {
        Some(replaced) if replaced.takes_draft => {
            delete_inode_and_data(view, from, &emptied, false)?;
            let with_entries =
                Inode { origin: None, entries: dir.entries, nlink: dir.nlink, ..after_clearing(changed) };
            changed = with_fewer_remains(&with_entries);
        }
        Some(replaced) if replaced.draft != 0 => replaced.takes_draft = true,
        _ => changed = after_clearing(changed),
    }
    view.put_inode(ino, Arc::new(changed));
    Ok(())
}

/// Stages the removal of empty remains.
pub(crate) fn remove_remains(view: &mut View<'_>, ino: Ino, remains: &Inode) -> OpResult<()> {
    if remains.dead {
        return Err(Errno::ENOENT.into());
    }
    drop_directory(view, ino, remains)?;
    let root = with_fewer_remains(&*view.ancestor(view.root())?);
    view.put_inode(view.root(), Arc::new(root));
    view.unseen = Unseen::RemainsAndRoot;
    Ok(())
}

/// Stages an entry for remains, which makes them an ordinary directory in the root.
pub(crate) fn reveal_remains(view: &mut View<'_>, ino: Ino, remains: &Inode) -> OpResult<()> {
    let parent = view.root();
    let root = view.ancestor(parent)?;
    view.check_filled(parent, &root)?;
    if view.lookup(parent, &root, &remains.name)?.is_some() {
        let text = format!("what is left of it needs the name {}: rename the entry that has it", shown(&remains.name));
        return Err(Error::explained(Errno::EEXIST, text).into());
    }
    view.put_name(parent, &remains.name, Some(Dentry::new(ino, FileKind::Directory)));
    view.put_inode(ino, Arc::new(Inode { clone_state: None, version: remains.version + 1, ..remains.clone() }));
    let mut root = Inode { entries: root.entries + 1, nlink: root.nlink + 1, ..with_fewer_remains(&root) };
    touch_content(&mut root, view.now());
    view.put_inode(parent, Arc::new(root));
    Ok(())
}

fn with_fewer_remains(root: &Inode) -> Inode {
    let mut replaced = root.replaced.clone().filter(|replaced| replaced.remains > 1);
    if let Some(replaced) = &mut replaced {
        replaced.remains -= 1;
    }
    Inode { replaced, ..root.clone() }
}

/// Checks that a path may use an inode. The root and its remains wait for the end of a clearing.
pub(crate) fn check_cleared(view: &mut View<'_>, inode: &Inode) -> OpResult<()> {
    let root = view.root();
    let has_to_wait = !view.sees_old_entries
        && (awaited_remains(inode).is_some() || is_remains(inode) && awaited_remains(&*view.ancestor(root)?).is_some());
    if has_to_wait { Err(view.need(Fetch::Fill(root))) } else { Ok(()) }
}

/// Returns the root as users see it, if it is the target and waits for its clearing. On a full cluster, that may
/// wait for the removal of a snapshot (I9).
pub(crate) fn uncleared_root(view: &mut View<'_>, target: Option<&Target>) -> OpResult<Option<(Ino, Arc<Inode>)>> {
    let root = view.root();
    let starts_here = |base: u64| base == root.0 || base == 0 && view.ns.bounds.parent.is_none();
    if !target.is_some_and(|target| starts_here(target.base) && target.path.iter().all(|byte| *byte == b'/')) {
        return Ok(None);
    }
    let inode = view.inode(root)?;
    Ok(awaited_remains(&inode).map(|_| (root, Arc::new(after_clearing((*inode).clone())))))
}

/// Lets a rename see the old entries of the root, if it is a part of the present clearing.
pub(crate) fn admit_clearing(view: &mut View<'_>, request: &RenameRequest) -> OpResult<()> {
    let (Some(from), Some(to)) = (&request.from, &request.to) else { return Ok(()) };
    let is_of_rank = request.caller.is_none() && view.ctx.limits.is_none() && view.ctx.choices.is_none();
    let root = view.root();
    if is_of_rank && [from.base, to.base].contains(&root.0) && from.path == to.path && is_file_name(&from.path) {
        view.sees_old_entries = clearing_way(root, &*view.ancestor(root)?) == Some((Ino(from.base), Ino(to.base)));
    }
    if view.sees_old_entries {
        view.purpose = Purpose::Clearing;
    }
    Ok(())
}

/// The renames that empty a replaced directory, or its draft.
#[derive(Debug)]
pub struct Clearing {
    dir: Ino,
    /// The directory that loses its entries, and the one that gets them.
    from: Ino,
    to: Ino,
    /// The name after which the next page begins. `None` at the end.
    after: Option<Bytes>,
}

impl Namespace {
    /// Returns the clearing that a directory in memory waits for.
    pub fn clearing_of(&self, dir: Ino) -> Option<Clearing> {
        let (from, to) = clearing_way(dir, self.cache.peek_inode(dir).filter(|inode| is_dir(inode))?)?;
        Some(Clearing { dir, from, to, after: Some(Bytes::new()) })
    }
}

impl Clearing {
    /// Returns the next renames, which may run at the same time, or none at the end. This is a reader of an [`Excerpt`].
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn next_renames(&mut self, excerpt: &mut Excerpt) -> Result<Option<Vec<Op>>, Error> {
        let Some(after) = &self.after else { return Ok(Some(Vec::new())) };
        let scan = Scan::new(self.from.shard(), Key::dentries_after(self.from, after), PAGE_ENTRIES);
        let Some(page) = for_shell(excerpt.page(scan))? else { return Ok(None) };
        let name_in = |(key, _): &(Key, Bytes)| if let Key::Dentry(_, name) = key { Some(name.clone()) } else { None };
        let names = Vec::from_iter(page.records.iter().filter_map(name_in));
        self.after = names.last().filter(|_| page.has_more).cloned();
        let rename = |name: Bytes| {
            let [from, to] = [self.from, self.to].map(|dir| Some(Target { base: dir.0, path: name.clone() }));
            Op::Rename(RenameRequest { caller: None, from, to, mode: RenameMode::NoReplace.into() })
        };
        Ok(Some(names.into_iter().map(rename).collect()))
    }

    /// Returns the error for those who wait, if a rename has failed. The pool may have had a name that is gone.
    pub fn failure_of(error: Error) -> Option<Error> {
        let message = format!("the earlier tree of this directory is not out of the way yet: {}", error.message);
        match error.errno {
            Errno::ENOENT => None,
            Errno::ENOSPC | Errno::EIO => Some(Error { message, path: None, ..error }),
            _ => Some(Error::new(Reason::Unavailable, message)),
        }
    }

    /// Returns the slice that ends the clearing. It has no effect unless all entries have moved.
    pub fn last_slice(&self) -> Filling {
        Filling { dir: self.dir, kind: FillKind::Cleared, ..Filling::default() }
    }
}
