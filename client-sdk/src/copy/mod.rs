//! The one way to copy a file: its data with their holes, and its attributes (R155).
//!
//! The commands, `pandofs`, restores, mirrors and jobs all use this module. They differ only in where they read and
//! write. The module is internal to Pando, and may change in any release.

mod attributes;
mod create;
mod data;
mod settings;
mod target;

pub use self::attributes::{Attempt, Attributes};
pub(crate) use self::attributes::{CAPABILITY_XATTR, is_acl};
pub use self::create::{Content, Created, Fidelity, NewCopy, begin_file, create, create_dir, is_unfinished};
pub use self::data::{DataSink, DataSource, FileData, Pieces, copy_data, copy_file_data, without_zeros};
pub use self::settings::Settings;
pub use self::target::{Present, Target};
