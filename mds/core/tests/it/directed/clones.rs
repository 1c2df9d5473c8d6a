//! Clones of large trees, of half-filled ones, and by several users (R106).

use pando_mds_core::api::Limits;
use pando_mds_core::snapshots::{IndexCache, SliceRead};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::rights::{Right, Squash};
use pando_proto::{Errno, Ino};

use super::{Shell, numbered, set_xattr, user};
use crate::rig::{at, mkdir, resize, write_file};

/// Clones a path below `.snapshots`.
pub fn clone(uid: u32, from: &str, to: &str, takes_ownership: bool) -> Op {
    let source = Some(Target { base: Ino::ROOT.0, path: format!(".snapshots/{from}").into() });
    Op::CloneTree(CloneTreeRequest { caller: user(uid), target: at(to), source, takes_ownership, ..Default::default() })
}

fn unshare(uid: u32, path: &str, discards: bool) -> Op {
    Op::Unshare(UnshareRequest { caller: user(uid), target: at(path), discards, ..Default::default() })
}

fn has_discarded(shell: &mut Shell, uid: u32, path: &str) -> bool {
    shell.ok(unshare(uid, path, true)) == Reply::Unshare(UnshareResponse { has_discarded: true })
}

/// Returns a shell whose first snapshot has these paths in `source`. A directory ends with a slash.
pub fn snapshot_of(paths: impl IntoIterator<Item = impl AsRef<str>>) -> Shell {
    let mut shell = Shell::new();
    shell.ok(mkdir("source"));
    for path in paths {
        let path = format!("source/{}", path.as_ref());
        shell.ok(if path.ends_with('/') { mkdir(&path) } else { write_file(&path, b"text") });
    }
    shell.take_snapshot();
    shell
}

/// Clones `source` as `copy`, and returns the number of inodes in each slice of that directory.
fn slices(shell: &mut Shell, max_inodes: usize) -> Vec<usize> {
    shell.ok(clone(0, "@1/source", "copy", false));
    let dir = shell.ino("copy");
    std::iter::from_fn(|| shell.ns.origin_of(dir).is_some().then(|| shell.fill(dir, max_inodes))).take(20).collect()
}

#[test]
fn r106_a_slice_takes_whole_subdirectories_along_if_they_fit() {
    let paths = ["a/", "a/1", "a/2", "a/3", "b/", "b/1/", "b/2", "c"];
    for (max_inodes, expected) in [(1, &[1, 1, 1][..]), (3, &[3]), (5, &[5]), (6, &[6]), (7, &[6]), (8, &[8])] {
        let mut shell = snapshot_of(paths);
        assert_eq!(slices(&mut shell, max_inodes), expected, "{max_inodes}");
        let dirs = ["copy", "copy/a", "copy/b"];
        assert_eq!(dirs.map(|dir| shell.list(dir).concat()), ["abc", "123", "12"]);
        assert_eq!(dirs.map(|dir| shell.inode(dir)).map(|it| (it.entries, it.nlink)), [(3, 4), (3, 2), (2, 3)]);
    }
    let mut deep = snapshot_of((1..8).map(|depth| "d/".repeat(depth)));
    assert_eq!(slices(&mut deep, 512), [5]);
    assert_eq!(deep.list(&format!("copy{}", "/d".repeat(6))), ["d"]);
}

#[test]
fn r106_each_inode_of_a_large_clone_is_covered_by_a_pin() {
    let names = numbered(1025);
    let mut shell = snapshot_of(&names);
    assert_eq!(slices(&mut shell, pando_mds_core::snapshots::MAX_SLICE_INODES), [512, 512, 1]);
    assert_eq!(shell.list("copy"), names);
    let mut pinned = Vec::new();
    for key in shell.keys(b'k') {
        let pando_mds_core::records::Key::Pin(pin) = key else { panic!("{key:?}") };
        pinned.extend((pin.first.0..pin.first.0 + pin.count).map(|ino| (pin.snapshot, ino)));
    }
    let top = shell.stat("copy").ino;
    let mut inodes = vec![(1, top)];
    for path in names.iter().map(|name| format!("copy/{name}")) {
        assert_eq!(shell.inode(&path).origin.unwrap().clone, top);
        inodes.push((1, shell.stat(&path).ino));
    }
    inodes.sort_unstable();
    assert_eq!(pinned, inodes);
}

#[test]
fn r106_a_slice_of_large_inodes_ends_after_half_a_mebibyte_and_loses_none() {
    // 18 of these inodes pass the limit.
    let names = numbered(20);
    for (dir, expected) in [("", &[18, 2][..]), ("/below", &[1])] {
        let mut shell = Shell::new();
        shell.ok(mkdir("source"));
        if !dir.is_empty() {
            shell.ok(mkdir(&format!("source{dir}")));
        }
        for path in names.iter().map(|name| format!("source{dir}/{name}")) {
            shell.ok(write_file(&path, b""));
            shell.ok(set_xattr(&path, "user.large", &[1; 30_000]));
        }
        shell.take_snapshot();
        assert_eq!(slices(&mut shell, 512), expected);
        assert_eq!(shell.list(&format!("copy{dir}")), names);
    }
}

#[test]
fn r106_a_half_filled_directory_is_whole_in_a_snapshot_and_in_its_clone() {
    let mut shell = snapshot_of(["a/", "b", "c/", "d"]);
    shell.ok(clone(0, "@1/source", "half", false));
    let half = shell.ino("half");
    shell.fill(half, 2);
    shell.take_snapshot();
    assert_eq!(shell.list(".snapshots/s2/half").concat(), "abcd");
    shell.ok(clone(0, "@2/half", "copy", false));
    for dir in ["copy", "half"] {
        assert_eq!(shell.list(dir).concat(), "abcd");
        let inode = shell.inode(dir);
        assert_eq!((inode.entries, inode.nlink, inode.origin), (4, 4, None));
    }
}

#[test]
fn r106_a_slice_is_void_after_another_slice_or_a_discard() {
    for (discards, names, links) in [(false, "abcd", 4), (true, "a", 3)] {
        let mut shell = snapshot_of(["a/", "b", "c/", "d"]);
        shell.ok(clone(0, "@1/source", "copy", false));
        let dir = shell.ino("copy");
        shell.fill(dir, 1);
        let mut slice = SliceRead::new(dir, shell.ns.origin_of(dir).unwrap().clone(), 1);
        let late = shell.read(|context| slice.run(context.excerpt, context.map, &mut IndexCache::new(0))).unwrap();
        if discards {
            assert!(has_discarded(&mut shell, 0, "copy"));
            let now = shell.context.now;
            assert_eq!(shell.stat("copy").mtime, now);
        } else {
            shell.fill(dir, 2);
        }
        let before = shell.store.clone();
        shell.decide(|ns, context| ns.fill(&late, context)).unwrap();
        assert_eq!(shell.store, before);
        assert_eq!(shell.list("copy").concat(), names);
        let inode = shell.inode("copy");
        assert_eq!((inode.entries, inode.nlink), (names.len() as u64, links));
    }
}

#[test]
fn r106_only_root_and_the_last_taker_drop_entries_and_only_without_a_trash() {
    for (uid, has_trash, may_discard) in
        [(0, false, true), (1, false, false), (2, false, true), (3, false, false), (0, true, false), (2, true, false)]
    {
        let mut shell = snapshot_of(["f"]);
        shell.ok(clone(1, "@1/source", "first", true));
        shell.take_snapshot();
        shell.ok(clone(2, "@2/first", "second", true));
        shell.ok(clone(2, "@2/first", "third", true));
        if has_trash {
            shell.set_trash(60);
        }
        assert_eq!(has_discarded(&mut shell, uid, "second"), may_discard, "{uid} {has_trash}");
        assert_eq!(shell.list("second").is_empty(), may_discard);
        assert!(!has_discarded(&mut shell, uid, "second"), "a filled directory has nothing to drop");
        let rmdir = |discards_unfilled| {
            Op::Rmdir(RmdirRequest { caller: user(uid), target: at("third"), discards_unfilled, ..Default::default() })
        };
        if may_discard {
            assert_eq!(shell.refusal(rmdir(true)), None);
            shell.ok(clone(2, "@2/first", "third", true));
        }
        assert_eq!(shell.refusal(rmdir(!may_discard)), Some(Errno::ENOTEMPTY), "{uid} {has_trash}");
    }
}

#[test]
fn r106_an_unfilled_directory_has_at_most_16_takers() {
    let mut shell = snapshot_of(["f"]);
    let mut from = "@1/source".to_owned();
    for uid in 1..=16 {
        shell.ok(clone(uid, &from, &format!("of-{uid}"), true));
        shell.take_snapshot();
        from = format!("@{}/of-{uid}", uid + 1);
    }
    assert_eq!(shell.refusal(clone(17, &from, "of-17", true)), Some(Errno::ELOOP));
    assert_eq!(shell.stat("of-16/f").uid, 16);
}

#[test]
fn r106_a_refused_clone_changes_nothing() {
    let mut shell = Shell::new();
    shell.ok(mkdir("closed"));
    for path in ["closed/f", "open", "secret"] {
        shell.ok(write_file(path, b"text"));
    }
    shell.give("closed", 0, 0, 0o700);
    shell.give("secret", 0, 0, 0o600);
    shell.take_snapshot();
    let before = shell.store.clone();
    for (op, errno) in [
        (clone(0, "@1/open", "secret", false), Errno::EEXIST),
        (clone(0, "@1/open", "new/", false), Errno::ENOTDIR),
        (clone(0, "@2/open", "new", false), Errno::ESTALE),
        (clone(0, "s1/open", "new", false), Errno::EINVAL),
        (clone(1, "@1/open", "new", false), Errno::EPERM),
        (clone(1, "@1/secret", "new", true), Errno::EACCES),
        (clone(1, "@1/closed/f", "new", true), Errno::EACCES),
        (clone(1, "@1/open", "closed/new", true), Errno::EACCES),
    ] {
        assert_eq!(shell.refusal(op.clone()), Some(errno), "{op:?}");
    }
    assert_eq!(shell.store, before);
}

#[test]
fn r75_the_squash_of_the_taker_applies_at_a_fill_by_root() {
    let all = Squash::All(user(1).unwrap().into());
    for (squash, owners) in [(Squash::None, [0, 2]), (Squash::Root, [1, 2]), (all, [1, 1])] {
        let mut shell = snapshot_of(["d/", "d/f", "d/g"]);
        shell.give("source", 1, 1, 0o755);
        shell.give("source/d/g", 2, 2, 0o4755);
        shell.take_snapshot();
        shell.context.limits = Some(Limits { right: Right::Write, squash, readable_roots: vec![Ino::ROOT.0] });
        shell.ok(clone(1, "@2/source", "copy", false));
        shell.context.limits = None;
        assert_eq!(shell.inode("copy").origin.unwrap().takers[0].readable_roots, [Ino::ROOT.0]);
        assert_eq!(["copy/d/f", "copy/d/g"].map(|path| shell.stat(path).uid), owners);
        assert_eq!(shell.stat("copy/d/g").mode & 0o7777, 0o755);
    }
}

#[test]
fn r106_a_cloned_file_has_a_new_ctime_and_a_cloned_directory_the_old_one() {
    let mut shell = snapshot_of(["f"]);
    let [dir, file] = ["source", "source/f"].map(|path| shell.stat(path));
    shell.ok(clone(0, "@1/source", "dir", false));
    shell.ok(clone(0, "@1/source/f", "file", false));
    let now = shell.context.now;
    let times = ["dir", "file"].map(|path| shell.stat(path)).map(|attr| (attr.mtime, attr.ctime));
    assert_eq!(times, [(dir.mtime, dir.ctime), (file.mtime, now)]);
}

#[test]
fn r106_the_owner_of_a_file_or_of_a_directory_above_ends_its_sharing() {
    for path in ["copy/d/small", "copy/d/large"] {
        for (uid, refusal) in [(0, None), (1, None), (2, None), (3, None), (4, Some(Errno::EPERM))] {
            let mut shell = snapshot_of(["d/", "d/small", "d/large"]);
            shell.ok(resize("source/d/large", 1 << 20));
            for (owner, path) in [(1, "source"), (2, "source/d"), (3, "source/d/small"), (3, "source/d/large")] {
                shell.give(path, owner, owner, 0o4777);
            }
            shell.take_snapshot();
            shell.ok(clone(0, "@2/source", "copy", false));
            let shown = |it: &InodeRecord| (it.mode, it.size, it.mtime, it.ctime);
            let before = shell.inode(path);
            assert_eq!(shell.refusal(unshare(uid, path, false)), refusal, "{uid} {path}");
            let after = shell.inode(path);
            assert_eq!((shown(&after), after.origin.is_some()), (shown(&before), refusal.is_some()));
            assert_eq!(after.version > before.version, refusal.is_none());
        }
    }
}

#[test]
fn r108_a_pin_has_only_the_inodes_around_those_of_its_snapshot() {
    let mut shell = snapshot_of(["a", "b", "c"]);
    shell.ok(clone(0, "@1/source", "first", false));
    shell.ok(write_file("first/d", b"text"));
    shell.take_snapshot();
    shell.ok(clone(0, "@2/first", "second", false));
    let [a, d] = ["second/a", "second/d"].map(|path| shell.ino(path));
    let pins = shell.keys(b'k').into_iter().filter_map(|key| match key {
        pando_mds_core::records::Key::Pin(pin) if (a..=d).contains(&pin.first) => {
            Some((pin.snapshot, pin.first, pin.count))
        }
        _ => None,
    });
    assert_eq!(Vec::from_iter(pins), [(1, a, 3), (2, d, 1)]);
}
