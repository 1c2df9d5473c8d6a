//! Bits of `flags` in requests.

use pando_proto::mds::OpenFlag;

pub(crate) const READ: u32 = OpenFlag::Read as u32;
pub(crate) const WRITE: u32 = OpenFlag::Write as u32;
pub(crate) const CREATE: u32 = OpenFlag::Create as u32;
pub(crate) const EXCLUSIVE: u32 = OpenFlag::Exclusive as u32;
pub(crate) const TRUNCATE: u32 = OpenFlag::Truncate as u32;
pub(crate) const APPEND: u32 = OpenFlag::Append as u32;
pub(crate) const DIRECTORY: u32 = OpenFlag::Directory as u32;
pub(crate) const NO_FOLLOW: u32 = OpenFlag::NoFollow as u32;
pub(crate) const ALL: u32 = 255;
/// Only an open may have this flag.
pub(crate) const UNNAMED: u32 = OpenFlag::Unnamed as u32;
/// Only reclaimed handles may have this flag.
pub(crate) const EXECUTE: u32 = OpenFlag::Execute as u32;
