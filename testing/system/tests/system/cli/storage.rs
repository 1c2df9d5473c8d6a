//! `pando scrub` and `pando pool grow`, with the default engine (R65, R66).

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use pando_test_support::wait::wait_until;
use serde_json::Value;

use crate::cli::{Up, objects, pando, stdout, up_command};

/// Returns a large content that repeats a word.
fn content(word: &str) -> String {
    word.repeat((1 << 20) / word.len())
}

fn put(up: &Up, dir: &Path, word: &str) {
    let source = dir.join(word);
    fs::write(&source, content(word)).unwrap();
    stdout(&pando(&up.mons, &["put", source.to_str().unwrap(), &format!("/{word}")]));
}

fn assert_whole(up: &Up, word: &str) {
    assert!(stdout(&pando(&up.mons, &["cat", &format!("/{word}")])) == content(word), "{word}");
}

/// Returns the first segment file for large writes of each OSD.
fn segments(data: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path().join("extents/400000000"));
    let segments = Vec::from_iter(paths.filter(|path| path.exists()));
    assert!(!segments.is_empty());
    segments
}

/// Changes 170 bytes of a file's content on one disk.
fn rot(segment: &Path, word: &str) {
    let bytes = fs::read(segment).unwrap();
    let at = bytes.windows(word.len()).position(|part| part == word.as_bytes()).unwrap();
    File::options().write(true).open(segment).unwrap().write_all_at(&[0; 170], at as u64).unwrap();
}

/// Runs a whole scrub. Returns its exit code and its lines.
fn scrub(up: &Up) -> (Option<i32>, Vec<Value>) {
    let output = pando(&up.mons, &["scrub", "start", "--wait", "--json"]);
    (output.status.code(), objects(&String::from_utf8_lossy(&output.stdout)))
}

/// Waits until the cluster has turned on the features of this version.
fn start(data: &Path, flags: &[&str]) -> Up {
    let up = Up::run(up_command(data, flags));
    wait_for_status(&up, |status| status["feature_level"] != 0);
    up
}

#[track_caller]
fn wait_for_status(up: &Up, holds: impl Fn(&Value) -> bool) {
    let status = || objects(&stdout(&pando(&up.mons, &["status", "--json"]))).remove(0);
    wait_until("the status is as expected", || holds(&status()));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r65_a_scrub_repairs_from_any_good_copy_and_names_files_without_one() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let up = start(&data, &["--osds", "3", "--replicas", "3"]);
    let words = ["alpha", "bravo", "charlie", "lost"];
    words.iter().for_each(|word| put(&up, dir.path(), word));
    let segments = segments(&data);
    // Each file keeps another good copy, and the last one none.
    for (disk, segment) in segments.iter().enumerate() {
        words.iter().filter(|word| **word != words[disk]).for_each(|word| rot(segment, word));
    }

    let (code, lines) = scrub(&up);
    let [damage, summary] = &lines[..] else { panic!("{lines:?}") };
    assert_eq!((code, &damage["path"], &damage["cause"]), (Some(1), &"/lost".into(), &"no-good-copy".into()));
    assert_eq!((&summary["repaired_copies"], &summary["damaged"]), (&6.into(), &1.into()), "{summary}");
    let verdict = pando(&up.mons, &["health"]);
    assert!(String::from_utf8_lossy(&verdict.stdout).contains("pando scrub status"), "{verdict:?}");

    stdout(&pando(&up.mons, &["rm", "/lost"]));
    wait_for_status(&up, |status| status["health"]["is_healthy"] == true);
    let (code, lines) = scrub(&up);
    assert_eq!((code, &lines[0]["repaired_copies"]), (Some(0), &0.into()), "{lines:?}");
    words[..3].iter().for_each(|word| assert_whole(&up, word));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r65_a_scrub_replaces_the_content_of_a_missing_segment() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let flags = ["--osds", "2", "--replicas", "2"];
    let mut up = start(&data, &flags);
    put(&up, dir.path(), "alpha");
    for segment in segments(&data) {
        assert_eq!(up.stop(), Some(0));
        fs::remove_file(segment).unwrap();
        up = start(&data, &flags);
        let (code, lines) = scrub(&up);
        assert_eq!(code, Some(0), "{lines:?}");
    }
    assert_whole(&up, "alpha");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r66_new_files_go_to_a_further_pool_and_old_ones_stay_readable() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let up = start(&data, &[]);
    put(&up, dir.path(), "before");
    let grow =
        |flags: &[&str]| objects(&stdout(&pando(&up.mons, &[&["pool", "grow", "--json"], flags].concat()))).remove(0);
    assert_eq!(grow(&[])["pg_count"], 32, "the present pool suits one OSD");
    let pool = &format!("data-{}", grow(&["--pgs", "40"])["pool"]);
    assert_eq!(objects(&stdout(&pando(&up.mons, &["pg", "ls", "--pool", pool, "--json"]))).len(), 40);
    put(&up, dir.path(), "after");
    assert_eq!(up.stop(), Some(0));

    let up = start(&data, &[]);
    for word in ["before", "after"] {
        assert_whole(&up, word);
    }
    stdout(&pando(&up.mons, &["fsck"]));
    stdout(&pando(&up.mons, &["rm", "/before", "/after"]));
    wait_for_status(&up, |status| status["used_bytes"].as_u64().unwrap() < 1 << 20);
}
