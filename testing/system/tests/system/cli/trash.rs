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
        says --merge pando trash restore /t/dir; [ ! -e a/t/dir/sub/more ]
        pando --json trash restore /t/dir --merge | grep '"existing":1'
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
#[ignore = "slow: .ci/run runs it"]
fn r100_the_oldest_entries_make_room_and_the_status_says_so() {
    let script = r#"mkdir data; mount -t tmpfs -o size=400M tmpfs data; start_cluster
        pando trash on /; head -c 24M /dev/urandom >sample
        for round in $(seq 24); do wait_for pando put sample /$round; pando rm /$round; done
        pando status | grep 'so the trash has dropped'
        says 'is in no trash' pando trash restore /1"#;
    run_script(&format!("{HELPERS}{script}"));
}
