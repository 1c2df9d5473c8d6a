//! Snapshots and clones, with the command and on mounts (R102 to R109).

use crate::cli::mount_scripts::run_script;

/// `make_tree DIR` writes files of all kinds. `is_swept` holds when nothing of removed snapshots is left.
pub const HELPERS: &str = r#"
make_tree() (
  mkdir -p "$1"/{deep/er,empty,closed}; cd "$1"
  seq 3000 | split -l 100 - deep/er/
  head -c 9M /dev/urandom >large; head -c 30K /dev/urandom >medium; touch zero
  echo start >sparse; echo end | dd of=sparse seek=20 bs=1M
  ln large deep/twin; ln medium deep/second; ln -s ../large deep/link; mkfifo pipe
  echo secret >closed/file; setfattr -n user.note -v kept large deep zero
  chown -hR 1234:4321 .; chmod 4751 large; chmod 700 closed; touch -d 2001-02-03 deep empty large
)
is_swept() { pando --json fsck --allow-holes | grep "\"objects\":$1,.*\"versions\":0"; }
"#;

#[test]
fn r107_a_mount_shows_a_snapshot_as_it_was_and_refuses_changes() {
    let script = include_str!("snapshots/r107_a_mount_shows_a_snapshot_as_it_was_and_refuses_changes.sh");
    run_script(&format!("{HELPERS}{script}"));
}

fn use_clones_as_workspaces(engine: &str) {
    let script = include_str!("snapshots/use_clones_as_workspaces.sh");
    run_script(&format!("{HELPERS}start_cluster --engine {engine}; {script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r106_clones_are_workspaces_and_leave_nothing() {
    use_clones_as_workspaces("fjall");
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn r106_clones_are_workspaces_with_the_other_engines() {
    use_clones_as_workspaces("file");
    use_clones_as_workspaces("memory");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r127_an_indexed_clone_stores_and_removes_only_what_is_changed() {
    let script = include_str!("snapshots/r127_an_indexed_clone_stores_and_removes_only_what_is_changed.sh");
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r109_cp_shares_a_large_file_with_the_option_reflink() {
    let script = include_str!("snapshots/r109_cp_shares_a_large_file_with_the_option_reflink.sh");
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r106_a_mount_removes_a_clone_on_a_full_cluster_also_after_a_reader_of_another() {
    let script =
        include_str!("snapshots/r106_a_mount_removes_a_clone_on_a_full_cluster_also_after_a_reader_of_another.sh");
    run_script(script);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r108_a_full_cluster_gives_a_snapshot_out_and_removes_it() {
    let script = include_str!("snapshots/r108_a_full_cluster_gives_a_snapshot_out_and_removes_it.sh");
    run_script(&format!("{HELPERS}{script}"));
}
