//! Repairs of random trees that have lost random records, or whole shards (R113 to R115).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_mds_core::api::Context;
use pando_mds_core::check::{Finding, InodeProblem};
use pando_mds_core::records::Key;
use pando_mds_core::repair::{
    Damage, FoundObject, KnownRecords, LOST_BYTES_XATTR, Loss, Plan, Wanted, WrittenBytes, lost_bytes, plan,
};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::repair_request::Step;
use pando_proto::mds::*;
use pando_proto::{ClientId, Errno, Ino, Reason};
use proptest::prelude::*;

use crate::random::findings;
use crate::rig::*;

/// Rounds after which a repair has nothing left to do.
const MAX_ROUNDS: usize = 5;

fn accept(path: &str, uid: u32) -> Op {
    let caller = Some(Caller { uid, ..Caller::default() });
    Op::RemoveXattr(RemoveXattrRequest { caller, target: at(path), name: LOST_BYTES_XATTR.into(), follow: false })
}

fn write_large(rig: &mut Rig, path: &str, content: &[u8]) {
    rig.open(path, 1, W | C);
    rig.write_at(ClientId(1), 1, 0, content).unwrap();
    rig.ok(close(1));
}

fn content_of(rig: &mut Rig, path: &str) -> Result<Vec<u8>, pando_proto::Error> {
    let Reply::ReadFile(reply) = rig.run(read_file(path))? else { panic!("wrong reply") };
    Ok(rig.content(&reply))
}

/// Makes a directory, a small file, a large file or a hard link for each pair of numbers.
fn build(choices: &[(u8, u16)]) -> Rig {
    let mut rig = Rig::new(config());
    let mut dirs = vec![String::new()];
    let mut files = Vec::<String>::new();
    for (number, (kind, choice)) in choices.iter().copied().enumerate() {
        rig.ns.set_placement(placement_of(choice));
        let path = format!("{}n{number}", dirs[usize::from(choice) % dirs.len()]);
        match kind {
            0..=2 => {
                rig.ok(mkdir(&path));
                dirs.push(format!("{path}/"));
                continue;
            }
            3 if !files.is_empty() => drop(rig.ok(link(&files[usize::from(choice / 7) % files.len()], &path))),
            4 => write_large(&mut rig, &path, format!("{number:>100}").as_bytes()),
            _ => {
                rig.write(&path, b"first");
                // The second write may move the body to another shard.
                rig.ns.set_placement(placement_of(choice.rotate_left(5)));
                rig.write(&path, format!("small {number}").as_bytes());
            }
        }
        files.push(path);
    }
    rig.flush();
    rig
}

/// Returns the entries of the whole tree by their paths.
fn walk(rig: &mut Rig) -> BTreeMap<String, Attr> {
    let mut found = BTreeMap::new();
    let mut open = vec![String::new()];
    while let Some(dir) = open.pop() {
        for name in rig.list(&dir) {
            let path = format!("{dir}{name}");
            let attr = rig.stat(&path);
            if attr.kind() == FileKind::Directory {
                open.push(format!("{path}/"));
            }
            found.insert(path, attr);
        }
    }
    found
}

/// Restarts the rank, which makes a lost root again.
fn take_over(rig: &mut Rig) {
    rig.flush();
    if rig.inode(Ino::ROOT).is_none() {
        rig.restart(config());
        let root = rig.ns.create_root(&Context::default()).unwrap();
        rig.commit(root);
        rig.flush();
    }
    rig.restart(config());
}

/// Returns the damage as `fsck` would find it.
fn check(rig: &Rig) -> Damage {
    let mut damage = Damage { object_size: OBJECT_SIZE, ..Damage::default() };
    for finding in findings(&rig.store) {
        let Finding::Inode(ino, InodeProblem::Size(_)) = finding else {
            damage.findings.push(finding);
            continue;
        };
        let inode = rig.inode(ino).unwrap();
        let (bytes, is_marked) = (inode.size, lost_bytes(&inode).is_some());
        let content = (inode.truncate_seq, inode.inline_version);
        damage.losses.push((
            Loss::Parts {
                record: Key::Inode(ino),
                bytes,
                content,
                is_in_objects: false,
                is_marked,
                is_nameless: false,
            },
            None,
        ));
    }
    for ino in rig.objects.inos().into_iter().filter(|ino| rig.inode(*ino).is_none()) {
        let (generation, bytes) = rig.objects.file(ino);
        for (index, object) in (0..).zip(bytes.chunks(OBJECT_SIZE as usize)) {
            let found = FoundObject { pool: 2, index, size: object.len() as u64, generation, is_copy: false };
            damage.objects.entry(ino).or_default().push(found);
            damage.findings.push(Finding::LeakedObject(ino, index));
        }
    }
    damage
}

fn plan_for(rig: &Rig) -> Plan {
    let damage = check(rig);
    let mut known = KnownRecords::default();
    loop {
        if let Some(plan) = plan(&damage, &mut known) {
            assert!(plan.paths.iter().all(Option::is_some), "each problem has a path");
            return plan;
        }
        for wanted in known.take_wanted() {
            let (start, end) = match &wanted {
                Wanted::Record(key) => (stored_key(key), Bytes::from([&stored_key(key)[..], &[0]].concat())),
                other => other.range().1,
            };
            known
                .insert(wanted, rig.store.range(start..end).map(|(key, value)| (key_of(key), value.clone())).collect());
        }
    }
}

fn repair(rig: &mut Rig) {
    for _ in 0..MAX_ROUNDS {
        let plan = plan_for(rig);
        if plan.steps.is_empty() {
            return;
        }
        for step in &plan.steps {
            // An answer may be lost, so each step may come twice.
            rig.repair(&step.step);
            rig.repair(&step.step);
        }
        for one in &plan.moves {
            let _ = rig.run(mkdir("lost+found"));
            let [from, to] = [&one.from, &one.to].map(|path| String::from_utf8_lossy(&path[1..]).into_owned());
            let moved = rig.run(rename(&from, &to, RenameMode::NoReplace));
            assert!(moved.as_ref().err().is_none_or(|error| error.errno == Errno::ENOENT), "{from}: {moved:?}");
        }
        rig.flush();
    }
    panic!("the repair does not end: {:#?}", plan_for(rig).steps);
}

/// Returns true if the records still tell each name on the way to a path.
fn is_way_known(rig: &Rig, before: &BTreeMap<String, Attr>, path: &str) -> bool {
    let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
    let dir = before.get(parent).map_or(Ino::ROOT, |attr| Ino(attr.ino));
    let (ino, name) = (Ino(before[path].ino), Bytes::from(name.to_owned()));
    let is_primary = rig.inode(ino).is_some_and(|inode| inode.parent == dir.0 && inode.name == name);
    let halves = [Key::Dentry(dir, name.clone()), Key::BackLink(ino, dir, name)];
    let is_known = is_primary || halves.iter().any(|key| rig.store.contains_key(&key.encode()));
    is_known && (parent.is_empty() || is_way_known(rig, before, parent))
}

fn lose_and_repair(choices: &[(u8, u16)], is_lost: impl Fn(usize, &Key) -> bool, reused: &[u8]) {
    let mut rig = build(choices);
    let before = walk(&mut rig);
    let files = before.iter().filter(|(_, attr)| attr.kind() == FileKind::File);
    let contents: Vec<_> =
        files.map(|(path, attr)| (path, Ino(attr.ino), content_of(&mut rig, path).unwrap())).collect();
    let all = std::mem::take(&mut rig.store).into_iter().enumerate();
    rig.store = all.filter(|(at, (key, _))| !is_lost(*at, &key_of(key))).map(|(_, record)| record).collect();
    take_over(&mut rig);

    let mut with_content: BTreeSet<Ino> = rig.store.keys().filter_map(|key| key_of(key).file_of_body()).collect();
    with_content.extend(rig.objects.inos());
    let returns = |path: &str, ino: Ino| rig.inode(ino).is_some() && is_way_known(&rig, &before, path);
    let mut returning: BTreeSet<&String> =
        contents.iter().filter(|(path, ino, _)| returns(path, *ino)).map(|(path, ..)| *path).collect();
    // Users go on before the repair, and take some of the names that seem to be free.
    let mut new_files = Vec::new();
    for name in reused.iter().map(|number| format!("n{number}")) {
        if rig.run(stat(&name)).is_err_and(|error| error.errno == Errno::ENOENT) {
            rig.write(&name, b"new");
            returning.retain(|path| path.split('/').next() != Some(&name));
            new_files.push(name);
        }
    }
    take_over(&mut rig);
    repair(&mut rig);

    let after = walk(&mut rig);
    for (path, ino, content) in &contents {
        let found = after.iter().find(|(_, attr)| attr.ino == ino.0).map(|(path, _)| path);
        if with_content.contains(ino) {
            assert_eq!(content_of(&mut rig, found.expect(path)).as_ref(), Ok(content), "no readable byte is lost");
        } else if let Some(found) = found {
            assert_eq!(content_of(&mut rig, found).unwrap_err().errno, Errno::EIO, "{found}");
        }
        if returning.contains(path) {
            assert_eq!(after.get(*path).map(|attr| attr.ino), Some(ino.0), "{path} returns to its path");
        }
    }
    for name in new_files {
        assert_eq!(rig.read(&name), b"new");
    }
    assert!(after.keys().all(|path| !path.contains("lost+found.")), "{:?}", after.keys());
    for path in after.keys() {
        let _ = rig.run(accept(path, 0));
    }
    rig.flush();
    assert_eq!(findings(&rig.store), []);
}

fn trees() -> impl Strategy<Value = Vec<(u8, u16)>> {
    prop::collection::vec((0..8u8, any::<u16>()), 1..50)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn r114_a_repair_keeps_all_that_survives_the_loss_of_random_records(
        tree in trees(),
        dice in prop::collection::vec(0..100u8, 200),
        percent in 1..60u8,
        reused in prop::collection::vec(0..6u8, 0..3),
    ) {
        lose_and_repair(&tree, |at, _| dice[at % dice.len()] < percent, &reused);
    }

    #[test]
    fn r114_a_repair_keeps_all_that_survives_the_loss_of_random_shards(
        tree in trees(),
        lost_shards in any::<u32>(),
        reused in prop::collection::vec(0..6u8, 0..3),
    ) {
        lose_and_repair(&tree, |_, key| lost_shards >> (key.shard().0 % 31) & 1 == 1, &reused);
    }
}

#[test]
fn r113_a_lost_record_hides_no_neighbour_and_its_error_names_the_repair() {
    let mut rig = Rig::new(config());
    rig.ok(mkdir("lost-dir"));
    let dir = Ino(rig.stat("lost-dir").ino);
    let [inode, body, _] = ["lost-inode", "without-body", "whole"].map(|name| Ino(rig.write(name, b"text").ino));
    rig.flush();
    for key in [Key::Inode(dir), Key::Inode(inode), Key::Body(body)] {
        rig.store.remove(&key.encode()).unwrap();
    }
    rig.restart(config());
    let request = ReaddirRequest { target: at(""), want_bodies: true, ..ReaddirRequest::default() };
    let Reply::Readdir(page) = rig.ok(Op::Readdir(request)) else { panic!("wrong reply") };
    let bodies: Vec<_> = page.entries.iter().map(|entry| entry.body.clone()).collect();
    assert_eq!(bodies, [None, None, Some(Bytes::from("text")), None]);
    for path in ["lost-dir/file", "lost-inode", "without-body"] {
        let error = rig.run(read_file(path)).unwrap_err();
        assert!(error.reason == Reason::Corrupt && error.message.contains("fsck --repair"), "{path}: {error}");
        assert!(!error.message.contains("scrub"), "{error}");
    }
}

#[test]
fn r114_a_loop_of_directories_goes_to_lost_and_found() {
    let mut rig = Rig::new(config());
    for path in ["a", "a/b"] {
        rig.ok(mkdir(path));
    }
    rig.write("a/b/file", b"text");
    rig.flush();
    let older = rig.store.clone();
    let b = Ino(rig.stat("a/b").ino);
    rig.ok(mv("a/b", "b"));
    rig.ok(mv("a", "b/a"));
    rig.flush();
    // An older copy has `b` in `a`, and the newer records have `a` in `b`.
    rig.store.insert(Key::Inode(b).encode(), older[&Key::Inode(b).encode()].clone());
    rig.restart(config());
    assert!(findings(&rig.store).iter().any(|finding| matches!(finding, Finding::Loop(_))));
    repair(&mut rig);
    assert_eq!(findings(&rig.store), []);
    let file = walk(&mut rig).into_keys().find(|path| path.ends_with("/file")).unwrap();
    assert_eq!(rig.read(&file), b"text");
}

#[test]
fn r115_a_file_with_lost_parts_fails_until_its_owner_accepts_or_empties_it() {
    let mut rig = Rig::new(config());
    let marks = ["accepted", "emptied", "rewritten"].map(|path| {
        write_large(&mut rig, path, &[7; 100]);
        let ino = Ino(rig.stat(path).ino);
        rig.flush();
        let InodeRecord { truncate_seq, inline_version, .. } = rig.inode(ino).unwrap();
        let parts = Some(LostParts { bytes: 32, loss_number: 1, is_accepted: false });
        Step::MarkLostParts(MarkLostParts { ino: ino.0, truncate_seq, inline_version, parts })
    });
    rig.ok(resize("rewritten", 0));
    rig.write("rewritten", b"new");
    marks.iter().for_each(|mark| rig.repair(mark));
    assert_eq!(rig.read("rewritten"), b"new", "a step checks the version");

    rig.open("accepted", 2, R | W);
    let write = Op::Write(WriteRequest { handle: 2, data: "x".into(), ..WriteRequest::default() });
    let read = Op::Read(ReadRequest { handle: 2, length: 10, ..ReadRequest::default() });
    for op in [read_file("accepted"), open("accepted", 3, R), write, resize("accepted", 5), read] {
        assert_eq!(rig.errno(op), Errno::EIO);
    }
    let Reply::Stat(found) = rig.ok(stat("accepted")) else { panic!("wrong reply") };
    assert_eq!(found.placement.unwrap().home(), DataHome::Lost);
    assert_eq!(rig.errno(accept("accepted", 1000)), Errno::EPERM);
    rig.ok(accept("accepted", 0));
    rig.repair(&marks[0]);
    assert_eq!(content_of(&mut rig, "accepted").unwrap(), [7; 100]);
    assert_eq!(rig.errno(accept("accepted", 0)), Errno::ENODATA);
    rig.open("emptied", 3, W | T);
    assert_eq!(rig.read("emptied"), b"");
}

#[test]
fn r113_a_sparse_file_is_whole_if_its_objects_have_all_written_bytes() {
    let mut found = WrittenBytes::default();
    found.add(&[&[0; 4196][..], b"da\0ta", &[0; 3990], b"!"].concat());
    // Two small writes, one of a whole page, and a further write to a lost object beside each of these.
    assert_eq!([6, 4096, 6 + 4, 4096 + 4096].map(|written| found.lost_of(written)), [0, 0, 4, 8186]);
}
