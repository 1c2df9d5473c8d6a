//! Records that a client gets with a lease (R28).

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{Acquire, DirectoryLease, FileKind, Grant, LeasedInode, LeasedName, WantedRecords};
use pando_proto::{Errno, Ino, MAX_NAME_BYTES, ShardId};
use smallvec::SmallVec;

use super::{MAX_MORE_BODY_BYTES, MAX_MORE_FILES, MAX_MORE_INODES, covering_dir};
use crate::Namespace;
use crate::api::{Context, Fetch, Reads};
use crate::features::hooks::{check_cleared, check_living};
use crate::files::data::check_writable;
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::operation::view::{SMALL_DIRECTORY, View, leased_record};
use crate::ops::create::spread_levels;
use crate::store::inode::{
    Dentry, Inode, check_whole, encode_body, encode_dentry, in_objects, is_dir, is_file, lost_bytes,
};
use crate::store::records::Key;

/// A grant takes the inodes of directory entries until their records have so many bytes.
const MAX_INODE_BYTES: usize = 256 << 10;
/// The further bodies of one grant take one part in so many of the cache at most.
const MORE_BODIES_SHARE: u64 = 32;
/// The entries of a directory with at most so many come with its inode.
const TINY_DIRECTORY: usize = 64;

/// Result of [`Namespace::offer`].
#[derive(Debug)]
#[allow(clippy::large_enum_variant)]
pub enum Offer {
    /// These records are not in memory: fetch and install them, then ask again.
    Missing(SmallVec<Fetch, 2>),
    /// Other sessions write or run these files in this directory. They have to be separated before it gets an exclusive
    /// lease (R34, R89).
    InUse(Ino, Vec<Ino>),
    /// The answer if no other lease conflicts. The answer leaves when the batches are durable (I2).
    Ready(Grant, Reads),
}

impl Namespace {
    /// Collects the answer to a request for a lease. After any error the answer has no lease, and the client gets the
    /// error from the ordinary request that it sends instead.
    pub fn offer(&mut self, request: &Acquire, ctx: &Context) -> Offer {
        let mut view = View::new(self, ctx);
        let grant = collect(&mut view, request).and_then(|grant| Ok((files_in_the_way(&mut view, &grant)?, grant)));
        if matches!(grant, Err(Interrupt::Missing)) {
            view.count_misses();
            return Offer::Missing(view.missing);
        }
        view.ns.cache.counters += view.lookups;
        view.forget_foreign();
        if let Ok((_, Grant { lease: Some(lease), .. })) = &grant {
            view.ns.heat.current = Ino(lease.dir);
            view.ns.heat.count(&view.ns.cache, view.ns.config.root, ctx.client, true);
        }
        match grant.unwrap_or_default() {
            (files, Grant { lease: Some(lease), .. }) if !files.is_empty() => Offer::InUse(Ino(lease.dir), files),
            (_, grant) => Offer::Ready(grant, view.reads),
        }
    }
}

fn collect(view: &mut View<'_>, request: &Acquire) -> OpResult<Grant> {
    let ino = Ino(request.ino);
    if let Some(subtree) = view.owner(ino)? {
        return Ok(Grant { elsewhere: subtree.0, ..Grant::default() });
    }
    let inode = view.inode(ino)?;
    let dir = covering_dir(ino, &inode).ok_or(Errno::ESTALE)?;
    check_cleared(view, &inode)?;
    if dir == view.root() && dir != ino {
        let root = view.ancestor(dir)?;
        check_cleared(view, &root)?;
    }
    // R106: a fill recalls no lease. So it comes first, unless it will store just what the session gets now (R127).
    if request.exclusive {
        check_living(view, dir)?;
        view.check_stored(ino, &inode)?;
        view.check_filled(ino, &inode)?;
    } else {
        view.check_readable(ino, &inode)?;
    }
    // R115: only the rank serves a file with lost parts.
    check_whole(&inode)?;
    // The end of a spill changes the inode without a recall.
    check_writable(view, ino)?;
    let is_of_file = view.ns.is_separate(ino) && !is_dir(&inode);
    if is_of_file && request.exclusive && view.ns.is_used_by_other(view.ctx.client, ino) {
        return Err(Errno::EBUSY.into());
    }
    let (inline_limit, spread_levels) = (view.inline_limit(dir)?, spread_levels(view, dir)?);
    let leased = if is_of_file { ino } else { dir };
    let exclusive = request.exclusive;
    let mut grant = Grant {
        lease: Some(DirectoryLease { dir: leased.0, exclusive, inline_limit, spread_levels, is_of_file }),
        inodes: vec![LeasedInode { ino: ino.0, record: leased_record(&inode) }],
        ..Grant::default()
    };
    let wanted = add_wanted(view, request, &inode, &mut grant);
    // All missing records are fetched in one round.
    if !is_of_file && matches!(wanted, Ok(()) | Err(Interrupt::Missing)) {
        // A shard that is away must not delay the files of another one.
        let more = request.more_files.iter().take(MAX_MORE_INODES).map(|more| Ino(*more));
        let more = more.filter(|more| more.shard() == ino.shard());
        match request.wanted() {
            WantedRecords::Body => {
                add_more_bodies(view, dir, Key::body_of(ino, &inode).shard(), more.take(MAX_MORE_FILES), &mut grant)
            }
            _ => drop(add_inodes(view, dir, more, &mut grant)),
        }
    }
    wanted?;
    if view.missing.is_empty() { Ok(grant) } else { Err(Interrupt::Missing) }
}

/// Adds the bodies of further files, as far as the lease on the directory covers them and they are in `shard` (R69).
fn add_more_bodies(view: &mut View<'_>, dir: Ino, shard: ShardId, files: impl Iterator<Item = Ino>, grant: &mut Grant) {
    let mut room = (MAX_MORE_BODY_BYTES as u64).min(view.ns.config.budget_bytes / MORE_BODIES_SHARE);
    for ino in files {
        // Only an inode in memory is known to be one of this directory without a fetch.
        let is_covered = view.ns.cached_cover(ino) == Some(dir) && !view.ns.is_blocked(ino);
        let Some(Ok(Some(inode))) = is_covered.then(|| view.try_inode(ino)) else { continue };
        if !is_file(&inode)
            || in_objects(&inode)
            || !(1..=room).contains(&inode.size)
            || Key::body_of(ino, &inode).shard() != shard
        {
            continue;
        }
        room -= inode.size;
        if let Ok(body) = view.body(ino, &inode) {
            grant.more_bodies.push(LeasedInode { ino: ino.0, record: encode_body(inode.inline_version, body).0 });
        }
    }
}

/// Returns the files that an exclusive lease on a directory would cover, although another session may write their objects
/// (R34), or runs them (R89).
fn files_in_the_way(view: &mut View<'_>, grant: &Grant) -> OpResult<Vec<Ino>> {
    let Some(lease) = grant.lease.filter(|lease| lease.exclusive && !lease.is_of_file) else { return Ok(Vec::new()) };
    let reads = view.reads.clone();
    let mut files = view.ns.handles.granted_to_others(view.ctx.client);
    files.extend(view.ns.handles.run_by_others(view.ctx.client));
    files.retain(|&ino| {
        let is_in_dir = |inode: Arc<Inode>| covering_dir(ino, &inode) == Some(Ino(lease.dir));
        !view.ns.is_separate(ino) && view.try_inode(ino).is_ok_and(|inode| inode.is_some_and(is_in_dir))
    });
    // The grant reveals nothing of these files.
    view.reads = reads;
    if view.missing.is_empty() { Ok(files) } else { Err(Interrupt::Missing) }
}

fn add_wanted(view: &mut View<'_>, request: &Acquire, inode: &Inode, grant: &mut Grant) -> OpResult<()> {
    let (ino, name) = (Ino(request.ino), &request.name);
    let names_entry = is_dir(inode) && name.len() <= MAX_NAME_BYTES;
    let entries = match request.wanted() {
        WantedRecords::Unspecified if is_dir(inode) && !request.exclusive && !request.is_guess => {
            add_tiny_listing(view, ino, inode, grant);
            return Ok(());
        }
        WantedRecords::Unspecified => Vec::new(),
        WantedRecords::Body if is_file(inode) && !in_objects(inode) => {
            grant.body = Some(encode_body(inode.inline_version, view.body(ino, inode)?).0);
            Vec::new()
        }
        WantedRecords::Name if names_entry => {
            Vec::from_iter(view.lookup(ino, inode, name)?.map(|dentry| (name.clone(), dentry)))
        }
        WantedRecords::Names if names_entry => {
            let page = view.page(ino, inode, name, SMALL_DIRECTORY as usize)?;
            grant.end = page.end;
            page.entries
        }
        WantedRecords::Links if !is_dir(inode) && name.len() <= size_of::<Ino>() + MAX_NAME_BYTES => {
            let page = view.link_page(ino, name)?;
            grant.end = page.end;
            page.entries
        }
        _ => return Err(Errno::EINVAL.into()),
    };
    if is_dir(inode) {
        add_inodes(view, ino, files_in(&entries), grant)?;
    }
    grant.names = leased_names(entries);
    Ok(())
}

fn leased_names(entries: Vec<(Bytes, Dentry)>) -> Vec<LeasedName> {
    entries.into_iter().map(|(name, dentry)| LeasedName { name, record: encode_dentry(dentry) }).collect()
}

/// Adds all entries of a tiny directory, if that needs no fetch. They save a walk its second request (R69).
fn add_tiny_listing(view: &mut View<'_>, dir: Ino, inode: &Inode, grant: &mut Grant) {
    if inode.entries > TINY_DIRECTORY as u64 {
        return;
    }
    let fetches = view.missing.len();
    let page = view.page(dir, inode, &Bytes::new(), TINY_DIRECTORY + 1).ok().filter(|page| page.end);
    if let Some(page) = page.filter(|page| add_inodes(view, dir, files_in(&page.entries), grant).is_ok()) {
        grant.names = leased_names(page.entries);
        grant.end = true;
    }
    view.missing.truncate(fetches);
}

fn files_in(entries: &[(Bytes, Dentry)]) -> impl Iterator<Item = Ino> {
    entries.iter().filter(|(_, dentry)| dentry.kind != FileKind::Directory).map(|(_, dentry)| dentry.ino)
}

/// Adds the inodes of files, as far as the lease on the directory covers them.
fn add_inodes(view: &mut View<'_>, dir: Ino, files: impl Iterator<Item = Ino>, grant: &mut Grant) -> OpResult<()> {
    let mut bytes = 0;
    for ino in files {
        if view.ns.is_blocked(ino) || view.ns.is_separate(ino) || bytes >= MAX_INODE_BYTES {
            continue;
        }
        let Ok(Some(inode)) = view.try_inode(ino) else { continue };
        if covering_dir(ino, &inode) == Some(dir) {
            if lost_bytes(&inode).is_some() {
                continue;
            }
            let record = leased_record(&inode);
            bytes += record.len();
            grant.inodes.push(LeasedInode { ino: ino.0, record });
        } else if !view.is_only_subtree() {
            view.foreign_inodes.push(ino);
        }
    }
    if view.missing.is_empty() { Ok(()) } else { Err(Interrupt::Missing) }
}
