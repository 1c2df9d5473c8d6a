//! Contradictions between records.

use std::fmt;

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::mds::InodeRecord;

use crate::store::inode::is_remains;
use crate::store::records::Key;

/// Name of an inode in a directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Name {
    /// The directory.
    pub dir: Ino,
    /// The name in the directory.
    pub name: Box<[u8]>,
    /// The inode to which the name leads.
    pub ino: Ino,
}

impl Name {
    /// Copies the name, so that it does not keep a whole page of records in memory.
    pub fn new(dir: Ino, name: &Bytes, ino: Ino) -> Self {
        Self { dir, name: name[..].into(), ino }
    }

    /// Returns the primary name of an inode (R15). The root, inodes without a name, and remains (R130) have none.
    pub fn primary(ino: Ino, inode: &InodeRecord) -> Option<Self> {
        (ino != Ino::ROOT && !inode.dead && !is_remains(inode)).then(|| Self::new(Ino(inode.parent), &inode.name, ino))
    }
}

/// Contradiction between records, or between records and objects.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Finding {
    /// The records of an inode contradict each other.
    Inode(Ino, InodeProblem),
    /// Half of a name is missing. `true`: the directory has the name, and the inode does not exist or does not refer to
    /// it. `false`: the inode refers to the name, and the directory does not have it.
    Name(Name, bool),
    /// A directory is below itself, and so cannot be reached.
    Loop(Ino),
    /// An object belongs to no file.
    LeakedObject(Ino, u64),
    /// The body with this key belongs to no file.
    LeakedBody(Key),
    /// A version of this inode, or the inode as a clone, lacks its body.
    LostContent(Ino),
}

impl Finding {
    /// Returns the inode that the finding concerns.
    pub fn ino(&self) -> Option<Ino> {
        match self {
            Self::Inode(ino, _) | Self::Loop(ino) | Self::LostContent(ino) => Some(*ino),
            Self::Name(name, _) => Some(name.ino),
            Self::LeakedObject(ino, _) => Some(Ino(ino.0 & !pando_proto::generation::COPY_BIT)),
            Self::LeakedBody(key) => key.file_of_body(),
        }
    }
}

/// Contradiction between the records of one inode. Numbers are differences, because they stay the same while others
/// change the inode.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, derive_more::Display)]
pub enum InodeProblem {
    /// Other records of the inode exist, for example a body or names in a directory.
    #[display("is missing, but other records of it exist")]
    Missing,
    /// The inode has no name, and no record says that it is to be deleted.
    #[display("has no name and is never deleted")]
    Forgotten,
    /// The inode is in use, and also in the trash. The sweep would delete its content.
    #[display("is in use, and also in the trash")]
    InTrash,
    /// The link count is too high by this number.
    #[display("wrong link count, by {_0:+}")]
    Links(i64),
    /// The number of entries of the directory is too high by this number.
    #[display("wrong number of entries, by {_0:+}")]
    Entries(i64),
    /// The size is too high by this number of bytes, compared with the inline body.
    #[display("wrong size, by {_0:+} bytes")]
    Size(i64),
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Inode(ino, problem) => write!(out, "inode {ino}: {problem}"),
            Self::Name(Name { dir, name, ino }, true) => {
                write!(out, "name without inode: `{}` in directory {dir} leads to {ino}", name.escape_ascii())
            }
            Self::Name(Name { dir, name, ino }, false) => {
                write!(out, "inode without name: {ino} is not `{}` in directory {dir}", name.escape_ascii())
            }
            Self::Loop(ino) => write!(out, "directory {ino} is below itself"),
            Self::LeakedBody(key) => write!(
                out,
                "leaked content: that of {} in {} belongs to no file",
                super::bodies::writer_of(key),
                key.shard()
            ),
            Self::LostContent(ino) => write!(out, "lost content: a snapshot or a clone lacks that of {ino}"),
            Self::LeakedObject(ino, index) => match pando_proto::generation::original_of_copy(*ino, *index) {
                Some((ino, index)) => write!(out, "leaked object: a copy of {index} of {ino} belongs to no snapshot"),
                None => write!(out, "leaked object: {index} of {ino} belongs to no file"),
            },
        }
    }
}
