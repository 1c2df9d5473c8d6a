//! Plans of restores, after random puts and deletes of several users: no wrong byte, no new reader, nothing lost (R116).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use pando_mds_core::restore::*;
use pando_proto::mds::{Attr, Digest, FileKind, RemovalManner, Remover, TrashKey, Xattr};
use proptest::prelude::*;

const KEYS: [&str; 8] = ["/d/f", "/d/g", "/d/e/f", "/d/e/g", "/d/e/c/f", "/d/e", "/d/c/f", "/f"];
const DIRS: [&str; 4] = ["/", "/d", "/d/e", "/d/e/c"];
const USERS: [u32; 3] = [1, 2, 3];

/// A file or directory. Its index is its inode number, and stands for its bytes.
#[derive(Clone, Debug)]
struct Node {
    path: PathBuf,
    parent: usize,
    attr: Attr,
    /// The user whom an ACL lets in.
    guest: Option<u32>,
    removal: Option<(i64, RemovalManner)>,
}

impl Node {
    /// Each user has a group of his own, and the users 1 and 2 share the group 0.
    fn lets_in(&self, user: u32) -> bool {
        let Attr { mode, uid, gid, .. } = self.attr;
        let class = if gid == user || gid == 0 && user < 3 { mode >> 3 } else { mode };
        [0, uid].contains(&user) || self.guest == Some(user) || class & 5 == 5
    }

    fn is_dir(&self) -> bool {
        self.attr.kind() == FileKind::Directory
    }

    fn facts(&self) -> Facts {
        let acl = |guest: u32| Xattr { name: "acl".into(), value: guest.to_string().into() };
        Facts { attr: self.attr, acls: self.guest.map(acl).into_iter().collect() }
    }
}

struct World {
    nodes: Vec<Node>,
    now: i64,
}

impl World {
    fn living(&self, path: &Path) -> Option<usize> {
        self.nodes.iter().position(|node| node.path == path && node.removal.is_none())
    }

    /// Adds a node. `x` chooses the owner and the permissions of a directory, most often the usual ones.
    fn add(&mut self, path: &Path, kind: FileKind, x: u16) -> usize {
        let parent = path.parent().and_then(|dir| self.living(dir)).unwrap_or(0);
        let uid = 1 + u32::from(x % 2);
        let (mode, gid, guest) = match x / 2 % 12 {
            _ if kind == FileKind::File => (0o644, uid, None),
            0 | 1 => (0o700, uid, None),
            2 => (0o750, 0, None),
            3 => (0o750, uid, None),
            4 => (0o700, uid, Some(3)),
            5 => (0o700, uid, Some(2)),
            _ => (0o755, uid, None),
        };
        let digest = (kind == FileKind::Directory).then_some(Digest::IMPLICIT);
        let mode_with_acl = guest.map(|_| 0o750);
        let ino = self.nodes.len() as u64 + 1;
        let attr = Attr { ino, kind: kind.into(), mode, uid, gid, digest, mode_with_acl, ..Attr::default() };
        self.nodes.push(Node { path: path.to_owned(), parent, attr, guest, removal: None });
        self.nodes.len() - 1
    }

    fn put(&mut self, key: &Path, x: u16) {
        let dirs = Vec::from_iter(key.ancestors().skip(1));
        let is_file = |path: &&Path| self.living(path).is_some_and(|at| !self.nodes[at].is_dir());
        if dirs.iter().any(is_file) || self.living(key).is_some_and(|at| self.nodes[at].is_dir()) {
            return;
        }
        for (depth, dir) in dirs.into_iter().rev().enumerate() {
            if self.living(dir).is_none() {
                self.add(dir, FileKind::Directory, x.rotate_right(3 * depth as u32));
            }
        }
        if let Some(earlier) = self.living(key) {
            self.nodes[earlier].removal = Some((self.now, RemovalManner::Replaced));
        }
        self.add(key, FileKind::File, x);
    }

    fn delete(&mut self, key: &Path) {
        let Some(mut at) = self.living(key).filter(|at| !self.nodes[*at].is_dir()) else { return };
        while at != 0 && !self.nodes.iter().any(|node| node.parent == at && node.removal.is_none()) {
            self.nodes[at].removal = Some((self.now, RemovalManner::Named));
            at = self.nodes[at].parent;
        }
    }

    /// Returns the directories above a node, from its parent up, without the root.
    fn above(&self, at: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(at), |at| Some(self.nodes[*at].parent)).skip(1).take_while(|at| *at != 0)
    }

    fn readers(&self, way: impl IntoIterator<Item = usize>) -> BTreeSet<u32> {
        let way = Vec::from_iter(way);
        USERS.into_iter().filter(|user| way.iter().all(|dir| self.nodes[*dir].lets_in(*user))).collect()
    }

    fn entry(&self, at: usize, uid: u32) -> Option<Entry> {
        let node = &self.nodes[at];
        let (removed_at, manner) = node.removal?;
        let name = node.path.file_name()?.as_encoded_bytes().to_vec().into();
        let key = TrashKey { name, removed_at, ino: node.attr.ino };
        let remover = Remover { manner: manner.into(), ..Remover::default() };
        Some(Entry {
            key,
            attr: node.attr,
            remover,
            is_forbidden: node.is_dir() && !node.lets_in(uid),
            ..Entry::default()
        })
    }

    fn entries(&self, dir: usize, uid: u32) -> Entries {
        assert!(self.nodes[dir].lets_in(uid), "the plan reads a forbidden directory");
        let mut list = Vec::from_iter(
            (1..self.nodes.len()).filter(|at| self.nodes[*at].parent == dir).filter_map(|at| self.entry(at, uid)),
        );
        list.sort_by_key(|entry| (entry.key.name.clone(), entry.key.removed_at));
        Entries { list, complete_since: -1 }
    }

    fn node_of(&self, history: &History, dir: DirId) -> usize {
        match &history[dir].removal {
            Some((_, entry)) => entry.key.ino as usize - 1,
            None => self.living(&history[dir].path).unwrap(),
        }
    }

    fn add_to(&self, history: &mut History, at: usize, uid: u32) -> DirId {
        let Some(entry) = self.entry(at, uid) else { return history.add_living(&self.nodes[at].path) };
        let parent = self.add_to(history, self.nodes[at].parent, uid);
        history.add_removed(parent, &entry)
    }

    /// Does what the SDK does. Returns the plan, with its history.
    fn plan(&self, path: &Path, mut request: Request) -> Option<(Plan, History)> {
        let uid = request.uid;
        let mut history = History::default();
        let reachable = (0..self.nodes.len()).filter(|at| self.above(*at).all(|dir| self.nodes[dir].lets_in(uid)));
        for at in reachable {
            let node = &self.nodes[at];
            if let Some(entry) = self.entry(at, uid).filter(|_| node.path == path) {
                request.removals.push((self.add_to(&mut history, node.parent, uid), entry));
            }
            if node.is_dir() && (node.path == path || node.removal.is_none()) {
                let dir = self.add_to(&mut history, at, uid);
                if node.removal.is_none() && node.path.starts_with(path) && node.lets_in(uid) {
                    history.set_entries(dir, self.entries(at, uid));
                    request.living = request.living.or((node.path == path).then_some(dir));
                }
            }
        }
        request.removals.sort_by_key(|(_, entry)| entry.key.removed_at);
        for _ in 0..20 {
            let reads = match plan(&history, &request) {
                Ok(plan) => return Some((plan, history)),
                Err(Stop::Read(reads)) => reads,
                Err(_) => return None,
            };
            let mut unread = reads.entries.clone();
            while let Some(dir) = unread.pop() {
                history.set_entries(dir, self.entries(self.node_of(&history, dir), uid));
                unread.extend(reads.further_entries(&history, dir));
            }
            for dir in reads.facts {
                history.set_facts(dir, self.nodes[self.node_of(&history, dir)].facts());
            }
        }
        panic!("the plan finds no end");
    }

    /// Returns the last deleted file of each path below `top`.
    fn last_deleted(&self, top: &Path) -> BTreeMap<&Path, usize> {
        let is_deleted =
            |node: &Node| !node.is_dir() && node.removal.is_some_and(|(_, how)| how == RemovalManner::Named);
        let files = self.nodes.iter().enumerate().filter(|(_, node)| is_deleted(node) && node.path.starts_with(top));
        files.map(|(at, node)| (node.path.as_path(), at)).collect()
    }
}

/// Checks the plan for a path. Returns the number of files that have come back through a joined directory.
fn check(world: &World, path: &Path, request: &Request) -> usize {
    let Some((plan, history)) = world.plan(path, request.clone()) else { return 0 };
    assert!(request.is_elsewhere || history[plan.folders[0].model].removal.is_none(), "the restore has no place");
    let last_deleted = world.last_deleted(path);
    // The directories that each folder will have above its files, and whether the restore is refused for a taken name.
    let mut ways: Vec<Vec<usize>> = Vec::new();
    let mut restored = BTreeMap::new();
    for folder in &plan.folders {
        let model = world.node_of(&history, folder.model);
        let living = world.living(&world.nodes[model].path).filter(|_| !request.is_elsewhere);
        if living.is_some_and(|at| !world.nodes[at].is_dir() || !folder.may_exist) {
            return 0;
        }
        ways.push(match &folder.parent {
            Some((parent, _)) => [&ways[*parent][..], &[living.unwrap_or(model)]].concat(),
            None if request.is_elsewhere => Vec::new(),
            None => world.above(model).chain([model]).collect(),
        });
        for (_, entry) in &folder.files {
            let file = entry.key.ino as usize - 1;
            assert_eq!(world.nodes[file].path.parent(), Some(&*world.nodes[model].path));
            assert!(restored.insert(&*world.nodes[file].path, (file, ways.len() - 1)).is_none(), "a name comes twice");
        }
    }
    // These entries name no process, so only the last one is certain. A put as the last one makes the restore go by time.
    let has_replaced = world.nodes.iter().any(|node| matches!(node.removal, Some((_, RemovalManner::Replaced))));
    let takes_all = request.takes_uncertain || request.is_by_time || has_replaced;
    assert!(takes_all || restored.len() <= 1, "R116: uncertain names come back: {restored:?}");
    // The user has named this directory, so he answers for what was above it.
    let is_reachable = |at: usize| world.above(at).all(|dir| world.nodes[dir].lets_in(request.uid));
    let is_removal = |at: usize| world.nodes[at].path == path && world.nodes[at].removal.is_some();
    let named = (0..world.nodes.len()).rfind(|at| is_removal(*at) && is_reachable(*at));
    let mut joined = 0;
    for (at, (file, folder)) in &restored {
        // `--since` also takes a file that a put has replaced.
        let last_removed = world.nodes.iter().rposition(|node| node.path == *at && node.removal.is_some());
        let is_last = last_deleted.get(at) == Some(file) || last_removed == Some(*file);
        // The last file of a path may be one of another user, or in a directory that this one cannot reach.
        assert!(is_last || request.uid != 0 || *at == path, "R116: {at:?} comes back with an earlier content");
        let is_inside = |dir: &usize| world.nodes[*dir].path.starts_with(path);
        let own_top = world.above(*file).take_while(is_inside).last().unwrap_or(*file);
        let leader = ways.iter().flatten().copied().find(|dir| world.nodes[*dir].path == path);
        let is_named = [named, world.living(path)].contains(&Some(own_top)) || path == Path::new("/");
        let shared = |dir: &usize| {
            [named, world.living(path)].into_iter().flatten().any(|top| world.above(top).any(|it| it == *dir))
        };
        let before = world.readers(world.above(*file).filter(|dir| is_inside(dir) || !is_named && !shared(dir)));
        let after = world.readers(ways[*folder].iter().copied());
        assert!(
            after.is_subset(&before),
            "R116: {at:?} gets the readers {after:?} instead of {before:?} under {leader:?}, for {path:?}"
        );
        joined += usize::from(ways[*folder].last() != Some(&world.nodes[*file].parent));
    }
    for (at, file) in last_deleted.iter().filter(|_| request.uid == 0 && !plan.folders.is_empty()) {
        let is_left_out = plan.left_out.iter().any(|it| at.starts_with(&it.path));
        let uncertain =
            plan.left_out.iter().filter(|it| it.why == RestoreChoice::Uncertain).map(|it| it.path.as_path());
        let has_other_kind =
            restored.keys().copied().chain(uncertain).any(|other| at.starts_with(other) || other.starts_with(at));
        assert!(restored.contains_key(at) || is_left_out || has_other_kind, "R116: {at:?} ({file}) is lost silently");
    }
    joined
}

fn world_after(steps: &[(bool, usize, u16)]) -> World {
    let mut world = World { nodes: Vec::new(), now: 0 };
    world.add(Path::new("/"), FileKind::Directory, 22);
    for &(is_kept, key, x) in steps {
        world.now += 1;
        world.put(Path::new(KEYS[key]), x);
        world.now += 1;
        world.delete(Path::new(KEYS[if is_kept { usize::from(x) % KEYS.len() } else { key }]));
    }
    world
}

#[test]
fn r116_equal_prefixes_join_up_to_the_first_other_one() {
    // The second `/d` is private, and the others are public.
    let steps = [(false, 0, 0xffff), (false, 0, 0), (false, 1, 0xffff), (false, 2, 0xffff)];
    let world = world_after(&steps.map(|(is_kept, key, x)| (is_kept, key, if x == 0 { 0 } else { 0o556 })));
    let request = Request { since: 1000, takes_uncertain: true, ..Request::default() };
    assert_eq!(check(&world, Path::new("/d"), &request), 1);
    let (plan, _) = world.plan(Path::new("/d"), request).unwrap();
    let left_out = Vec::from_iter(plan.left_out.iter().map(|it| (it.entry.key.removed_at, it.why)));
    assert_eq!(left_out, [(4, RestoreChoice::OtherPermissions), (2, RestoreChoice::OtherPermissions)]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn r116_a_restore_brings_no_wrong_byte_and_no_new_reader(
        steps in prop::collection::vec((prop::bool::weighted(0.2), 0..KEYS.len(), any::<u16>()), 1..12),
        uid in prop_oneof![3 => Just(0u32), 1 => 1..3u32],
        is_elsewhere: bool,
        is_by_time: bool,
        takes_uncertain: bool,
    ) {
        let world = world_after(&steps);
        for path in DIRS {
            check(&world, Path::new(path), &Request { uid, since: 1000, is_elsewhere, is_by_time, takes_uncertain, ..Request::default() });
        }
    }
}
