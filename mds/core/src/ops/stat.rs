//! stat(2), lstat(2).

use pando_proto::mds::{StatRequest, StatResponse};

use crate::operation::interrupt::OpResult;
use crate::operation::permission::Credentials;
use crate::operation::resolve::{Tree, find};

pub(crate) fn run(tree: &mut impl Tree, request: &StatRequest) -> OpResult<StatResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find(tree, who, request.target.as_ref(), request.follow)?;
    Ok(StatResponse {
        attr: Some(tree.attr(ino, &inode)),
        placement: tree.placement(who, ino, &inode),
        in_snapshot: tree.path_in_snapshot(ino),
    })
}
