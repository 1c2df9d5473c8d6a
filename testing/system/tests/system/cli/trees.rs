//! `put -r`, `get -r` and `rm -r` on large trees, with errors, holes, and signals in the middle.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use pando_local_cluster::process::Process;
use pando_test_support::wait::{DEADLINE, wait_until};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};
use rustix::process::{Signal, getuid};

use crate::cli::{Up, failure, objects, pando, stdout};

#[test]
#[ignore = "slow: .ci/run runs it"]
fn trees_are_copied_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let up = Up::start(&dir.path().join("data"));
    a_large_tree_comes_back_as_it_was(&up.mons);
    holes_stay_holes(&up.mons);
    attributes_are_kept_on_request(&up.mons);
    an_error_stops_the_copy_unless_it_is_to_go_on(&up.mons);
    an_interrupted_put_leaves_only_whole_files(&up);
}

/// All paths below a directory with kind, mode, and content or target.
fn content(top: &Path) -> Vec<(PathBuf, u32, Vec<u8>)> {
    let (mut found, mut stack) = (Vec::new(), vec![top.to_owned()]);
    while let Some(dir) = stack.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let metadata = fs::symlink_metadata(&path).unwrap();
            let content = if metadata.is_dir() {
                stack.push(path.clone());
                Vec::new()
            } else if metadata.is_symlink() {
                fs::read_link(&path).unwrap().as_os_str().as_bytes().to_vec()
            } else {
                fs::read(&path).unwrap()
            };
            found.push((path.strip_prefix(top).unwrap().to_owned(), metadata.mode(), content));
        }
    }
    found.sort();
    found
}

fn a_large_tree_comes_back_as_it_was(mons: &str) {
    let dir = tempfile::tempdir().unwrap();
    let (tree, back) = (dir.path().join("tree"), dir.path().join("back"));
    for number in 0..2000_usize {
        let parent = tree.join(format!("{}/{}", number % 7, number % 40));
        fs::create_dir_all(&parent).unwrap();
        // Empty, inline, and in objects.
        let length = if number % 25 == 0 { 300_000 + number } else { number * 3 % 5000 };
        fs::write(parent.join(format!("file{number}")), vec![number as u8; length]).unwrap();
    }
    for name in [&b"a\xff\xfeb"[..], b"new\nline", b" ", b"-r", b"\\*", &[b'x'; 255]] {
        fs::write(tree.join(OsStr::from_bytes(name)), name).unwrap();
    }
    fs::set_permissions(tree.join("-r"), fs::Permissions::from_mode(0o751)).unwrap();
    symlink("../none", tree.join("link")).unwrap();
    let run = |args: &[&str]| stdout(&pando(mons, args));
    run(&["put", "-r", tree.to_str().unwrap(), "/tree"]);
    run(&["get", "-r", "/tree", back.to_str().unwrap()]);
    let expected = content(&tree);
    assert!(content(&back) == expected);
    // The second time, all files exist.
    let first = tree.join("0/0/file0");
    fs::write(&first, "changed").unwrap();
    fs::remove_file(tree.join("link")).unwrap();
    run(&["put", "-r", &format!("{}/.", tree.display()), "/tree"]);
    fs::remove_file(back.join("link")).unwrap();
    run(&["rm", "/tree/link"]);
    run(&["get", "-r", "/tree", dir.path().to_str().unwrap()]);
    assert!(content(&tree).len() == expected.len() - 1 && fs::read(first).unwrap() == b"changed");
    run(&["rm", "-r", "/tree"]);
    assert_eq!(failure(&pando(mons, &["ls", "/tree"])).0, 1);
}

/// Mode, user, group, and times of access and modification in nanoseconds.
type Attributes = (u32, u32, u32, i128, i128);

fn attributes(path: &Path) -> Attributes {
    let found = fs::symlink_metadata(path).unwrap();
    let nanos = |seconds: i64, nanos: i64| i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
    let accessed = nanos(found.atime(), found.atime_nsec());
    (found.mode(), found.uid(), found.gid(), accessed, nanos(found.mtime(), found.mtime_nsec()))
}

/// Sets different old times everywhere, and a foreign owner if the test may.
fn make_old(path: &Path, number: i64) {
    let time = |tv_sec| Timespec { tv_sec, tv_nsec: 123_456_789 };
    let times = Timestamps { last_access: time(1_000_000_000 + number), last_modification: time(-number) };
    if getuid().is_root() {
        lchown(path, Some(1234), Some(5678)).unwrap();
    }
    utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
}

fn attributes_are_kept_on_request(mons: &str) {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let (tree, back) = (at("tree"), at("back"));
    fs::create_dir_all(tree.join("sub/empty")).unwrap();
    for (name, length) in [("small", 10), ("sub/large", 300_000), ("sub/huge", 9_000_000)] {
        fs::write(tree.join(name), vec![1; length]).unwrap();
    }
    symlink("small", tree.join("link")).unwrap();
    let names = ["sub/empty", "sub/large", "sub/huge", "sub", "small", "link", "."];
    for (number, name) in (1..).zip(names) {
        make_old(&tree.join(name), number);
    }
    for (name, mode) in [("small", 0o4751), ("sub/large", 0o440), ("sub/empty", 0o1777), ("sub", 0o555)] {
        fs::set_permissions(tree.join(name), fs::Permissions::from_mode(mode)).unwrap();
    }
    let all = |top: &Path| names.map(|name| attributes(&top.join(name)));
    // The copy itself changes the times of access.
    let expected = all(&tree);
    let run = |args: &[&str]| stdout(&pando(mons, args));
    let [source, copy, file] = [&tree, &back, &at("file")].map(|path| path.to_str().unwrap().to_owned());
    run(&["put", "-rp", &source, "/kept"]);
    run(&["get", "-rp", "/kept", &copy]);
    assert_eq!(all(&back), expected);
    // The second time, everything exists, with other attributes.
    fs::remove_file(back.join("link")).unwrap();
    for name in names.into_iter().filter(|name| *name != "link") {
        make_old(&back.join(name), 99);
    }
    run(&["rm", "/kept/link"]);
    make_old(&tree.join("sub/huge"), 77);
    let expected = all(&tree);
    run(&["put", "-rp", &format!("{source}/."), "/kept"]);
    run(&["get", "-rp", "/kept", &copy.replace("back", "./back")]);
    assert_eq!(all(&back.join("kept")), expected);

    for name in ["small", "sub/huge"] {
        let expected = attributes(&tree.join(name));
        run(&["put", "-p", tree.join(name).to_str().unwrap(), "/kept/one"]);
        run(&["get", "-p", "/kept/one", &file]);
        assert_eq!(attributes(&at("file")), expected, "{name}");
        run(&["get", "/kept/one", &format!("{file}-new")]);
        assert_ne!(attributes(&at("file-new")).4, expected.4, "not without -p");
    }
    // A user who may not give files away keeps the copy, which then must not be a setuid program.
    run(&["chmod", "777", "/kept"]);
    run(&["--uid", "7", "--gid", "8", "put", "-p", tree.join("small").to_str().unwrap(), "/kept/own"]);
    let own = &objects(&run(&["stat", "--json", "/kept/own"]))[0];
    assert_eq!((&own["uid"], &own["gid"], &own["mode"]), (&7.into(), &8.into(), &0o751.into()));
    assert_eq!(own["mtime_ns"].as_i64().map(i128::from), Some(attributes(&tree.join("small")).4));
    run(&["rm", "-r", "/kept"]);
    fs::set_permissions(tree.join("sub"), fs::Permissions::from_mode(0o755)).unwrap();
}

fn used_bytes(mons: &str) -> u64 {
    objects(&stdout(&pando(mons, &["df", "--json"])))[0]["used_bytes"].as_u64().unwrap()
}

fn holes_stay_holes(mons: &str) {
    const SIZE: u64 = 1 << 30;
    let dir = tempfile::tempdir().unwrap();
    let (tree, back) = (dir.path().join("tree"), dir.path().join("back"));
    fs::create_dir(&tree).unwrap();
    for (name, offset) in [("start", 0), ("middle", SIZE / 2 + 5000), ("end", SIZE - 9)] {
        let file = fs::File::create(tree.join(name)).unwrap();
        file.write_all_at(b"some data", offset).unwrap();
        file.set_len(SIZE).unwrap();
    }
    fs::File::create(tree.join("empty")).unwrap().set_len(SIZE).unwrap();
    let before = used_bytes(mons);
    stdout(&pando(mons, &["put", "-r", tree.to_str().unwrap(), "/sparse"]));
    let used = used_bytes(mons).saturating_sub(before);
    assert!(used < SIZE / 4, "{used} bytes are used");
    stdout(&pando(mons, &["get", "-r", "/sparse", back.to_str().unwrap()]));
    for (name, offset) in [("start", 0), ("middle", SIZE / 2 + 5000), ("end", SIZE - 9), ("empty", SIZE)] {
        let file = fs::File::open(back.join(name)).unwrap();
        let found = file.metadata().unwrap();
        assert_eq!(found.len(), SIZE, "{name}");
        assert!(found.blocks() * 512 < 1 << 20, "{name} has {} blocks", found.blocks());
        let mut data = [0; 9];
        let count = file.read_at(&mut data, offset).unwrap();
        assert!(offset == SIZE && count == 0 || &data == b"some data", "{name}");
    }
    stdout(&pando(mons, &["rm", "-r", "/sparse"]));
}

fn an_error_stops_the_copy_unless_it_is_to_go_on(mons: &str) {
    let dir = tempfile::tempdir().unwrap();
    let tree = dir.path().join("tree");
    fs::create_dir(&tree).unwrap();
    for number in 0..400 {
        // Both kinds of files meet an error.
        let length = if number % 2 == 0 { 10 } else { 300_000 };
        fs::write(tree.join(format!("{number}")), vec![1; length]).unwrap();
    }
    let source = format!("{}/.", tree.display());
    stdout(&pando(mons, &["mkdir", "-p", "/errors/10", "/errors/11"]));
    let put = |flags| pando(mons, &["put", flags, &source, "/errors"]);
    let (code, text) = failure(&put("-r"));
    let is_named = |text: &str, name| text.contains(&format!("pando: /errors/{name}: is a directory (EISDIR)"));
    assert!(code == 1 && (is_named(&text, "10") || is_named(&text, "11")), "{text}");
    let (code, text) = failure(&put("-rk"));
    assert!(code == 1 && is_named(&text, "10") && is_named(&text, "11"), "{text}");
    assert!(text.contains("pando: 398 files ("), "{text}");
    assert_eq!(stdout(&pando(mons, &["ls", "/errors"])).lines().count(), 400);
    assert_eq!(failure(&pando(mons, &["put", "-k", &source, "/errors"])).0, 2, "only with -r");
    stdout(&pando(mons, &["rm", "-r", "/errors"]));
}

/// Sends SIGINT to a `put -r` that has begun, and returns its exit code and the names in the directory.
fn interrupted_put(up: &Up, tree: &Path) -> (Option<i32>, Vec<String>) {
    let names = || {
        let listed = pando(&up.mons, &["ls", "/interrupted"]);
        String::from_utf8(listed.stdout).unwrap().lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let mut put = Command::new(crate::pando_program());
    let mut put = Process::spawn(put.args(["--mons", &up.mons, "put", "-r"]).arg(tree).arg("/interrupted")).unwrap();
    wait_until("the put begins", || !names().is_empty() || put.has_ended());
    put.signal(Signal::INT);
    let code = put.wait(DEADLINE).unwrap().code();
    (code, names())
}

fn an_interrupted_put_leaves_only_whole_files(up: &Up) {
    let dir = tempfile::tempdir().unwrap();
    let tree = dir.path().join("tree");
    fs::create_dir(&tree).unwrap();
    // The names share one local file, and the copy makes a file of each.
    fs::write(tree.join("0"), vec![7; 300_000]).unwrap();
    for number in 1..1000 {
        fs::hard_link(tree.join("0"), tree.join(format!("{number}"))).unwrap();
    }
    let mut names = Vec::new();
    wait_until("a signal arrives in the middle", || {
        let code;
        (code, names) = interrupted_put(up, &tree);
        if code != Some(130) {
            stdout(&pando(&up.mons, &["rm", "-r", "/interrupted"]));
        }
        code == Some(130)
    });
    assert!(names.len() < 1000 && names.iter().all(|name| !name.contains("pando")), "{names:?}");
    let listed = objects(&stdout(&pando(&up.mons, &["ls", "-l", "--json", "/interrupted"])));
    assert!(listed.iter().all(|file| file["size"] == 300_000));
    stdout(&pando(&up.mons, &["rm", "-r", "/interrupted"]));
}
