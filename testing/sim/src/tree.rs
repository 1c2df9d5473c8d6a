//! Model of a tree with hard links and open files. No name is used both for files and for directories.

use std::collections::BTreeMap;
use std::rc::Rc;

use pando_proto::Errno;

use crate::mount::Syscall;

/// The paths below a directory, each with its content, or with `None` for a directory.
pub(crate) type View = BTreeMap<String, Option<Rc<String>>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Node {
    Directory,
    /// A file, with the index of its content.
    File(usize),
}

pub(crate) struct Tree {
    paths: BTreeMap<String, Node>,
    /// Views share the contents that have not changed.
    contents: Vec<Rc<String>>,
    /// The index of the content for each file descriptor.
    open: BTreeMap<usize, usize>,
}

pub(crate) fn is_within(path: &str, dir: &str) -> bool {
    path.strip_prefix(dir).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn resize(content: &mut String, size: usize) {
    content.truncate(size);
    content.push_str(&"\0".repeat(size - content.len()));
}

impl Tree {
    pub fn new(root: &str) -> Self {
        Self { paths: [(root.to_owned(), Node::Directory)].into(), contents: Vec::new(), open: BTreeMap::new() }
    }

    /// Creates the tree of a clone at `top`, in which each name has a file of its own.
    pub fn of_view(top: &str, view: &View) -> Self {
        let mut tree = Self::new(top);
        for (path, content) in view {
            let node = if content.is_some() { Node::File(tree.contents.len()) } else { Node::Directory };
            tree.paths.insert(format!("{top}{path}"), node);
            tree.contents.extend(content.clone());
        }
        tree
    }

    pub fn view(&self, top: &str) -> View {
        let below = self.paths.keys().filter(|path| *path != top && is_within(path, top));
        let content = |path: &str| self.file(path).ok().map(|file| Rc::clone(&self.contents[file]));
        below.map(|path| (path[top.len()..].to_owned(), content(path))).collect()
    }

    /// Returns the open file descriptors.
    pub fn fds(&self) -> Vec<usize> {
        self.open.keys().copied().collect()
    }

    /// Returns the paths of all directories, or of all files.
    pub fn paths(&self, of_dirs: bool) -> Vec<String> {
        self.paths.keys().filter(|path| (self.paths[*path] == Node::Directory) == of_dirs).cloned().collect()
    }

    /// Returns the content of a file that has only this name.
    pub fn unshared_content(&self, path: &str) -> Option<&String> {
        self.file(path).ok().filter(|file| self.links(*file) == 1).map(|file| &*self.contents[file])
    }

    /// Returns the link count of an open file.
    pub fn links_of_open(&self, fd: usize) -> Option<usize> {
        self.open.get(&fd).map(|file| self.links(*file))
    }

    fn links(&self, file: usize) -> usize {
        self.paths.values().filter(|node| **node == Node::File(file)).count()
    }

    fn node(&self, path: &str) -> Result<Node, Errno> {
        self.paths.get(path).copied().ok_or(Errno::ENOENT)
    }

    /// Returns the number that all names of a file share.
    pub fn file(&self, path: &str) -> Result<usize, Errno> {
        if let Node::File(file) = self.node(path)? { Ok(file) } else { Err(Errno::EISDIR) }
    }

    /// Returns the names in a directory.
    pub fn names(&self, dir: &str) -> Vec<&str> {
        let parts = self.paths.keys().filter_map(|path| path.rsplit_once('/'));
        parts.filter(|(parent, _)| *parent == dir).map(|(_, name)| name).collect()
    }

    fn stat(&self, node: Node, path: &str) -> String {
        if let Node::File(file) = node {
            return format!("{} {}", self.links(file), self.contents[file].len());
        }
        let names = self.names(path);
        let dirs = names.iter().filter(|name| self.paths[&format!("{path}/{name}")] == Node::Directory);
        format!("{} {}", 2 + dirs.count(), names.len())
    }

    fn create(&mut self, path: &str, node: Node) -> Result<(), Errno> {
        if self.paths.contains_key(path) {
            return Err(Errno::EEXIST);
        }
        self.paths.insert(path.to_owned(), node);
        Ok(())
    }

    /// Removes a path and all paths below it, and returns them as paths below `to`.
    fn take_renamed(&mut self, from: &str, to: &str) -> Vec<(String, Node)> {
        let taken = self.paths.extract_if(.., |path, _| is_within(path, from));
        taken.map(|(path, node)| (path.replacen(from, to, 1), node)).collect()
    }

    fn rename(&mut self, from: &str, to: &str, is_exchange: bool) -> Result<(), Errno> {
        self.node(from).and(self.node(if is_exchange { to } else { from }))?;
        if from == to || self.file(from).is_ok() && self.file(from) == self.file(to) {
            return Ok(());
        } else if is_within(to, from) || is_exchange && is_within(from, to) {
            return Err(Errno::EINVAL);
        } else if !is_exchange && !self.names(to).is_empty() {
            return Err(Errno::ENOTEMPTY);
        }
        let (moved, replaced) = (self.take_renamed(from, to), self.take_renamed(to, from));
        self.paths.extend(replaced.into_iter().filter(|_| is_exchange).chain(moved));
        Ok(())
    }

    /// Runs a system call. The parents of its paths must exist.
    pub fn call(&mut self, call: Syscall<'_>) -> Result<String, Errno> {
        match call {
            Syscall::Mkdir(path) => self.create(path, Node::Directory)?,
            Syscall::Rmdir(path) if !self.names(path).is_empty() => return Err(Errno::ENOTEMPTY),
            Syscall::Rmdir(path) | Syscall::Unlink(path) => drop(self.paths.remove(path).ok_or(Errno::ENOENT)?),
            Syscall::Rename(from, to) => self.rename(from, to, false)?,
            Syscall::Exchange(one, other) => self.rename(one, other, true)?,
            Syscall::Link(old, new) => self.create(new, self.node(old)?)?,
            Syscall::Truncate(path, size) => {
                self.file(path).map(|at| resize(Rc::make_mut(&mut self.contents[at]), size as usize))?
            }
            Syscall::Put(path, data) => match self.create(path, Node::File(self.contents.len())) {
                Ok(()) => self.contents.push(data.to_owned().into()),
                Err(_) => self.file(path).map(|file| self.contents[file] = data.to_owned().into())?,
            },
            Syscall::Open(fd, path) => drop(self.open.insert(fd, self.file(path)?)),
            Syscall::Close(fd) => drop(self.open.remove(&fd)),
            Syscall::Write(fd, offset, data) => {
                let content = Rc::make_mut(&mut self.contents[self.open[&fd]]);
                let start = offset.map_or(content.len(), |offset| offset as usize);
                resize(content, content.len().max(start + data.len()));
                content.replace_range(start..start + data.len(), data);
            }
            Syscall::Fsync(_) | Syscall::Sync => {}
            Syscall::Read(fd) => return Ok(self.contents[self.open[&fd]].to_string()),
            Syscall::Fstat(fd) => return Ok(self.stat(Node::File(self.open[&fd]), "")),
            Syscall::Get(path) => return Ok(self.contents[self.file(path)?].to_string()),
            Syscall::Stat(path) => return Ok(self.stat(self.node(path)?, path)),
            Syscall::List(path) => return self.node(path).map(|_| self.names(path).join(" ")),
            Syscall::Symlink(..) | Syscall::ReadLink(_) => return Err(Errno::EINVAL),
        }
        Ok(String::new())
    }
}
