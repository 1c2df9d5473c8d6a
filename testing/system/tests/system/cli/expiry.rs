//! The command for expiry rules, and their export (R164).

use crate::cli::mount_scripts::run_script;

#[test]
fn r164_a_rule_is_previewed_carried_out_shown_and_imported() {
    run_script(
        r#"start_cluster
        says() { ! "${@:2}" 2>message && grep "$1" message; }
        pando mkdir -p /cache/d
        for name in d/old new; do head -c 3000 /dev/zero | pando put - /cache/$name; done
        says 'needs a unit' pando expiry set /cache --size 400
        says ambiguous pando expiry set /cache --age 1M
        says 'no expiry rule of its own' pando expiry rm /cache
        pando expiry set /cache --size 4K -n >plan; grep /cache/d/old plan; fails grep /cache/new plan
        pando stat /cache/d/old
        pando expiry set /cache --age 7d; pando expiry set /cache --size 4K
        wait_for fails pando stat /cache/d/old
        pando stat /cache/new
        pando status | grep '/cache.*after 7d; oldest first above 4'
        says 'pando expiry rm' pando rm -r /cache
        pando --json expiry ls >before; pando config export >exported
        pando expiry rm /cache; pando config import exported
        pando --json expiry ls | cmp before"#,
    );
}

const HELPERS: &str = r#"start_cluster; mkdir src
    says() { ! "${@:2}" 2>message && grep -e "$1" message; }
    put() { head -c "$1" /dev/zero | pando put - "$2"; }
    # Waits until the rule of a directory has seen all that is there now.
    await_pass() { put 2M "$1/too-large"; wait_for fails pando stat "$1/too-large"; }"#;

#[test]
fn r164_a_change_shows_what_is_due_and_a_removal_needs_a_yes_for_the_rule_above() {
    run_script(&format!(
        r#"{HELPERS}
        pando mkdir -p /cache/keep; put 3000 /cache/keep/old; put 3000 /cache/keep/new
        for answer in n ''; do fails script -qec "$PANDO expiry set /cache/keep --size 4K" shown <<<"$answer"; grep 'Delete 1 files' shown; done
        fails pando expiry ls /cache/keep
        pando expiry set /cache/keep --age 9d; pando expiry set /cache --size 4K | fails grep Due
        for change in 'rm /cache/keep' 'set /cache/keep --age none'; do
          pando expiry $change -n >plan; grep /cache/keep/old plan; grep 'by the rule of /cache: files 1' plan
          says 'the rule of /cache would delete' pando expiry $change
        done
        pando stat /cache/keep/old; pando --json expiry rm /cache/keep --yes | grep '"due_files":1'
        wait_for fails pando stat /cache/keep/old; pando stat /cache/keep/new
        script -qec "$PANDO expiry set /cache --size 1K" shown <<<y; wait_for fails pando stat /cache/keep/new"#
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
