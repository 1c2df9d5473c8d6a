//! The files and directories that programs have open.
//!
//! | file | contents |
//! |---|---|
//! | `files.rs`, `listing.rs`, `lock_table.rs` | open files, open directories, holders of locks |
//! | `listing_credit.rs` | the listings that come without attributes |
//! | `last_attributes.rs` | the attributes of directories and special files after their removal |

pub mod files;
pub mod last_attributes;
pub mod listing;
pub mod listing_credit;
pub mod lock_table;
