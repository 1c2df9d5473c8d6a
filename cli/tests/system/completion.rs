//! Tests of `pando completion`.

use std::process::Command;

#[test]
fn a_closed_output_ends_the_completion_script_without_a_message() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output =
        Command::new(env!("CARGO_BIN_EXE_pando")).args(["completion", "bash"]).stdout(writer).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
}
