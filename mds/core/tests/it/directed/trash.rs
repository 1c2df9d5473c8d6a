//! Pages, limits and permissions of the reads of a trash (R99, R116).

use pando_cluster_map::Command;
use pando_mds_core::api::Task;
use pando_mds_core::trash::{PassedWays, retentions_of};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation::Op;
use pando_proto::mds::*;
use pando_proto::mon::SetTrashRequest;
use pando_proto::{Errno, Ino};

use super::{Shell, numbered, set_xattr, user};
use crate::rig::{at, link, mkdir, mv, rmdir, unlink, write_file};

const SECOND: i64 = 1_000_000_000;

impl Shell {
    pub(super) fn set_trash(&mut self, seconds: u64) {
        let keep_seconds = Some(seconds);
        self.command(Command::SetTrash(SetTrashRequest {
            subtree: ROOT_SUBTREE.0,
            keep_seconds,
            ..Default::default()
        }));
    }

    fn read_trash(&mut self, request: ReadTrashRequest, ways: &mut PassedWays) -> Result<ReadTrashResponse, Errno> {
        let Err(Task::ReadTrash(read)) = self.begin(Op::ReadTrash(request))? else { panic!("no read") };
        self.read(|context| read.run(context, ways)).map_err(|error| error.errno)
    }

    /// Reads with a subtree that remembers no way.
    fn trash_page(&mut self, request: ReadTrashRequest) -> ReadTrashResponse {
        self.read_trash(request, &mut PassedWays::default()).unwrap()
    }
}

fn with_trash() -> Shell {
    let mut shell = Shell::new();
    shell.set_trash(60);
    shell
}

fn of_root(uid: u32) -> ReadTrashRequest {
    ReadTrashRequest { caller: user(uid), target: at(""), ..Default::default() }
}

fn keys(page: &ReadTrashResponse) -> Vec<TrashKey> {
    page.entries.iter().map(|entry| entry.key.clone().unwrap()).collect()
}

#[test]
fn r99_a_listing_continues_after_256_names_also_if_all_of_them_have_ended() {
    let mut shell = with_trash();
    let names = numbered(513);
    for (number, name) in names.iter().enumerate() {
        if number == 256 {
            shell.context.now += 60 * SECOND;
        }
        shell.ok(write_file(name, b""));
        shell.ok(unlink(name));
    }
    let mut after = None;
    for (expected, has_more) in [(&names[..0], true), (&names[256..512], true), (&names[512..], false)] {
        let page = shell.trash_page(ReadTrashRequest { after, ..of_root(0) });
        assert_eq!(Vec::from_iter(keys(&page).into_iter().map(|key| key.name)), expected);
        assert_eq!((page.next_after.is_some(), page.complete_since), (has_more, shell.context.now - 60 * SECOND));
        after = page.next_after;
    }
}

#[test]
fn r99_an_answer_takes_contents_until_they_have_a_mebibyte() {
    let mut shell = with_trash();
    for name in numbered(12) {
        shell.ok(write_file(&name, &[7; 100_000]));
        shell.ok(set_xattr(&name, "user.large", &[1; 20_000]));
        shell.ok(unlink(&name));
    }
    let all = keys(&shell.trash_page(of_root(0)));
    let page = shell.trash_page(ReadTrashRequest { contents: all.clone(), ..of_root(0) });
    assert_eq!((&keys(&page)[..], page.next_after.as_ref()), (&all[..9], Some(&all[8])));
    assert!(page.entries.iter().all(|entry| entry.body.as_deref() == Some(&[7; 100_000]) && entry.xattrs.len() == 1));
}

#[test]
fn r99_a_request_beyond_the_limits_is_invalid() {
    let mut shell = with_trash();
    let key = TrashKey { name: "name".into(), removed_at: 1, ino: Ino::ROOT.0 };
    let name = |length| "n".repeat(length).into();
    for (request, refusal) in [
        (ReadTrashRequest { contents: vec![key.clone(); 64], ..of_root(0) }, None),
        (ReadTrashRequest { contents: vec![key.clone(); 65], ..of_root(0) }, Some(Errno::EINVAL)),
        (ReadTrashRequest { below: vec![key.clone(); 2047], ..of_root(0) }, None),
        (ReadTrashRequest { below: vec![key.clone(); 2049], ..of_root(0) }, Some(Errno::EINVAL)),
        (ReadTrashRequest { name: name(255), ..of_root(0) }, None),
        (ReadTrashRequest { name: name(256), ..of_root(0) }, Some(Errno::EINVAL)),
        (
            ReadTrashRequest { after: Some(TrashKey { name: "a\0".into(), ..key.clone() }), ..of_root(0) },
            Some(Errno::EINVAL),
        ),
        (ReadTrashRequest { below: vec![TrashKey { ino: 0, ..key.clone() }], ..of_root(0) }, Some(Errno::EINVAL)),
        (ReadTrashRequest { contents: vec![TrashKey { ino: 0, ..key }], ..of_root(0) }, Some(Errno::EINVAL)),
    ] {
        assert_eq!(shell.begin(Op::ReadTrash(request)).err(), refusal);
    }
}

#[test]
fn r99_a_remembered_way_serves_only_its_caller_and_ends_with_its_entry() {
    let mut shell = with_trash();
    shell.ok(mkdir("outer"));
    shell.ok(mkdir("outer/inner"));
    shell.ok(write_file("outer/inner/f", b"text"));
    shell.give("outer", 1, 10, 0o010);
    for op in [unlink("outer/inner/f"), rmdir("outer/inner"), rmdir("outer")] {
        shell.ok(op);
    }
    let mut way = Vec::new();
    for _ in 0..3 {
        way.extend(keys(&shell.trash_page(ReadTrashRequest { below: way.clone(), ..of_root(0) })));
    }
    let ways = &mut PassedWays::default();
    let member = crate::permissions::user(2, &[10]);
    for (caller, depth, expected) in [
        (user(1), 1, Ok(1)),
        (user(1), 2, Ok(1)),
        (user(2), 2, Err(Errno::EACCES)),
        (member.clone(), 2, Ok(1)),
        (member, 1, Err(Errno::EACCES)),
        (user(2), 2, Err(Errno::EACCES)),
        (user(1), 3, Err(Errno::ENOTDIR)),
    ] {
        let request = ReadTrashRequest { caller: caller.clone(), below: way[..depth].to_vec(), ..of_root(0) };
        assert_eq!(shell.read_trash(request, ways).map(|page| page.entries.len()), expected, "{caller:?} {depth}");
    }
    shell.context.now += 60 * SECOND;
    assert_eq!(shell.read_trash(ReadTrashRequest { below: way[..2].to_vec(), ..of_root(1) }, ways), Err(Errno::ENOENT));
}

#[test]
fn r99_a_content_is_for_its_readers_and_from_elsewhere_only_for_its_owner() {
    let mut shell = with_trash();
    shell.ok(mkdir("dir"));
    for (name, mode) in [("closed", 0), ("elsewhere", 0o644), ("linked", 0o644), ("open", 0o644)] {
        shell.ok(write_file(name, b"text"));
        shell.ok(set_xattr(name, "trusted.note", b"text"));
        shell.give(name, 1, 1, mode);
        if name == "elsewhere" || name == "linked" {
            shell.ok(link(name, &format!("dir/{name}")));
        }
        shell.ok(unlink(name));
    }
    shell.ok(unlink("dir/elsewhere"));
    let contents = keys(&shell.trash_page(of_root(0)));
    // Each entry says whether it is forbidden, whether it has a body, and how many attributes it has.
    let forbidden = (true, false, 0);
    let linked = (false, false, 0);
    let [whole, plain] = [1, 0].map(|xattrs| (false, true, xattrs));
    for (uid, expected) in [
        (0, [whole, whole, linked, whole]),
        (1, [plain, plain, linked, plain]),
        (2, [forbidden, forbidden, forbidden, plain]),
    ] {
        let page = shell.trash_page(ReadTrashRequest { contents: contents.clone(), ..of_root(uid) });
        let found = Vec::from_iter(page.entries.iter().map(|it| (it.is_forbidden, it.body.is_some(), it.xattrs.len())));
        assert_eq!(found, expected, "{uid}");
    }
}

#[test]
fn r99_a_shorter_time_of_the_trash_does_not_end_an_earlier_name() {
    let mut shell = with_trash();
    shell.ok(write_file("a", b"text"));
    shell.ok(link("a", "b"));
    shell.ok(link("a", "c"));
    shell.ok(unlink("a"));
    let expires = shell.context.now + 60 * SECOND;
    shell.set_trash(1);
    shell.ok(unlink("b"));
    let expected =
        Retention { removed_at: shell.context.now, expires, trash: ROOT_SUBTREE.0, map_epoch: shell.map.epoch.0 };
    assert_eq!(Vec::from_iter(retentions_of(&shell.inode("c")).copied()), [expected]);
}

#[test]
fn r116_an_entry_names_its_remover_with_16_bytes_of_the_program() {
    let mut shell = with_trash();
    for name in ["a", "b", "c"] {
        shell.ok(write_file(name, b""));
    }
    let told = Remover { process: 7, program: "0123456789abcdefg".into(), session: 99, ..Remover::default() };
    shell.ok(Op::Unlink(UnlinkRequest {
        caller: None,
        target: at("a"),
        remover: Some(told.clone()),
        ..Default::default()
    }));
    let deleter = Remover { program: told.program.slice(..16), session: 1, called_at: shell.context.now, ..told };
    shell.ok(mv("c", "b"));
    let replacer =
        Remover { manner: RemovalManner::Replaced.into(), called_at: shell.context.now, ..Remover::default() };
    let removers = Vec::from_iter(shell.trash_page(of_root(0)).entries.into_iter().map(|entry| entry.remover));
    assert_eq!(removers, [Some(deleter), Some(replacer)]);
}

#[test]
fn r148_the_file_that_a_put_replaces_is_no_deletion() {
    let mut shell = with_trash();
    shell.ok(write_file("a", b"old"));
    let content = Some(put_file_request::Content::Data("new".into()));
    shell.ok(Op::PutFile(PutFileRequest { target: at("a"), content, ..Default::default() }.into()));
    let entries = shell.trash_page(of_root(0)).entries;
    assert_eq!(Vec::from_iter(entries.into_iter().map(|it| it.remover.unwrap().manner())), [RemovalManner::Replaced]);
}

#[test]
fn r99_the_entries_from_before_a_move_are_only_for_their_owners_and_root() {
    let mut shell = with_trash();
    for op in [mkdir("old"), mkdir("old/d"), write_file("old/d/early", b"1"), unlink("old/d/early")] {
        shell.ok(op);
    }
    let names_for = |shell: &mut Shell, uid, dir| {
        let page = shell.trash_page(ReadTrashRequest { target: at(dir), ..of_root(uid) });
        Vec::from_iter(keys(&page).into_iter().map(|key| key.name))
    };
    assert_eq!(names_for(&mut shell, 7, "old/d"), ["early"]);
    for op in [mv("old", "new"), write_file("new/d/late", b"2"), unlink("new/d/late")] {
        shell.context.now += 1;
        shell.ok(op);
    }
    assert_eq!(names_for(&mut shell, 7, "new/d"), ["late"]);
    assert_eq!(names_for(&mut shell, 0, "new/d"), ["early", "late"]);
}
