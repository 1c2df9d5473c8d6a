//! access(2), with the caller's ids as they are sent.

use pando_proto::mds::{AccessRequest, AccessResponse};

use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::permission::Credentials;
use crate::operation::resolve::{Tree, find};

pub(crate) fn run(tree: &mut impl Tree, request: &AccessRequest) -> OpResult<AccessResponse> {
    if request.mask > 7 {
        return Err(invalid("mask is a sum of R_OK 4, W_OK 2 and X_OK 1"));
    }
    let who = Credentials::new(request.caller.as_ref());
    let (_, inode) = find(tree, who, request.target.as_ref(), true)?;
    tree.check(who, &inode, request.mask)?;
    Ok(AccessResponse {})
}
