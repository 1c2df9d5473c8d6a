//! The conditions of a put or a removal (R148).

use pando_proto::mds::Condition;
use pando_proto::{Errno, Error, Ino};

use crate::operation::interrupt::{Interrupt, OpResult};
use crate::store::inode::{Inode, attr};

/// Checks a condition against the inode that a name has.
pub(super) fn check(condition: Option<&Condition>, found: Option<(Ino, &Inode)>) -> OpResult<()> {
    match (condition, found) {
        (Some(Condition { exists: true, .. }), None) => Err(Errno::ENOENT.into()),
        (Some(Condition { exists: false, .. }), Some(_)) => Err(Errno::EEXIST.into()),
        (Some(Condition { tag: Some(tag), .. }), Some((ino, inode))) if attr(ino, inode).tag() != *tag => {
            Err(Error::explained(Errno::ECANCELED, "the file has changed: read it again".to_owned()).into())
        }
        _ => Ok(()),
    }
}

/// Returns the refusal for a name whose inode only another subtree knows for certain.
pub(super) fn foreign_inode() -> Interrupt {
    let text = "the file has a hard link in another subtree: replace or remove it without a condition";
    Error::explained(Errno::EMLINK, text.to_owned()).into()
}
