//! Recorded file operations (`traces/README.md` describes the format).

mod parse;
mod source;

use pando_proto::Errno;

pub use parse::{MAX_CALL_BYTES, Problem, TraceError, parse};
pub use source::{LoadError, Source, load};

pub use crate::target::{Attributes, Kind, OpenFlags};

/// Path, or target of a symlink, as an index into [`Trace::paths`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PathId(pub u32);

/// Number of an open file within a phase.
pub type HandleId = u32;

/// One file operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // the fields are the columns of the format
pub enum Call {
    Mkdir {
        path: PathId,
        mode: u32,
    },
    /// Create, write of `size` bytes, and close.
    Create {
        path: PathId,
        mode: u32,
        size: u64,
    },
    Symlink {
        target: PathId,
        path: PathId,
    },
    Open {
        path: PathId,
        flags: OpenFlags,
        mode: u32,
    },
    Close {
        handle: HandleId,
    },
    Read {
        handle: HandleId,
        count: u64,
    },
    Pread {
        handle: HandleId,
        count: u64,
        offset: u64,
    },
    /// Write with the length of the recorded result.
    Write {
        handle: HandleId,
    },
    Pwrite {
        handle: HandleId,
        offset: u64,
    },
    Seek {
        handle: HandleId,
    },
    Ftruncate {
        handle: HandleId,
        size: u64,
    },
    Truncate {
        path: PathId,
        size: u64,
    },
    Fsync {
        handle: HandleId,
    },
    Getdents {
        handle: HandleId,
    },
    Stat {
        path: PathId,
        follow: bool,
        found: Option<Attributes>,
    },
    Fstat {
        handle: HandleId,
        found: Option<Attributes>,
    },
    /// Check of permissions. `mask`: R 4, W 2, X 1, existence 0.
    Access {
        path: PathId,
        mask: u8,
    },
    Readlink {
        path: PathId,
    },
    Rmdir {
        path: PathId,
    },
    Unlink {
        path: PathId,
    },
    Rename {
        old: PathId,
        new: PathId,
        no_replace: bool,
    },
    Link {
        old: PathId,
        new: PathId,
    },
    Chmod {
        path: PathId,
        mode: u32,
    },
    Fchmod {
        handle: HandleId,
        mode: u32,
    },
    Fchown {
        handle: HandleId,
    },
    Utimens {
        path: PathId,
    },
    Futimens {
        handle: HandleId,
    },
}

impl Call {
    /// Returns the name of the operation in reports.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Mkdir { .. } => "mkdir",
            Self::Create { .. } => "create",
            Self::Symlink { .. } => "symlink",
            Self::Open { .. } => "open",
            Self::Close { .. } => "close",
            Self::Read { .. } => "read",
            Self::Pread { .. } => "pread",
            Self::Write { .. } => "write",
            Self::Pwrite { .. } => "pwrite",
            Self::Seek { .. } => "seek",
            Self::Ftruncate { .. } => "ftruncate",
            Self::Truncate { .. } => "truncate",
            Self::Fsync { .. } => "fsync",
            Self::Getdents { .. } => "getdents",
            Self::Stat { follow: true, .. } => "stat",
            Self::Stat { .. } => "lstat",
            Self::Fstat { .. } => "fstat",
            Self::Access { .. } => "access",
            Self::Readlink { .. } => "readlink",
            Self::Rmdir { .. } => "rmdir",
            Self::Unlink { .. } => "unlink",
            Self::Rename { no_replace: false, .. } => "rename",
            Self::Rename { .. } => "renamenx",
            Self::Link { .. } => "link",
            Self::Chmod { .. } => "chmod",
            Self::Fchmod { .. } => "fchmod",
            Self::Fchown { .. } => "fchown",
            Self::Utimens { .. } => "utimens",
            Self::Futimens { .. } => "futimens",
        }
    }

    /// Returns true if a success of the operation changes names, sizes or contents.
    pub fn mutates(&self) -> bool {
        match self {
            Self::Open { flags, .. } => flags.0 & (OpenFlags::CREATE | OpenFlags::TRUNCATE) != 0,
            Self::Mkdir { .. } | Self::Create { .. } | Self::Symlink { .. } | Self::Rmdir { .. } => true,
            Self::Write { .. } | Self::Pwrite { .. } | Self::Ftruncate { .. } | Self::Truncate { .. } => true,
            Self::Unlink { .. } | Self::Rename { .. } | Self::Link { .. } => true,
            _ => false,
        }
    }

    /// Returns the handle that the operation uses.
    pub fn handle(&self) -> Option<HandleId> {
        match *self {
            Self::Close { handle }
            | Self::Read { handle, .. }
            | Self::Pread { handle, .. }
            | Self::Write { handle }
            | Self::Pwrite { handle, .. }
            | Self::Seek { handle }
            | Self::Ftruncate { handle, .. }
            | Self::Fsync { handle }
            | Self::Getdents { handle }
            | Self::Fstat { handle, .. }
            | Self::Fchmod { handle, .. }
            | Self::Fchown { handle }
            | Self::Futimens { handle } => Some(handle),
            _ => None,
        }
    }

    /// Returns the path of the operation, or the first one of two.
    pub fn path(&self) -> Option<PathId> {
        match *self {
            Self::Mkdir { path, .. }
            | Self::Create { path, .. }
            | Self::Symlink { path, .. }
            | Self::Open { path, .. }
            | Self::Truncate { path, .. }
            | Self::Stat { path, .. }
            | Self::Access { path, .. }
            | Self::Readlink { path }
            | Self::Rmdir { path }
            | Self::Unlink { path }
            | Self::Chmod { path, .. }
            | Self::Utimens { path } => Some(path),
            Self::Rename { old, .. } | Self::Link { old, .. } => Some(old),
            _ => None,
        }
    }
}

/// Operation with its recorded result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// Line in the trace, from 1.
    pub line: u32,
    /// Recorded result.
    pub expected: Result<u64, Errno>,
    /// The operation.
    pub call: Call,
}

impl Operation {
    /// Returns true if the operation changed names, sizes or contents when it was recorded.
    pub fn mutated(&self) -> bool {
        self.expected.is_ok() && self.call.mutates()
    }
}

/// Name of a phase of a trace.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, clap::ValueEnum, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum PhaseName {
    /// Creation of the source tree.
    Unpack,
    /// The build.
    Build,
    /// Removal of all files.
    Remove,
}

impl PhaseName {
    /// All phases in their order.
    pub const ALL: [Self; 3] = [Self::Unpack, Self::Build, Self::Remove];

    /// Returns the name of the phase in the format.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unpack => "unpack",
            Self::Build => "build",
            Self::Remove => "remove",
        }
    }
}

impl std::fmt::Display for PhaseName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Phase with its operations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Phase {
    /// Name of the phase.
    pub name: PhaseName,
    /// Operations in the order in which they returned.
    pub operations: Vec<Operation>,
}

/// Recording, shared by all clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    /// All paths and targets of symlinks, without duplicates.
    pub paths: Vec<Box<str>>,
    /// Phases in the order of [`PhaseName::ALL`]. Some may be missing.
    pub phases: Vec<Phase>,
}

impl Trace {
    /// Returns a path as text.
    pub fn path(&self, id: PathId) -> &str {
        &self.paths[id.0 as usize]
    }

    /// Returns the number of operations in these phases.
    pub fn count(&self, phases: &[PhaseName]) -> u64 {
        self.phases.iter().filter(|p| phases.contains(&p.name)).map(|p| p.operations.len() as u64).sum()
    }

    /// Describes an operation in one line, for reports.
    pub fn describe(&self, call: &Call) -> String {
        let path = |id: PathId| self.path(id);
        match *call {
            Call::Symlink { target, path: link } => format!("symlink {} -> {}", path(link), path(target)),
            Call::Rename { old, new, .. } | Call::Link { old, new } => {
                format!("{} {} {}", call.name(), path(old), path(new))
            }
            Call::Create { path: file, size, .. } => format!("create {} of {size} bytes", path(file)),
            Call::Read { handle, count } => format!("read handle {handle}, {count} bytes"),
            Call::Pread { handle, count, offset } => format!("pread handle {handle}, {count} bytes at {offset}"),
            Call::Pwrite { handle, offset } => format!("pwrite handle {handle} at {offset}"),
            Call::Ftruncate { handle, size } => format!("ftruncate handle {handle} to {size}"),
            Call::Truncate { path: file, size } => format!("truncate {} to {size}", path(file)),
            _ => match (call.path(), call.handle()) {
                (Some(id), _) => format!("{} {}", call.name(), path(id)),
                (None, Some(handle)) => format!("{} handle {handle}", call.name()),
                (None, None) => call.name().to_owned(),
            },
        }
    }
}
