//! `pando mirror` between real clusters, and the requests of `pando diff` (R145 to R147).

use pando_test_support::servers::Postgres;

use crate::cli::mount_scripts::run_script;
use crate::cli::snapshots::HELPERS;
use crate::load::stores::start_s3;

/// `start_b` starts a second cluster, and `b` runs a command there. `are_equal` compares two directories.
const SITES: &str = r#"
start_b() {
  : >b.json; "$PANDO" up --json --osds 1 --data data-b --mon-port $port_b "$@" >b.json &
  cluster_b=$!; wait_for test -s b.json
}
B=127.0.0.1:$port_b
b() { "$PANDO" --mons $B "$@"; }
mirror() { pando mirror run /home pando://$B/home "$@"; }
# warns TEXT PROGRAM
warns() { ! "$2" --json health >health && grep -e "$1" health; }
are_equal() { rsync -naHAXci --modify-window=-1 --delete $1/ $2/ | diff /dev/null -; }
"#;

fn run_with_sites(script: &str) {
    run_script(&format!("port_b={}{HELPERS}{SITES}{script}", pando_test_support::ports::reserve_port()));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r146_the_drill_of_the_manual_works_between_two_authorities() {
    let manual = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/mirror.md")).unwrap();
    let printed = |heading: &str| {
        let block = manual.split(heading).nth(1).unwrap().split("```").nth(1).unwrap();
        block.strip_prefix("sh").unwrap().replace("a1", "$PANDO_MONS").replace("b1", "$B").replace("\n# ", "\nstep #")
    };
    let before = include_str!("mirror/r146_the_drill_of_the_manual_works_between_two_authorities.sh");
    let after = r#"are_equal A/home B/home; [ $(grep -c ': sent 1 file (5 B) in' rounds) = 3 ]
        at_a mirror status | grep '^/home  *source'; at_b --json mirror status /home | grep '"role":"target"'
        pando --credential a/admin.root.pem user add watcher --viewer --dir a; pando --credential a/watcher.pem mirror status /home | grep source
        says to-credential mirror --credential a/mirror.pem --timeout 2
        b --credential b/admin.root.pem user add squashed --rw --root-squash --dir b
        says 'only root' mirror --credential a/mirror.pem --to-credential b/squashed.pem"#;
    run_with_sites(&format!("{before}{}{{{}}} >rounds\n{after}", printed("## Begin\n"), printed("## The bad day\n")));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r146_a_service_outlasts_an_outage_and_a_kill_and_its_age_shows_a_hang() {
    run_with_sites(include_str!("mirror/r146_a_service_outlasts_an_outage_and_a_kill_and_its_age_shows_a_hang.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_long_round_writes_its_progress_to_a_log_and_ends() {
    run_script(
        r#"start_cluster; pando mkdir /home; head -c 1500K /dev/urandom >file; pando put file /home/file
        pando mirror run /home pando://$PANDO_MONS/copy --bandwidth 100K 2>log
        grep 'sent . of 1 files' log; pando cat /copy/file | cmp - file"#,
    );
}

#[test]
fn a_wrong_target_is_refused_and_nothing_changes() {
    run_script(
        r#"start_cluster; pando mkdir -p /home/ann /other; pando ln -s /home/ann /way; pando snapshot create /other v1
        to() { pando mirror run /home "pando://localhost:$port$1" "${@:2}"; }
        for inside in /home /home/copy /way/copy /other/../home/ann /; do says 'contains the other' to $inside --discard-changes; done
        for frozen in /other/.snapshots/v1 /other/.snapshots/v1/copy /other/.snapshots/new; do says snapshot to $frozen; done
        says 'mkdir -p' to /missing/copy; says 'only root' to /copy --uid 7; says pando://b1 pando mirror run /home /other
        says 'cannot be used' to /copy --verify --every 1m; says 'no mirror' pando mirror status /home
        says 'not the target' pando mirror promote /home
        [ "$(pando find / | sort | xargs)" = '/ /home /home/ann /other /way' ]; pando snapshot ls /home | grep 'no snapshots'
        to /copy; pando stat /copy/ann; says 'target of another' to /copy/inner"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r146_a_full_target_keeps_its_base_and_goes_on_with_more_room() {
    run_with_sites(include_str!("mirror/r146_a_full_target_keeps_its_base_and_goes_on_with_more_room.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r146_a_full_target_is_promoted_after_a_round_that_has_removed_its_files() {
    run_with_sites(
        r#"mkdir data-b; mount -t tmpfs -o size=160M tmpfs data-b; start_cluster; start_b; start_mount a; PANDO_MONS=$B start_mount b
        fill() { mkdir -p $1/small; for n in {1..20}; do head -c 4M /dev/urandom >$1/$n; done; head -c 2M /dev/urandom | split -b 1K - $1/small/; ln $1/1 $1/small/twin; }
        fill a/home/v1; base=$(mirror | cut -d : -f 1); rm -r a/home/v1; fill a/home/v2; says ENOSPC mirror; [ ! -e b/home/v1 ]
        wait_for warns 'Not healthy' b
        # The refusal may have come before the disk was full.
        spare=$(($(df -B1 --output=avail data-b | tail -1) - (9 << 20))); ((spare <= 0)) || fallocate -l $spare data-b/other
        is_full() { ! b mkdir /$RANDOM; }; wait_for is_full
        says 'last good copy' b snapshot rm /home $base
        b mirror promote /home; are_equal a/home/.snapshots/$base b/home"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r146_the_next_round_frees_what_was_deleted_at_a_full_source() {
    run_with_sites(
        r#"mkdir data; mount -t tmpfs -o size=200M tmpfs data; start_cluster; start_b; pando setting set token_lifetime_millis 2s
        pando mkdir /home; head -c 30M /dev/urandom >old; pando put old /home/old; mirror
        wait_for test -s data/osd.0/fjall/reserve; wait_for leave_free data 6
        names_others() { pando df | grep 'Other programs'; }; wait_for names_others; warns 'other programs use' pando
        pando rm /home/old; says ENOSPC pando snapshot create /home; mirror; wait_for pando mkdir /home/room
        wait_for warns 'lack of space in the last minute' pando"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r147_a_damaged_file_stops_no_other_and_verify_mends_a_copy() {
    run_with_sites(include_str!("mirror/r147_a_damaged_file_stops_no_other_and_verify_mends_a_copy.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r146_health_names_a_service_that_has_stopped_or_is_dead() {
    run_with_sites(
        r#"start_cluster; start_b; pando mkdir /home; b mkdir -p /home/own
        says 'not empty' mirror --every 1s; warns 'never completed' pando
        "$PANDO" mirror run /home pando://$B/home --every 1s --discard-changes & service=$!
        is() { "$2" mirror status /home | grep "$1\$"; }; wait_for is current pando; pando health; kill $service; wait $service
        wait_for is late pando; wait_for is late b; warns 'is late' b
        mirror; wait_for b health; b mkdir /home/own; says 'not from this' mirror --every 1h; warns 'has stopped' b"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_mirror_leads_into_a_database_and_a_bucket_and_back() {
    let (Some(database), Some(s3)) = (Postgres::start(), start_s3()) else { return };
    let variables: String = s3.environment().iter().map(|(name, value)| format!("export {name}='{value}'\n")).collect();
    let start = format!("start_b --metadata-store '{}' --data-store s3://pando/mirror\n", database.url(&[]));
    let script = r#"start_cluster; start_mount a; PANDO_MONS=$B start_mount b; make_tree a/home; mirror; are_equal a/home b/home
        b mirror promote /home; echo more >>b/home/large; mv b/home/deep b/home/empty
        b mirror run /home pando://$PANDO_MONS/home | grep 'sent 2 files'; are_equal b/home a/home"#;
    run_with_sites(&format!("{variables}{start}{script}"));
}

#[test]
fn r145_a_diff_takes_the_same_requests_in_any_tree() {
    run_script(
        r#"start_cluster --mds 1 --http 127.0.0.1:0; start_mount a; mkdir -p a/home/{flat,{1..40}/sub}; (cd a/home/flat; touch {1..3000})
        pando snapshot create /home v1; touch a/home/flat/new; pando umount a; pando snapshot create /home v2
        rank=$(curl -s $(grep -o 'http://[0-9.:]*' up.json)/targets | grep -o '127[0-9.:]*' | sed -n 1p)
        listings() { curl -s $rank/metrics | awk '/duration_seconds_count.*"readdir"/ { sum += $2 } END { print sum + 0 }'; }
        for new in v2 ''; do
          before=$(listings); [ "$(pando diff /home v1 $new)" = '+ flat/new' ]; [ $(($(listings) - before)) = 4 ]
        done
        # This user may make no snapshot, and walks.
        [ "$(pando --uid 7 diff /home v1)" = '+ flat/new' ]; [ $(listings) -gt 150 ]"#,
    );
}
