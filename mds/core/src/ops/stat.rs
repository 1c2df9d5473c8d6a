//! stat(2), lstat(2).

use pando_proto::mds::{StatRequest, StatResponse};

use crate::inode::{attr, placement};
use crate::interrupt::OpResult;
use crate::permission::Credentials;
use crate::resolve::find;
use crate::view::View;

pub(crate) fn run(view: &mut View<'_>, request: &StatRequest) -> OpResult<StatResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find(view, who, request.target.as_ref(), request.follow)?;
    Ok(StatResponse { attr: Some(attr(ino, &inode)), placement: placement(&inode), in_snapshot: None })
}
