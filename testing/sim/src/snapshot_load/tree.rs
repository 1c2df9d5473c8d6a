//! A model of a tree, and random changes of it. Each change is one that no snapshot can have in part.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_client::{Client, FileKind, ReadDirOptions, Result};
use rand::Rng as _;
use rand::seq::IteratorRandom as _;
use rand_chacha::ChaCha8Rng;

use crate::mount::Syscall;

/// The size of an object in the run.
pub(crate) const OBJECT_BYTES: u64 = 64 << 10;
/// Each write has so many bytes, at a multiple of that. So it lies in one object, and either overwrites or extends.
const SLOT_BYTES: u64 = 16;
/// The offsets of writes and the sizes of truncations: inline, and in three objects.
const OFFSETS: [u64; 7] = [0, 16, 1024, 8192, OBJECT_BYTES - 16, OBJECT_BYTES, 2 * OBJECT_BYTES + 32];
const MAX_OPEN_FILES: usize = 3;

/// The paths below a directory, each with its content, or with `None` for a directory.
pub(super) type View = BTreeMap<String, Option<Bytes>>;

/// Reads a tree from the cluster.
pub(super) async fn read(client: &Client, top: &str) -> Result<View> {
    let mut view = View::new();
    let mut dirs = vec![String::new()];
    while let Some(dir) = dirs.pop() {
        let options = ReadDirOptions { bodies: true, page: 3, ..ReadDirOptions::default() };
        let entries: Vec<_> = client.read_dir_with(format!("{top}{dir}"), options).await?.try_collect().await?;
        let reads = stream::iter(entries).map(async |entry| {
            let path = format!("{dir}/{}", entry.file_name().display());
            let content = match (entry.kind(), entry.body()) {
                (FileKind::Directory, _) => None,
                (_, Some(body)) => Some(body.clone()),
                _ => Some(client.read(format!("{top}{path}")).await?),
            };
            Ok::<_, pando_client::Error>((path, content))
        });
        let found: Vec<_> = reads.buffered(4).try_collect().await?;
        dirs.extend(found.iter().filter(|(_, content)| content.is_none()).map(|(path, _)| path.clone()));
        view.extend(found);
    }
    Ok(view)
}

/// Describes the first path in which two views differ.
pub(super) fn difference(seen: &View, expected: &View) -> String {
    let describe = |view: &View, path: &String| {
        let text = |content: &Bytes| {
            format!("{} bytes: {}", content.len(), String::from_utf8_lossy(content).replace('\0', ""))
        };
        view.get(path).map(|content| content.as_ref().map(text))
    };
    let path = seen.keys().chain(expected.keys()).find(|path| seen.get(*path) != expected.get(*path));
    path.map_or_else(String::new, |path| {
        format!("{path} is {:?} instead of {:?}", describe(seen, path), describe(expected, path))
    })
}

/// A change, with the names and the data that it needs.
#[derive(Debug)]
pub(super) enum Change {
    Mkdir(String),
    Rmdir(String),
    Create(String),
    Unlink(String),
    Rename(String, String),
    Link(String, String),
    Truncate(String, u64),
    Open(usize, String),
    Close(usize),
    Write(usize, Option<u64>, String),
}

impl Change {
    pub fn as_call(&self) -> Syscall<'_> {
        match self {
            Self::Mkdir(path) => Syscall::Mkdir(path),
            Self::Rmdir(path) => Syscall::Rmdir(path),
            Self::Create(path) => Syscall::Put(path, ""),
            Self::Unlink(path) => Syscall::Unlink(path),
            Self::Rename(from, to) => Syscall::Rename(from, to),
            Self::Link(old, new) => Syscall::Link(old, new),
            Self::Truncate(path, size) => Syscall::Truncate(path, *size),
            Self::Open(fd, path) => Syscall::Open(*fd, path),
            Self::Close(fd) => Syscall::Close(*fd),
            Self::Write(fd, offset, data) => Syscall::Write(*fd, *offset, data),
        }
    }
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct Tree {
    /// The directories that never move.
    fixed: Vec<String>,
    /// The other paths, each with the number of its file.
    names: BTreeMap<String, Option<usize>>,
    files: Vec<Bytes>,
    /// The numbers of the open files, by their descriptors.
    open: BTreeMap<usize, usize>,
    steps: u64,
}

impl Tree {
    pub fn with_dirs(fixed: Vec<String>) -> Self {
        Self { fixed, ..Self::default() }
    }

    /// Returns the model of a clone at `top`, in which each name has a file of its own.
    pub fn of_clone(top: &str, view: &View) -> Self {
        let mut tree = Self::with_dirs(vec![top.to_owned()]);
        for (path, content) in view {
            tree.names.insert(format!("{top}{path}"), content.as_ref().map(|_| tree.files.len()));
            tree.files.extend(content.clone());
        }
        tree
    }

    pub fn view(&self, top: &str) -> View {
        let all = self.fixed.iter().map(|dir| (dir, &None)).chain(&self.names);
        let below =
            all.filter_map(|(path, file)| Some((path.strip_prefix(top).filter(|it| it.starts_with('/'))?, file)));
        below.map(|(path, file)| (path.to_owned(), file.map(|file| self.files[file].clone()))).collect()
    }

    /// Returns the changes that close all files.
    pub fn close_all(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.open).into_keys().map(Change::Close).collect()
    }

    /// Chooses a change that succeeds, and applies it to the model. `tag` makes new names and data unique.
    pub fn change(&mut self, dice: &mut ChaCha8Rng, tag: u64) -> Change {
        self.steps += 1;
        let unique = tag * 10_000 + self.steps;
        loop {
            if let Some(change) = self.choose(dice, unique) {
                self.apply(&change);
                return change;
            }
        }
    }

    fn choose(&self, dice: &mut ChaCha8Rng, unique: u64) -> Option<Change> {
        let named =
            |is_file: bool| self.names.iter().filter(move |(_, it)| it.is_some() == is_file).map(|(path, _)| path);
        let new = format!("{}/{unique}", self.fixed.iter().chain(named(false)).choose(dice)?);
        let file = named(true).choose(dice).cloned();
        let dir = named(false).choose(dice).cloned();
        let fd = self.open.keys().copied().choose(dice);
        let offset = OFFSETS.into_iter().choose(dice)?;
        let data = format!("{unique:>width$}", width = SLOT_BYTES as usize);
        let is_below = |path: &str, dir: &str| path.starts_with(&format!("{dir}/"));
        Some(match dice.random_range(0..24) {
            0 => Change::Mkdir(new),
            1 => Change::Rmdir(dir.filter(|dir| !self.names.keys().any(|path| is_below(path, dir)))?),
            2 => Change::Rename(dir.filter(|dir| !is_below(&new, dir))?, new),
            3..=5 => Change::Create(new),
            6 => Change::Unlink(file?),
            7 | 8 => Change::Rename(file?, new),
            9 => {
                let file = file?;
                let replaced = named(true).filter(|other| self.names[*other] != self.names[&file]).choose(dice)?;
                Change::Rename(file, replaced.clone())
            }
            10 => Change::Link(file?, new),
            11 | 12 => Change::Truncate(file?, offset),
            13..=15 => Change::Open((0..MAX_OPEN_FILES).find(|fd| !self.open.contains_key(fd))?, file?),
            16 | 17 => Change::Close(fd?),
            18 => Change::Write(fd?, None, data),
            _ => Change::Write(fd?, Some(offset), data),
        })
    }

    fn apply(&mut self, change: &Change) {
        match change {
            Change::Mkdir(path) => drop(self.names.insert(path.clone(), None)),
            Change::Rmdir(path) | Change::Unlink(path) => drop(self.names.remove(path)),
            Change::Create(path) => {
                self.names.insert(path.clone(), Some(self.files.len()));
                self.files.push(Bytes::new());
            }
            Change::Rename(from, to) => {
                let below = format!("{from}/");
                let moved: Vec<_> =
                    self.names.extract_if(.., |path, _| path == from || path.starts_with(&below)).collect();
                self.names.extend(moved.into_iter().map(|(path, file)| (path.replacen(from, to, 1), file)));
            }
            Change::Link(old, new) => drop(self.names.insert(new.clone(), self.names[old])),
            Change::Truncate(path, size) => {
                self.edit(self.names[path].unwrap_or(0), |content| content.resize(*size as usize, 0));
            }
            Change::Open(fd, path) => drop(self.open.insert(*fd, self.names[path].unwrap_or(0))),
            Change::Close(fd) => drop(self.open.remove(fd)),
            Change::Write(fd, offset, data) => self.edit(self.open[fd], |content| {
                let start = offset.map_or(content.len(), |offset| offset as usize);
                content.resize(content.len().max(start + data.len()), 0);
                content[start..start + data.len()].copy_from_slice(data.as_bytes());
            }),
        }
    }

    fn edit(&mut self, file: usize, change: impl FnOnce(&mut Vec<u8>)) {
        let mut content = self.files[file].to_vec();
        change(&mut content);
        self.files[file] = content.into();
    }
}
