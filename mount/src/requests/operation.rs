//! The kinds of the kernel's requests.

/// Defines the enum, and the name of each variant.
macro_rules! operations {
    ($($variant:ident = $name:literal,)*) => {
        /// The kind of a request.
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub enum Operation { $($variant,)* }

        impl Operation {
            /// Returns the name for the log, and for the label of the metrics.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }
        }
    };
}

operations! {
    Lookup = "lookup", Getattr = "getattr", Statx = "statx", Setattr = "setattr", Readlink = "readlink",
    Mknod = "mknod", Mkdir = "mkdir", Symlink = "symlink", Link = "link", Create = "create", Tmpfile = "tmpfile",
    Unlink = "unlink", Rmdir = "rmdir", Rename = "rename",
    Open = "open", Read = "read", Write = "write", Flush = "flush", Release = "release", Fsync = "fsync",
    Fallocate = "fallocate", CopyFileRange = "copy_file_range", Lseek = "lseek",
    Opendir = "opendir", Readdir = "readdir", Releasedir = "releasedir", Fsyncdir = "fsyncdir",
    Setxattr = "setxattr", Getxattr = "getxattr", Listxattr = "listxattr", Removexattr = "removexattr",
    Getlk = "getlk", Setlk = "setlk", Flock = "flock", Syncfs = "syncfs", Statfs = "statfs",
}

/// The part of the file system that a request changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Names or attributes.
    Metadata,
    /// The bytes of an open file.
    Data,
}

impl Operation {
    pub fn change(self) -> Option<Change> {
        use Operation::*;
        match self {
            Mknod | Mkdir | Symlink | Link | Create | Tmpfile | Unlink | Rmdir | Rename | Setattr | Setxattr
            | Removexattr => Some(Change::Metadata),
            Write | Fallocate | CopyFileRange => Some(Change::Data),
            Lookup | Getattr | Statx | Readlink | Open | Read | Flush | Release | Fsync | Lseek | Opendir | Readdir
            | Releasedir | Fsyncdir | Syncfs | Statfs | Getxattr | Listxattr | Getlk | Setlk | Flock => None,
        }
    }
}
