//! Interface to the file system under test.

pub mod cached;
pub mod embedded;
pub mod pando;
pub mod posix;

use std::fmt;

use pando_proto::Errno;

use crate::content;

/// Error of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Error number for applications.
    pub errno: Errno,
    /// Message for people. It may be empty.
    pub message: String,
    /// The session of the client has ended, so the error says nothing about the file.
    pub has_lost_session: bool,
}

/// Result of an operation on a target.
pub type Outcome<T> = Result<T, Failure>;

impl Failure {
    /// Creates an error without a message.
    pub fn new(errno: Errno) -> Self {
        Self { errno, message: String::new(), has_lost_session: false }
    }

    /// Returns true if the target seems to be unreachable, so that the run should stop.
    pub fn is_unreachable(&self) -> bool {
        matches!(self.errno, Errno::ETIMEDOUT | Errno::ECONNREFUSED | Errno::EAGAIN | Errno::EPIPE | Errno::ESTALE)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.errno.name(), self.message.as_str()) {
            ("EUNKNOWN", _) => write!(f, "error {} {}", self.errno.0, self.message),
            (name, "") => f.write_str(name),
            (name, message) => write!(f, "{name}: {message}"),
        }
    }
}

impl std::error::Error for Failure {}

impl From<rustix::io::Errno> for Failure {
    fn from(errno: rustix::io::Errno) -> Self {
        Self::new(Errno(errno.raw_os_error()))
    }
}

impl From<pando_proto::Error> for Failure {
    fn from(error: pando_proto::Error) -> Self {
        let has_lost_session = error.reason == pando_proto::Reason::StaleSession;
        Self { errno: error.errno, message: error.to_string(), has_lost_session }
    }
}

/// Kind of a file that `stat` returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Dir,
    /// A symlink.
    Symlink,
}

/// Kind and size of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attributes {
    /// Kind of the file.
    pub kind: Kind,
    /// Size in bytes. It is 0 for everything except regular files.
    pub size: u64,
}

/// Flags of an `open`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenFlags(pub u16);

impl OpenFlags {
    /// The file is opened for reading.
    pub const READ: u16 = 1;
    /// The file is opened for writing.
    pub const WRITE: u16 = 2;
    /// `O_CREAT`
    pub const CREATE: u16 = 4;
    /// `O_EXCL`
    pub const EXCLUSIVE: u16 = 8;
    /// `O_TRUNC`
    pub const TRUNCATE: u16 = 16;
    /// `O_APPEND`
    pub const APPEND: u16 = 32;
    /// `O_DIRECTORY`
    pub const DIRECTORY: u16 = 64;
    /// `O_NOFOLLOW`
    pub const NO_FOLLOW: u16 = 128;

    /// Returns true if all bits of `flag` are set.
    pub fn has(self, flag: u16) -> bool {
        self.0 & flag == flag
    }
}

/// Content to write: the generator's bytes from offset 0.
#[derive(Clone, Copy, Debug)]
pub struct Body {
    /// Seed of the generator.
    pub seed: u64,
    /// Length in bytes.
    pub size: u64,
}

impl Body {
    /// Returns up to `limit` bytes from `offset` on.
    pub fn piece(&self, offset: u64, limit: u64) -> Vec<u8> {
        content::generated(self.seed, offset, self.size.saturating_sub(offset).min(limit) as usize)
    }
}

/// A file system under load.
#[allow(async_fn_in_trait)] // sessions live on one thread: no Send wanted
pub trait Target: Sync {
    /// Connection of one client.
    type Session: Session;

    /// Opens client number `client`, with the directory `client-<n>` for its root.
    async fn session(&self, client: usize) -> Outcome<Self::Session>;

    /// Opens a client that shares one connection with all others of this kind. They have to run on one thread.
    async fn shared_session(&self, client: usize) -> Outcome<Self::Session> {
        self.session(client).await
    }

    /// Returns the name of the target for reports.
    fn describe(&self) -> String;

    /// Returns true if calls block the thread. Each client gets its own thread then.
    fn blocks(&self) -> bool;

    /// Returns the OSDs with their usage; none if the target is no cluster.
    async fn osds(&self) -> Outcome<Vec<pando_proto::mon::Osd>> {
        Ok(Vec::new())
    }
}

/// Connection of one client. Paths are relative to the client's directory; `.` is that directory.
#[allow(async_fn_in_trait)]
pub trait Session {
    /// An open file or directory.
    type Handle;

    /// Makes the client's directory.
    async fn make_root(&mut self) -> Outcome<()>;
    /// Removes the client's empty directory.
    async fn remove_root(&mut self) -> Outcome<()>;
    /// Waits until all changes are durable, if calls return before that.
    async fn flush(&mut self) -> Outcome<()> {
        Ok(())
    }
    /// Ends the client.
    async fn end(self) -> Outcome<()>;
    /// Names in a directory, without `.` and `..`.
    async fn list(&mut self, path: &str) -> Outcome<Vec<String>>;

    /// [`create`](Self::create) of many files, in one call where the target has one.
    async fn create_many(&mut self, files: &[(String, Body)], mode: u32) -> Vec<Outcome<()>> {
        let mut outcomes = Vec::with_capacity(files.len());
        for (path, body) in files {
            outcomes.push(self.create(path, mode, *body).await);
        }
        outcomes
    }
    /// [`read_file`](Self::read_file) of many files.
    async fn read_many(&mut self, paths: &[String]) -> Vec<Outcome<Vec<u8>>> {
        let mut outcomes = Vec::with_capacity(paths.len());
        for path in paths {
            outcomes.push(self.read_file(path).await.map(<[u8]>::to_vec));
        }
        outcomes
    }
    /// [`stat`](Self::stat) of many paths, symlinks followed.
    async fn stat_many(&mut self, paths: &[String]) -> Vec<Outcome<Attributes>> {
        let mut outcomes = Vec::with_capacity(paths.len());
        for path in paths {
            outcomes.push(self.stat(path, true).await);
        }
        outcomes
    }

    /// mkdir(2)
    async fn mkdir(&mut self, path: &str, mode: u32) -> Outcome<()>;
    /// Makes (or replaces the content of) a file: create, write, close.
    async fn create(&mut self, path: &str, mode: u32, body: Body) -> Outcome<()>;
    /// The whole content: open, read, close.
    async fn read_file(&mut self, path: &str) -> Outcome<&[u8]>;
    /// open(2)
    async fn open(&mut self, path: &str, flags: OpenFlags, mode: u32) -> Outcome<Self::Handle>;
    /// close(2)
    async fn close(&mut self, handle: Self::Handle) -> Outcome<()>;
    /// pread(2); may be short.
    async fn read_at(&mut self, handle: &mut Self::Handle, offset: u64, count: u64) -> Outcome<&[u8]>;
    /// pwrite(2). Returns the number of bytes written.
    async fn write_at(&mut self, handle: &mut Self::Handle, offset: u64, data: &[u8]) -> Outcome<u64>;
    /// write(2) of a file opened with `O_APPEND`.
    async fn append(&mut self, handle: &mut Self::Handle, data: &[u8]) -> Outcome<u64>;
    /// ftruncate(2)
    async fn truncate_handle(&mut self, handle: &mut Self::Handle, size: u64) -> Outcome<()>;
    /// truncate(2)
    async fn truncate(&mut self, path: &str, size: u64) -> Outcome<()>;
    /// fsync(2)
    async fn sync(&mut self, handle: &mut Self::Handle) -> Outcome<()>;
    /// Returns the next names of a directory, with `.` and `..`. An empty list is the end.
    async fn entries(&mut self, handle: &mut Self::Handle) -> Outcome<Vec<String>>;
    /// stat(2) or lstat(2)
    async fn stat(&mut self, path: &str, follow: bool) -> Outcome<Attributes>;
    /// fstat(2)
    async fn stat_handle(&mut self, handle: &mut Self::Handle) -> Outcome<Attributes>;
    /// access(2); `mask`: R 4, W 2, X 1.
    async fn access(&mut self, path: &str, mask: u8) -> Outcome<()>;
    /// readlink(2)
    async fn readlink(&mut self, path: &str) -> Outcome<String>;
    /// rmdir(2)
    async fn rmdir(&mut self, path: &str) -> Outcome<()>;
    /// unlink(2)
    async fn unlink(&mut self, path: &str) -> Outcome<()>;
    /// rename(2), or with `RENAME_NOREPLACE`
    async fn rename(&mut self, old: &str, new: &str, no_replace: bool) -> Outcome<()>;
    /// link(2)
    async fn link(&mut self, old: &str, new: &str) -> Outcome<()>;
    /// symlink(2)
    async fn symlink(&mut self, target: &str, path: &str) -> Outcome<()>;
    /// chmod(2)
    async fn chmod(&mut self, path: &str, mode: u32) -> Outcome<()>;
    /// fchmod(2)
    async fn chmod_handle(&mut self, handle: &mut Self::Handle, mode: u32) -> Outcome<()>;
    /// fchown(2) to the owner it has.
    async fn chown_handle(&mut self, handle: &mut Self::Handle) -> Outcome<()>;
    /// utimensat(2) to now.
    async fn touch(&mut self, path: &str) -> Outcome<()>;
    /// futimens(3) to now.
    async fn touch_handle(&mut self, handle: &mut Self::Handle) -> Outcome<()>;
}
