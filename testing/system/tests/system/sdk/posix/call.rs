//! Calls and answers, in a form that all compared file systems share.

use std::hash::{DefaultHasher, Hasher as _};

use pando_client::{Errno, FileKind};

/// A user on whose behalf calls are made.
#[derive(Clone, Debug)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
}

/// One call of one user.
#[derive(Clone, Debug)]
pub struct Step {
    /// Index into the list of users.
    pub user: usize,
    pub call: Call,
}

#[derive(Clone, Copy, Debug)]
pub enum Time {
    Keep,
    Now,
    /// Seconds since 1970, few enough to differ from every clock.
    At(u32),
}

#[derive(Clone, Copy, Debug)]
pub enum RenameHow {
    Replace,
    NoReplace,
    Exchange,
}

#[derive(Clone, Copy, Debug)]
pub enum XattrHow {
    Set,
    Create,
    Replace,
}

/// Flags of open(2).
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenHow {
    pub read: bool,
    pub write: bool,
    pub append: bool,
    pub truncate: bool,
    pub create: bool,
    pub exclusive: bool,
    pub no_follow: bool,
    pub directory: bool,
}

/// Operations that exist for handles and for paths.
#[derive(Clone, Debug)]
pub enum Change {
    Mode(u32),
    Owner(Option<u32>, Option<u32>),
    /// Access, modification.
    Times(Time, Time),
    Size(u64),
}

/// A call. Open files are known by small numbers, each user has its own.
#[derive(Clone, Debug)]
pub enum Call {
    Mkdir(String, u32),
    Rmdir(String),
    Unlink(String),
    Rename(String, String, RenameHow),
    Link(String, String),
    /// Text, then path.
    Symlink(String, String),
    Readlink(String),
    Stat {
        path: String,
        follow: bool,
    },
    Access(String, u32),
    Change {
        path: String,
        follow: bool,
        change: Change,
    },
    ReadFile(String),
    /// Path and length.
    WriteFile(String, usize),
    List(String),
    GetXattr(String, String),
    SetXattr(String, String, String, XattrHow),
    ListXattr(String),
    RemoveXattr(String, String),
    Open {
        file: usize,
        path: String,
        how: OpenHow,
        mode: u32,
    },
    ReadAt {
        file: usize,
        offset: u64,
        length: usize,
    },
    WriteAt {
        file: usize,
        offset: u64,
        length: usize,
    },
    StatFile(usize),
    ChangeFile(usize, Change),
    Close(usize),
}

/// The answer to a call. Both sides print it, and the texts are compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Done,
    Failed(Errno),
    /// Length and hash.
    Data(usize, u64),
    Text(String),
    Names(Vec<String>),
    Attributes(Attributes),
}

/// Attributes with a defined value. Not compared: sizes and link counts of directories, the time of access (Pando
/// changes it only on request), the time of the last change (no call can set it to a known value), setgid of files that
/// their group may not execute (it means nothing, and a write need not clear it).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attributes {
    pub kind: FileKind,
    pub mode: String,
    pub owner: (u32, u32),
    pub links: Option<u32>,
    pub size: Option<u64>,
    /// `None`: the present.
    pub modified: Option<i64>,
}

impl Attributes {
    pub fn new(kind: FileKind, mode: u32, owner: (u32, u32), links: u32, size: u64, modified: i64) -> Self {
        let is_dir = kind == FileKind::Directory;
        let mode = if !is_dir && mode & 0o010 == 0 { mode & !0o2000 } else { mode };
        Self {
            kind,
            mode: format!("{:o}", mode & 0o7777),
            owner,
            links: (!is_dir).then_some(links),
            size: (!is_dir).then_some(size),
            modified: (modified <= i64::from(u32::MAX) / 4).then_some(modified),
        }
    }
}

impl Answer {
    pub fn data(bytes: &[u8]) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(bytes);
        Self::Data(bytes.len(), hasher.finish())
    }

    pub fn names(mut names: Vec<String>) -> Self {
        names.sort();
        Self::Names(names)
    }
}

/// A file system that takes calls.
pub trait Executor {
    /// Runs one call to its end.
    fn call(&mut self, user: usize, call: &Call) -> Answer;
}

/// The whole tree as the first user sees it, a line for each inode.
pub fn tree(executor: &mut impl Executor) -> Vec<String> {
    let mut lines = Vec::new();
    let mut paths = vec![".".to_owned()];
    while let Some(path) = paths.pop() {
        let mut ask = |call| executor.call(0, &call);
        let found = ask(Call::Stat { path: path.clone(), follow: false });
        let content = match &found {
            Answer::Attributes(Attributes { kind: FileKind::File, .. }) => ask(Call::ReadFile(path.clone())),
            Answer::Attributes(Attributes { kind: FileKind::Symlink, .. }) => ask(Call::Readlink(path.clone())),
            _ => ask(Call::List(path.clone())),
        };
        let mut line = format!("{path}: {found:?} {content:?}");
        if !matches!(&found, Answer::Attributes(Attributes { kind: FileKind::Symlink, .. }))
            && let Answer::Names(names) = ask(Call::ListXattr(path.clone()))
        {
            for name in names {
                let value = ask(Call::GetXattr(path.clone(), name.clone()));
                line.push_str(&format!(" {name}={value:?}"));
            }
        }
        lines.push(line);
        if let Answer::Names(names) = content {
            paths.extend(names.iter().rev().map(|name| format!("{path}/{name}")));
        }
    }
    lines
}
