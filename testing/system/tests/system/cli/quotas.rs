//! Quotas and counted usage, with the command and on mounts (R96, R97).

use crate::cli::mount_scripts::run_script;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r97_two_mounts_get_edquot_and_lose_no_accepted_write() {
    run_script(
        r#"start_cluster; start_mount a; start_mount b
        mkdir -p a/team/one a/team/two a/other; sync a
        pando quota set /team --bytes 3M --files 5k
        # The size divides the limit, so the writers reach it also if they pass it by nothing.
        head -c 16384 /dev/urandom >sample
        fill() { for n in $(seq 100000); do cp sample $1/$n 2>$2 || return 0; echo $1/$n >>accepted; sleep 0.01; done; }
        fill a/team/one one.log & one=$!
        fill b/team/two two.log; wait $one
        grep -c 'quota exceeded' one.log two.log
        sync a b
        xargs -n 1 cmp sample <accepted
        [ "$(df --output=size,avail,itotal a/team | tail -1 | xargs)" = "3072 0 5000" ]
        wait_for sh -c 'pando status | grep "the quota of /team is reached"'
        cp sample a/other; fails mv a/other/sample a/team; fails pando put sample /team/new
        mv a/team/one/1 a/team/one/first
        rm -r a/team/one a/team/two
        wait_for cp sample b/team/again"#,
    );
}

#[test]
fn r97_the_commands_explain_what_they_refuse() {
    run_script(
        r#"start_cluster
        says() { ! "${@:2}" 2>message && grep "$1" message; }
        pando mkdir -p /team/inner /team/free; head -c 5000 /dev/zero | pando put - /team/inner/file
        says 'is no directory' pando quota set /team/inner/file --bytes 1G
        says 'no quota of its own' pando quota rm /team
        says 'is not counted' pando du --fast /team
        pando quota set /team --files 100
        pando quota set /team/inner --bytes 1K 2>message; grep 'has reached this quota already' message
        [ "$(pando --json quota ls /team/inner/file | grep -c max_bytes)" = 2 ]
        echo x >small
        says 'quota of /team/inner' pando put small /team/inner/more
        pando put small /team/free/more
        pando quota rm /team/inner; pando put small /team/inner/more
        pando rm -r /team/inner /team/free
        says 'pando quota rm' pando rm -r /team
        pando setting set max_subtrees 2; pando mkdir /more
        says max_subtrees pando quota set /more --files 1
        says max_subtrees pando trash on /more"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r96_totals_follow_a_tree_that_existed_before_and_its_changes() {
    run_script(
        r#"start_cluster; start_mount a
        mkdir -p a/t/{x,y}/{1,2,3} a/outside
        for dir in a/t/*/*; do seq 30 | split -l 2 - $dir/; done
        head -c 5M /dev/zero >a/t/x/large; ln -s large a/t/x/link; sync a
        is_right() { diff <(pando du -b --fast -d 9 /t | sort) <(pando du -b /t | sort); }
        pando du --track /t; wait_for is_right
        pando subtree split /t/x; mv a/t/x/large a/t/y/1; mv a/t/y/2 a/t/x/1; echo more >>a/t/x/3/aa; wait_for is_right
        mv a/t/y a/outside; wait_for is_right
        rm a/outside/y/3/a*; truncate -s 1M a/outside/y/1/large; mv a/outside/y a/t/x/back; wait_for is_right
        pando du --untrack /t; rm -r a/t/x/2; pando du --track /t; wait_for is_right
        pando fsck"#,
    );
}
