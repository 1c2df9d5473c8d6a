//! The way of open handles to the next owner of their subtree, in a split, merge or move (R19).
//!
//! The next owner knows each handle at once, so nothing has to wait for a session. But it may know too many: the answer
//! to an open may have been lost, or a close. So a handle is *unconfirmed* until its session names it in a reclaim, and
//! the end of that reclaim closes the others.

use std::collections::{BTreeMap, BTreeSet};

use pando_proto::mds::{self, OpenHandle};
use pando_proto::{ClientId, Ino};
use smallvec::SmallVec;

use super::{Handle, Handles};
use crate::Namespace;
use crate::api::{Context, Fetch};
use crate::files::object_writers::WriterEnd;
use crate::operation::interrupt::OpResult;
use crate::operation::view::{MAX_DEPTH, MAX_FETCHES, View};

impl Handles {
    /// Returns true if a handle has come from the previous owner, and its session has not named it yet.
    pub fn is_unconfirmed(&self, client: ClientId, number: u64) -> bool {
        self.unconfirmed.contains(&(client, number))
    }

    /// Returns all handles, in the order of their sessions and numbers.
    fn all(&self) -> impl Iterator<Item = (ClientId, u64, Handle)> {
        let of_session = |client| self.sessions[&client].iter().map(move |(number, handle)| (client, *number, *handle));
        self.sessions().into_iter().flat_map(of_session)
    }
}

impl Namespace {
    /// Returns all open handles, for [`inherit_handles`](Self::inherit_handles) of the next owner.
    pub fn open_handles(&self) -> Vec<OpenHandle> {
        let describe = |(client, number, handle): (ClientId, u64, Handle)| {
            let Handle { ino, flags, granted, privileged } = handle;
            let super::InodeHandles {
                open: _,
                writing: _,
                granted: _,
                is_orphan,
                append_end,
                append_millis,
                appends_known,
                reclaimed,
            } = self.handles.inodes[&ino];
            OpenHandle {
                state: Some(mds::HandleState { client_id: client.0, handle: number, flags, granted, privileged }),
                ino: ino.0,
                is_orphan,
                orphan_size: self.handles.unnamed.get(&ino).copied().unwrap_or(0),
                append_end,
                append_millis,
                appends_known,
                reclaimed,
                has_lost_writer: self.ended_writers.contains(ino),
            }
        };
        self.handles.all().map(describe).collect()
    }

    /// Takes over the handles of the previous owners, as unconfirmed ones. Returns the sessions whose handles stay
    /// unknown: an open that was repeated in another subtree has left one number for two files.
    #[must_use]
    pub fn inherit_handles(&mut self, inherited: &[OpenHandle]) -> BTreeSet<ClientId> {
        let mut unknown = BTreeSet::new();
        for one in inherited {
            let Some(mds::HandleState { client_id, handle: number, flags, granted, privileged }) = one.state else {
                continue;
            };
            let (client, ino) = (ClientId(client_id), Ino(one.ino));
            if self.handles.get(client, number).is_some() {
                self.handles.close(client, number);
                unknown.insert(client);
                continue;
            }
            self.handles.open(client, number, Handle { ino, flags, granted, privileged });
            self.handles.unconfirmed.insert((client, number));
            let state = self.handles.inodes.entry(ino).or_default();
            (state.is_orphan, state.reclaimed) = (one.is_orphan, one.reclaimed);
            (state.append_end, state.append_millis) = (one.append_end, one.append_millis);
            state.appends_known = one.appends_known;
            self.handles.set_unnamed_size(ino, one.orphan_size);
            if one.has_lost_writer {
                self.note_writer_end(ino, WriterEnd::Unknown);
            }
        }
        unknown
    }

    /// Closes the inherited handles that a session has not named in its reclaim. Returns the inodes without further
    /// handles; pass each to [`remove_orphan`](Self::remove_orphan).
    pub fn close_unconfirmed(&mut self, client: ClientId) -> Vec<Ino> {
        let numbers = self.handles.unconfirmed.range((client, 0)..=(client, u64::MAX)).map(|(_, number)| *number);
        let mut unused = Vec::new();
        for number in Vec::from_iter(numbers) {
            if let Some(handle) = self.handles.get(client, number).filter(|handle| handle.writes()) {
                self.note_writer_end(handle.ino, WriterEnd::Unknown);
            }
            unused.extend(self.handles.close(client, number));
        }
        unused
    }

    /// Returns the open inodes that belong to one of `roots` when these are split off, each with its root. An orphan stays
    /// where it has lost its name.
    ///
    /// # Errors
    /// Records that are not in memory: fetch and install them, then ask again.
    pub fn open_inodes_below(&mut self, roots: &BTreeSet<Ino>) -> Result<BTreeMap<Ino, Ino>, SmallVec<Fetch, 2>> {
        let open: BTreeSet<Ino> = self.handles.all().map(|(.., handle)| handle.ino).collect();
        let ctx = Context::default();
        let mut known = roots.iter().map(|root| (*root, Some(*root))).chain([(self.config.root, None)]).collect();
        let (mut below, mut missing) = (BTreeMap::new(), SmallVec::new());
        for ino in open {
            let mut view = View::new(self, &ctx);
            // A transaction may be under way before the freeze. The answer that counts is given after it.
            view.ignore_locks = true;
            if let Ok(Some(root)) = root_of(&mut view, ino, &mut known) {
                below.insert(ino, root);
            }
            missing.extend(view.missing.into_iter().filter(|fetch| !missing.contains(fetch)).collect::<Vec<_>>());
            if missing.len() >= MAX_FETCHES {
                break;
            }
        }
        if missing.is_empty() { Ok(below) } else { Err(missing) }
    }
}

/// Returns the new root that is an inode, or lies above its primary name. `known` has the answers for directories.
fn root_of(view: &mut View<'_>, ino: Ino, known: &mut BTreeMap<Ino, Option<Ino>>) -> OpResult<Option<Ino>> {
    let (mut at, mut passed) = (ino, Vec::new());
    let root = loop {
        if let Some(root) = known.get(&at) {
            break *root;
        }
        match view.try_inode(at)? {
            Some(inode) if !inode.dead && passed.len() < MAX_DEPTH as usize => at = Ino(inode.parent),
            _ => break None,
        }
        passed.push(at);
    };
    known.extend(passed.into_iter().map(|dir| (dir, root)));
    Ok(root)
}
