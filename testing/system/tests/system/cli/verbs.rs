//! Tests of each command on one cluster.

use serde_json::json;

use crate::cli::transfers::{
    a_copy_stays_in_its_tree, files, got_whole_or_not_at_all, no_copy_goes_where_an_earlier_one_has_put_a_symlink,
    nothing_is_left, whole_or_nothing,
};
use crate::cli::{Up, failure, objects, pando, stdout};

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_verbs_do_what_they_say() {
    let dir = tempfile::tempdir().unwrap();
    let up = Up::start(&dir.path().join("data"));
    let run = |args: &[&str]| pando(&up.mons, args);
    files(&up.mons);
    whole_or_nothing(&up.mons);
    nothing_is_left(&up.mons);
    got_whole_or_not_at_all(&up);
    a_copy_stays_in_its_tree(&up.mons);
    no_copy_goes_where_an_earlier_one_has_put_a_symlink(&up.mons);
    directories_do_not_go_into_themselves(&up.mons);
    no_mon(&up.mons);

    stdout(&run(&["mkdir", "/d"]));
    stdout(&run(&["ln", "-s", "/f", "/d/link"]));
    stdout(&run(&["ln", "/f", "/d/hard"]));
    let listed = objects(&stdout(&run(&["ls", "-l", "--json", "/d"])));
    assert_eq!((&listed[0]["name"], &listed[0]["nlink"]), (&"hard".into(), &2.into()));
    assert_eq!((&listed[1]["kind"], &listed[1]["target"]), (&"symlink".into(), &"/f".into()));
    assert_eq!(stdout(&run(&["ls", "/d"])), "hard\nlink\n");
    assert!(stdout(&run(&["ls", "-l", "/d"])).contains("link -> /f"));
    stdout(&run(&["mv", "/d/hard", "/moved"]));
    stdout(&run(&["mv", "/moved", "/d"]));
    let stat = objects(&stdout(&run(&["stat", "--json", "/d/moved"])));
    assert_eq!(stat[0]["size"], 5);
    assert!(stdout(&run(&["stat", "/d"])).contains("directory"));

    stdout(&run(&["cp", "/f", "/d"]));
    stdout(&run(&["chmod", "640", "/d/f"]));
    stdout(&run(&["chown", "7:8", "/d/f"]));
    stdout(&run(&["chown", ":9", "/d/f"]));
    assert_eq!(stdout(&run(&["cat", "/d/f"])), stdout(&run(&["cat", "/f"])));
    let stat = &objects(&stdout(&run(&["stat", "--json", "/d/f"])))[0];
    assert_eq!((&stat["mode"], &stat["uid"], &stat["gid"]), (&0o640.into(), &7.into(), &9.into()));
    assert_eq!(failure(&run(&["chown", "root", "/d/f"])).0, 2);
    let (code, text) = failure(&run(&["chmod", "600", "/none", "/d/f"]));
    assert_eq!((code, text.as_str()), (1, "pando: /none: no such file or directory (ENOENT)"));
    assert_eq!(objects(&stdout(&run(&["stat", "--json", "/d/f"])))[0]["mode"], 0o600);

    let (code, text) = failure(&run(&["rm", "/d"]));
    assert_eq!(
        (code, text.as_str()),
        (1, "pando: /d: is a directory (EISDIR); use `rm -r` to remove it with everything below it")
    );
    stdout(&run(&["rm", "-r", "/d"]));
    stdout(&run(&["rm", "-f", "/d"]));
    let (code, text) = failure(&run(&["cat", "/d"]));
    assert_eq!((code, text.as_str()), (1, "pando: /d: no such file or directory (ENOENT)"));
    assert_eq!(failure(&run(&["mkdir", "/x/y"])).0, 1);
    assert_eq!(failure(&run(&["--uid", "9", "mkdir", "/no"])).0, 1);
    let (code, text) = failure(&run(&["cat", "/f", "/"]));
    assert_eq!((code, text.as_str()), (1, "pando: /: is a directory (EISDIR)"));
    stdout(&run(&["mkdir", "-p", "/e/f"]));
    let (code, text) = failure(&run(&["cat", "/e/f"]));
    assert_eq!((code, text.as_str()), (1, "pando: /e/f: is a directory (EISDIR)"), "the path as it was given");
    let (code, text) = failure(&run(&["ln", "-s", "", "/e/link"]));
    assert!(code == 2 && text.contains("TARGET"), "{text}");
    searches(&up.mons);
    attributes(&up.mons);
    cluster(&up.mons);
    removals(&up.mons);
    assert_eq!(up.stop(), Some(0));
}

/// `find` and `du`.
fn searches(mons: &str) {
    let run = |args: &[&str]| stdout(&pando(mons, args));
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("a/b/c")).unwrap();
    for (name, size) in [("one.rs", 10), ("a/two.rs", 20), ("a/b/three.txt", 3000), ("a/b/c/four.rs", 4)] {
        std::fs::write(dir.path().join(name), vec![b'x'; size]).unwrap();
    }
    run(&["put", "-r", dir.path().to_str().unwrap(), "/search"]);
    run(&["ln", "/search/a/two.rs", "/search/a/b/again.rs"]);
    let found = |args: &[&str]| {
        let text = run(&[&["find", "/search"], args].concat());
        let mut paths: Vec<String> = text.lines().map(|path| path.replacen("/search", "", 1)).collect();
        paths.sort();
        paths
    };
    assert_eq!(found(&["-name", "*.rs"]), ["/a/b/again.rs", "/a/b/c/four.rs", "/a/two.rs", "/one.rs"]);
    assert_eq!(found(&["-type", "d"]), ["", "/a", "/a/b", "/a/b/c"]);
    assert_eq!(found(&["-type", "f", "-size", "+1k"]), ["/a/b/three.txt"]);
    assert_eq!(found(&["-type", "f", "-size", "-10"]), ["/a/b/c/four.rs"]);
    assert_eq!(found(&["-maxdepth", "1"]), ["", "/a", "/one.rs"]);
    assert_eq!(found(&["-mtime", "+1"]), [""; 0]);
    run(&["ln", "-s", "/nowhere", "/search/new"]);
    assert_eq!(found(&["-newer", "/search/a/b/c/four.rs", "-type", "l"]), ["/new"]);
    assert_eq!(run(&["find", "/search/a", "-name", "t*", "-print0"]), "/search/a/two.rs\0/search/a/b/three.txt\0");
    let four = objects(&run(&["find", "/search", "-name", "four*", "--json"]));
    assert_eq!((&four[0]["name"], &four[0]["size"]), (&"/search/a/b/c/four.rs".into(), &4.into()));
    let (code, text) = failure(&pando(mons, &["find", "/none", "/search"]));
    assert!(code == 1 && text.contains("/none: no such file"), "{text}");

    run(&["rm", "/search/new"]);
    let sums = |args: &[&str]| {
        let sums = objects(&run(&[&["du", "--json"], args].concat()));
        let sum = |of: &serde_json::Value| {
            let number = |field: &str| of[field].as_u64().unwrap();
            (of["path"].as_str().unwrap().to_owned(), number("bytes"), number("files"), number("directories"))
        };
        sums.iter().map(sum).collect::<Vec<_>>()
    };
    assert_eq!(sums(&["-s", "/search"]), [("/search".to_owned(), 3034, 4, 4)], "a file with two names counts once");
    assert_eq!(sums(&["/search"]).iter().map(|sum| sum.3).collect::<Vec<_>>(), [1, 2, 3, 4], "the innermost first");
    assert_eq!(sums(&["-d", "1", "/search"]).len(), 2);
    assert_eq!(sums(&["/search/one.rs"]), [("/search/one.rs".to_owned(), 10, 1, 0)]);
    assert_eq!(run(&["du", "-s", "/search"]).trim(), "2.96 KiB  /search");
    assert_eq!(failure(&pando(mons, &["du", "/none"])).0, 1);
    run(&["rm", "-r", "/search"]);
}

fn attributes(mons: &str) {
    let run = |args: &[&str]| stdout(&pando(mons, &[&["xattr"], args].concat()));
    run(&["set", "/f", "user.comment", "-a text"]);
    run(&["set", "/f", "user.empty"]);
    assert_eq!(run(&["get", "/f", "user.comment"]), "-a text\n");
    assert_eq!(run(&["get", "--raw", "/f", "user.comment"]), "-a text");
    assert_eq!(objects(&run(&["get", "--json", "/f", "user.comment"]))[0]["value"], "-a text");
    assert_eq!(run(&["list", "/f"]), "user.comment\nuser.empty\n");
    run(&["remove", "/f", "user.empty"]);
    assert_eq!(objects(&run(&["list", "--json", "/f"])).len(), 1);
    let (code, text) = failure(&pando(mons, &["xattr", "get", "/f", "user.empty"]));
    assert!(code == 1 && text.contains("/f: ") && text.contains("ENODATA"), "{text}");
    run(&["remove", "/f", "user.comment"]);
}

fn removals(mons: &str) {
    let run = |args: &[&str]| pando(mons, args);
    let (code, text) = failure(&run(&["osd", "rm", "osd.1"]));
    assert!(code == 1 && text.contains("osd.1") && text.contains("holds a lease"), "{text}");
    let (code, text) = failure(&run(&["rank", "rm", "0"]));
    assert!(code == 1 && text.contains("mds.0") && text.contains("(EBUSY)"), "{text}");
    let (code, text) = failure(&run(&["rank", "rm", "mds.5"]));
    assert!(code == 1 && text.contains("mds.5"), "a wrong number is not passed over: {text}");
    assert_eq!(failure(&run(&["osd", "rm", "77"])).0, 1);
    assert_eq!(failure(&run(&["osd", "rm", "first"])).0, 2);
    assert_eq!(failure(&run(&["rank", "rm", "osd.1"])).0, 2);
}

fn directories_do_not_go_into_themselves(mons: &str) {
    let run = |args: &[&str]| stdout(&pando(mons, args));
    run(&["mkdir", "-p", "/itself/sub/deep"]);
    run(&["ln", "-s", "/itself/sub", "/itself-link"]);
    for args in [
        &["mv", "/itself", "/itself/sub"][..],
        &["mv", "/itself", "/itself/new"],
        &["mv", "/itself", "/itself-link/new"],
        &["mv", "--exchange", "/itself", "/itself/sub/deep"],
        &["mv", "--exchange", "/itself/sub/deep", "/itself"],
    ] {
        let (code, text) = failure(&pando(mons, args));
        let told = "/itself: a directory cannot be moved into itself, and /itself";
        assert!(code == 1 && text.contains(told), "{args:?}: {code}: {text}");
    }
    run(&["mv", "/itself-link", "/itself/sub"]);
    run(&["rm", "-r", "/itself"]);
}

/// The address belongs to another daemon of the cluster, and not to a mon.
fn no_mon(mons: &str) {
    for daemons in ["rank", "osd"] {
        let listed = objects(&stdout(&pando(mons, &[daemons, "ls", "--json"])));
        let address = listed[0]["address"].as_str().expect("an address");
        for args in [&["status"][..], &["ls"], &["rank", "ls"], &["subtree", "ls"], &["put", "/dev/null", "/x"]] {
            let (code, text) = failure(&pando(address, args));
            let told = format!("{address} answers, but is not a mon: is it a rank or an OSD?");
            assert!(code == 2 && text.contains(&told), "{args:?}: {code}: {text}");
        }
        assert_eq!(objects(&stdout(&pando(&format!("{address},{mons}"), &["status", "--json"]))).len(), 1);
    }
}

fn cache(mons: &str) {
    let status = &objects(&stdout(&pando(mons, &["cache", "--json"])))[0];
    assert_eq!((&status["rank"], &status["budget_bytes"]), (&0.into(), &(256 << 20).into()));
    let count = |kind: &str, field: &str| status[kind][field].as_u64().unwrap();
    assert!(count("inodes", "lookups") > 0 && count("inodes", "records") > 0 && count("names", "bytes") > 0);
    assert!(count("bodies", "lookups") > 0, "files were read: {status}");
    let limit = || objects(&stdout(&pando(mons, &["cache", "--json"])))[0]["inline_limits"][0].clone();
    assert_eq!(limit(), json!({"path": "/", "bytes": 65_536, "automatic": false}), "the setting of the cluster");
    stdout(&pando(mons, &["inline", "set", "/", "16K"]));
    assert_eq!(limit(), json!({"path": "/", "bytes": 16_384, "automatic": false}), "the limit of `/` itself");
    stdout(&pando(mons, &["inline", "set", "/", "auto"]));
    assert_eq!(limit(), json!({"path": "/", "bytes": 0, "automatic": true}));
    stdout(&pando(mons, &["inline", "set", "/", "inherit"]));
    let text = stdout(&pando(mons, &["cache", "mds.0"]));
    assert!(text.contains("of 256.00 MiB") && text.contains(" %"), "{text}");
    assert_eq!(failure(&pando(mons, &["cache", "mds.5"])).0, 1, "there is no such rank");
}

fn cluster(mons: &str) {
    let ranks: usize = if super::split::is_on() { 3 } else { 1 };
    let status = objects(&stdout(&pando(mons, &["status", "--json"])));
    assert_eq!((&status[0]["osds_up"], &status[0]["ranks_up"]), (&1.into(), &ranks.into()));
    assert!(stdout(&pando(mons, &["status"])).contains("1 of 1 up"));
    assert!(objects(&stdout(&pando(mons, &["df", "--json"])))[0]["total_bytes"].as_u64().unwrap() > 0);
    assert_eq!(objects(&stdout(&pando(mons, &["osd", "ls", "--json"]))).len(), 1);
    assert_eq!(objects(&stdout(&pando(mons, &["rank", "ls", "--json"]))).len(), ranks);
    cache(mons);
    assert!(stdout(&pando(mons, &["pg", "ls", "--pool", "data"])).lines().count() > 1);
    assert_eq!(failure(&pando(mons, &["pg", "ls", "--pool", "none"])).0, 2);
    assert_eq!(objects(&stdout(&pando(mons, &["subtree", "ls", "--json"])))[0]["id"], 1);
    stdout(&pando(mons, &["setting", "set", "inline_limit", "8192"]));
    assert_eq!(stdout(&pando(mons, &["setting", "get", "inline_limit"])), "8192\n");
    assert!(stdout(&pando(mons, &["setting", "list"])).contains("object_size"));
    stdout(&pando(mons, &["mkdir", "-p", "/inline/below"]));
    assert_eq!(
        stdout(&pando(mons, &["inline", "get", "/inline"])),
        "8.00 KiB (the setting inline_limit of the cluster)\n"
    );
    stdout(&pando(mons, &["inline", "set", "/inline", "16KiB"]));
    assert_eq!(stdout(&pando(mons, &["inline", "get", "/inline"])), "16.00 KiB (set on this directory)\n");
    assert_eq!(stdout(&pando(mons, &["inline", "get", "/inline/below"])), "16.00 KiB (set on /inline)\n");
    let found = objects(&stdout(&pando(mons, &["inline", "get", "/inline/below", "--json"]))).remove(0);
    assert_eq!((&found["bytes"], &found["directory"]), (&16384.into(), &"/inline".into()));
    for bad in ["-1", "much", "257K"] {
        let (code, text) = failure(&pando(mons, &["inline", "set", "/inline", bad]));
        assert_eq!(code, 2, "{bad}: {text}");
    }
    assert!(failure(&pando(mons, &["inline", "set", "/none", "1K"])).1.contains("/none"));
    stdout(&pando(mons, &["inline", "set", "/inline", "auto"]));
    assert!(stdout(&pando(mons, &["inline", "get", "/inline/below"])).contains("(set on /inline; automatic: "));
    stdout(&pando(mons, &["inline", "set", "/inline", "inherit"]));
    assert!(stdout(&pando(mons, &["inline", "get", "/inline"])).contains("cluster"));
    let (code, text) = failure(&pando(mons, &["setting", "set", "inline_limit", "-1"]));
    assert_eq!(code, 2, "{text}");
    let (code, text) = failure(&pando(mons, &["setting", "set", "inline_limit", "99G"]));
    assert!(code == 2 && text.contains("use at most 256K"), "{text}");
    assert_eq!(failure(&pando(mons, &["setting", "get", "none"])).0, 1);
}
