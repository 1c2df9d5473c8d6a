//! Parsers for the values that people type into flags, configuration files and settings.
//!
//! An error is one sentence that names the value, the cause and an example.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

pub mod address;
#[cfg(feature = "programs")]
pub mod config_file;
pub mod duration;
#[cfg(feature = "programs")]
pub mod path;
pub mod size;

/// Returns a value for a message. Control characters are escaped.
fn quoted(text: &str) -> String {
    format!("`{}`", text.escape_debug())
}
