//! Answers to operations whose path leads into `.snapshots` (R107). They store nothing, so they work on a full cluster.

use std::collections::VecDeque;

use bytes::Bytes;
use pando_mds_core::object_history::sparse_objects;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::snapshots::{BY_NUMBER, Shown, read_only};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{
    AccessResponse, BodyRecord, Caller, DirEntry, FileKind, InodeRecord, Operation, Placement, ReadFileResponse,
    ReaddirRequest, ReaddirResponse, ReadlinkResponse, StatResponse, Target,
};
use pando_proto::snapshots::DIRECTORY;
use pando_proto::{Errno, Error, Ino, Reason, SubtreeId};

use super::by_number::unknown_number;
use super::links::Links;
use super::reader::{READ, Reader, SEARCH, leads_out, names_in};
use super::unknown;
use crate::subtree::get_all;

/// The bit for writes in the mask of access(2).
const WRITE: u32 = 2;
/// Entries in one page of a listing, and the bytes of their bodies.
const MAX_PAGE_ENTRIES: usize = 512;
const MAX_PAGE_BODY_BYTES: u64 = 1 << 20;

/// One operation.
pub(crate) struct PathRead {
    pub op: Op,
    /// The subtree whose root has the snapshots.
    pub subtree: SubtreeId,
    pub root: Ino,
    /// The present inode of the root.
    pub dir: InodeRecord,
    /// The path after `.snapshots`.
    pub path: Bytes,
}

/// Returns whether an operation follows a symlink at the end of its path, if it only reads.
fn follows(op: &Op) -> Option<bool> {
    Some(match op {
        Op::Stat(request) => request.follow,
        Op::ReadFile(request) => !request.no_follow,
        Op::GetXattr(request) => request.follow,
        Op::ListXattr(request) => request.follow,
        Op::Access(_) | Op::Readdir(_) => true,
        Op::Readlink(_) => false,
        _ => return None,
    })
}

impl PathRead {
    /// Returns true if an operation can be answered from a snapshot. All others fail with EROFS.
    pub fn answers(op: &Op) -> bool {
        follows(op).is_some()
    }

    pub async fn run(self, reader: &Reader) -> Result<Reply, Error> {
        let operation = Operation { op: Some(self.op.clone()) };
        let caller = operation.caller().and_then(Option::as_ref);
        let mut names = names_in(&self.path);
        while names.front().is_some_and(|name| name == ".") {
            names.pop_front();
        }
        let map = reader.maps.current();
        let Some(name) = names.pop_front() else { return self.answer_for_list(reader, caller).await };
        let number = shown_number_in(&name, &names);
        let (snapshot, names) = match number {
            Some(number) => reader.find_number(&map, self.subtree, number).await?,
            None => {
                let missing = || if name == ".." { leads_out() } else { unknown(&name) };
                (map.find_snapshot(self.subtree, &name).ok_or_else(missing)?, names)
            }
        };
        let has_slash = self.path.ends_with(b"/");
        let answering = async {
            let (shown, target) =
                reader.resolve(snapshot, caller, names, has_slash || follows(&self.op) == Some(true)).await?;
            // A primary name may have been removed, and given to another file.
            if number.is_some_and(|number| number != shown.id) {
                return Err(unknown_number());
            }
            if has_slash && !shown.is_dir() {
                return Err(Error::posix(Errno::ENOTDIR));
            }
            self.answer(reader, caller, &shown, target).await
        };
        reader.confirm(snapshot.number, answering.await)
    }

    /// Answers for `.snapshots` itself, whose entries are the snapshots.
    async fn answer_for_list(&self, reader: &Reader, caller: Option<&Caller>) -> Result<Reply, Error> {
        let map = reader.maps.current();
        let mut named: Vec<_> = map.snapshots_of(self.subtree).filter(|snapshot| !snapshot.name.is_empty()).collect();
        let list = Shown::list_of(self.root, &self.dir, named.len() as u64);
        let Op::Readdir(request) = &self.op else {
            return self.answer(reader, caller, &list, Target { base: self.root.0, path: DIRECTORY.into() }).await;
        };
        list.check(caller, READ)?;
        named.retain(|snapshot| *snapshot.name.as_bytes() > request.after[..]);
        named.sort_by_key(|snapshot| &snapshot.name);
        let mut entries = Vec::new();
        for snapshot in named.iter().take(limit_of(request)) {
            let top = reader.confirm(snapshot.number, reader.top(snapshot).await);
            let top = top.map_err(|error| Error::new(Reason::Unavailable, error.message))?;
            entries.push(entry_of(
                reader,
                snapshot.name.clone().into(),
                &top,
                request.want_attrs || request.want_bodies,
            ));
        }
        Ok(Reply::Readdir(ReaddirResponse { end: entries.len() == named.len(), entries }))
    }

    async fn answer(
        &self,
        reader: &Reader,
        caller: Option<&Caller>,
        shown: &Shown,
        target: Target,
    ) -> Result<Reply, Error> {
        let attr = Some(shown.attr());
        let in_snapshot = Some(target);
        Ok(match &self.op {
            Op::Stat(_) => {
                // Only a caller that may read the file learns where its objects are.
                let placement = shown.check(caller, READ).ok().and_then(|()| placement_of(reader, shown));
                Reply::Stat(StatResponse { attr, placement, in_snapshot })
            }
            Op::Access(request) if request.mask & WRITE != 0 => return Err(read_only()),
            Op::Access(request) => {
                shown.check(caller, request.mask & (READ | SEARCH)).map(|()| Reply::Access(AccessResponse {}))?
            }
            Op::GetXattr(request) => Reply::GetXattr(shown.xattr(request)?),
            Op::ListXattr(_) => Reply::ListXattr(shown.xattr_names(caller)),
            Op::Readlink(_) if shown.inode.kind() == FileKind::Symlink => {
                Reply::Readlink(ReadlinkResponse { link_target: shown.inode.link_target.clone() })
            }
            Op::Readdir(_) if !shown.is_dir() => return Err(Error::posix(Errno::ENOTDIR)),
            Op::Readdir(request) => Reply::Readdir(list(reader, shown, request).await?),
            Op::ReadFile(_) => {
                shown.check(caller, READ)?;
                match shown.inode.kind() {
                    FileKind::File => {}
                    FileKind::Directory => return Err(Error::posix(Errno::EISDIR)),
                    FileKind::Symlink => return Err(Error::posix(Errno::ELOOP)),
                    _ => return Err(Error::posix(Errno::EINVAL)),
                }
                let body = if shown.is_inline() { bodies_of(reader, &[shown]).await?.pop() } else { None };
                Reply::ReadFile(ReadFileResponse { attr, placement: placement_of(reader, shown), body, in_snapshot })
            }
            _ => return Err(Error::posix(Errno::EINVAL)),
        })
    }
}

/// Returns the inode number in a path that has one instead of names. `first` is the name after `.snapshots`.
fn shown_number_in(first: &Bytes, rest: &VecDeque<Bytes>) -> Option<Ino> {
    if first != BY_NUMBER || rest.len() != 1 {
        return None;
    }
    str::from_utf8(&rest[0]).ok()?.parse().ok().map(Ino)
}

fn limit_of(request: &ReaddirRequest) -> usize {
    if request.limit == 0 { MAX_PAGE_ENTRIES } else { MAX_PAGE_ENTRIES.min(request.limit as usize) }
}

/// Returns the placement of a file, with a token for the vintage of its objects.
fn placement_of(reader: &Reader, shown: &Shown) -> Option<Placement> {
    let placement = shown.placement()?;
    let map = reader.maps.current();
    let signer = reader.permit.as_ref().zip(map.token_key.as_ref());
    let token = signer.and_then(|(permit, key)| permit.token(key, reader.token, shown.id, &shown.inode, false));
    let spared_until = map.spared_until(sparse_objects(shown.id, &shown.inode));
    Some(Placement { token_epoch: reader.token.0, token, spared_until, ..placement })
}

fn entry_of(reader: &Reader, name: Bytes, shown: &Shown, has_attr: bool) -> DirEntry {
    let attr = has_attr.then(|| shown.attr());
    DirEntry {
        name,
        ino: shown.id.0,
        kind: shown.inode.kind,
        attr,
        placement: attr.and(placement_of(reader, shown)),
        body: None,
    }
}

/// Returns the contents of inline files.
async fn bodies_of(reader: &Reader, files: &[&Shown]) -> Result<Vec<Bytes>, Error> {
    let mut values =
        get_all(&*reader.backends.records, files.iter().filter_map(|file| file.body_key())).await?.into_iter();
    let body_of = |file: &&Shown| {
        let value = file.body_key().and_then(|_| values.next()?);
        let data = value.as_ref().map(decode_record::<BodyRecord>).transpose()?.unwrap_or_default().data;
        // I10: a missing body is no empty file.
        let lost = || {
            Error::new(
                Reason::Corrupt,
                "the snapshot has lost the content of this file: use another snapshot, or a backup",
            )
        };
        if data.len() as u64 == file.inode.size { Ok(data) } else { Err(lost()) }
    };
    files.iter().map(body_of).collect()
}

/// Returns the next page of a directory that has any entry, or its end.
async fn list(reader: &Reader, dir: &Shown, request: &ReaddirRequest) -> Result<ReaddirResponse, Error> {
    let caller = request.caller.as_ref();
    dir.check(caller, READ)?;
    if request.after.len() > pando_proto::MAX_NAME_BYTES || request.after.contains(&0) {
        return Err(Error::new(Reason::InvalidRequest, "`after` is a name: at most 255 bytes, without NUL"));
    }
    let Some(origin) = dir.inode.origin.as_deref() else {
        return Ok(ReaddirResponse { entries: Vec::new(), end: true });
    };
    let mut found = Vec::new();
    let mut next = Some(request.after.clone());
    while let Some(after) = next.take_if(|_| found.is_empty()) {
        let (page, rest) = reader.at(origin.snapshot).entries(Ino(origin.ino), &after, limit_of(request)).await?;
        found.extend(page.into_iter().filter_map(|(name, ino, inode)| Some((dir.entry(&name, ino, inode)?, name))));
        next = rest;
    }
    let has_attrs = (request.want_attrs || request.want_bodies) && dir.check(caller, SEARCH).is_ok();
    let mut entries = Vec::new();
    let mut with_bodies = Vec::new();
    let mut bytes = 0;
    let map = reader.maps.current();
    let mut links = Links::new(&*reader.backends.records, &map);
    for (shown, name) in &found {
        if bytes >= MAX_PAGE_BODY_BYTES {
            break;
        }
        reader.cache.put(dir.id.0, name.clone(), shown);
        let has_attrs = has_attrs && reader.has_right_to(&mut links, shown).await?;
        let mut entry = entry_of(reader, name.clone(), shown, has_attrs);
        if shown.check(caller, READ).is_err() {
            entry.placement = None;
        } else if has_attrs && request.want_bodies && shown.is_inline() {
            bytes += shown.inode.size;
            with_bodies.push((entries.len(), shown));
        }
        entries.push(entry);
    }
    let (positions, files): (Vec<usize>, Vec<&Shown>) = with_bodies.into_iter().unzip();
    let bodies = match bodies_of(reader, &files).await {
        // R113: a lost body hides no neighbour. The client then asks for each file.
        Err(error) if error.reason == Reason::Corrupt => Vec::new(),
        bodies => bodies?,
    };
    for (at, body) in positions.into_iter().zip(bodies) {
        entries[at].body = Some(body);
    }
    Ok(ReaddirResponse { end: next.is_none() && entries.len() == found.len(), entries })
}
