//! One user cannot take the cluster from the others, nor deceive an administrator (R88).

use crate::cli::mount_scripts::run_script;

/// Starts a secured cluster with the users `one` and `other`, each of which may write the directory with its name.
const TEAMS: &str = r#"
pando up --secure --json --osds 1 --data data --mon-port "$port" >up.json &
wait_for test -s up.json
export PANDO_MONS=127.0.0.1:$port PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem
for team in one other; do pando mkdir /$team; pando user add $team --path /$team --rw; done
as() { pando --credential data/credentials/$1.pem "${@:2}"; }
"#;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r88_the_renames_of_one_team_leave_subtrees_for_all_others() {
    run_script(&format!(
        r#"{TEAMS}
        pando setting set balancer_mode off; pando setting set max_subtrees 12
        for team in one other; do pando mkdir /$team/target; pando subtree split /$team/target; done
        for dir in $(seq 14); do as one mkdir /one/$dir; as one mv /one/$dir /one/target/$dir; done
        for team in a b c; do pando mkdir /$team; pando user add $team --path /$team; done
        as other mkdir /other/dir; as other mv /other/dir /other/target/dir
        [ "$(pando ls /one/target | wc -l)" = 14 ]; pando fsck"#
    ));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r88_each_command_that_needs_a_subtree_finds_room_in_a_full_map() {
    run_script(include_str!("limits/r88_each_command_that_needs_a_subtree_finds_room_in_a_full_map.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r88_nested_and_pinned_subtrees_of_renames_leave_room_too() {
    run_script(&format!(
        r#"{TEAMS}
        pando setting set balancer_mode off; pando setting set max_subtrees 8
        pando mkdir /one/0; pando subtree split /one/0; pando subtree pin /one/0 0; path=/one/0
        for dir in $(seq 8); do as one mkdir /one/$dir; path+=/$dir; as one mv /one/$dir $path; done
        for team in a b; do pando mkdir /$team; pando user add $team --path /$team; done
        pando stat $path; pando fsck"#
    ));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_right_follows_no_symlink_and_a_mount_without_a_right_to_write_is_read_only() {
    run_script(&format!(
        "{TEAMS}\n{}",
        include_str!("limits/a_right_follows_no_symlink_and_a_mount_without_a_right_to_write_is_read_only.sh")
    ));
}

#[test]
fn no_command_panics_if_nobody_reads_its_output() {
    run_script(
        r#"mkfifo pipe; exec 7<>pipe 8>pipe 7<&-
        for words in 'completion bash' '--mons 127.0.0.1:x ls /' 'daemon osd --config /dev/zero' 'daemon mon' --help; do
          pando $words >&8 2>&8 || [ $? != 101 ]
        done
        pando daemon mon --listen 127.0.0.1:$port --data-dir mon --bootstrap >&8 2>&8"#,
    );
}
