//! Mounts that read datasets: large streams (R134), and the mount of a snapshot (R135).

use crate::cli::mount_scripts::run_script;

/// `total NAME` prints the sum of a counter of the mount that has the option `$metrics`.
pub const HELPERS: &str = r#"
metrics=http=127.0.0.2:$port
total() {
  printf 'GET /metrics HTTP/1.0\r\nHost: 127.0.0.2\r\n\r\n' >&9
  awk "/^pando_mount_$1/ { sum += \$NF } END { print sum }" <&9
} 9<>/dev/tcp/127.0.0.2/$port
make_dataset() (
  mkdir -p $1/{flat,empty}; cd $1; seq 7000 | split -a 3 -l 10 - flat/
  for n in {1..10}; do mkdir $n; seq $n 300 | split -l 10 - $n/; done
  head -c 5M /dev/urandom >large; echo end | dd of=large seek=9 bs=1M; head -c 200K /dev/urandom >medium
  touch zero; ln medium 1/twin; ln -s ../large 2/link; setfattr -n user.note -v kept medium
)
"#;

#[test]
fn r134_streams_keep_their_bytes_with_and_without_threads() {
    run_script(
        r#"start_cluster --secure; export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem
        start_mount a data_threads=0; start_mount b; says 'from 0 to 64' start_mount c data_threads=65
        threads() { ps -eL -o pid=,comm= | awk "\$1 $1 $cluster && /pando-data/" | wc -l; }
        each() { seq 3 | xargs -P0 -I@ sh -ec "$1"; }
        each 'head -c 9@00001 /dev/urandom >@; cp @ a/@; sync a/@'
        [ $(threads ==) = 0 ]; [ $(threads !=) = 0 ]
        each 'cmp @ b/@; cp @ b/copy@; cmp @ a/copy@'
        [ $(threads ==) -gt 0 ]; [ $(threads !=) -gt 0 ]
        # The connections of the threads outlast a restart.
        kill $cluster; wait $cluster; (unset PANDO_CREDENTIAL PANDO_MONS; start_cluster --secure)
        each 'dd if=b/@ bs=1M iflag=direct | cmp - @'"#,
    );
}

#[test]
fn r135_the_kernel_serves_a_mounted_snapshot() {
    let script = r#"start_cluster; start_mount a; make_dataset a/d; describe a/d >before; tar c --sort=name -C a/d . >whole.tar
        (cd a/d; find . -type f | shuf --random-source=../../before | xargs md5sum) >sums
        pando snapshot create /d one; rm -r a/d/{1,large}; echo new | tee a/d/flat/{aaa,new} >a/d/medium; mkdir s
        remount() { ! mountpoint -q s || pando umount s; wait_for pando mount --background -o $metrics /d/.snapshots/one s; }
        read_all() { tar c --sort=name -C s . | cmp - whole.tar; }
        remount; read_all; [ $(total 'cache_misses_total') -lt 200 ]
        # Older kernels keep an open and a release for each file.
        most=$(($(total request_duration_seconds_count) + 50)); (echo 6.18.3; uname -r) | sort -CV || ((most += 2000))
        read_all; [ $(total request_duration_seconds_count) -lt $most ]
        describe s | diff before -; fails stat s/flat/new; says Read-only touch s/zero; sync s/large s
        # The listings have the extended attributes.
        misses=$(total cache_misses_total); ls -lR s >/dev/null; getfattr -Rhd s/* | grep 'user.note="kept"'
        says 'No such attr' getfattr -n user.other s/medium; [ $(total cache_misses_total) -le $((misses + 5)) ]
        cp --sparse=always s/large copy; dd if=s/large bs=1M iflag=direct | cmp - copy
        # A loader has its own list of the names.
        remount; (cd s; md5sum --quiet -c ../sums); [ $(total 'cache_misses_total') -lt 200 ]"#;
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r135_a_mounted_snapshot_ends_with_its_right_and_with_its_removal() {
    run_script(
        r#"start_cluster --secure; export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem
        start_mount a; mkdir -p a/d/{sub,closed}; echo text | tee a/d/{sub,closed}/{file,secret}
        chown -R 1234 a/d/{sub,closed}; chmod 600 a/d/sub/secret; chmod 700 a/d/closed
        ln a/d/sub/file a/d/closed/twin; pando snapshot create /d one
        for user in kept revoked later 'squashed --root-squash'; do
          pando user add $user --path /d --dir data/credentials; user=${user% *}; mkdir $user
          pando mount --background -o allow_other,credential=data/credentials/$user.pem /d/.snapshots/one $user
          as_user grep -r text $user
        done
        cat squashed/sub/file; for path in sub/secret closed/file; do says denied cat squashed/$path; done
        says denied ls squashed/closed; as_user ls -l squashed/closed; cat squashed/sub/file
        cat later/sub/secret; pando user add later --root-squash --dir data/credentials
        wait_for says denied cat later/sub/secret; as_user cat later/sub/secret || true; says denied cat later/sub/secret
        exec 7<revoked/sub/file 8<kept/sub/file
        reads() { perl -e 'sysseek STDIN, 0, 0; exit !sysread STDIN, $_, 1' <&$1; }
        reads 7; pando user revoke revoked; wait_for fails reads 7; wait_for fails cat revoked/sub/secret
        reads 8; pando snapshot rm /d one; pando snapshot create /d one
        wait_for fails reads 8; for mount in kept squashed; do wait_for says Stale cat $mount/sub/file; done"#,
    );
}
