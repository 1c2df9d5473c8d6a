//! Random calls on a tree and on the local disk, over several generations. The plan of each one runs on a local copy of the
//! base, in which hard links are split as in a clone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata, Permissions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use pando_job_tree::{AttributeChanges, BLOCK_BYTES, NodeId, RenameMode, Step, Tree, plan};
use pando_proto::mds::{FileKind, TreeEntry};
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use rustix::fs::{AtFlags, CWD, FallocateFlags, RenameFlags, Timespec, Timestamps, renameat_with, utimensat};

use crate::rig::{TestDisk, find, load_with, loader, new_node};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const GENERATIONS: usize = 5;
const MAX_DEPTH: usize = 5;
/// The times of all inodes of a base. Those of the job's calls follow.
const BASE_TIME: i64 = 1000;

fn kind_of(found: &Metadata) -> FileKind {
    match found.file_type() {
        kind if kind.is_dir() => FileKind::Directory,
        kind if kind.is_symlink() => FileKind::Symlink,
        _ => FileKind::File,
    }
}

/// Returns a directory and all below it, each with the position of its parent. Entries are in the order of their names.
fn walk(top: &Path) -> Vec<(String, Metadata, usize)> {
    let mut found = vec![(String::new(), top.metadata().unwrap(), 0)];
    let mut next = 0;
    while let Some((path, metadata, _)) = found.get(next).cloned() {
        if metadata.is_dir() {
            let names = fs::read_dir(top.join(&path)).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
            for name in BTreeSet::from_iter(names) {
                let path = Path::new(&path).join(name).into_os_string().into_string().unwrap();
                found.push((path.clone(), top.join(path).symlink_metadata().unwrap(), next));
            }
        }
        next += 1;
    }
    found
}

fn set_mtime(path: &Path, nanos: i64) {
    let time = Timespec { tv_sec: nanos, tv_nsec: 0 };
    utimensat(CWD, path, &Timestamps { last_access: time, last_modification: time }, AtFlags::SYMLINK_NOFOLLOW)
        .unwrap();
}

/// Copies a tree as a clone does.
fn copy(from: &Path, to: &Path) {
    let all = walk(from);
    for (path, found, _) in &all {
        match kind_of(found) {
            FileKind::Directory => fs::create_dir(to.join(path)).unwrap(),
            FileKind::Symlink => symlink("target", to.join(path)).unwrap(),
            _ => drop(fs::copy(from.join(path), to.join(path)).unwrap()),
        }
        if !found.is_symlink() {
            fs::set_permissions(to.join(path), found.permissions()).unwrap();
        }
    }
    all.iter().for_each(|(path, ..)| set_mtime(&to.join(path), BASE_TIME));
}

struct Job {
    tree: Tree,
    /// The local trees: the base, and the one that gets the same calls as the job's.
    base: PathBuf,
    twin: PathBuf,
    now: i64,
}

impl Job {
    fn start(twin: &Path, base: PathBuf, memory_bytes: usize) -> Self {
        copy(twin, &base);
        let entry = |(path, found, parent): &(String, Metadata, usize)| TreeEntry {
            parent: *parent as u32,
            name: path.rsplit('/').next().unwrap().to_owned().into(),
            kind: kind_of(found).into(),
            mode: found.mode() & 0o7777,
            size: found.len(),
            mtime: BASE_TIME,
            ctime: BASE_TIME,
            number: 40 << 48 | (found.ino() + 1),
            link_salt: (found.nlink() > 1).then_some(7),
            link_target: if found.is_symlink() { "target".into() } else { Bytes::new() },
            ..TreeEntry::default()
        };
        let entries = walk(twin)[1..].iter().map(entry).collect();
        let mut tree = load_with(loader(&TestDisk::new(usize::MAX), memory_bytes, None), entries);
        let mode = Some(twin.metadata().unwrap().mode() & 0o7777);
        tree.set_attributes(NodeId::TOP, &AttributeChanges { mode, ..Default::default() }, BASE_TIME).unwrap();
        Self { tree, base, twin: twin.to_owned(), now: BASE_TIME }
    }

    fn read(&self, node: NodeId, range: std::ops::Range<u64>) -> Bytes {
        let mut base = Vec::new();
        if let Some(needed) = self.tree.base_read(node, &range).unwrap() {
            let path = String::from_utf8(self.tree.base_path(node).unwrap()).unwrap();
            base.resize((needed.range.end - needed.range.start) as usize, 0);
            File::open(self.base.join(path)).unwrap().read_exact_at(&mut base, needed.range.start).unwrap();
        }
        self.tree.read(node, &range, base.into()).unwrap()
    }

    /// Makes a call on names in both trees, and compares the errors.
    fn change_names(&mut self, dice: &mut ChaCha8Rng, all: &[(String, Metadata, usize)]) {
        let dirs = Vec::from_iter(all.iter().filter(|it| it.1.is_dir() && it.0.len() < 2 * MAX_DEPTH));
        let [(dir, name, path), (other_dir, other_name, other_path)] = [(); 2].map(|()| {
            let dir = &dirs.choose(dice).unwrap().0;
            let name = NAMES.choose(dice).unwrap();
            (find(&self.tree, dir), name.as_bytes(), self.twin.join(dir).join(name))
        });
        let Self { tree, now, .. } = self;
        let now = *now;
        let mut create = |kind, mode| tree.create(dir, Some(name), &new_node(kind, mode), now).map(drop);
        let with_mode = |mode| fs::set_permissions(&path, Permissions::from_mode(mode));
        let roll = dice.random_range(0..16);
        let (own, local) = match roll {
            0..3 => (create(FileKind::File, 0o640), File::create_new(&path).and_then(|_| with_mode(0o640))),
            3..6 => (create(FileKind::Directory, 0o750), fs::create_dir(&path).and_then(|()| with_mode(0o750))),
            6 => (create(FileKind::Symlink, 0o777), symlink("target", &path)),
            7 => (tree.remove(dir, name, false, now), fs::remove_file(&path)),
            8 => (tree.remove(dir, name, true, now), fs::remove_dir(&path)),
            9..11 => {
                let source = &all.choose(dice).unwrap().0;
                (tree.link(find(tree, source), dir, name, now), fs::hard_link(self.twin.join(source), &path))
            }
            _ => {
                let modes = [
                    (RenameMode::Replace, RenameFlags::empty()),
                    (RenameMode::NoReplace, RenameFlags::NOREPLACE),
                    (RenameMode::Exchange, RenameFlags::EXCHANGE),
                ];
                let (mode, flags) = *modes.choose(dice).unwrap();
                let local = renameat_with(CWD, &path, CWD, &other_path, flags).map_err(Into::into);
                (tree.rename((dir, name), (other_dir, other_name), mode, now), local)
            }
        };
        let local = local.map_err(|error| error.raw_os_error().unwrap());
        assert_eq!(own.map_err(|errno| errno.0), local, "call {roll} on {path:?} and {other_path:?}");
    }

    fn change_file(&mut self, dice: &mut ChaCha8Rng, path: &str) {
        let node = find(&self.tree, path);
        let file = File::options().read(true).write(true).open(self.twin.join(path)).unwrap();
        let near_border = |dice: &mut ChaCha8Rng| match dice.random_range(0..3) {
            0 => dice.random_range(0..20),
            1 => BLOCK_BYTES - 10 + dice.random_range(0..20),
            _ => dice.random_range(0..2 * BLOCK_BYTES + 100),
        };
        let offset = near_border(dice);
        let length = 1 + near_border(dice);
        match dice.random_range(0..8) {
            0..3 => {
                let data = Vec::from_iter((0..length).map(|at| (self.now as u64 + at % 251) as u8));
                assert_eq!(self.tree.write(node, offset, &data, false, self.now), Ok(data.len()));
                file.write_all_at(&data, offset).unwrap();
            }
            3 => {
                let changes = AttributeChanges { size: Some(offset), ..Default::default() };
                self.tree.set_attributes(node, &changes, self.now).unwrap();
                file.set_len(offset).unwrap();
            }
            4 => {
                self.tree.allocate(node, offset..offset + length, true, false, self.now).unwrap();
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                rustix::fs::fallocate(&file, flags, offset, length).unwrap();
            }
            5 => {
                let mode = 0o600 | dice.random_range(0..0o100);
                let changes = AttributeChanges { mode: Some(mode), ..Default::default() };
                self.tree.set_attributes(node, &changes, self.now).unwrap();
                file.set_permissions(Permissions::from_mode(mode)).unwrap();
            }
            _ => {
                let mut expected = vec![0; length as usize];
                let count = file.read_at(&mut expected, offset).unwrap();
                assert!(self.read(node, offset..offset + length) == expected[..count], "{path} at {offset}");
                // A hole has only zeros.
                if let Ok(data) = self.tree.seek(node, offset, true).unwrap().offset {
                    assert!(self.read(node, offset..data).iter().all(|byte| *byte == 0));
                    assert!(self.tree.seek(node, data, false).unwrap().offset.unwrap() > data);
                }
            }
        }
    }

    /// Compares the names, kinds, modes and bytes with those of a local tree. Returns each inode with the local one.
    fn compare(&self, local: &Path) -> Vec<(NodeId, Metadata)> {
        let all = walk(local);
        let mut pairs = Vec::new();
        for (position, (path, found, parent)) in all.iter().enumerate() {
            let node = find(&self.tree, path);
            let (own, _) = self.tree.attributes(node).unwrap();
            assert_eq!((own.kind, own.mode), (kind_of(found), found.mode() & 0o7777), "{path}");
            if found.is_file() {
                assert!(self.read(node, 0..u64::MAX) == fs::read(local.join(path)).unwrap(), "{path}");
                assert_eq!(own.size, found.len());
            } else if found.is_dir() {
                let listed = Vec::from_iter(self.tree.list(node, 0).unwrap());
                let entries = Vec::from_iter(all[1..].iter().filter(|it| it.2 == position));
                assert_eq!(listed.len(), 2 + entries.len(), "{path}");
                assert_eq!(listed[1].node, find(&self.tree, &all[*parent].0));
                assert_eq!(own.links as usize, 2 + entries.iter().filter(|it| it.1.is_dir()).count());
            }
            pairs.push((node, found.clone()));
        }
        pairs
    }

    fn write_changes(&self, path: &Path, node: NodeId) {
        let file = File::options().write(true).open(path).unwrap();
        if let Some(changes) = self.tree.file_changes(node).unwrap() {
            file.set_len(changes.base_size).unwrap();
            for range in changes.written {
                file.write_all_at(&self.tree.read(node, &range, Bytes::new()).unwrap(), range.start).unwrap();
            }
        }
        file.set_len(self.tree.attributes(node).unwrap().0.size).unwrap();
    }

    /// Runs the plan on a clone, and checks that the next job would see this tree.
    fn promote(&self, dice: &mut ChaCha8Rng, clone: &Path, numbers_in_base: &BTreeMap<String, NodeId>) {
        copy(&self.base, clone);
        let ino = |path: &Path| path.symlink_metadata().unwrap().ino();
        let identity = |(path, node): (&String, &NodeId)| (ino(&clone.join(path)), (*node, BASE_TIME));
        let mut identities = BTreeMap::from_iter(numbers_in_base.iter().map(identity));
        let at = |path: &[u8]| clone.join(str::from_utf8(path).unwrap());
        let mut set_attributes = |path: &Path, node| {
            let (shown, _) = self.tree.attributes(node).unwrap();
            if shown.kind != FileKind::Symlink {
                fs::set_permissions(path, Permissions::from_mode(shown.mode)).unwrap();
            }
            set_mtime(path, shown.mtime);
            identities.insert(ino(path), (node, shown.ctime));
        };
        for mut stage in plan(&self.tree, "moved-").unwrap() {
            stage.shuffle(dice);
            for step in stage {
                match step {
                    Step::Rename { from, to } => {
                        renameat_with(CWD, at(&from), CWD, at(&to), RenameFlags::NOREPLACE).unwrap();
                    }
                    Step::Remove { path, is_dir: true } => fs::remove_dir_all(at(&path)).unwrap(),
                    Step::Remove { path, is_dir: false } => fs::remove_file(at(&path)).unwrap(),
                    Step::Create { path, node } => match self.tree.attributes(node).unwrap().0.kind {
                        FileKind::Directory => fs::create_dir(at(&path)).unwrap(),
                        FileKind::Symlink => {
                            symlink("target", at(&path)).unwrap();
                            set_attributes(&at(&path), node);
                        }
                        _ => {
                            File::create_new(at(&path)).unwrap();
                            self.write_changes(&at(&path), node);
                            set_attributes(&at(&path), node);
                        }
                    },
                    Step::Rewrite { path, node } => self.write_changes(&at(&path), node),
                    Step::Link { from, to } => fs::hard_link(at(&from), at(&to)).unwrap(),
                    Step::Finish { path, node, .. } => set_attributes(&at(&path), node),
                }
            }
        }
        for (node, found) in self.compare(clone) {
            let (shown, _) = self.tree.attributes(node).unwrap();
            assert_eq!((identities[&found.ino()], found.mtime()), ((node, shown.ctime), shown.mtime), "R158");
            if shown.ctime != BASE_TIME && !found.is_dir() {
                assert_eq!(found.nlink(), u64::from(shown.links), "R160: a changed file has real links");
            }
        }
    }
}

fn run(seed: u64) {
    let dice = &mut ChaCha8Rng::seed_from_u64(seed);
    let work = tempfile::tempdir().unwrap();
    let twin = work.path().join("twin");
    fs::create_dir(&twin).unwrap();
    for generation in 0..GENERATIONS {
        let memory_bytes = *[0, 100_000, usize::MAX].choose(dice).unwrap();
        let mut job = Job::start(&twin, work.path().join(format!("base{generation}")), memory_bytes);
        let numbers = BTreeMap::from_iter(walk(&twin).into_iter().map(|it| (it.0.clone(), find(&job.tree, &it.0))));
        // After few calls, most of the base is unchanged.
        for _ in 0..*[3, 15, 100].choose(dice).unwrap() {
            job.now += 1;
            let all = walk(&twin);
            match all.choose(dice).unwrap() {
                (path, found, _) if found.is_file() => job.change_file(dice, path),
                _ => job.change_names(dice, &all),
            }
        }
        let mut inodes = BTreeMap::new();
        for (node, found) in job.compare(&twin) {
            assert_eq!(*inodes.entry(node).or_insert(found.ino()), found.ino(), "two files have one number");
            assert!(u32::try_from(node.0).is_ok(), "R166");
            assert!(found.is_dir() || u64::from(job.tree.attributes(node).unwrap().0.links) == found.nlink());
        }
        job.promote(dice, &work.path().join(format!("clone{generation}")), &numbers);
    }
}

#[test]
fn r160_a_job_behaves_as_a_local_disk_and_its_plan_gives_a_clone_the_same_tree() {
    let number = |name, default| std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default);
    let first = number("PROPTEST_RNG_SEED", 1);
    for seed in first..first + number("PANDO_SEEDS", 20) {
        println!("seed {seed}");
        run(seed);
    }
}
