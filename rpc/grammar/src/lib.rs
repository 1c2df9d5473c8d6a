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
pub mod http;
pub mod limit;
pub mod network;
#[cfg(feature = "programs")]
pub mod path;
pub mod size;

/// Returns a value for a message. Control characters are escaped.
fn quoted(text: &str) -> String {
    format!("`{}`", text.escape_debug())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PIECES: [&str; 20] = [
        "a",
        "1",
        "99999999999999999999",
        "1e308",
        ".",
        ":",
        "[",
        "]",
        "::1",
        ",",
        " ",
        "/",
        "-",
        "%",
        "é",
        "\n",
        "\u{1b}",
        "nan",
        "GiB",
        "days",
    ];

    proptest! {
        #[test]
        fn damaged_values_get_an_error_in_one_line(pieces in prop::collection::vec(prop::sample::select(&PIECES[..]), 0..8)) {
            let text = pieces.concat();
            let mons = address::parse_mons(&[&text]);
            for address in mons.iter().flatten() {
                prop_assert_eq!(&address::parse(address, 1).unwrap(), address);
            }
            let errors = [mons.err(), size::parse(&text).err(), duration::parse(&text, duration::DAY).err()];
            for error in errors.into_iter().flatten() {
                prop_assert!(!error.contains(char::is_control), "{:?}", error);
            }
        }
    }
}
