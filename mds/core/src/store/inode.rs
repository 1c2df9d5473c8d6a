//! Inodes in memory: the record itself, with its rules.

use bytes::Bytes;
use pando_proto::generation::latest;
use pando_proto::mds::{
    Attr, BodyRecord, ContentId, DataHome, DentryRecord, Digest, FileKind, InodeRecord, JobCtime, Origin, Placement,
    SharedObjects,
};
use pando_proto::{Error, Ino, MAX_NAME_BYTES, MAX_PATH_BYTES, Reason};
use prost::Message;

use crate::features::repair::lost_bytes;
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
        self.stamp == crate::features::snapshots::DERIVED_STAMP
    }
}

pub(crate) const S_ISUID: u32 = 0o4000;
pub(crate) const S_ISGID: u32 = 0o2000;
pub(crate) const S_ISVTX: u32 = 0o1000;
pub(crate) const MODE_BITS: u32 = 0o7777;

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
    inode.stamp == crate::features::snapshots::DERIVED_STAMP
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

pub(crate) fn attr(ino: Ino, inode: &Inode) -> Attr {
    Attr {
        ino: ino.0,
        kind: inode.kind,
        mode: acl::narrowed_mode(inode),
        mode_with_acl: acl::has_acl(inode).then_some(inode.mode),
        uid: inode.uid,
        gid: inode.gid,
        nlink: inode.nlink,
        size: inode.size,
        atime: inode.atime,
        mtime: inode.mtime,
        ctime: inode.ctime,
        birth_time: inode.birth_time,
        version: inode.version,
        entries: inode.entries,
        device: inode.device,
        hole_bytes: inode.hole_bytes,
        parent: if is_dir(inode) { inode.parent } else { 0 },
        is_unfilled: unfilled(inode).is_some_and(|origin| origin.after.is_empty()),
        is_shared: inode.origin.is_some(),
        lasting_ino: 0,
        origin_id: 0,
        digest: inode.digest.as_deref().copied(),
        inherited_ino: if is_dir(inode) { 0 } else { inode.inherited_ino },
        origin_snapshot: inode.origin.as_ref().map_or(0, |origin| origin.snapshot),
        tag_version: inode.tag_version,
        tag_ino: inode.tag_ino,
        received_at: if inode.received_at > inode.ctime { inode.received_at } else { 0 },
        is_guarded_link: inode.is_guarded_link,
    }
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
