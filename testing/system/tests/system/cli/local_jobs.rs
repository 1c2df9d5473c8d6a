//! `pando run`: the file system of one job, its prefetch file, and its promotions (R157 to R161).

/// `job` passes `--local`, which changes nothing. `count KEY` prints a number from the summary in the file `message`. `identify`
/// prints all that a tool can learn about the working directory.
const HELPERS: &str = r#"
job() { pando run /ci/base --local --at src "$@"; }
counted_job() { job --json "$@" 2>message; }
count() { grep -o "\"$1\":[0-9]*" message | cut -d: -f2; }
identify() { describe .; find . -printf '%p %i %C@ %n\n' | sort; }
give_to_user() { pando find /ci | xargs pando chown 1234:1234; }
export -f describe identify
# promotes SCRIPT changes the base, and checks that the next job sees what this one has seen last.
promotes() { job --promote -- bash -ec "$1; identify >$here/left"; job -- bash -ec identify >found; diff left found; }
"#;

pub fn run(script: &str) {
    crate::cli::workspaces::run(&format!("{HELPERS}{script}"));
}

#[test]
fn r160_a_local_job_has_its_own_tree_and_stores_nothing() {
    run(r#"start_cluster; make_base
        job -- sh -ec 'cat file; echo changed >>file; rm -r deep; ls; cat file; echo $PANDO_BASE' >out 2>message
        [ "$(xargs <out)" = 'base file base changed /ci/base' ]
        [ "$(grep -v ^+ message)" = 'pando: /ci/base: fetched 5 B on demand, reused 0 B by prefetching, stored 0 B in 0 entries' ]
        [ "$(pando cat /ci/base/file)" = base ]; has_no_clones; [ -z "$(ls src)" ]
        exits 7 job -- sh -c 'exit 7'; exits 127 job -- ./missing
        job -- $here/syscalls mapping mapped
        # Programs that skip holes find the data of a mapping that is still open.
        for copy in 'tar cSf - f | tar xOf - >copy' 'cp --sparse=always f copy'; do
          job -- python3 -c 'import mmap, os, sys; f = open("f", "w+b"); f.truncate(8 << 20); m = mmap.mmap(f.fileno(), 0)
m[4 << 20] = 1; sys.exit(os.system(sys.argv[1]) != 0)' "$copy; cmp f copy"
        done
        job -- sh -ec 'exec 3<>gone; rm gone; echo kept >&3; grep kept /proc/self/fd/3; flock file sh -c "! flock -n file true"'
        exits 3 job --keep-on-failure 1h -- sh -c 'echo 12345 >deep/log; exit 3' 2>message
        [ "$(pando cat "$(grep -o '/ci/base.run-[0-9]*' message)/deep/log")" = 12345 ]
        pando snapshot create /ci/base v1; pando run /ci/base/.snapshots/v1/deep --at src -- cat er/aa

        says 'pando mkdir -p' pando run /ci/missing --at src -- touch $here/ran
        says 'not a directory' pando run /ci/base/file --at src -- touch $here/ran
        says 'cannot be changed' pando run /ci/base/.snapshots/v1 --at src --promote -- touch $here/ran
        says 'no option `sync`' job -o sync -- touch $here/ran
        says 'set TMPDIR' env TMPDIR=/missing pando run /ci/base --at src -- touch $here/ran
        [ ! -e ran ]"#);
}

#[test]
fn r160_a_time_outlasts_the_earlier_writes_of_a_mapping_and_no_later_one() {
    run(r#"start_cluster; make_base; cat >stamp.py <<'PYTHON'
import mmap, os
grow = {"cut": lambda fd: os.ftruncate(fd, 9), "allocated": lambda fd: os.posix_fallocate(fd, 0, 9),
        "sought": lambda fd: os.pwrite(fd, b"x", 8), "file": lambda fd: None,
        "written": lambda fd: os.write(fd, bytes(9)), "whole pages": lambda fd: os.write(fd, bytes(8192))}
for name, give_size in grow.items():
    fd = os.open(name, os.O_RDWR | os.O_CREAT)
    give_size(fd)
    for writes_again in [False, True]:
        with mmap.mmap(fd, 0) as pages:
            pages[:2] = b"hi"
            os.utime(fd, (1000, 1000))
            if writes_again:
                pages[:1] = b"H"
        assert (os.stat(name).st_mtime == 1000) != writes_again, name
    assert os.pread(fd, 2, 0) == b"Hi"
PYTHON
        job -- python3 $here/stamp.py"#);
}

#[test]
fn r160_overlapping_listings_show_no_file_that_was_removed_before_them() {
    run(r#"start_cluster; make_base
        job --promote -- bash -c 'for n in 500 510 520 530 540; do mkdir $n; (cd $n; touch $(seq -f test_%04g.py $n)); done'
        job -- python3 -c 'import os
for dir in map(str, range(500, 550, 10)):
    os.remove(f"{dir}/test_0490.py"); slow = os.scandir(dir); next(slow); os.listdir(dir)
    assert "test_0490.py" not in [entry.name for entry in slow]'"#);
}

#[test]
fn r158_numbers_ctimes_and_links_last_through_promotions() {
    run(r#"start_cluster --mds 2; make_base; pando setting set acl on; pando ln /ci/base/file /ci/base/deep/twin
        promotes 'echo new >file; grep new deep/twin; mkdir -p lib app/mod; echo old >lib/a; ln lib/a app/mod/a; : >lib/e; ln lib/e e
          head -c 9000000 /dev/urandom >large; truncate -s 20M sparse; echo end >>sparse; ln -s file link; mkfifo pipe; mknod null c 1 3
          setfattr -n user.a -v 1 file; setfacl -d -m u:7:rw lib; chown 7:8 lib/a; chmod 4755 lib/a; mkdir -m 555 sealed'
        promotes '[ "$(stat -c %h lib/a)" = 2 ]; echo new >lib/a; grep new app/mod/a; echo more >>large; mv deep app/deep; mv app lib/app'
        promotes 'touch lib/heir; setfacl -k lib; touch lib/plain; setfattr -x user.a file; mv lib/app/deep/er er; rm -r lib/app/deep'
        promotes 'echo x >e; grep x lib/e; mv lib old; mv old/app lib; mv old lib/app; truncate -s 5 large; truncate -s 70000 large; rm sparse'
        # The copy of a generation gives each name its own bytes, and the names stay one file.
        pando clone --finish /ci/base; job -- bash -ec identify >found; diff left found
        # Two clones of the same links are different files, and so is a name that was replaced.
        pando snapshot create /ci/base v1; pando clone /ci/base/.snapshots/v1/lib /ci/base/copy
        job -- sh -ec 'echo again >lib/mod/a; grep again lib/app/a; grep new copy/mod/a; [ "$(stat -c %h copy/app/a)" = 2 ]'
        # R171: only a job can write to a name of these links.
        start_mount m; says 'not permitted' sh -c 'echo lost >>m/ci/base/e'; says 'not permitted' truncate -s 0 m/ci/base/lib/mod/a
        echo free >>m/ci/base/large; grep x m/ci/base/e; pando clone --split-links /ci/base /ci/split; echo free >>m/ci/split/e
        pando rm /ci/base/e; echo other | pando put - /ci/base/e; job -- sh -ec 'grep x lib/app/e; grep other e'
        promotes true; wait_for pando fsck"#);
}

#[test]
fn r161_the_next_job_prefetches_and_a_wrong_file_gives_no_wrong_byte() {
    run(r#"start_cluster; make_base; head -c 6000000 /dev/urandom >tree/large; pando put tree/large /ci/base/large
        reads() { counted_job "$@" -- diff -r . $here/tree; }
        reads; [ "$(count reused_bytes)" = 0 ]; total=$(count fetched_bytes)
        reads; [ "$(count fetches)/$(count reused_bytes)/$(count prefetch_file_bytes)" = 0/$total/0 ]
        # The chunks beyond the memory go to the local disk.
        reads -o cache_bytes=16M; [ "$(count fetches)/$(count reused_bytes)" = 0/$total ]
        # Another command, and a later generation, use the file too.
        counted_job --promote -- sh -c 'cat large >/dev/null; echo edit >file'; [ "$(count fetches)" = 0 ]; echo edit >tree/file
        reads; [ "$(count fetches)" = 1 ]
        # Names need no request of the kernel beyond their listing.
        counted_job -- true; idle=$(count fuse_requests); counted_job -- sh -c 'stat deep/er/a[a-t]'
        [ "$(count fuse_requests)" -le $((idle + 10)) ]

        dir=/ci/.pando-prefetch-0; for name in $(pando ls $dir); do pando rm $dir/$name; done
        reads; file=$dir/$(pando ls $dir); pando get $file good
        cp good bad; printf XXXX | dd of=bad bs=1 seek=3000000 conv=notrunc; pando put bad $file; pando chmod 600 $file
        reads; [ "$(count fetches)" = 1 ]
        # The file of another user does not count, nor one that others may write.
        pando chown 7 $file; reads; [ "$(count reused_bytes)" = 0 ]
        pando chmod 666 $file; reads; [ "$(count reused_bytes)" = 0 ]
        reads -o cache_dir=cache; reads -o cache_dir=cache; [ "$(count disk_cache_bytes)" -gt 6000000 ]
        pando mkdir /public; pando ln -s /ci/base /public/link; pando run /public/link --at src -- cat file
        [ "$(pando ls /public)" = link ]
        for letter in {a..j}; do job -- cat deep/er/a$letter; done; [ "$(pando ls $dir | cut -d- -f1 | uniq -c | sort | awk '{ print $1 }' | xargs)" = '1 8' ]"#);
}

#[test]
fn r161_a_discarded_workspace_replaces_only_an_outdated_prefetch_file() {
    run(r#"start_cluster; make_base
        rebuild() { job --promote -- sh -c 'for n in $(seq 20); do head -c 100000 /dev/urandom >$n; done'; }
        reads() { pando workspace open /ci/base --at src; (cd src; cat "$@" >/dev/null); pando --json workspace close --force src 2>message; }
        for _ in 1 2; do rebuild; reads {1..20}; reads {1..20}; [ "$(count fetches)" = 0 ]; done
        reads file; reads {1..20}; [ "$(count fetches)" = 0 ]"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r161_prefetch_files_give_way_to_a_promotion() {
    run(r#"start_cluster; make_base; pando quota set /ci --bytes 16M
        for commit in 1 2 3; do
          head -c 3500K /dev/urandom | pando put - /ci/base/large; job -- sh -c ": $commit; cat large >/dev/null"
        done
        is_counted() { [ "$(pando --json quota ls | jq .bytes)" -gt 14000000 ]; }; wait_for is_counted
        job --promote -- sh -c 'head -c 8M /dev/urandom >library' 2>message; grep 'prefetch files were deleted' message
        pando stat /ci/base/library"#);
}

#[test]
fn r176_no_base_contains_another_one() {
    run(r#"start_cluster; mkdir src; pando mkdir -p /ci/app/main
        promote() { pando run "$@" --at src --promote -- sh -c 'rm -rf *; mkdir dir; touch built $here/ran'; }
        refuses() { rm -f ran; says "$1" promote "${@:2}"; [ ! -e ran ]; }
        promote /ci/app --branch main; promote /ci/app --branch fix --fallback /ci/app/main
        refuses '/ci/app/fix would contain' /ci/app/fix/a --fallback /ci/app/main
        refuses '/ci/app/fix would contain' /ci/app/fix/dir/a --fallback /ci/app/main
        refuses '/ci/app/main would contain' /ci/app/main/dir/a --fallback /ci/app/fix
        refuses 'would contain the base /ci/app/main' /ci/app/ --fallback /ci/app/main
        refuses 'would contain the base /ci/app/main' /ci/app/; refuses 'would contain the base /ci/app/main' /ci
        # A snapshot keeps a clone in the state of its removal.
        pando mkdir /new; pando clone /ci/app/main /new/ended; pando snapshot create /new/ended mine
        has_ended() { ! pando clone --keep 1s /new/ended || { sleep 2; false; }; }; wait_for has_ended
        promote /new/main --best-effort; refuses 'would contain the base /new/main' /new
        refuses 'is empty' /ci/app --branch ''
        pando workspace open /ci/app --at src; says 'would contain' pando workspace close src --promote; pando workspace close src
        pando workspace open /ci/app --branch fix/a --fallback /ci/app/main --at src; pando workspace close src --promote
        pando stat /ci/app/{main,fix,fix%2Fa}/built
        # The message says how a directory ceases to be a base.
        pando run /ci/app/main/dir --at src -- true; refuses 'dir is no base' /ci/app/main
        $(grep -v ^+ message | grep -o 'pando snapshot rm [^`]*'); promote /ci/app/main"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r159_a_branch_starts_from_its_fallback_and_its_base_expires() {
    run(r#"start_cluster --mds 2; make_base
        branch() { pando run /ci/topic --fallback /ci/missing --fallback /ci/base --at src "$@"; }
        [ "$(branch -- sh -c 'echo $PANDO_BASE')" = /ci/base ]; fails pando stat /ci/topic
        exits 3 branch --promote -- sh -c 'exit 3'; fails pando stat /ci/topic
        says 'needs this directory' pando run /ci/a/b --fallback /ci/base --in /ci --at src --promote -- touch $here/ran
        # The first promotion loses its race against another one, and so does a later one.
        other='pando run /ci/topic --fallback /ci/base --at $here/other --promote -- sh -c "echo won >>file"'; mkdir other
        for _ in 1 2; do
          branch --promote --skip-if-changed -- sh -ec "echo lost >file; $other" 2>message; grep 'nothing was promoted' message
        done
        has_only_topic() { [ "$(pando --json clone --list | wc -l)" = 1 ]; }
        wait_for has_only_topic; [ "$(pando cat /ci/topic/file /ci/base/file | xargs)" = 'base won won base' ]
        exits 125 branch --promote -- sh -ec "echo lost >file; $other" 2>message; grep 'has changed meanwhile' message
        kept=$(grep -o '/ci/topic.run-[0-9]*' message); [ "$(pando cat $kept/file)" = lost ]; pando rm -r $kept
        pando run /ci/topic --at src --promote --skip-if-changed -- sh -ec "touch lost; $other"; wait_for has_only_topic

        # Each job postpones the expiry of a base that a job has created, and no other base gets one.
        brief() { pando run /ci/brief --fallback /ci/base --expire-base 8s --at src "$@"; }
        end_of() { pando --json clone --list $1 | grep -o '"ends_ns":[0-9]*'; }
        brief --promote -- touch new; brief --promote -- rm new
        is_postponed() { [ "$(end_of /ci/brief)" != "$1" ]; }; export -f end_of is_postponed wait_for
        brief --promote -- bash -ec 'for _ in $(seq 6); do wait_for is_postponed "$(end_of /ci/brief)"; done'
        pando clone --keep 1h /ci/base /ci/fixed; fixed=$(end_of /ci/fixed)
        pando run /ci/fixed --fallback /ci/base --expire-base 1s --at src --promote -- true; [ "$(end_of /ci/fixed)" = "$fixed" ]
        job --fallback /ci/topic --expire-base 1s --promote -- true
        wait_for fails pando stat /ci/brief; pando stat /ci/base /ci/topic; [ ! -e ran ]"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r159_a_job_keeps_its_base_through_later_ones_and_fails_clearly_without_it() {
    run(r#"start_cluster; make_base
        mkdir other; waiting_job() { rm -f ready go; pando run /ci/base --at other "${@:2}" -- sh -ec "touch $here/ready; until [ -e $here/go ]; do sleep 0.1; done; $1" 2>message & wait_for test -e ready; }
        waiting_job 'grep base file; cat deep/er/*'; first=$!
        job --promote -- sh -c 'rm -r deep; echo 2 >file'; job --promote -- sh -c 'echo 3 >file'; job -- true
        # The second snapshot has expired, and the first one would have before it.
        has_snapshots() { [ "$(pando --json snapshot ls /ci/base | wc -l)" = $1 ]; }
        wait_for has_snapshots 2; touch go; wait $first; wait_for has_snapshots 1

        seq 100000 | pando put - /ci/base/unread
        waiting_job 'echo x >new; grep x new' --max-outage 2 --timeout 2; pause_cluster; touch go; wait $!; kill -CONT $cluster
        waiting_job 'cat unread || true; sleep 1000' --max-outage 2 --timeout 2; pause_cluster; touch go; exits 125 wait $!
        kill -CONT $cluster; grep 'has not answered for 2' message
        waiting_job 'cat unread || true' --promote; pando snapshot rm /ci/base "$(pando snapshot ls /ci/base | grep -o 'run-[0-9]*' | tail -1)"
        touch go; exits 125 wait $!; grep 'lost its tree' message
        waiting_job 'touch new' --promote; kill -9 "$(pgrep -P $! -f 'pando run')"; exits 125 wait $!; grep 'mount has exited' message

        pando quota set /ci/base --bytes 2M; says 'quota' job --promote -- sh -c 'head -c 3M /dev/urandom >new'
        pando quota set /ci --files 30; says 'quota' job --promote -- sh -c 'seq 1000 | xargs touch'
        [ "$(pando ls /ci/base | xargs)" = 'file unread' ]"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r160_a_full_local_disk_gives_enospc_and_harms_no_file() {
    run(
        r#"start_cluster; make_base; mkdir small; mount -t tmpfs -o size=8M tmpfs small; head -c 6M /dev/urandom >noise
        TMPDIR=$here/small job -o cache_bytes=16M --promote -- sh -ec 'cp $here/noise first
          if head -c 20M /dev/zero 2>$here/message >second; then exit 1; fi; rm second
          until head -c 2M $here/noise >third; do sleep 0.1; done' 2>hint
        grep 'ENOSPC on the local disk' hint; grep 'No space left' message; pando cat /ci/base/first | cmp - noise; pando cat /ci/base/third | cmp -n 2M - noise
        mapped='import mmap; f = open("m", "w+b"); f.truncate(20 << 20); mmap.mmap(f.fileno(), 0)[:] = b"x" * (20 << 20)'
        says 'lost a write' env TMPDIR=$here/small pando run /ci/base --at src -o cache_bytes=16M --promote -- python3 -c "$mapped"
        fails pando stat /ci/base/m
        says 'limit for new files' job -o cache_bytes=16M -- sh -c 'seq 17000 | xargs touch 2>/dev/null'
        job --promote -- sh -c 'seq 40000 | xargs touch'; says 'raise it with -o' job -o cache_bytes=16M -- true"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r159_users_promote_their_own_base_and_a_reader_gets_the_newest_one() {
    run(
        r#"start_cluster --secure --mds 2; export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem; make_base; admit_users
        give_to_user; echo secret | pando put - /secret; pando mkdir /ci/fresh
        pando user add ci --path /ci --rw --as-user 1234:1234 --dir data/credentials
        pando user add fork --path /ci --as-user 1234:1234 --dir data/credentials
        install -o 1234 -m 600 data/credentials/{ci,fork}.pem .; install -o 1234 /dev/null left
        job_of() { as_user ./pando --credential $1.pem run --at src "${@:2}"; }
        says 'no job has promoted' job_of fork /ci/base -- true
        promotes() { job_of ci /ci/base --promote -- bash -ec "$1; identify >$here/left"; job_of fork /ci/base -- bash -ec identify >found; diff left found; }
        promotes 'mkdir -p mod/sub; echo 1 >mod/sub/go; ln file mod/file; chmod 444 mod/sub/go; chmod 555 mod/sub mod; chmod 6755 deep/er/ab; [ "$(stat -c %u file)" = 1234 ]'
        promotes 'chmod u+w mod; mkdir mod/next; chmod 555 mod; mv mod cache; echo 2 >>file; grep 2 cache/file'
        # An owner can read again what a mode has closed.
        job_of ci /ci/base --promote -- sh -c 'chmod 0 file deep'
        promotes 'chmod 700 file deep; cat file deep/er/aa; chmod -R u+w cache; rm -r cache'

        wait_for has_no_clones
        before=$(pando --json snapshot ls /ci/base | tail -1 | grep -o '"number":[0-9]*'); pando find /ci | sort >before
        job_of fork /ci/pull --fallback /ci/fresh --fallback /ci/base -- sh -ec 'grep 2 file; rm -r *'
        says 'may only read' job_of fork /ci/base --promote -- true; says 'may only read' job_of fork /ci/pull --fallback /ci/base --promote -- true
        says 'leave --promote out' job_of fork /ci/fresh --fallback /ci/base --promote --skip-if-changed -- true
        pando find /ci | sort | diff before -; pando --json snapshot ls /ci/base | tail -1 | grep $before
        # A hard link shows no file to which the credential has no right.
        pando ln /secret /ci/base/link; pando put tree/file /ci/base/private; pando chmod 600 /ci/base/private
        job_of ci /ci/base -- sh -ec '[ "$(ls | xargs)" = "deep file" ]'; job -- cat link private
        says 'promotion' job_of ci /ci/base --promote -- true"#,
    );
}
