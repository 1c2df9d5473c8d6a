//! Lists of changes: their size, the permissions, and names that are hard to find (R145).

use pando_mds_core::records::Key;
use pando_mds_core::snapshots::encode_record;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::{Epoch, Errno, ShardId};

use super::{Shell, chmod, numbered, user};
use crate::rig::{at, link, mkdir, mv, stored_key, unlink, write_file};

fn request(uid: u32, path: &str, since: u32) -> Op {
    Op::ListChanges(ListChangesRequest { caller: user(uid), target: at(path), since, files: Vec::new() })
}

impl Shell {
    /// Makes the first snapshot after some changes, and the second one after others.
    fn with_changes(before: impl IntoIterator<Item = Op>, between: impl IntoIterator<Item = Op>) -> Self {
        let mut shell = Self::new();
        for ops in [Vec::from_iter(before), Vec::from_iter(between)] {
            ops.into_iter().for_each(|op| drop(shell.ok(op)));
            shell.take_snapshot();
        }
        shell
    }

    /// Returns each name of the answer with that of its directory. `*` stands for all names.
    fn changes(&mut self, uid: u32) -> Vec<String> {
        let Reply::ListChanges(answer) = self.ok(request(uid, ".snapshots/s2", 1)) else { panic!("wrong reply") };
        let mut found = Vec::new();
        for dir in answer.directories {
            let names = if dir.is_whole { vec!["*".into()] } else { dir.names };
            found.extend(names.iter().map(|name| format!("{}/{}", dir.name.escape_ascii(), name.escape_ascii())));
        }
        found.sort();
        found
    }
}

#[test]
fn r145_a_large_directory_shows_only_its_changed_names() {
    let files = numbered(1100).into_iter().map(|name| write_file(&format!("a/b/{name}"), b""));
    let changes = [write_file("a/b/new", b""), unlink("a/b/0007"), chmod("a/b/1099", 0)];
    let mut shell = Shell::with_changes([mkdir("a"), mkdir("a/b")].into_iter().chain(files), changes);
    shell.ok(unlink("a/b/new"));
    shell.ok(unlink("a/b/0008"));
    assert_eq!(shell.changes(0), ["a/b", "b/0007", "b/1099", "b/new"]);
}

#[test]
fn r145_too_many_names_make_their_directory_whole() {
    let files = numbered(3200).into_iter().map(|name| write_file(&format!("a/{}", name.repeat(63)), b""));
    assert_eq!(Shell::with_changes([mkdir("a")], files).changes(0), ["/a", "a/*"]);
}

#[test]
fn r145_a_user_learns_no_name_that_a_listing_would_hide() {
    let dirs = ["closed", "closed/inner", "opened", "open"].map(mkdir);
    let before =
        dirs.into_iter().chain([write_file("opened/secret", b""), chmod("closed", 0o711), chmod("opened", 0o700)]);
    let between =
        [write_file("closed/inner/secret", b""), unlink("opened/secret"), chmod("opened", 0o755), mkdir("open/new")];
    assert_eq!(
        Shell::with_changes(before, between).changes(7),
        ["/open", "/opened", "closed/*", "open/new", "opened/*"]
    );
}

#[test]
fn r145_a_directory_is_found_although_its_inode_has_an_old_name() {
    let before = [mkdir("old"), write_file("old/file", b""), mv("old", "new")];
    let mut shell = Shell::with_changes(before, [chmod("new/file", 0)]);
    let ino = shell.ino("new");
    let stale = InodeRecord { name: "old".into(), ..shell.inode("new") };
    shell.ok(mv("new", "newer"));
    let version = VersionRecord { inode: Some(stale), ..Default::default() };
    let key = Key::Version(ino, pando_mds_core::records::VersionKind::Until(2));
    shell.store.insert(stored_key(&key), encode_record(&version)).unwrap();
    assert_eq!(shell.changes(0), ["new/file"]);
}

#[test]
fn r145_a_further_name_is_found_in_each_step_of_its_removal() {
    let mut shell = Shell::with_changes([mkdir("a"), write_file("one", b""), link("one", "a/two")], [chmod("one", 0)]);
    let both = ["/one", "a/two"];
    assert_eq!(shell.changes(0), both);
    let [dir, file] = ["a", "one"].map(|path| shell.ino(path));
    let living = stored_key(&Key::Dentry(dir, "two".into()));
    let dentry = shell.store[&living].clone();
    shell.ok(unlink("a/two"));
    assert_eq!(shell.changes(0), both);

    // The inode has lost its back link, and the directory has not got its part yet.
    let key = Key::NameVersion(dir, "two".into(), 2);
    let value = shell.store.remove(&stored_key(&key)).unwrap();
    shell.store.insert(living, dentry);
    assert_eq!(shell.changes(0), ["/one"]);
    let part =
        RedoPart { shard: dir.shard().0.into(), puts: vec![RedoPut { key: key.encode(), value }], deletes: Vec::new() };
    let redo = RedoRecord { parts: vec![part], loss_number: 0 };
    let removal = Some(NameRemoval { dir: dir.0, name: "two".into(), ino: file.0, ..Default::default() });
    let transaction = TransactionRecord { removal, ..Default::default() };
    for (key, value) in [
        (Key::Redo(ShardId(0), ROOT_SUBTREE, Epoch(1), 1), encode_record(&redo)),
        (Key::Transaction(ShardId(0), ROOT_SUBTREE, ROOT_SUBTREE, Epoch(1), 1), encode_record(&transaction)),
    ] {
        shell.store.insert(stored_key(&key), value);
        assert_eq!(shell.changes(0), both, "{key:?}");
        shell.store.remove(&stored_key(&key));
    }
}

#[test]
fn r145_a_request_needs_a_directory_and_two_snapshots_in_their_order() {
    let mut shell = Shell::with_changes([write_file("file", b"")], []);
    assert!(shell.changes(0).is_empty());
    for (path, since, errno) in [
        ("", 1, Errno::EINVAL),
        (".snapshots", 1, Errno::EINVAL),
        (".snapshots/s1", 2, Errno::EINVAL),
        (".snapshots/s2", 0, Errno::ESTALE),
        (".snapshots/s2/file", 1, Errno::ENOTDIR),
    ] {
        assert_eq!(shell.refusal(request(0, path, since)), Some(errno), "{path}");
    }
    for names in [["b", "a"], ["..", "a"]] {
        let only_names = names.map(Into::into).to_vec();
        let listing = ReaddirRequest { target: at(".snapshots/s1"), only_names, ..Default::default() };
        assert_eq!(shell.refusal(Op::Readdir(listing)), Some(Errno::EINVAL));
    }
}
