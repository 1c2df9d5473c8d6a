//! Tests of wrong usage, and of clusters that cannot be reached.

use std::time::{Duration, Instant};

use crate::cli::{failure, pando};

#[test]
fn wrong_usage_and_an_unreachable_cluster_have_their_own_codes() {
    assert_eq!(failure(&pando("127.0.0.1:1", &["nonsense"])).0, 2);
    assert_eq!(failure(&pando("127.0.0.1:1", &["up", "--osds", "0"])).0, 2);
    assert_eq!(failure(&pando("127.0.0.1:1", &["up", "--mons", "10.0.0.1:7100"])).0, 2);
    let (code, text) = failure(&pando("127.0.0.1:1", &["--timeout", "1", "ls"]));
    assert_eq!(code, 3);
    assert!(text.contains("no mon answers at 127.0.0.1:1") && text.contains("pando up"), "{text}");
    assert_eq!(failure(&pando("127.0.0.1:1", &["--timeout", "1", "status"])).0, 3);
}

/// Checks that the exit code is 2, that the message says what to do, and that nothing was created.
#[test]
fn wrong_usage_is_told_with_a_way_out() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let usage = |mons: &str, args: &[&str], told: &str| {
        let (code, text) = failure(&pando(mons, args));
        assert!(code == 2 && text.contains(told), "{args:?}: {code}: {text}");
    };
    usage("", &["--mons", "x y", "ls"], "--mons: `x y` has no valid host");
    usage("", &["--mons", "7100", "status"], "--mons: `7100` has no host");
    usage("", &["--mons", ",", "ls"], "--mons: no mon is named");
    usage("no address", &["ls"], "$PANDO_MONS: `no address`");
    usage("", &["--timeout", "0", "ls"], "`0` is too short");
    for (flags, told) in [
        (&["--mons", "10.0.0.1:7100"][..], "--mons-count"),
        (&["--mons-count", "4"], "1, 3 or 5"),
        (&["--replicas", "3", "--osds", "2"], "--osds 3 or --replicas 2"),
        (&["--inline-limit", "99G"], "at most 256K"),
        (&["--inline-limit", "4x"], "`4x` is no size"),
        (&["--mds-cache-bytes", "0"], "at least 1M"),
        (&["--osds", "65"], "1..=64"),
        (&["--mds", "65"], "1 to 64"),
        (&["--mons-count", "3", "--mon-port", "65534"], "at most 65533"),
        (&["--engine", "tape"], "fjall"),
    ] {
        usage("", &[&["up", "--data", data.to_str().unwrap()], flags].concat(), told);
        assert!(!data.exists(), "{flags:?} leaves nothing behind");
    }
    std::fs::write(dir.path().join("precious"), "").unwrap();
    usage("", &["up", "--data", dir.path().to_str().unwrap()], "choose another directory");
    usage("", &["up", "--data", dir.path().join("precious").to_str().unwrap()], "not a directory");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

/// Listens like a mon, and never answers.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_timeout_covers_connecting() {
    let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mons = mute.local_addr().unwrap().to_string();
    // The timeout is above the default of 5 s, so a command that ignored the flag would end too early.
    let check = |verb: &str| {
        let start = Instant::now();
        let (code, text) = failure(&pando(&mons, &["--timeout", "7", verb]));
        assert!(code == 3 && text.contains("pando status"), "{text}");
        assert!(start.elapsed() >= Duration::from_millis(6500), "{verb} has ignored the flag");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| check("ls"));
        check("status");
    });
}
