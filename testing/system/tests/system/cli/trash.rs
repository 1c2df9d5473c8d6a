//! The trash, with the command and on mounts (R99, R100).

use crate::cli::mount_scripts::run_script;

const HELPERS: &str = r#"
is_swept() { pando --json fsck | grep '"in_trash":0'; }
"#;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r99_a_tree_comes_back_with_all_its_attributes() {
    let script = r#"start_cluster; pando setting set acl on; start_mount a
        mkdir -p a/home/ann/src/{deep/er,empty,closed}; pando trash on /home --keep 2d
        (cd a/home/ann/src
          seq 3000 | split -l 10 - deep/er/
          head -c 9M /dev/urandom >large; head -c 30K /dev/urandom >medium; touch zero
          echo start >sparse; truncate -s 100G huge; echo end | dd of=sparse seek=50 bs=1M; mv huge ..
          ln large deep/twin; ln medium ../elsewhere; ln -s ../large deep/link; mkfifo pipe; mknod device c 1 3
          echo secret >closed/file; setfattr -n user.note -v kept large deep zero
          setfacl -m u:77:r medium zero; setfacl -d -m g:78:rx deep
          chown -hR 1234:4321 .; chmod 4751 large; chmod 500 closed; touch -d 2001-02-03 deep empty large)
        describe a/home/ann/src >before; ino=$(stat -c %i a/home/ann/src/large)
        exec 7<a/home/ann/src/large
        rm -rf a/home/ann/src a/home/ann/huge
        pando trash ls /home | grep '/home/ann/src/$'
        [ "$(pando --json trash ls -r /home/ann/src | wc -l)" = 314 ]
        pando trash restore /home/ann/src; exec 7<&-
        describe a/home/ann/src | diff before -
        [ $(stat -c %i a/home/ann/src/large) != $ino ]; [ $(du -k a/home/ann/src/sparse | cut -f 1) -lt 9000 ]
        pando trash restore /home/ann/huge; [ $(stat -c %s a/home/ann/huge) = $((100 << 30)) ]
        pando fsck --allow-holes | grep 'more in the trash'
        pando trash empty /home; says 'is in no trash' pando trash restore /home/ann/huge --to /other
        rm a/home/ann/huge a/home/ann/src/sparse; sync a; pando trash empty /
        wait_for is_swept"#;
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r99_a_restore_replaces_nothing_and_explains_what_it_refuses() {
    let script = r#"start_cluster; start_mount a
        mkdir -p a/t/dir/sub; echo lost >a/t/early; rm a/t/early; sync a
        says 'no directory has one' pando trash restore /t/early
        pando trash on /t
        says 'no trash of its own' pando trash empty /t/dir
        says 'no trash of its own' pando trash off /t/dir
        for text in one two; do echo $text >a/t/new; mv a/t/new a/t/dir/file; done
        says 'replaces nothing' pando trash restore /t/dir/file
        says 'is no directory' pando trash on /t/dir/file
        pando trash restore /t/dir/file --to /t/first; [ "$(cat a/t/first a/t/dir/file | xargs)" = "one two" ]
        head -c 50K /dev/zero >a/t/dir/sub/more; rm a/t/dir/sub/more
        says --merge pando trash restore /t/dir --since 10min; [ ! -e a/t/dir/sub/more ]
        says 'create it first' pando trash restore /t/dir/file --to /t/new/; [ ! -e a/t/new ]
        mkdir a/t/into; pando trash restore /t/dir/file --to /t/into/; [ "$(cat a/t/into/file)" = one ]
        pando --json trash restore /t/dir --since 10min --merge | grep '"existing":1'
        rm -r a/t/dir
        pando quota set /t --bytes 10K; says 'has no room' pando trash restore /t/dir; [ ! -e a/t/dir ]
        pando trash restore /t/dir/file; [ "$(ls a/t/dir) $(cat a/t/dir/file)" = "file two" ]
        pando trash on /t --keep 1s; rm a/t/first
        wait_for says 'is in no trash' pando trash restore /t/first --to /missing/first
        rm -r a/t/dir; says 'pando quota rm' pando rm -r /t; pando quota rm /t; says 'pando trash off' pando rm -r /t
        pando trash off /t; pando rm -r /t"#;
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn r100_the_oldest_entries_make_room_and_the_status_says_so() {
    let script = r#"mkdir data; mount -t tmpfs -o size=400M tmpfs data; start_cluster
        pando trash on / --expire-early; head -c 24M /dev/urandom >sample
        for round in $(seq 24); do wait_for pando put sample /$round; pando rm /$round; done
        pando status | grep 'so the trash has dropped'
        says 'is in no trash' pando trash restore /1"#;
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
fn r99_a_moved_directory_brings_no_deleted_file_to_other_users() {
    let script = r#"start_cluster; pando mkdir -p /a/x/{plain,split} /a/y /b; pando chmod 700 /a; pando trash on /; pando quota set /a/x/split --files 9
        for dir in x/plain x/split y; do echo secret | pando put - /a/$dir/f; pando rm /a/$dir/f; done
        pando mv /a/x /b/x; pando mv /a/y /b/y; echo public | pando put - /b/y/later; pando rm -r /b/y
        for dir in /b /b/x/split; do pando --uid 7 trash ls -r $dir >>shown; done; grep /b/y/later shown; fails grep '/f$' shown
        [ "$(pando trash ls -r /b | grep -c '/f$')" = 3 ]"#;
    run_script(script);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r99_a_trash_keeps_its_entries_in_a_full_cluster_until_it_is_emptied() {
    let script = r#"mkdir data; mount -t tmpfs -o size=400M tmpfs data; start_cluster
        mkdir files; touch files/{small,spare-{1..300}}; pando put -r files /t; pando trash on /t; head -c 24M /dev/urandom >sample
        for round in $(seq 24); do pando put sample /t/$round || break; pando rm /t/$round; done; ((round < 24))
        is_named() { { pando health || true; } | grep 'the trash of /t .*is filling the disks'; }; wait_for is_named
        wait_for pando rm /t/small; pando trash ls /t >kept; grep '/t/1$' kept; grep /t/small kept
        # Another program takes the reserve. The OSD notices that a moment later.
        fails cp /dev/zero data/other
        is_refused() { says 'pando trash empty' pando rm /t/spare-$((++spare)); }; spare=0; wait_for is_refused
        pando trash empty /t; wait_for pando put sample /t/again"#;
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r116_a_restore_gives_the_state_before_the_deletion() {
    let script = r#"start_cluster; start_mount a; mkdir a/t; pando trash on /t
        # fill DIR makes a tree from which other programs have removed names a moment ago.
        fill() {
          mkdir -p "$1"/sub/deep; touch "$1"/{one,two,old,sub/three,sub/deep/four}; rm "$1/old"
          sqlite3 "$1/db" 'create table t(x); insert into t values (7)'
        }
        is_whole() {
          [ "$(cd "$1"; find . -type f | sort | xargs)" = "./db ./one ./sub/deep/four ./sub/three ./two" ]
          [ "$(sqlite3 "$1/db" 'select x from t')" = 7 ]
        }
        check() { pando trash restore "/t/$1" >out 2>warnings; is_whole "a/t/$1"; grep "$1/db-journal" out; [ ! -s warnings ]; }
        fill a/t/rm; rm -rf a/t/rm
        pando trash restore --dry-run /t/rm >plan; [ ! -e a/t/rm ]
        grep 'leave out.*sqlite3 */t/rm/db-journal' plan; grep '^restore.* rm */t/rm/sub/three' plan
        check rm
        pando trash restore /t/rm --since 10min --to /t/all; ls a/t/all/db-journal a/t/all/old
        # A wrong `rsync --delete` has replaced one file, and removed another.
        mkdir a/t/synced; echo old | tee a/t/synced/{a,b}; echo new >a/t/new; mv a/t/new a/t/synced/a; rm a/t/synced/b
        pando trash restore /t/synced --to /t/part | grep 'a rename has replaced them.*: 1'
        pando trash restore /t/synced --since 10min --to /t/before; [ "$(cat a/t/before/a)" = old ]
        fill a/t/sdk; pando rm -r /t/sdk; check sdk
        fill a/t/exec; find a/t/exec -depth -exec rm -d {} ';'; check exec
        fill a/t/xargs; find a/t/xargs -depth | xargs -n 2 sh -c 'rm -d "$@"; true' sh; check xargs
        # The first `rm` cannot finish.
        fill a/t/twice; chown -R 1234 a/t/twice; chown 0 a/t/twice/sub/deep
        fails as_user rm -rf a/t/twice; rm -rf a/t/twice; check twice
        # One program commits, and then removes the tree in threads.
        fill a/t/own; python3 -c "if True:
          import concurrent.futures, os, sqlite3
          with sqlite3.connect('a/t/own/db') as db: db.execute('create table u(x)')
          with concurrent.futures.ThreadPoolExecutor(3) as pool:
            for top, _, files in os.walk('a/t/own', topdown=False):
              list(pool.map(os.remove, [top + '/' + name for name in files])); os.rmdir(top)"
        check own
        # The directory stays, and its database is still busy.
        fill a/t/living; find a/t/living -mindepth 1 ! -name db -delete; sqlite3 a/t/living/db 'create table u(x)'; check living
        # Nobody can tell whether `find` has begun this deletion.
        fill a/t/steps; find a/t/steps -type f -delete; rm -r a/t/steps
        pando trash restore /t/steps >out; grep 'may have been deleted earlier' out; grep 'restore /t/steps/db ' out; [ ! -e a/t/steps/db ]
        eval "$(grep 'all of them' out)"; is_whole a/t/steps
        # The last deletion in this directory is the commit.
        mkdir a/t/app; sqlite3 a/t/app/db 'create table t(x); insert into t values (7)'
        pando trash restore /t/app | grep 'restore /t/app/db-journal'; [ "$(ls a/t/app)" = db ]"#;
    run_script(script);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_lost_file_is_found_in_the_snapshots_above_it() {
    run_script(
        r#"start_cluster; pando mkdir -p /home/ann; pando ln -s home/ann /link; pando snapshot create /home sunday
        echo text | pando put - /home/ann/f; pando snapshot create /home monday; pando rm /home/ann/f
        [ "$(pando snapshot ls /home/ann | grep -c '/home/.snapshots/.*day/ann$')" = 2 ]
        pando --json snapshot ls /link/f >found; [ "$(wc -l <found)" = 1 ]; grep '"/home/.snapshots/monday/ann/f"' found
        says 'no snapshot of /home has' pando snapshot ls /home/ann/never"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r118_locks_hold_until_an_unlock_and_are_imported() {
    run_script(
        r#"start_cluster; pando mkdir /d; pando snapshot create /d kept; pando snapshot schedule /d --every 1000d --keep 1000d
        pando snapshot lock /d; pando snapshot create /d later; pando snapshot ls /d | grep 'kept.*locked'
        says 'is locked' pando snapshot rm /d kept; pando snapshot rm /d later
        says 'is locked' pando snapshot schedule /d --off
        says 'is locked' pando snapshot schedule /d --every 1s --keep 1s
        says 'only root' pando --uid 7 snapshot unlock /d
        pando config export >config; pando snapshot unlock /d; pando snapshot schedule /d --off
        pando config import config; pando config import config; pando config export | diff config -
        says 'is locked' pando snapshot rm /d kept
        pando snapshot unlock /d kept; pando snapshot rm /d kept; says 'is locked' pando snapshot schedule /d --off"#,
    );
}

#[test]
fn r99_a_trash_keeps_its_period_and_restores_a_file_that_a_symlink_has_replaced() {
    run_script(
        r#"start_cluster; pando mkdir /k; pando trash on /k | grep 'for 1d'
        pando trash on /k --keep 30d; pando trash on /k --expire-early | grep 'for 30d'
        echo old | pando put - /k/f; pando rm /k/f; pando ln -s . /k/f
        fails pando trash restore /k/f; pando trash restore /k/f --to /k/old; [ "$(pando cat /k/old)" = old ]"#,
    );
}
