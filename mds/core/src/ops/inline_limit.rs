//! Inline limit of a directory: the operation that returns the limit in force, and the extended attribute
//! `pando.inline_limit`, which is the limit that was set on the directory itself.

use bytes::Bytes;
use pando_proto::mds::{GetInlineLimitRequest, GetInlineLimitResponse, Xattr};
use pando_proto::{AUTOMATIC_INLINE_LIMIT, Errno, INLINE_LIMIT_XATTR, MAX_INLINE_BYTES, PORTABLE_INLINE_LIMIT_XATTR};

use crate::inline::limits::own_limit;
use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::permission::Credentials;
use crate::operation::resolve::find_dir;
use crate::operation::view::View;
use crate::store::inode::{Inode, is_dir};

/// Name of the extended attribute. Its value is a number of bytes, in decimal digits, or [`AUTO`].
pub(crate) const XATTR: &[u8] = INLINE_LIMIT_XATTR.as_bytes();

/// Value of the attribute that lets the rank choose the limit.
const AUTO: &str = "auto";

/// Returns the limit in force in a directory.
pub(crate) fn get(view: &mut View<'_>, request: &GetInlineLimitRequest) -> OpResult<GetInlineLimitResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, _) = find_dir(view, who, request.target.as_ref(), true)?;
    let limit = view.revealed_inline_limit(ino)?;
    let source = limit.directory.map_or(0, |directory| directory.0);
    Ok(GetInlineLimitResponse { bytes: limit.bytes, source, ino: ino.0, reason: limit.reason })
}

/// Value of the extended attribute. `None` if the inode has no limit of its own.
pub(crate) fn xattr(inode: &Inode) -> Option<Bytes> {
    own_limit(inode).map(|bytes| match bytes {
        AUTOMATIC_INLINE_LIMIT => Bytes::from_static(AUTO.as_bytes()),
        bytes => bytes.to_string().into(),
    })
}

/// Returns true if an extended attribute of this name is the limit. Ranks before 0.7 have stored the portable name like any
/// other, and such a value stays a plain attribute.
pub(super) fn is_xattr(inode: &Inode, name: &[u8]) -> bool {
    let is_portable = name == PORTABLE_INLINE_LIMIT_XATTR.as_bytes() && is_dir(inode);
    name == XATTR || is_portable && !inode.xattrs.iter().any(|xattr| xattr.name == name)
}

/// Returns true if setting this attribute sets the limit. Other file systems take any value under the portable name, and a copy
/// from there must not fail for it.
pub(super) fn is_set_by(inode: &Inode, name: &[u8], value: &[u8]) -> bool {
    is_xattr(inode, name) && (name == XATTR || parse(value).is_ok())
}

/// Returns the limit of a directory under its portable name.
pub(super) fn portable_xattr(inode: &Inode) -> Option<Xattr> {
    let value = xattr(inode)?;
    let name = Bytes::from_static(PORTABLE_INLINE_LIMIT_XATTR.as_bytes());
    is_xattr(inode, &name).then_some(Xattr { name, value })
}

/// Sets or removes (`None`) the limit of a directory. It applies to files that are written later.
pub(super) fn set(who: Credentials<'_>, inode: &mut Inode, value: Option<&[u8]>) -> OpResult<()> {
    if !is_dir(inode) {
        return Err(invalid("an inline limit belongs to a directory, and this is none: set it on the directory"));
    }
    if !who.owns(inode) {
        return Err(Errno::EPERM.into());
    }
    inode.inline_limit_plus_one = value.map(parse).transpose()?.map_or(0, |bytes| bytes + 1);
    Ok(())
}

fn parse(value: &[u8]) -> OpResult<u64> {
    if value == AUTO.as_bytes() {
        return Ok(AUTOMATIC_INLINE_LIMIT);
    }
    let number = std::str::from_utf8(value).ok().and_then(|text| text.parse::<u64>().ok());
    number.filter(|bytes| *bytes <= MAX_INLINE_BYTES).ok_or_else(|| {
        invalid(&format!(
            "an inline limit is `{AUTO}`, or a number of bytes from 0 to {MAX_INLINE_BYTES} in decimal digits"
        ))
    })
}
