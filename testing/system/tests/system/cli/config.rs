//! `pando config import` into a cluster that is in use.

use crate::cli::mount_scripts::run_script;

#[test]
fn an_import_removes_nothing_and_refuses_bad_files() {
    run_script(include_str!("config/an_import_removes_nothing_and_refuses_bad_files.sh"));
}
