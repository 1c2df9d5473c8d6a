//! readlink(2).

use pando_proto::Errno;
use pando_proto::mds::{ReadlinkRequest, ReadlinkResponse};

use crate::operation::interrupt::OpResult;
use crate::operation::permission::Credentials;
use crate::operation::resolve::{Tree, find};
use crate::store::inode::is_symlink;

pub(crate) fn run(tree: &mut impl Tree, request: &ReadlinkRequest) -> OpResult<ReadlinkResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (_, inode) = find(tree, who, request.target.as_ref(), false)?;
    if !is_symlink(&inode) {
        return Err(Errno::EINVAL.into());
    }
    Ok(ReadlinkResponse { link_target: inode.link_target.clone() })
}
