//! The readers that find the clones, and their places (R128).

use pando_cluster_map::{ClusterMap, snapshot_shortage};
use pando_proto::mds::list_clones_request::Kind;
use pando_proto::mds::{CloneInfo, ListClonesRequest, ListClonesResponse};
use pando_proto::{Error, Ino, SubtreeId};

use super::eviction::Uses;
use crate::features::excerpt::{Excerpt, ReadContext, Scan, for_shell};
use crate::features::snapshots::Places;
use crate::operation::interrupt::{OpResult, collect_all};
use crate::operation::permission::Credentials;
use crate::store::inode::is_remains;
use crate::store::records::Key;

/// The clones of the cluster that one request looks at. Each may have two paths of 4 KiB in the answer.
const PAGE_CLONES: usize = 128;

/// Returns the next clones of the cluster, and the cursor for the page after them.
fn next_page(excerpt: &mut Excerpt, map: &ClusterMap, after: Ino) -> OpResult<(Vec<Ino>, u64)> {
    let shards = map.used_shards().into_iter().filter(|shard| *shard >= after.shard());
    let pages = collect_all(shards.map(|shard| excerpt.page(Scan::new(shard, Key::clones_after(after), PAGE_CLONES))))?;
    let mut clones = Vec::new();
    for page in pages {
        clones.extend(
            page.records.iter().filter_map(|(key, _)| if let Key::Clone(ino) = key { Some(*ino) } else { None }),
        );
        if page.has_more || clones.len() > PAGE_CLONES {
            clones.truncate(PAGE_CLONES);
            let next = clones.last().map_or(0, |last| last.0);
            return Ok((clones, next));
        }
    }
    Ok((clones, 0))
}

/// Returns a page of the clones in and below a directory, or what the kind of the request asks for instead. `None` if records are missing.
///
/// # Errors
/// A record cannot be read.
pub fn read_clones(
    context: &mut ReadContext<'_>,
    request: &ListClonesRequest,
    dir: Ino,
) -> Result<Option<ListClonesResponse>, Error> {
    let ReadContext { excerpt, map, identity, .. } = context;
    let who = Credentials::new(request.caller.as_ref());
    let mut places = Places::new(map);
    if request.kind() == Kind::Room {
        let shortage = places.place_of(excerpt, dir).map(|place| snapshot_shortage(map, place?.subtree));
        return for_shell(shortage.map(|shortage| ListClonesResponse { ino: dir.0, shortage, ..Default::default() }));
    }
    let uses = (request.kind() == Kind::Evictable).then(|| Uses::of(map));
    let Some((clones, next)) = for_shell(next_page(excerpt, map, Ino(request.after)))? else { return Ok(None) };
    // An administrator may have made a clone from a directory whose name is none of this user's business.
    let readable_paths = identity.map(|identity| {
        let readable = map.subtrees.keys().filter(|subtree| identity.may_read_in(**subtree));
        Vec::from_iter(readable.map(|subtree| map.path_of(*subtree)))
    });
    let info_of = |ino: Ino| {
        // Nobody checks the permissions on the way, so a user sees only its own clones.
        let Some(inode) = excerpt.inode(ino)?.filter(|inode| who.owns(inode) && !is_remains(inode)) else {
            return Ok(None);
        };
        let Some(place) = places.place_of(excerpt, ino)? else { return Ok(None) };
        let is_shown = (uses.is_some() || dir == Ino::ROOT || place.inos.contains(&dir))
            && identity.is_none_or(|identity| identity.may_read_in(place.subtree));
        let mut state = inode.clone_state.as_deref().filter(|_| is_shown).cloned();
        if let (Some(state), Some(readable)) = (&mut state, &readable_paths)
            && !readable.iter().any(|dir| is_in(&state.source, dir))
        {
            state.source.clear();
        }
        let Some(state) = state else { return Ok(None) };
        let used = uses.as_ref().map_or(Some(0), |uses| uses.last_start(&place.path, &state));
        Ok(used.map(|used| CloneInfo { path: place.path.into(), uid: inode.uid, state: Some(state), used }))
    };
    let answer = |found: Vec<_>| ListClonesResponse {
        ino: dir.0,
        clones: found.into_iter().flatten().collect(),
        next,
        shortage: None,
    };
    for_shell(collect_all(clones.into_iter().map(info_of)).map(answer))
}

/// Returns true if a path is that of a directory, or leads through it. Both may lack the first slash.
fn is_in(path: &[u8], dir: &[u8]) -> bool {
    let mut names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
    dir.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).all(|name| names.next() == Some(name))
}

/// The place of the top directory of a clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClonePlace {
    /// The top directory.
    pub top: Ino,
    /// Its path.
    pub path: Vec<u8>,
    /// The subtree that owns it.
    pub subtree: SubtreeId,
}

/// Returns the place of a clone, unless it was removed. `None` if records are missing.
///
/// # Errors
/// A record cannot be read.
pub fn read_place(excerpt: &mut Excerpt, map: &ClusterMap, top: Ino) -> Result<Option<Option<ClonePlace>>, Error> {
    let place = Places::new(map).place_of(excerpt, top);
    for_shell(place.map(|place| place.map(|place| ClonePlace { top, path: place.path, subtree: place.subtree })))
}
