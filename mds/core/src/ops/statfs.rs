//! statvfs(3), with the numbers that the namespace knows.

use pando_proto::MAX_NAME_BYTES;
use pando_proto::mds::{StatfsRequest, StatfsResponse};

use crate::operation::interrupt::OpResult;
use crate::operation::view::View;

pub(crate) fn run(view: &mut View<'_>, _request: &StatfsRequest) -> OpResult<StatfsResponse> {
    Ok(StatfsResponse {
        max_name_bytes: MAX_NAME_BYTES as u32,
        inline_limit: view.ns.config.inline_limit,
        ..view.ns.space
    })
}
