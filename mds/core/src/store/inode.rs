//! Inodes in memory: the record itself, with its rules.

use bytes::Bytes;
use pando_proto::generation::latest;
use pando_proto::mds::{
    Attr, BodyRecord, ContentId, DataHome, DentryRecord, Digest, FileKind, InodeRecord, JobCtime, Origin, Placement,
    SharedObjects,
};
use pando_proto::{Error, Ino, MAX_NAME_BYTES, MAX_PATH_BYTES, Reason};
use prost::Message;

use crate::operation::acl;
use crate::operation::interrupt::corrupt;
use crate::store::records::FORMAT;

/// An inode is its record: what is on disk is what is in memory.
pub(crate) type Inode = InodeRecord;

/// Inode and kind behind a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dentry {
    pub ino: Ino,
    pub kind: FileKind,
    /// The number of the last cut when the name was made (R104).
    pub stamp: u32,
}

impl Dentry {
    /// Returns a dentry without a stamp. It gets one when it is staged.
    pub fn new(ino: Ino, kind: FileKind) -> Self {
        Self { ino, kind, stamp: 0 }
    }

    /// Returns true for a name that comes from an index (R127).
    pub fn is_derived(self) -> bool {
        self.stamp == DERIVED_STAMP
    }
}

pub(crate) const S_ISUID: u32 = 0o4000;
pub(crate) const S_ISGID: u32 = 0o2000;
pub(crate) const S_ISVTX: u32 = 0o1000;
pub(crate) const MODE_BITS: u32 = 0o7777;
/// The stamp of a derived inode or name. No snapshot is above it, so such a record is never due (R104).
pub const DERIVED_STAMP: u32 = u32::MAX;
/// The ctime of an inode may be so much too early. A longer lag leaves the true time in the inode (R165).
pub(crate) const MAX_LAG_NANOS: i64 = 1_000_000_000;

pub(crate) fn is_dir(inode: &Inode) -> bool {
    inode.kind == FileKind::Directory as i32
}

pub(crate) fn is_file(inode: &Inode) -> bool {
    inode.kind == FileKind::File as i32
}

pub(crate) fn is_symlink(inode: &Inode) -> bool {
    inode.kind == FileKind::Symlink as i32
}

/// True if the name is the one in the inode.
pub(crate) fn is_primary(inode: &Inode, dir: Ino, name: &Bytes) -> bool {
    inode.parent == dir.0 && inode.name == *name
}

pub(crate) fn in_objects(inode: &Inode) -> bool {
    inode.home == DataHome::Objects as i32
}

/// Returns the objects of another inode that a file shares (R106).
pub(crate) fn shared_objects(inode: &Inode) -> Option<SharedObjects> {
    let origin = inode.origin.as_deref().filter(|_| in_objects(inode))?;
    Some(SharedObjects { ino: origin.ino, vintage: origin.vintage })
}

/// Returns the origin of a directory that does not have all its entries yet (R106).
pub(crate) fn unfilled(inode: &Inode) -> Option<&Origin> {
    inode.origin.as_deref().filter(|_| is_dir(inode))
}

/// Returns the numbers that an unfilled directory has taken for its descendants (R127).
pub(crate) fn range_of(inode: &Inode) -> Option<pando_proto::mds::DerivedRange> {
    unfilled(inode)?.range
}

/// Returns true for an inode that comes from an index, and that the pool does not have (R127).
pub(crate) fn is_derived(inode: &Inode) -> bool {
    inode.stamp == DERIVED_STAMP
}

/// Returns true for an inode with several names. One of them may be in any subtree (R15).
pub fn is_linked(inode: &Inode) -> bool {
    inode.nlink > 1 && !is_dir(inode)
}

/// Returns the lost bytes of a file that is marked.
pub fn lost_bytes(inode: &Inode) -> Option<u64> {
    inode.lost_parts.as_deref().filter(|parts| !parts.is_accepted).map(|parts| parts.bytes)
}

/// Refuses the use of the content of a marked inode.
pub(crate) fn check_whole(inode: &Inode) -> Result<(), Error> {
    if lost_bytes(inode).is_some() { Err(Error::lost_parts()) } else { Ok(()) }
}

/// Returns the number that an inode has in all snapshots. An entry of a clone keeps the one from before its fill.
pub(crate) fn lasting_ino(ino: Ino, inode: &Inode) -> Ino {
    if inode.unfilled_ino == 0 { ino } else { Ino(inode.unfilled_ino) }
}

/// Returns true for a directory with the entries of a replaced tree, or with the draft of the next one.
pub(crate) fn is_remains(inode: &Inode) -> bool {
    inode.clone_state.as_ref().and_then(|state| state.end.as_ref()).is_some_and(|end| end.is_remains)
}

/// Returns the remains to which a directory still has to give its entries.
pub(crate) fn awaited_remains(dir: &Inode) -> Option<Ino> {
    dir.replaced.as_ref().filter(|replaced| replaced.next.is_some()).map(|replaced| Ino(replaced.last_remains))
}

/// Returns the bytes of a file that count for the limit of files without a name.
pub(crate) fn unnamed_size(inode: &Inode) -> u64 {
    if inode.dead { counted_size(inode) } else { 0 }
}

/// Returns the bytes of a file that a snapshot keeps, and that [`counted_size`] leaves out.
pub(crate) fn shared_size(inode: &Inode) -> u64 {
    inode.size.saturating_sub(counted_size(inode))
}

/// Returns true if an inode has an origin that counts for usage and quotas (R133).
pub(crate) fn has_counted_origin(inode: &Inode) -> bool {
    inode.origin.as_ref().is_some_and(|origin| origin.is_counted)
}

/// Returns the bytes of a file that count for usage and quotas.
pub fn counted_size(inode: &Inode) -> u64 {
    if has_counted_origin(inode) { inode.size.max(held_size(inode)) } else { held_size(inode) }
}

/// Returns the bytes that a file holds. A content in a snapshot counts for that (R106). A lent content counts for each
/// file that keeps it, because its source may be gone (R109).
pub(crate) fn held_size(inode: &Inode) -> u64 {
    match inode.origin.as_deref() {
        None => inode.size,
        Some(origin) if origin.snapshot == 0 => inode.size.max(origin.lent_bytes),
        Some(_) => 0,
    }
}

/// Marks a change of the inode itself.
pub(crate) fn touch(inode: &mut Inode, now: i64) {
    inode.ctime = now;
    raise_version(inode);
}

/// Raises the version for a change that leaves the bytes alone. A file keeps its tag, unless a handle may write (R148).
pub(crate) fn raise_version(inode: &mut Inode) {
    if inode.tag_version == 0 && is_file(inode) && !inode.is_being_written {
        inode.tag_version = inode.version;
    }
    inode.version += 1;
}

/// Gives a file the tag of its present version, because its bytes may have changed. The digest stays.
pub(crate) fn end_kept_tag(inode: &mut Inode) {
    (inode.tag_ino, inode.tag_version) = (0, 0);
}

/// Sets the primary name of an inode that [`touch`] has marked as changed. All paths below a directory change too (R163).
pub(crate) fn set_name(inode: &mut Inode, dir: Ino, name: &[u8]) {
    inode.parent = dir.0;
    inode.name = Bytes::copy_from_slice(name);
    if is_dir(inode) {
        inode.placed_at = inode.ctime;
    }
}

/// Returns the ctime that jobs show. Any change ends the one that a promotion has stored (R158).
pub(crate) fn job_ctime(inode: &Inode) -> i64 {
    match inode.job_ctime.as_deref() {
        Some(stored) if stored.real == inode.ctime => stored.shown,
        _ => inode.ctime,
    }
}

/// Lets jobs show this ctime until the next change.
pub(crate) fn set_job_ctime(inode: &mut Inode, shown: i64) {
    inode.job_ctime = Some(Box::new(JobCtime { shown, real: inode.ctime }));
}

/// Marks a change of its permissions or extended attributes. A gateway must not remove a directory that has such settings
/// of its own, because the next put would make one without them (R149).
pub(crate) fn touch_settings(inode: &mut Inode, now: i64) {
    if is_dir(inode) && inode.digest.as_deref() == Some(&Digest::IMPLICIT) {
        inode.digest = None;
    }
    touch(inode, now);
}

/// Marks a change of its content. The digest of a directory does not stand for its entries (R148).
pub(crate) fn touch_content(inode: &mut Inode, now: i64) {
    if !is_dir(inode) {
        inode.digest = None;
    }
    inode.mtime = now;
    touch(inode, now);
    end_kept_tag(inode);
}

/// Returns the attributes that clients see.
#[rustfmt::skip]
pub(crate) fn attr(ino: Ino, inode: &Inode) -> Attr {
    let Inode {
        kind, mode, uid, gid, nlink, size, atime, mtime, ctime, birth_time, version, entries, device, hole_bytes, parent,
        inherited_ino, tag_version, tag_ino, received_at, is_guarded_link, ref digest, ref origin,
        // Other answers have these: listings, extended attributes, locks and clones.
        name: _, link_target: _, xattrs: _, inline_limit_plus_one: _, lost_parts: _, locks: _, clone_state: _, placed_at: _,
        unfilled_ino: _, was_linked: _, link_salt: _, job_ctime: _,
        // The placement has these.
        home: _, pool: _, object_size: _, max_size: _, truncate_seq: _, generation: _, inline_version: _, object_history: _,
        // Only ranks need these.
        spill_generation: _, body_shard: _, body_vintage: _, is_being_written: _, dead: _, orphan_of: _, is_linkable: _,
        stamp: _, owed_to: _, retention: _, other_retentions: _, replaced: _, first_after_promotion: _,
    } = *inode;
    Attr {
        kind, uid, gid, nlink, size, atime, mtime, ctime, birth_time, version, entries, device, hole_bytes, tag_version,
        tag_ino, is_guarded_link,
        ino: ino.0,
        mode: acl::narrowed_mode(inode),
        mode_with_acl: acl::has_acl(inode).then_some(mode),
        parent: if is_dir(inode) { parent } else { 0 },
        is_unfilled: unfilled(inode).is_some_and(|origin| origin.after.is_empty()),
        is_shared: origin.is_some(),
        lasting_ino: 0,
        origin_id: 0,
        digest: digest.as_deref().copied(),
        inherited_ino: if is_dir(inode) { 0 } else { inherited_ino },
        origin_snapshot: origin.as_ref().map_or(0, |origin| origin.snapshot),
        received_at: if received_at > ctime { received_at } else { 0 },
    }
}

/// Returns a rule between the fields that an inode breaks. Debug builds check each change with it.
pub(crate) fn broken_rule(inode: &Inode) -> Option<&'static str> {
    let has_content = inode.max_size > 0 || inode.is_being_written || inode.tag_version > 0 || in_objects(inode);
    let has_tree = inode.entries > 0 || inode.inline_limit_plus_one > 0 || inode.replaced.is_some();
    let rules = [
        (is_file(inode) || !has_content, "only a file has objects, writers and a kept tag"),
        (is_dir(inode) || !has_tree, "only a directory has entries, an inline limit and remains"),
        (is_symlink(inode) || inode.link_target.is_empty(), "only a symlink has a target"),
        (inode.hole_bytes <= inode.size, "holes are a part of the size"),
        (inode.object_size > 0 || !in_objects(inode), "objects have a size"),
        (inode.tag_version > 0 || inode.tag_ino == 0, "the tag of another inode has a version"),
        (inode.dead || !inode.is_linkable, "only an inode without a name waits for its first one"),
        (inode.nlink == 0 || !inode.dead, "a dead inode has no links"),
    ];
    rules.into_iter().find(|(holds, _)| !holds).map(|(_, rule)| rule)
}

/// Placement of a file's data. `None` for inodes without data.
pub(crate) fn placement(inode: &Inode) -> Option<Placement> {
    is_file(inode).then_some(Placement {
        // R115: no client, of whatever release, reads objects with this home.
        home: if lost_bytes(inode).is_some() { DataHome::Lost as i32 } else { inode.home },
        inline_version: inode.inline_version,
        generation: inode.generation,
        pool: inode.pool,
        object_size: inode.object_size,
        max_size: inode.max_size,
        truncate_seq: inode.truncate_seq,
        // The rank issues tokens.
        token_epoch: 0,
        token: None,
        shared: shared_objects(inode),
        losses_before: crate::files::object_history::losses_before(inode),
        // The shell has the map of the losses.
        spared_until: 0,
    })
}

/// Returns the identity of the bytes of a file (R136).
pub(crate) fn content_id(ino: Ino, inode: &Inode) -> Option<ContentId> {
    if !is_file(inode) || inode.size == 0 || inode.is_being_written || lost_bytes(inode).is_some() {
        return None;
    }
    let size = inode.size;
    Some(match inode.origin.as_deref() {
        Some(&Origin { ino, version: version @ 1.., ctime, .. }) => ContentId { ino, version, ctime, size },
        _ => ContentId { ino: ino.0, version: inode.version, ctime: inode.ctime, size },
    })
}

/// A record's bytes: format, then message.
pub(crate) fn encode<M: Message>(message: &M) -> Bytes {
    let mut bytes = Vec::with_capacity(1 + message.encoded_len());
    bytes.push(FORMAT);
    // `encode` would compute the length again.
    message.encode_raw(&mut bytes);
    bytes.into()
}

pub(crate) fn encode_dentry(dentry: Dentry) -> Bytes {
    encode(&DentryRecord::from(dentry))
}

impl From<Dentry> for DentryRecord {
    fn from(dentry: Dentry) -> Self {
        Self { ino: dentry.ino.0, kind: dentry.kind as i32, stamp: dentry.stamp }
    }
}

/// Encodes a body and returns (record, the content as a part of it).
pub(crate) fn encode_body(inline_version: u64, data: Bytes) -> (Bytes, Bytes) {
    let length = data.len();
    // `data` is the last field, so the content is the tail of the record and is kept once in memory.
    let record = encode(&BodyRecord { inline_version, data });
    let content = record.slice(record.len() - length..);
    (record, content)
}

/// Reads a record. It is copied out of the message it came in, so that a small
/// record does not keep a large network buffer alive (I8).
fn decode<M: Message + Default>(value: &[u8], what: &str, ino: Ino) -> Result<M, Error> {
    match value.first() {
        Some(&FORMAT) => M::decode(Bytes::copy_from_slice(&value[1..])).map_err(|_| corrupt(what, ino)),
        Some(&newer) if newer > FORMAT => Err(Error::new(
            Reason::NewerFormat,
            format!("{what} of inode {ino} has format {newer}, this program knows {FORMAT}: use a newer one"),
        )),
        _ => Err(corrupt(what, ino)),
    }
}

pub(crate) fn decode_inode(ino: Ino, value: &[u8]) -> Result<Inode, Error> {
    let mut inode: Inode = decode(value, "inode record", ino)?;
    let home_known = DataHome::try_from(inode.home).is_ok_and(|home| home != DataHome::Lost);
    let kind_known = FileKind::try_from(inode.kind).is_ok_and(|kind| kind != FileKind::Unspecified);
    // Counters far beyond what a cluster can reach: checked here, so that adding to them cannot overflow.
    let counters = [
        inode.size,
        inode.max_size,
        inode.truncate_seq,
        inode.generation,
        inode.spill_generation,
        inode.version,
        inode.inline_version,
        inode.entries,
    ];
    let sane =
        counters.iter().all(|counter| *counter < 1 << 62) && inode.nlink < 1 << 31 && inode.hole_bytes <= inode.size;
    let named = inode.name.len() <= MAX_NAME_BYTES && inode.link_target.len() <= MAX_PATH_BYTES;
    if !(kind_known && home_known && sane && named) || inode.object_size == 0 && in_objects(&inode) {
        return Err(corrupt("inode record", ino));
    }
    // An intent without its owner (R24): its objects belong to nobody and are purged through the `p/`
    // record that was written with it. What comes next is above the generation of that purge.
    if inode.spill_generation != 0 {
        inode.generation = latest(inode.generation, inode.spill_generation + 2);
        inode.spill_generation = 0;
        if inode.origin.is_some() {
            inode.max_size = 0;
        }
    }
    Ok(inode)
}

pub(crate) fn decode_dentry(dir: Ino, value: &[u8]) -> Result<Dentry, Error> {
    let record: DentryRecord = decode(value, "dentry record", dir)?;
    let kind = FileKind::try_from(record.kind).unwrap_or(FileKind::Unspecified);
    let ino = Ino(record.ino);
    if kind == FileKind::Unspecified || !ino.is_valid() {
        return Err(corrupt("dentry record", dir));
    }
    Ok(Dentry { ino, kind, stamp: record.stamp })
}

pub(crate) fn decode_body(ino: Ino, value: &[u8]) -> Result<BodyRecord, Error> {
    decode(value, "body record", ino)
}

/// Bytes of an inode in memory, with its allocations.
pub(crate) fn cost(inode: &Inode) -> usize {
    const ALLOCATION: usize = 48; // malloc header, and the shared counter of `Bytes`
    let heap = |bytes: &Bytes| if bytes.is_empty() { 0 } else { bytes.len() + ALLOCATION };
    let xattrs: usize = inode.xattrs.iter().map(|x| size_of_val(x) + heap(&x.name) + heap(&x.value)).sum();
    let takers = |origin: &Origin| origin.takers.iter().map(|it| size_of_val(it) + 4 * it.encoded_len()).sum::<usize>();
    let retention = inode.retention.as_deref().map_or(0, |retention| size_of_val(retention) + ALLOCATION);
    size_of::<Inode>()
        + 32
        + retention
        + inode.other_retentions.as_deref().map_or(0, |others| size_of_val(&others.list[..]) + 2 * ALLOCATION)
        + inode.origin.as_deref().map_or(0, |it| size_of_val(it) + ALLOCATION + heap(&it.after) + takers(it))
        + inode.clone_state.as_deref().map_or(0, |state| size_of_val(state) + 4 * ALLOCATION + state.encoded_len())
        + inode.replaced.as_deref().map_or(0, |it| 2 * ALLOCATION + it.next.as_deref().map_or(0, cost))
        + heap(&inode.name)
        + inode.digest.as_deref().map_or(0, |digest| size_of_val(digest) + ALLOCATION)
        + inode.job_ctime.as_deref().map_or(0, |ctime| size_of_val(ctime) + ALLOCATION)
        + inode.lost_parts.as_deref().map_or(0, |parts| size_of_val(parts) + ALLOCATION)
        + inode.object_history.as_deref().map_or(0, |it| size_of_val(it) + size_of_val(&it.holes[..]) + 2 * ALLOCATION)
        + heap(&inode.link_target)
        + xattrs
        + size_of_val(&inode.locks[..])
}
