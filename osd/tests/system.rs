//! Test of the program `pando-osd`.
//!
//! This target also makes cargo build the program for the tests in `testing/system`.

use std::process::Command;

#[test]
fn the_program_shows_its_version() {
    let output = Command::new(env!("CARGO_BIN_EXE_pando-osd")).arg("--version").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.starts_with(concat!("pando-osd ", env!("CARGO_PKG_VERSION"))), "{text}");
}
