//! The directory at which a read of the trash begins. `read.rs` adds the entries from the pool (R99).

use pando_proto::mds::ReadTrashRequest;
use pando_proto::{Ino, MAX_NAME_BYTES, MAX_PATH_BYTES};

use super::TrashRead;
use crate::api::Task;
use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::permission::{Credentials, EXECUTE, READ};
use crate::operation::resolve::find_dir;
use crate::operation::view::{MAX_DEPTH, View};

/// Entries whose contents one request may ask for.
const MAX_CONTENTS: usize = 64;
/// Removed directories through which one request may descend: as many as a path can have.
const MAX_BELOW: usize = MAX_PATH_BYTES / 2;

pub(crate) fn run(view: &mut View<'_>, request: &ReadTrashRequest) -> OpResult<Task> {
    if request.contents.len() > MAX_CONTENTS || request.below.len() > MAX_BELOW {
        return Err(invalid("a read of the trash has at most 64 `contents`, and 2047 directories in `below`"));
    }
    let is_name = |name: &[u8]| name.len() <= MAX_NAME_BYTES && !name.contains(&0);
    let mut keys = request.below.iter().chain(&request.contents).chain(&request.after);
    if !is_name(&request.name) || !keys.all(|key| is_name(&key.name) && Ino(key.ino).is_valid()) {
        return Err(invalid("a name or an inode number in the read of the trash is impossible"));
    }
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find_dir(view, who, request.target.as_ref(), true)?;
    let lists = request.below.is_empty() && request.name.is_empty() && request.contents.is_empty();
    who.check(&inode, if lists { READ | EXECUTE } else { EXECUTE })?;
    // R18: the removal in a transaction may be answered already.
    view.check_unlocked(ino)?;
    let mut moved_at = inode.placed_at.max(request.moved_at);
    let mut above = ino;
    for _ in 0..MAX_DEPTH {
        if above == view.root() || who.is_root() {
            break;
        }
        above = Ino(view.ancestor(above)?.parent);
        moved_at = moved_at.max(view.ancestor(above)?.placed_at);
    }
    let subtree = view.ns.config.subtree;
    Ok(Task::ReadTrash(TrashRead { request: request.clone(), dir: ino, subtree, now: view.now(), moved_at }))
}
