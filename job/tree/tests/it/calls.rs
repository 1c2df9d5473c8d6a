//! The calls that the local disk of the random test does not decide.

use bytes::Bytes;
use pando_job_tree::*;
use pando_proto::Errno;
use pando_proto::acl::{ACCESS_XATTR, Acl, DEFAULT_XATTR, Entry, Tag};
use pando_proto::mds::{FileKind, ListTreeResponse, TreeEntry, TreeRest, Xattr, XattrMode};

use crate::rig::*;

const TOP: NodeId = NodeId::TOP;

fn set(name: &'static [u8], value: Option<&'static [u8]>) -> XattrChange<'static> {
    XattrChange { name, value, mode: XattrMode::Set, clears_setgid: false }
}

fn create(tree: &mut Tree, name: &str) -> NodeId {
    tree.create(TOP, Some(name.as_bytes()), &new_node(FileKind::File, 0o644), 5).unwrap()
}

#[test]
fn r158_names_are_one_file_only_with_the_same_number_salt_and_attributes() {
    let file = |name, link_salt, ctime| TreeEntry { link_salt, ctime, ..entry(0, name, FileKind::File, 5 << 32 | 77) };
    let tree = load(vec![
        file("a", Some(1), 0),
        file("b", Some(1), 0),
        file("c-other-clone", Some(2), 0),
        file("d-other-clone", Some(2), 0),
        file("e-written", Some(1), 9),
        file("f-copy", None, 0),
    ]);
    let nodes = Vec::from_iter(tree.list(TOP, 2).unwrap().map(|entry| entry.node));
    let links = Vec::from_iter(nodes.iter().map(|node| tree.attributes(*node).unwrap().0.links));
    assert_eq!(links, [2, 2, 2, 2, 1, 1]);
    assert_eq!(nodes[..2], [NodeId(77); 2]);
    assert_eq!(std::collections::BTreeSet::from_iter(&nodes).len(), 4);
    // The other numbers last, because a promotion stores them.
    let finished = plan(&tree, "m").unwrap().pop().unwrap();
    let finishes =
        |wanted: &NodeId| finished.iter().any(|it| matches!(it, Step::Finish { node, .. } if node == wanted));
    assert_eq!(Vec::from_iter(nodes.iter().map(finishes)), [false, false, true, true, true, true]);
}

#[test]
fn r166_a_job_shows_different_numbers_of_32_bits() {
    // Two shards with the same count, the number of an earlier job, and two whose lower bits no file may have.
    let stored = [16, 40 << 48 | 16, 1 << 63 | 99, 7 << 48 | 1, 1 << 32];
    let mut tree = load(
        stored.iter().zip("abcde".chars()).map(|(it, name)| entry(0, &name.to_string(), FileKind::File, *it)).collect(),
    );
    let mut nodes = Vec::from_iter(tree.list(TOP, 2).unwrap().map(|entry| entry.node));
    assert_eq!([nodes[0], nodes[2]], [NodeId(16), NodeId(99)]);
    nodes.extend((0..200).map(|name| create(&mut tree, &name.to_string())));
    nodes.push(TOP);
    assert_eq!(std::collections::BTreeSet::from_iter(&nodes).len(), nodes.len());
    assert!(nodes.iter().all(|node| (1..1 << 32).contains(&node.0)));
}

#[test]
fn r157_a_tree_comes_in_parts_and_a_malformed_one_is_refused() {
    let mut loader = loader(&TestDisk::new(0), 0, None);
    let rests = vec![TreeRest { position: 0, after: "d".into() }, TreeRest { position: 2, after: Bytes::new() }];
    let first = answer(vec![entry(0, "d", FileKind::Directory, 10), entry(1, "e", FileKind::Directory, 11)]);
    let rests = loader.add(&Rest::of_top(), &ListTreeResponse { rests, ..first }).unwrap();
    assert_eq!(Vec::from_iter(rests.iter().map(|rest| &rest.path[..])), [&b""[..], b"d/e"]);
    for wrong in
        [entry(0, "c", FileKind::File, 12), entry(0, "x/y", FileKind::File, 12), entry(3, "x", FileKind::File, 12)]
    {
        assert_eq!(loader.add(&rests[0], &answer(vec![wrong])), Err(Errno::EIO));
    }
    loader.add(&rests[1], &answer(vec![entry(0, "f", FileKind::File, 12)])).unwrap();
    let tree = loader.finish(0);
    assert_eq!(tree.base_path(find(&tree, "d/e/f")).unwrap(), b"d/e/f");
    assert_eq!(plan(&tree, "m"), Ok(Vec::new()));
}

#[test]
fn r160_a_listing_has_each_name_once_while_a_program_replaces_all_of_them() {
    let mut tree = load(vec![entry(0, "a", FileKind::File, 10), entry(0, "b", FileKind::File, 11)]);
    create(&mut tree, "c");
    create(&mut tree, "d");
    let mut seen = Vec::new();
    let mut position = 2;
    loop {
        let next = tree.list(TOP, position).unwrap().next().map(|entry| (entry.position, entry.name.to_vec()));
        let Some((at, name)) = next else { break };
        position = at;
        create(&mut tree, "temporary");
        tree.rename((TOP, b"temporary"), (TOP, &name), RenameMode::Replace, 6).unwrap();
        create(&mut tree, &format!("backup{}", seen.len()));
        seen.push(name);
        assert!(seen.len() <= 4);
    }
    seen.sort();
    assert_eq!(seen, [b"a", b"b", b"c", b"d"]);
}

#[test]
fn r160_a_full_disk_fails_the_write_and_a_removed_file_frees_it_when_it_is_closed() {
    let disk = TestDisk::new(40);
    let mut tree = load_with(loader(&disk, 1000, None), Vec::new());
    let small = create(&mut tree, "small");
    let large = create(&mut tree, "large");
    tree.remember(large);
    assert_eq!(tree.write(small, 0, &[1; 1000], false, 6), Ok(1000));
    assert_eq!(disk.used_pages(), 0);
    let block = BLOCK_BYTES as usize;
    assert_eq!(tree.write(large, 0, &vec![2; 2 * block], false, 6), Ok(block));
    assert_eq!(tree.write(small, 1000, &[3; 10], false, 6), Err(Errno::ENOSPC));
    assert_eq!(tree.read(small, &(0..2000), Bytes::new()).unwrap(), vec![1; 1000]);

    tree.remove(TOP, b"large", false, 7).unwrap();
    assert_eq!(tree.read(large, &(0..u64::MAX), Bytes::new()).unwrap(), vec![2; block]);
    tree.forget(large, 1);
    assert_eq!((disk.used_pages(), tree.attributes(large)), (0, Err(Errno::ESTALE)));
    assert_eq!(tree.write(small, 1000, &[3; 10], false, 8), Ok(10));
}

#[test]
fn r160_an_append_to_a_large_file_needs_nothing_of_the_base() {
    let mut tree = load(vec![TreeEntry { size: 1 << 40, ..entry(0, "log", FileKind::File, 10) }]);
    let log = find(&tree, "log");
    tree.write(log, 1 << 40, b"line", false, 6).unwrap();
    assert_eq!(tree.base_read(log, &(1 << 40..1 << 41)), Ok(None));
    let changes = tree.file_changes(log).unwrap().unwrap();
    assert_eq!((changes.base_size, changes.written.len(), changes.written[0].start), (1 << 40, 1, 1 << 40));
    assert_eq!(tree.write(log, 1 << 50, b"x", false, 6), Err(Errno::EFBIG));
}

#[test]
fn r160_a_job_of_one_user_refuses_what_its_promotion_could_not_store() {
    let owner = Owner { uid: 7, gid: 8 };
    let mut tree = load_with(loader(&TestDisk::new(0), 0, Some(owner)), vec![entry(0, "a", FileKind::File, 10)]);
    let new = create(&mut tree, "b");
    for node in [TOP, find(&tree, "a"), new] {
        let (found, _) = tree.attributes(node).unwrap();
        assert_eq!((found.uid, found.gid), (7, 8));
    }
    for (uid, gid, stored_mode) in [(7, 8, 0o6755), (0, 8, 0o2755), (7, 0, 0o4755)] {
        let changes = AttributeChanges { uid: Some(uid), gid: Some(gid), mode: Some(0o6755), ..Default::default() };
        tree.set_attributes(new, &changes, 6).unwrap();
        let [shown, stored] = [tree.attributes(new).unwrap().0, tree.stored_attributes(new).unwrap()];
        assert_eq!([shown, stored].map(|it| (it.uid, it.gid, it.mode)), [(uid, gid, 0o6755), (7, 8, stored_mode)]);
    }
    assert_eq!(tree.change_xattr(new, &set(b"trusted.x", Some(b"1")), 6), Err(Errno::EPERM));
    let device = NewNode { device: 259, ..new_node(FileKind::CharDevice, 0o600) };
    assert_eq!(tree.create(TOP, Some(b"null"), &device, 6), Err(Errno::EPERM));
}

#[test]
fn r160_a_plan_removes_the_attributes_that_only_the_clone_would_have() {
    let entries = [(Tag::Owner, 7), (Tag::User, 6), (Tag::OwningGroup, 5), (Tag::Mask, 7), (Tag::Other, 0)];
    let acl = Acl(entries.map(|(tag, permissions)| Entry { tag, permissions, id: 3 }).into()).encode();
    let xattr = |name: &'static [u8], value: &Bytes| vec![Xattr { name: name.into(), value: value.clone() }];
    let mut tree = load(vec![
        TreeEntry { xattrs: xattr(DEFAULT_XATTR, &acl), ..entry(0, "dir", FileKind::Directory, 10) },
        TreeEntry { xattrs: xattr(b"security.capability", &acl), ..entry(0, "program", FileKind::File, 11) },
    ]);
    let dir = find(&tree, "dir");
    let new = NewNode { umask: 0o077, ..new_node(FileKind::File, 0o666) };
    let heir = tree.create(dir, Some(b"heir"), &new, 5).unwrap();
    assert_eq!(tree.attributes(heir).unwrap().0.mode, 0o660);
    assert_eq!(tree.xattrs(heir).unwrap()[0].name, ACCESS_XATTR);
    tree.change_xattr(dir, &set(DEFAULT_XATTR, None), 6).unwrap();
    let plain = tree.create(dir, Some(b"plain"), &new, 7).unwrap();
    assert_eq!((tree.attributes(plain).unwrap().0.mode, tree.xattrs(plain).unwrap()), (0o600, &[][..]));
    tree.write(find(&tree, "program"), 0, b"x", false, 8).unwrap();

    let stale = plan(&tree, "m").unwrap().pop().unwrap().into_iter().map(|step| match step {
        Step::Finish { path, stale_xattrs, .. } => (String::from_utf8(path).unwrap(), stale_xattrs.len()),
        other => panic!("{other:?}"),
    });
    let expected = [("dir", 1), ("program", 1)];
    assert_eq!(Vec::from_iter(stale), expected.map(|(path, count)| (path.to_owned(), count)));
}

#[test]
fn r161_a_job_guesses_only_in_a_directory_of_which_it_needs_an_eighth() {
    let mut tree = load((10..50).map(|number| entry(0, &number.to_string(), FileKind::File, number)).collect());
    assert_eq!((10..50).position(|number| tree.note_fetch(NodeId(number)).unwrap()), Some(6));
}

#[test]
fn r161_a_job_that_reads_whole_directories_guesses_at_its_first_fetch() {
    for (step, expected) in [(1, [false, false, true, true]), (5, [false; 4])] {
        let dirs = (0..4).map(|dir| entry(0, &dir.to_string(), FileKind::Directory, 10 + dir));
        let files =
            (0..40).map(|file| entry(1 + file as u32 / 10, &(100 + file).to_string(), FileKind::File, 100 + file));
        let mut tree = load(dirs.chain(files).collect());
        let guesses = Vec::from_iter((100..140).step_by(step).map(|number| tree.note_fetch(NodeId(number)).unwrap()));
        assert_eq!(Vec::from_iter(guesses.into_iter().step_by(10 / step)), expected);
    }
}

#[test]
fn r160_a_job_gets_enospc_at_its_limit_for_inodes_until_it_removes_one() {
    let mut loader = loader(&TestDisk::new(0), 0, None);
    loader.add(&Rest::of_top(), &answer(vec![entry(0, "base", FileKind::File, 10)])).unwrap();
    let mut tree = loader.finish(2);
    create(&mut tree, "a");
    create(&mut tree, "b");
    assert!(!tree.has_lacked_nodes());
    assert_eq!(tree.create(TOP, Some(b"c"), &new_node(FileKind::Directory, 0), 5), Err(Errno::ENOSPC));
    assert_eq!((tree.has_lacked_nodes(), tree.lookup(TOP, b"c")), (true, Ok(None)));
    tree.remove(TOP, b"a", false, 6).unwrap();
    create(&mut tree, "c");
}

#[test]
fn r160_a_seek_says_whether_its_answer_rests_on_a_hole() {
    let mut tree = load(Vec::new());
    let file = create(&mut tree, "sparse");
    tree.write(file, 10, b"data", false, 6).unwrap();
    for (offset, seeks_data, found, shows_hole) in [
        (0, true, Ok(10), true),
        (0, false, Ok(0), true),
        (11, true, Ok(11), false),
        (11, false, Ok(14), false),
        (14, true, Err(Errno::ENXIO), false),
    ] {
        assert_eq!(tree.seek(file, offset, seeks_data), Ok(Sought { offset: found, shows_hole }));
    }
}
