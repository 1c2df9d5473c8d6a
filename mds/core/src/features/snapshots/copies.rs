//! The inode that a clone gets for an inode of a snapshot (R106).

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::generation::vintage_of;
use pando_proto::mds::{Caller, CloneHarm, ContentId, DataHome, FileKind, LinkRule, Origin, Taker};
use pando_proto::random::mix;
use pando_proto::rights::Squash;

use crate::api::Limits;
use crate::features::repair::lost_inode;
use crate::files::data::clear_privileges;
use crate::operation::permission::{Credentials, EXECUTE, READ, WRITE};
use crate::store::inode::{Inode, S_ISGID, content_id, in_objects, is_dir, is_file, is_linked, lost_bytes};

/// Returns a new inode without a name that shares the content of an inode in a snapshot. An inode that has an origin
/// passes that on, so origins form no chains.
pub fn sharing(snapshot: u32, ino: Ino, inode: Inode) -> Inode {
    let ContentId { version, ctime, .. } = content_id(ino, &inode).unwrap_or_default();
    let own = Origin { snapshot, ino: ino.0, version, ctime, ..Origin::default() };
    let origin = match &inode.origin {
        // A directory that is half filled counts as unfilled.
        Some(origin) => Some(Origin {
            after: Bytes::new(),
            entries: 0,
            directories: 0,
            range: None,
            is_counted: false,
            ..(**origin).clone()
        }),
        None if is_dir(&inode) => (inode.entries > 0).then_some(Origin { keeps_links: true, ..own }),
        None if !is_file(&inode) || inode.size == 0 => None,
        None if in_objects(&inode) => {
            let lent_bytes = if snapshot == 0 { inode.size } else { 0 };
            Some(Origin { vintage: vintage_of(inode.generation), lent_bytes, ..own })
        }
        None => Some(Origin { vintage: inode.body_vintage, body_shard: inode.body_shard, ..own }),
    };
    let (home, pool, object_size) = match origin.is_some() && in_objects(&inode) {
        true => (inode.home, inode.pool, inode.object_size),
        false if is_file(&inode) => (DataHome::Inline as i32, 0, 0),
        false => (0, 0, 0),
    };
    // R158: the bytes of an open file may differ from those of its former links, although its ctime is still theirs.
    let own_salt = if inode.was_linked && inode.is_being_written { mix(ino.0) } else { 0 };
    let (tag_ino, tag_version) = if is_file(&inode) { tag_of_copy(snapshot, ino, &inode) } else { (0, 0) };
    let (nlink, was_linked) = (if is_dir(&inode) { inode.nlink } else { 1 }, inode.was_linked || is_linked(&inode));
    #[rustfmt::skip]
    let Inode {
        kind, mode, uid, gid, size, hole_bytes, atime, mtime, ctime, birth_time, entries, inline_limit_plus_one, device,
        xattrs, digest, link_target, lost_parts, object_history, job_ctime, is_guarded_link, inherited_ino, link_salt,
        // The copy gets these from above.
        nlink: _, was_linked: _, origin: _, home: _, pool: _, object_size: _, tag_ino: _, tag_version: _,
        // It gets a name, a history and locks of its own.
        parent: _, name: _, version: _, stamp: _, unfilled_ino: _, placed_at: _, received_at: _, locks: _, dead: _,
        orphan_of: _, is_linkable: _, retention: _, other_retentions: _, owed_to: _,
        // It has neither a body nor objects yet.
        max_size: _, truncate_seq: _, generation: _, spill_generation: _, inline_version: _, body_shard: _, body_vintage: _,
        is_being_written: _,
        // These concern the place of a directory, and not its contents.
        clone_state: _, replaced: _, first_after_promotion: _,
    } = inode;
    #[rustfmt::skip]
    let copy = Inode {
        kind, mode, uid, gid, size, hole_bytes, atime, mtime, ctime, birth_time, entries, inline_limit_plus_one, device,
        xattrs, digest, link_target, lost_parts, object_history, job_ctime, is_guarded_link,
        nlink, was_linked, home, pool, object_size, tag_ino, tag_version,
        inherited_ino: if inherited_ino == 0 { ino.0 } else { inherited_ino },
        link_salt: link_salt.wrapping_add(own_salt),
        origin: origin.map(Box::new),
        version: 1,
        ..Inode::default()
    };
    copy
}

/// Returns the number and the version that give the copy of a file the tag of that file (R148).
fn tag_of_copy(snapshot: u32, ino: Ino, file: &Inode) -> (u64, u64) {
    match file {
        // Several snapshots may have this version, each with other bytes.
        Inode { is_being_written: true, .. } => (mix(ino.0) ^ u64::from(snapshot), file.version),
        Inode { tag_version: 0, .. } => (ino.0, file.version),
        Inode { tag_ino: 0, .. } => (ino.0, file.tag_version),
        _ => (file.tag_ino, file.tag_version),
    }
}

/// Returns the file that a clone gets in the place of entries that its origin has lost. It has no body.
pub fn stand_in_for_names() -> Inode {
    lost_inode(FileKind::File)
}

/// A file in a snapshot whose primary name is in another directory. The right to that one decides about it (R122).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FurtherName {
    /// The snapshot.
    pub snapshot: u32,
    /// The directory of the primary name, at the time of the snapshot.
    pub primary_dir: Ino,
}

impl FurtherName {
    /// Returns the primary name of an entry of an origin, if that is in another directory.
    pub fn of(origin: &Origin, entry: &Inode) -> Option<Self> {
        let is_elsewhere = is_linked(entry) && entry.parent != origin.ino;
        is_elsewhere.then_some(Self { snapshot: origin.snapshot, primary_dir: Ino(entry.parent) })
    }
}

/// Returns the takers that a new clone adds: none for an exact one.
pub(crate) fn takers_of(caller: Option<&Caller>, takes_ownership: bool, limits: Option<&Limits>) -> Vec<Taker> {
    if !takes_ownership && limits.is_none() && Credentials::new(caller).is_root() {
        return Vec::new();
    }
    let squash = limits.map(|limits| &limits.squash);
    vec![Taker {
        // The flag concerns one request, and a taker stays.
        caller: caller.map(|caller| Caller { overrides_own_modes: false, ..caller.clone() }),
        takes_ownership,
        squashes_root: matches!(squash, Some(Squash::Root)),
        squashes_all: matches!(squash, Some(Squash::All(_))),
        readable_roots: limits.map(|limits| limits.readable_roots.clone()).unwrap_or_default(),
        gets_own_entries: true,
        narrows_modes: true,
    }]
}

/// Returns the entry of a cloned directory for an inode from [`sharing`], unless the clone leaves it out.
pub(crate) fn entry_of(origin: &Origin, inode: Inode) -> Option<Inode> {
    let mut entry = copy_for(&origin.takers, inode)?;
    add_link_salt(&mut entry, origin.link_salt);
    // R158: a rank of release 0.5 adds no salt, so the links in two of its clones would look like one file.
    if !origin.keeps_links {
        entry.was_linked = false;
        if let Some(below) = &mut entry.origin {
            below.keeps_links = false;
        }
    }
    apply_link_rule(&mut entry, origin.link_rule());
    Some(entry)
}

/// Decides whether the former hard links in and below an inode can be written (R171).
pub(crate) fn apply_link_rule(inode: &mut Inode, rule: LinkRule) {
    if rule == LinkRule::Unspecified {
        return;
    }
    if !is_dir(inode) {
        inode.is_guarded_link = inode.was_linked && rule == LinkRule::Guarded;
    } else if let Some(origin) = &mut inode.origin {
        origin.set_link_rule(rule);
    }
}

/// Keeps the former hard links in and below an inode apart from those in other clones of the same source (R158).
pub(crate) fn add_link_salt(inode: &mut Inode, salt: u64) {
    if inode.was_linked {
        inode.link_salt = inode.link_salt.wrapping_add(salt);
    } else if is_dir(inode)
        && let Some(origin) = &mut inode.origin
    {
        origin.link_salt = origin.link_salt.wrapping_add(salt);
    }
}

/// Applies the limits of the users who have cloned an inode from [`sharing`]. Returns `None` if the clone leaves it out.
pub fn copy_for(takers: &[Taker], mut inode: Inode) -> Option<Inode> {
    // R115: a lost directory must not look empty. A file gives an error, and can be removed.
    if is_dir(&inode) && lost_bytes(&inode).is_some() {
        inode = stand_in_for_names();
    }
    for taker in takers {
        let who = Credentials::new(taker.caller.as_ref());
        // Root gets an exact copy. It is a taker only for the rights of its credential (R122).
        let is_exact = who.is_root() && !taker.takes_ownership && !taker.squashes_all;
        // The owner of a device could open it, and a copy would stay open to others after the original was closed.
        // The character device 0 is none: overlay file systems mark deleted names with it.
        let is_device =
            inode.kind() == FileKind::BlockDevice || inode.kind() == FileKind::CharDevice && inode.device != 0;
        if is_device && !who.is_root() {
            return None;
        }
        // R75: a squashed user makes no file with a forbidden owner or group.
        let has_forbidden_owner = taker.squashes_root && inode.uid == 0 || taker.squashes_all && inode.uid != who.uid;
        let has_forbidden_group =
            taker.squashes_root && inode.gid == 0 || taker.squashes_all && !who.in_group(inode.gid);
        // The copy of a program would keep its privileges after the original has been repaired.
        let mut is_own = who.uid == inode.uid && (inode.mode & S_ISGID == 0 || who.in_group(inode.gid));
        if taker.takes_ownership || has_forbidden_owner {
            let is_allowed = match inode.kind() {
                // An owner can change the mode, so it protects nothing from the owner.
                _ if taker.gets_own_entries && who.uid == inode.uid => true,
                FileKind::Directory => who.may(&inode, READ | EXECUTE),
                FileKind::File => who.may(&inode, READ),
                _ => true,
            };
            if !is_allowed {
                return None;
            }
            if taker.narrows_modes && inode.gid != who.gid {
                crate::operation::acl::narrow_for_new_group(&mut inode);
            }
            is_own &= taker.gets_own_entries && (inode.mode & S_ISGID == 0 || inode.gid == who.gid);
            inode.uid = who.uid;
            inode.gid = who.gid;
        } else if has_forbidden_group {
            // The new group keeps the permissions that its members had as others.
            inode.gid = who.gid;
            inode.mode &= !0o070 | (inode.mode & 0o007) << 3;
            crate::operation::acl::follow_mode(&mut inode);
        }
        if is_dir(&inode) {
            if let Some(origin) = inode.origin.as_mut().filter(|origin| !has_applied(&origin.takers, taker)) {
                origin.takers.push(taker.clone());
            }
        } else if !is_exact {
            clear_privileges(&mut inode, is_own);
        }
    }
    Some(inode)
}

/// Returns the ways in which the copy for a taker is no substitute for an inode (R153).
pub fn harms_of(taker: &Taker, inode: &Inode) -> Vec<CloneHarm> {
    let Some(copy) = copy_for(std::slice::from_ref(taker), inode.clone()) else { return vec![CloneHarm::Dropped] };
    let mut harms = Vec::new();
    // Root loses no access to a file that somebody else gets. Neither does a group with the permissions of all others.
    let group_matters = inode.gid != 0 && inode.mode >> 3 & !inode.mode & 0o7 != 0;
    if copy.uid != inode.uid && inode.uid != 0 || copy.gid != inode.gid && group_matters {
        harms.push(CloneHarm::Taken);
    }
    let who = Credentials::new(taker.caller.as_ref());
    if is_dir(inode) && copy.uid != inode.uid && !who.may(inode, READ | WRITE | EXECUTE) {
        harms.push(CloneHarm::Unremovable);
    }
    harms
}

/// Returns true if a further clone by a taker changes nothing, because only the same user has made clones since its last
/// one. So the list does not grow with each promotion.
fn has_applied(takers: &[Taker], taker: &Taker) -> bool {
    takers.iter().rev().take_while(|earlier| earlier.caller == taker.caller).any(|earlier| earlier == taker)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r158_the_links_below_a_clone_of_release_0_5_stay_separate_in_later_clones() {
        let dir = Inode { kind: FileKind::Directory.into(), entries: 1, ..Inode::default() };
        let link = Inode { kind: FileKind::File.into(), nlink: 2, ..Inode::default() };
        let entry =
            |dir: &Inode, inode: &Inode| entry_of(dir.origin.as_ref().unwrap(), sharing(1, Ino(6), inode.clone()));
        let old_clone =
            Inode { origin: Some(Box::new(Origin { snapshot: 1, ino: 5, ..Origin::default() })), ..dir.clone() };
        for (source, stays_linked) in [(&dir, true), (&old_clone, false)] {
            let mut clone = sharing(2, Ino(7), source.clone());
            add_link_salt(&mut clone, 99);
            assert_eq!(entry(&entry(&clone, &dir).unwrap(), &link).unwrap().was_linked, stays_linked);
        }
    }

    #[test]
    fn r130_the_jobs_and_promotions_of_one_user_add_two_takers() {
        let taker = |uid, takes_ownership| Taker {
            caller: Some(Caller { uid, ..Caller::default() }),
            takes_ownership,
            ..Taker::default()
        };
        let dir = Inode { kind: FileKind::Directory.into(), mode: 0o755, entries: 1, ..Inode::default() };
        let takers_after =
            |takers: &[Taker]| copy_for(takers, sharing(1, Ino(5), dir.clone())).unwrap().origin.unwrap().takers;
        let night = [taker(7, true), taker(7, false)];
        assert_eq!(takers_after(&[night.clone(), night.clone(), night.clone()].concat()), night);
        let in_turns = [taker(7, true), taker(8, true), taker(7, true)];
        assert_eq!(takers_after(&in_turns), in_turns);
    }
}
