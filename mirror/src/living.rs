//! The single changes in the living tree of the target (R147).
//!
//! Each request names a directory by its number, and at most one name in it. So none follows a symlink.

use bytes::Bytes;
use pando_client::File;
use pando_client::internal::Node;
use pando_client::internal::copy::{self, Settings};
use pando_proto::mds::operation::Op;
use pando_proto::mds::put_file_request::Content;
use pando_proto::mds::{Attr, Condition, Digest, LinkRequest, RenameMode, RenameRequest, Target, Xattr};
use pando_proto::{Errno, PORTABLE_INLINE_LIMIT_XATTR, acl, shown};

use crate::entry::Entry;
use crate::error::{MirrorError, Result};
use crate::own_names::{PREFIX, Proof};
use crate::request::{request, stat, wrong_answer};
use crate::transfer::{Transfer, count};

/// The way in which a new file gets its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Copying {
    /// The bytes come from the other cluster.
    Send,
    /// The file is a clone from a snapshot of the target. Its content takes no space, and counts for no quota (R106).
    Share,
}

/// Follows a path name by name. Returns its last name, with the directory of that.
pub(crate) async fn find(top: &Node, path: &[u8]) -> Result<(Node, Bytes)> {
    let mut names = path.split(|byte| *byte == b'/');
    let last = Bytes::copy_from_slice(names.next_back().unwrap_or_default());
    let mut dir = top.clone();
    for name in names {
        dir = dir.below(name).found_again().await?;
    }
    Ok((dir, last))
}

pub(crate) async fn rename(from: &Node, to: &Node, mode: RenameMode) -> Result<()> {
    let (caller, target) = from.caller_and_target();
    let request = RenameRequest { caller, from: Some(target), to: Some(to.caller_and_target().1), mode: mode.into() };
    Ok(Box::pin(from.request(Op::Rename(request))).await.map(drop)?)
}

pub(crate) async fn link(ino: u64, place: &Node) -> Result<()> {
    let (caller, link) = place.caller_and_target();
    let existing = Some(Target { base: ino, path: Bytes::new() });
    let request = LinkRequest { caller, existing, link: Some(link), follow: false };
    Ok(Box::pin(place.request(Op::Link(request))).await.map(drop)?)
}

fn interference(known: &Entry) -> MirrorError {
    let cause = if known.has_writer() { " is open for writing" } else { "" };
    MirrorError::Interference(format!("./{}{cause}", shown(&known.path())))
}

/// Returns the attributes of a file. Fails unless they are as the snapshot has them, apart from so many renames.
async fn check_attributes(place: &Node, known: &Entry, renames: u64) -> Result<Attr> {
    let found = Entry::of(place).await?;
    let facts = |it: &Attr| (it.kind, it.birth_time, it.size, it.mtime, it.digest, Settings::of(it));
    let is_unchanged = match known.own_version() {
        _ if known.has_writer() || facts(&found.attr) != facts(&known.attr) => false,
        Some(version) => found.attr.version <= version + renames,
        None => found.has_permissions_of(known).await?,
    };
    if is_unchanged { Ok(found.attr) } else { Err(interference(known)) }
}

/// Gives a file that keeps its content the wanted attributes. The confirmation of the round finds a write in between.
pub(crate) async fn change_attributes(dir: &Node, present: &Entry, wanted: &Entry) -> Result<()> {
    let found = check_attributes(&dir.below(present.name()), present, 0).await?;
    set_attributes(&dir.child(present.name(), found.ino), Some(present), wanted).await
}

/// Takes the name from a file, and removes the file unless somebody has changed it. With `Exchange`, the file at `aside`
/// gets the name in the same step.
pub(crate) async fn remove_file(
    transfer: &Transfer,
    [place, aside]: [&Node; 2],
    (known, proof): (&Entry, Proof),
    mode: RenameMode,
) -> Result<()> {
    let _turn = if known.is_linked() { Some(transfer.turn_for_removal(known.attr.ino).await) } else { None };
    // A check under the old name would miss a write between the check and the removal.
    rename(place, aside, mode).await?;
    let removing = async {
        let found = check_attributes(aside, known, 1).await?;
        // A handle can still write. Other names keep such a write, and the round itself may change the file through them.
        let is_last_name = found.nlink == 1;
        if let Proof::Hash(hash) = proof {
            let has_bytes = transfer.hash(&Box::pin(aside.open_file()).await?).await? == hash;
            // The condition below would miss a change of the attributes during that read.
            if !has_bytes || is_last_name && stat(aside).await?.version != found.version {
                return Err(interference(known));
            }
        }
        let condition = is_last_name.then(|| Condition::tagged(found.tag()).into());
        match request!(aside, Unlink, UnlinkRequest { condition }) {
            Err(error) if error.errno() == Some(Errno::ECANCELED) => Err(interference(known)),
            outcome => Ok(outcome),
        }
    };
    match removing.await {
        Ok(unlinked) => unlinked.map(drop),
        // A further rename would void the proof in the name of a leftover.
        Err(error) if known.name().starts_with(PREFIX.as_bytes()) => Err(error),
        Err(error) => rename(aside, place, mode).await.and(Err(error)),
    }
}

pub(crate) async fn remove_dir(place: &Node) -> Result<()> {
    request!(place, Rmdir, RmdirRequest {}).map(drop)
}

/// Creates a directory that only root may enter. Of the `wanted` one, it has only the digest and the inline limit so far.
pub(crate) async fn create_dir(dir: &Node, name: &[u8], wanted: Option<&Entry>) -> Result<Node> {
    let xattrs = if let Some(wanted) = wanted { &wanted.details().await?.xattrs[..] } else { &[] };
    let inline_limit = xattrs.iter().find(|xattr| xattr.name == PORTABLE_INLINE_LIMIT_XATTR).cloned();
    let digest = wanted.and_then(|wanted| wanted.attr.digest);
    let ino = Box::pin(copy::create_dir(&copy::Target::of(&dir.below(name)), digest, inline_limit)).await?;
    Ok(dir.child(name, ino))
}

/// Creates the clone of an entry that is no directory. Returns its number.
pub(crate) async fn share_file(place: &Node, wanted: &Entry) -> Result<u64> {
    let source = Some(wanted.place().caller_and_target().1);
    Ok(request!(place, CloneTree, CloneTreeRequest { source })?.attr.ok_or_else(wrong_answer)?.ino)
}

/// Creates the copy of an entry that is no directory. Returns its number.
pub(crate) async fn create_file(transfer: &Transfer, dir: &Node, name: &[u8], wanted: &Entry) -> Result<u64> {
    let place = dir.below(name);
    let details = wanted.details().await?;
    let new = copy::NewCopy {
        attributes: copy::Attributes::of(&wanted.attr, details.xattrs.clone()),
        fidelity: copy::Fidelity::Exact,
        digest: wanted.is_file().then(|| wanted.seal()),
        job_identity: None,
    };
    let target = copy::Target::of(&place);
    let size = wanted.bytes();
    if size > dir.client().map().inline_limit() {
        let _turn = transfer.turn_for_large(size).await;
        let file = Box::pin(send_large(transfer, dir, wanted)).await?;
        return Ok(Box::pin(copy::create(&target, copy::Content::File(file), &new)).await?.ino);
    }
    let _reserved = transfer.reserve(size).await;
    transfer.pace(size).await;
    let bytes = match &wanted.listed.body {
        Some(body) => body.clone(),
        None if size == 0 => details.link_target.clone(),
        None => Box::pin(wanted.open().await?.read_at(0, size as usize)).await?,
    };
    let created = Box::pin(copy::create(&target, copy::Content::Bytes(bytes), &new)).await?;
    count(&transfer.counters.sent_bytes, size);
    Ok(created.ino)
}

/// Copies the data of a large file into one without a name.
async fn send_large(transfer: &Transfer, dir: &Node, wanted: &Entry) -> Result<File> {
    let stored_bytes = wanted.attr.size.saturating_sub(wanted.attr.hole_bytes);
    let file = copy::begin_file(&copy::Target::of(&dir.below(wanted.name())), stored_bytes).await?;
    transfer.copy(&wanted.open().await?, &file).await?;
    Ok(file)
}

pub(crate) async fn set_times(inode: &Node, wanted: &Attr) -> Result<()> {
    request!(inode, SetAttr, SetAttrRequest { atime: Some(wanted.atime), mtime: Some(wanted.mtime) }).map(drop)
}

/// Gives an inode the wanted attributes, as far as they differ from the `present` ones. A new inode has none.
pub(crate) async fn set_attributes(inode: &Node, present: Option<&Entry>, wanted: &Entry) -> Result<()> {
    let old = if let Some(present) = present { &present.details().await?.xattrs[..] } else { &[] };
    let new = &wanted.details().await?.xattrs[..];
    let access = |xattrs: &[Xattr]| xattrs.iter().find(|xattr| xattr.name == acl::ACCESS_XATTR).cloned();
    let sets_owner =
        present.is_none_or(|it| Settings::of(&it.attr) != Settings::of(&wanted.attr)) || access(old) != access(new);

    let before = present.map(|_| copy::Present { xattrs: old, has_permissions: !sets_owner });
    copy::Target::of(inode).set_exactly(&copy::Attributes::of(&wanted.attr, new.to_vec()), before).await?;

    // The digest of a directory comes last, because the other attributes end the mark of an implicit one (R149).
    let is_implicit = wanted.is_dir() && wanted.attr.digest == Some(Digest::IMPLICIT);
    if is_implicit && (sets_owner || old != new) || present.is_some_and(|present| present.lacks_mark_of(wanted)) {
        let content = Some(Content::Directory(true));
        let condition = Some(Condition::PRESENT);
        request!(inode, PutFile, PutFileRequest { content, digest: wanted.attr.digest, condition })?;
    }
    Ok(())
}
