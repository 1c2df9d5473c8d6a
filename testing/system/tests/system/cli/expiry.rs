//! The command for expiry rules, and their export (R164).

use crate::cli::mount_scripts::run_script;

#[test]
fn r164_a_rule_is_previewed_carried_out_shown_and_imported() {
    run_script(include_str!("expiry/r164_a_rule_is_previewed_carried_out_shown_and_imported.sh"));
}

const HELPERS: &str = r#"start_cluster; mkdir src
    says() { ! "${@:2}" 2>message && grep -e "$1" message; }
    put() { head -c "$1" /dev/zero | pando put - "$2"; }
    # Waits until the rule of a directory has seen all that is there now.
    await_pass() { put 2M "$1/too-large"; wait_for fails pando stat "$1/too-large"; }"#;

#[test]
fn r164_a_change_shows_what_is_due_and_a_removal_needs_a_yes_for_the_rule_above() {
    run_script(&format!(
        "{HELPERS}\n{}",
        include_str!("expiry/r164_a_change_shows_what_is_due_and_a_removal_needs_a_yes_for_the_rule_above.sh")
    ));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r164_uploads_and_the_clones_of_jobs_do_not_count_and_lose_nothing() {
    run_script(&format!(
        r#"{HELPERS}
        pando mkdir -p /ci/base /ci/.pando-s3-0/upload; put 5M /ci/.pando-s3-0/upload/part; put 100K /ci/old
        for name in a b c; do put 600K /ci/base/$name; done
        pando expiry set /ci/base --age 9d; pando expiry set /ci --size 1M
        fails pando run /ci/base --at src --keep-on-failure 1h -- sh -c 'touch new; false' 2>message
        kept=$(grep -o '/ci/base.run-[0-9]*' message); await_pass /ci; await_pass /ci
        pando run /ci/base --at src --promote -- touch built; await_pass /ci
        pando stat /ci/old /ci/.pando-s3-0/upload/part /ci/base/{{a,b,c,built}} $kept/{{a,b,c,new}}"#
    ));
}

#[test]
fn r164_an_import_sets_the_deepest_rule_first_and_none_above_a_failure() {
    run_script(&format!(
        r#"{HELPERS}
        pando mkdir -p /data/released /other; put 3000 /data/released/f; pando ln -s /data /other/link
        rule() {{ echo '{{"path": "'$1'", "expiry": {{"max_bytes": '$2', "as_user": {{"uid": 0, "gid": 0, "groups": []}}}}}}'; }}
        plain=$(for n in $(seq 10); do echo '{{"path": "/data/'$n'", "max_files": 9}},'; done)
        echo '{{"format": 1, "directories": ['"$(rule /data 1), $plain $(rule /data/released 9999)]}}" | pando config import -
        await_pass /data; pando stat /data/released/f
        echo '{{"format": 1, "directories": ['"$(rule /other 1), $(rule /other/link 9)]}}" >config
        says '/other: its expiry rule is not set' pando config import config; fails pando expiry ls /other
        echo '{{"format": 1, "directories": ['"$(rule . 1)]}}" >config; says 'whole path' pando config import config"#
    ));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r164_a_file_that_grows_slowly_beyond_the_size_pushes_no_other_one_out() {
    let script = r#"
        start_mount m; mkdir m/small m/large
        grow() {
          for name in 1 2 3 4 5; do head -c $2 /dev/zero >m/$1/$name; done; pando expiry set /$1 --size $((10 * $2))B
          for _ in $(seq 14); do head -c $2 /dev/zero; sleep 0.6; done >m/$1/big
          wait_for fails pando stat /$1/big; [ "$(pando ls /$1 | xargs)" = '1 2 3 4 5' ]
        }
        grow small 1000 & other=$!; grow large 1000000; wait $other"#;
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
fn r164_an_import_lists_what_its_rule_deletes_and_asks_on_a_terminal() {
    let script = r#"
        pando mkdir /c; pando expiry set /c --size 1K; pando config export >exported
        pando expiry set /c --size 1G; put 2000 /c/precious
        echo n | fails script -qec "$PANDO config import - <exported" shown; grep /c/precious shown; pando --json expiry ls | grep $((1 << 30))
        pando config import exported | grep /c/precious; wait_for fails pando stat /c/precious"#;
    run_script(&format!("{HELPERS}{script}"));
}
