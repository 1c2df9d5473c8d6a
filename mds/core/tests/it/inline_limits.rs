//! Inline limits of directories, and how directories inherit them.

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_mds_core::{DirectoryLimit, SubtreeBounds, SubtreeIndex};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::{Errno, Ino, MAX_INLINE_BYTES, Reason, SubtreeId};
use proptest::prelude::*;

use crate::rig::*;

const XATTR: &[u8] = b"pando.inline_limit";

fn set(dir: &str, value: &str) -> Op {
    let (name, value) = (Bytes::from_static(XATTR), Bytes::copy_from_slice(value.as_bytes()));
    Op::SetXattr(SetXattrRequest { target: at(dir), name, value, follow: true, ..Default::default() })
}

fn remove(dir: &str) -> Op {
    let name = Bytes::from_static(XATTR);
    Op::RemoveXattr(RemoveXattrRequest { target: at(dir), name, follow: true, ..Default::default() })
}

fn own(dir: &str) -> Op {
    let name = Bytes::from_static(XATTR);
    Op::GetXattr(GetXattrRequest { target: at(dir), name, follow: true, ..Default::default() })
}

/// The limit in force, and the directory on which it was set.
fn in_force(rig: &mut Rig, dir: &str) -> (u64, u64) {
    match rig.ok(Op::GetInlineLimit(GetInlineLimitRequest { target: at(dir), ..Default::default() })) {
        Reply::GetInlineLimit(reply) => (reply.bytes, reply.source),
        other => panic!("{other:?}"),
    }
}

fn is_inline(rig: &mut Rig, path: &str) -> bool {
    let Reply::Stat(reply) = rig.ok(stat(path)) else { panic!("wrong reply") };
    reply.placement.unwrap().home() == DataHome::Inline
}

#[test]
fn a_limit_applies_to_all_directories_below_without_their_own() {
    let mut rig = Rig::new(config());
    for dir in ["a", "a/b", "a/b/c", "x"] {
        rig.ok(mkdir(dir));
    }
    assert_eq!(in_force(&mut rig, "a/b/c"), (INLINE_LIMIT, 0), "the setting of the cluster");
    rig.write("a/b/c/before", &[1; 60]);
    rig.ok(set("a", "100"));
    rig.ok(set("a/b", "20"));
    let (a, b) = (rig.stat("a").ino, rig.stat("a/b").ino);
    assert_eq!(["a", "a/b/c", "x"].map(|dir| in_force(&mut rig, dir)), [(100, a), (20, b), (INLINE_LIMIT, 0)]);
    assert_eq!(rig.run(write_file("a/b/c/f", &[1; 21])).unwrap_err().reason, Reason::TooLargeForInline);
    rig.write("a/b/c/f", &[1; 20]);
    rig.write("a/f", &[1; 100]);
    assert_eq!(rig.read("a/b/c/before"), [1; 60], "files that exist stay as they are");

    // A limit that is set later also applies to directories that exist.
    rig.ok(remove("a/b"));
    assert_eq!(in_force(&mut rig, "a/b/c"), (100, a));
    rig.write("a/b/c/f", &[1; 100]);
    assert_eq!(rig.errno(own("a/b")), Errno::ENODATA);
    assert_eq!(rig.errno(remove("a/b")), Errno::ENODATA);
    rig.ok(mv("a/b", "x/b"));
    assert_eq!(in_force(&mut rig, "x/b/c"), (INLINE_LIMIT, 0), "a directory takes the limit of its new place");
    rig.ok(set("x", "0"));
    assert_eq!(rig.run(write_file("x/b/c/g", b"1")).unwrap_err().reason, Reason::TooLargeForInline);
    rig.write("x/b/c/empty", b"");
}

#[test]
fn writes_to_open_files_follow_the_limit_of_the_directory() {
    let mut rig = Rig::new(config());
    rig.ok(mkdir("d"));
    rig.ok(set("d", "200"));
    let open_for = |path: &str, handle: u64, size_hint: u64| {
        Op::Open(OpenRequest { target: at(path), handle, flags: W | C, mode: 0o644, size_hint, ..Default::default() })
    };
    for (path, hint, inline) in [("d/a", 200, true), ("d/b", 201, false), ("c", 200, false)] {
        let Reply::Open(reply) = rig.ok(open_for(path, hint + path.len() as u64, hint)) else { panic!("wrong reply") };
        assert_eq!(reply.inline_limit, Some(if path == "c" { INLINE_LIMIT } else { 200 }));
        assert_eq!(is_inline(&mut rig, path), inline, "{path}");
    }
    rig.open("d/f", 1, W | C);
    rig.write_at(pando_proto::ClientId(1), 1, 0, &[1; 200]).unwrap();
    assert!(is_inline(&mut rig, "d/f"));
    rig.write_at(pando_proto::ClientId(1), 1, 200, &[1; 100]).unwrap();
    assert!(!is_inline(&mut rig, "d/f"));
    rig.write("d/g", b"x");
    rig.ok(resize("d/g", 200));
    assert!(is_inline(&mut rig, "d/g"));
    rig.ok(resize("d/g", 201));
    assert!(!is_inline(&mut rig, "d/g"));
}

#[test]
fn bad_limits_are_refused_and_change_nothing() {
    let mut rig = Rig::new(config());
    rig.ok(mkdir("d"));
    rig.write("f", b"x");
    rig.ok(set("d", "100"));
    let too_large = (MAX_INLINE_BYTES + 1).to_string();
    for value in
        ["", "much", "-1", "1.5", "99999999999999999999999", "18446744073709551614", "Auto", "16 KiB", &too_large]
    {
        let error = rig.run(set("d", value)).unwrap_err();
        assert_eq!((error.reason, error.errno), (Reason::InvalidRequest, Errno::EINVAL), "{value}: {error}");
        assert!(error.message.contains("number of bytes"), "{error}");
    }
    let error = rig.run(set("f", "100")).unwrap_err();
    assert!(error.errno == Errno::EINVAL && error.message.contains("directory"), "{error}");
    assert_eq!(rig.errno(own("f")), Errno::ENODATA);
    assert_eq!(
        rig.errno(Op::GetInlineLimit(GetInlineLimitRequest { target: at("f"), ..Default::default() })),
        Errno::ENOTDIR
    );
    let stranger = Some(Caller { uid: 7, ..Default::default() });
    let Op::SetXattr(request) = set("d", "5") else { unreachable!() };
    assert_eq!(rig.errno(Op::SetXattr(SetXattrRequest { caller: stranger, ..request })), Errno::EPERM);
    let Reply::GetXattr(reply) = rig.ok(own("d")) else { panic!("wrong reply") };
    assert_eq!(reply.value, "100");
    let Reply::ListXattr(reply) = rig.ok(Op::ListXattr(ListXattrRequest { target: at("d"), ..Default::default() }))
    else {
        panic!("wrong reply")
    };
    assert!(reply.names.is_empty(), "tools that copy all attributes do not copy the limit");
    rig.ok(set("d", &MAX_INLINE_BYTES.to_string()));
}

#[test]
fn the_root_of_a_subtree_inherits_from_the_map_and_passes_the_limit_on() {
    let mut rig = Rig::new(config());
    for dir in ["a", "a/b", "x"] {
        rig.ok(mkdir(dir));
    }
    let (above, a, b, x) = (Ino(99), Ino(rig.stat("a").ino), Ino(rig.stat("a/b").ino), Ino(rig.stat("x").ino));
    let children = vec![(SubtreeId(7), b), (SubtreeId(8), x)];
    let bounds = |inherited_limit| SubtreeBounds {
        subtree: SubtreeId(1),
        index: SubtreeIndex { roots: BTreeMap::from([(Ino::ROOT, SubtreeId(1))]), ..Default::default() }.into(),
        children: children.clone(),
        inherited_limit,
        ..Default::default()
    };
    assert_eq!(rig.ns.limits_version(), None, "nothing to check without child subtrees");
    rig.ns.set_bounds(bounds(None));
    assert_eq!(rig.ns.inherited_limits().unwrap(), [(SubtreeId(7), None), (SubtreeId(8), None)]);

    let version = rig.ns.limits_version();
    let limit = Some(DirectoryLimit { bytes: 30, directory: above });
    rig.ns.set_bounds(bounds(limit));
    assert!(rig.ns.limits_version() > version);
    assert_eq!(in_force(&mut rig, "a/b"), (30, 99));
    assert_eq!(rig.ns.inherited_limits().unwrap(), [(SubtreeId(7), limit), (SubtreeId(8), limit)]);

    let version = rig.ns.limits_version();
    rig.ok(set("a", "50"));
    assert!(rig.ns.limits_version() > version);
    let own = Some(DirectoryLimit { bytes: 50, directory: a });
    assert_eq!(rig.ns.inherited_limits().unwrap(), [(SubtreeId(7), own), (SubtreeId(8), limit)]);

    let version = rig.ns.limits_version();
    rig.write("a/f", b"x");
    rig.ok(mkdir("a/new"));
    assert_eq!(rig.ns.limits_version(), version, "other changes cause no check");
    rig.ok(mv("a/b", "x/b"));
    assert!(rig.ns.limits_version() > version);
    assert_eq!(rig.ns.inherited_limits().unwrap()[0], (SubtreeId(7), limit));
}

#[test]
fn r124_a_new_name_of_an_inner_directory_causes_a_check_of_the_paths() {
    let mut rig = Rig::new(config());
    let long = "n".repeat(255);
    for dir in ["a", "a/b", "leaf", "x", "x/y", &long, &format!("{long}/{long}")] {
        rig.ok(mkdir(dir));
    }
    let [near, far] = ["a/b", &format!("{long}/{long}")].map(|dir| Ino(rig.stat(dir).ino));
    rig.ns.set_bounds(SubtreeBounds {
        subtree: SubtreeId(1),
        index: SubtreeIndex { roots: BTreeMap::from([(Ino::ROOT, SubtreeId(1))]), ..Default::default() }.into(),
        children: vec![(SubtreeId(7), near), (SubtreeId(8), far)],
        ..Default::default()
    });
    let version = rig.ns.limits_version();
    rig.ok(mv("leaf", "other"));
    assert_eq!(rig.ns.limits_version(), version);
    rig.ok(mv("x", "z"));
    assert!(rig.ns.limits_version() > version);
    let paths: Vec<Bytes> = rig.ns.child_paths().unwrap().into_values().collect();
    assert_eq!(paths, ["/a/b".to_owned(), format!("/.../{long}")]);
}

const DIRS: [&str; 6] = ["a", "b", "a/a", "a/b", "a/a/a", "b/a"];

/// The limit in force by a walk up the path.
fn expected(limits: &BTreeMap<String, u64>, dir: &str) -> u64 {
    let above = dir.match_indices('/').map(|(end, _)| &dir[..end]).chain([dir]);
    above.filter_map(|dir| limits.get(dir)).next_back().copied().unwrap_or(INLINE_LIMIT)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn limits_in_force_agree_with_a_walk_up_the_path(
        steps in prop::collection::vec((0..6_usize, 0..DIRS.len(), 0..DIRS.len(), 1..100_u64), 1..60),
    ) {
        let mut rig = Rig::new(config());
        let mut limits: BTreeMap<String, u64> = BTreeMap::new();
        for (what, one, other, bytes) in steps {
            let (one, other) = (DIRS[one], DIRS[other]);
            match what {
                0 | 1 => {
                    if rig.run(set(one, &bytes.to_string())).is_ok() {
                        limits.insert(one.to_owned(), bytes);
                    }
                }
                2 => {
                    if rig.run(remove(one)).is_ok() {
                        limits.remove(one);
                    }
                }
                3 => {
                    let _ = rig.run(mkdir(one));
                }
                4 => {
                    if one != other && rig.run(mv(one, other)).is_ok() {
                        let below = |dir: &str, top: &str| dir == top || dir.starts_with(&format!("{top}/"));
                        limits.retain(|dir, _| !below(dir, other));
                        let moved = limits.extract_if(.., |dir, _| below(dir, one));
                        let moved: Vec<_> = moved.map(|(dir, bytes)| (dir.replacen(one, other, 1), bytes)).collect();
                        limits.extend(moved);
                    }
                }
                _ => {
                    rig.flush();
                    rig.ns.evict(1000);
                }
            }
            for dir in DIRS {
                let request = GetInlineLimitRequest { target: at(dir), ..Default::default() };
                if let Ok(Reply::GetInlineLimit(reply)) = rig.run(Op::GetInlineLimit(request)) {
                    let limit = expected(&limits, dir);
                    prop_assert_eq!(reply.bytes, limit, "{}", dir);
                    let is_refused = rig.run(write_file(&format!("{dir}/f"), &vec![1; limit as usize + 1])).is_err();
                    prop_assert!(is_refused, "{}", dir);
                }
            }
        }
    }
}

#[test]
fn an_automatic_limit_follows_the_sizes_of_the_files() {
    let mut rig = Rig::new(config());
    rig.ok(mkdir("d"));
    rig.ok(mkdir("d/below"));
    rig.ok(set("d", "auto"));
    let Reply::GetXattr(reply) = rig.ok(own("d")) else { panic!("wrong reply") };
    assert_eq!(reply.value, "auto");
    let directory = rig.stat("d").ino;
    assert_eq!(in_force(&mut rig, "d/below"), (INLINE_LIMIT, directory), "the setting of the cluster at first");
    for _ in 0..200 {
        rig.write("d/below/f", &[1; 50]);
    }
    assert_eq!(in_force(&mut rig, "d/below"), (4096, directory));
    for _ in 0..200 {
        let (target, flags) = (at("d/below/large"), W | C);
        rig.ok(Op::Open(OpenRequest {
            target,
            flags,
            handle: 1,
            mode: 0o644,
            size_hint: 15_000,
            ..Default::default()
        }));
        rig.ok(close(1));
    }
    let request = GetInlineLimitRequest { target: at("d/below"), ..Default::default() };
    let Reply::GetInlineLimit(reply) = rig.ok(Op::GetInlineLimit(request)) else { panic!("wrong reply") };
    assert_eq!(reply.bytes, 16 << 10);
    assert!(reply.reason.contains("% of the files"), "{}", reply.reason);
    rig.write("d/below/g", &[1; 15_000]);
    assert!(is_inline(&mut rig, "d/below/g"));
}
