//! [`OpenOptions`], and the open itself.

use std::ffi::OsStr;
use std::path::Path;

use pando_crash_records::kinds::Handle;
use pando_proto::mds::{OpenFlag, OpenRequest, ReclaimedHandle, operation::Op, operation_result::Result as Answer};
use pando_proto::{Errno, Reason, SubtreeId};

use super::data::Opening;
use super::{File, OpenFile};
use crate::client::{request, wrong_answer};
use crate::identity::masked;
use crate::path::{self, Checked};
use crate::{Client, Dir, Error, Result};

/// Mode of a new file, unless the caller sets another one.
pub(crate) const FILE_MODE: u32 = masked(0o666);
/// So often an open begins. Each further attempt needs another change of the owner.
const MAX_OPENS: usize = 16;

/// Options for opening a file, as in [`std::fs::OpenOptions`].
///
/// ```
/// # use pando_local_cluster::{LocalCluster, Options};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let options = Options { osds: 1, replicas: 1, ..Options::default() };
/// # let cluster = LocalCluster::start(options.memory()).await?;
/// # let client = pando_client::Client::connect(&cluster.mon_addresses()).await?;
/// use pando_client::OpenOptions;
/// use tokio::io::AsyncReadExt as _;
///
/// let log = OpenOptions::new().append(true).create(true).open(&client, "/log").await?;
/// log.append_at_end("one line\n").await?;
/// log.close().await?;
///
/// let mut text = String::new();
/// client.open("/log").await?.read_to_string(&mut text).await?;
/// assert_eq!(text, "one line\n");
/// # cluster.shutdown().await;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct OpenOptions {
    read: bool,
    write: bool,
    append: bool,
    truncate: bool,
    create: bool,
    create_new: bool,
    no_follow: bool,
    directory: bool,
    unnamed: bool,
    mode: u32,
    size_hint: u64,
    /// The permissions were checked when the file was opened without a handle (R33).
    pub(crate) is_open: bool,
    /// The bits that a new file does not get, unless its directory has a default ACL.
    pub(crate) umask: u32,
}

impl Default for OpenOptions {
    fn default() -> Self {
        Self::new()
    }
}

macro_rules! switches {
    ($($(#[$doc:meta])* $name:ident;)*) => {
        $($(#[$doc])* pub fn $name(&mut self, yes: bool) -> &mut Self {
            self.$name = yes;
            self
        })*
    };
}

impl OpenOptions {
    /// Options with all switches off. A new file gets the mode 0666, less the umask.
    pub fn new() -> Self {
        Self {
            read: false,
            write: false,
            append: false,
            truncate: false,
            create: false,
            create_new: false,
            no_follow: false,
            directory: false,
            unnamed: false,
            mode: FILE_MODE,
            size_hint: 0,
            is_open: false,
            umask: 0,
        }
    }

    switches! {
        /// Opens the file to read.
        read;
        /// Opens the file to write.
        write;
        /// Opens the file to write at its end only.
        append;
        /// Truncates the file to 0 bytes. Needs `write`.
        truncate;
        /// Creates the file if it does not exist. Needs `write` or `append`.
        create;
        /// Creates the file, and fails with EEXIST if it exists.
        create_new;
        /// Fails with ELOOP if the path ends in a symlink.
        no_follow;
        /// Fails with ENOTDIR if the path does not lead to a directory.
        directory;
        /// Creates a file without a name in the directory at the path, as `O_TMPFILE` does. The file ends when it is
        /// closed, unless [`File::link`] has given it a name. Needs `write` or `append`. `create_new` forbids the link.
        unnamed;
    }

    /// Sets the permission bits for a file that is created. The umask does not apply to them.
    pub fn mode(&mut self, mode: u32) -> &mut Self {
        self.mode = mode;
        self
    }

    /// Sets the number of bytes that will be written. The data of a large file then go to objects at once, and need not
    /// be moved there later.
    pub fn size_hint(&mut self, bytes: u64) -> &mut Self {
        self.size_hint = bytes;
        self
    }

    /// Opens `path`.
    ///
    /// Errors: EINVAL for switches that exclude each other; ENOENT, EEXIST, EISDIR, ENOTDIR, ELOOP, EACCES, ENOSPC.
    pub async fn open(&self, client: &Client, path: impl AsRef<Path>) -> Result<File> {
        let path = path::check(path.as_ref())?;
        self.check().map_err(|error| error.at(path.original()))?;
        let file = OpenFile::open(client, &path, self).await?;
        Ok(File::new(file, self.append))
    }

    /// Opens an entry of a directory.
    ///
    /// Errors: as [`open`](Self::open), and EINVAL for an invalid name.
    pub async fn open_in(&self, dir: &Dir, name: impl AsRef<OsStr>) -> Result<File> {
        let path = dir.entry(name.as_ref())?;
        self.check().map_err(|error| error.at(path.original()))?;
        let file = OpenFile::open(dir.client(), &path, self).await?;
        Ok(File::new(file, self.append))
    }

    /// Refuses switches that exclude each other, as [`std::fs::OpenOptions`] does.
    fn check(&self) -> Result<()> {
        let writes = self.write || self.append;
        let conflict = if !self.read && !writes {
            Some("open needs read, write or append")
        } else if (self.truncate || self.create || self.create_new || self.unnamed) && !writes {
            Some("truncate and create need write or append")
        } else if self.append && self.truncate && !self.create_new {
            Some("append and truncate exclude each other")
        } else if self.directory && (writes || self.create || self.create_new) {
            Some("a directory can only be opened to read")
        } else {
            None
        };
        conflict.map_or(Ok(()), |text| Err(Error::with_message(Errno::EINVAL, text)))
    }

    /// The sum of the [`OpenFlag`]s of all switches.
    fn flags(&self) -> u32 {
        let bits = [
            (self.read, OpenFlag::Read),
            (self.write || self.append, OpenFlag::Write),
            (self.append, OpenFlag::Append),
            (self.truncate, OpenFlag::Truncate),
            ((self.create || self.create_new) && !self.unnamed, OpenFlag::Create),
            (self.unnamed, OpenFlag::Unnamed),
            (self.create_new, OpenFlag::Exclusive),
            (self.no_follow, OpenFlag::NoFollow),
            (self.directory, OpenFlag::Directory),
        ];
        bits.iter().filter(|(on, _)| *on).map(|(_, flag)| *flag as u32).sum()
    }
}

impl Client {
    /// Opens a file to read.
    ///
    /// Errors: ENOENT, EACCES.
    pub async fn open(&self, path: impl AsRef<Path>) -> Result<File> {
        OpenOptions::new().read(true).open(self, path).await
    }

    /// Opens a file to write. Creates the file if it does not exist, and truncates it if it exists.
    ///
    /// Errors: ENOENT if the directory is missing, EISDIR, EACCES, ENOSPC.
    pub async fn create(&self, path: impl AsRef<Path>) -> Result<File> {
        OpenOptions::new().write(true).create(true).truncate(true).open(self, path).await
    }
}

impl OpenFile {
    pub(crate) async fn open(client: &Client, path: &Checked, options: &OpenOptions) -> Result<Self> {
        Self::open_with_subtree(client, path, options).await.map(|(open, _)| open)
    }

    /// Opens a file. Returns also the subtree that the file belongs to.
    pub(crate) async fn open_with_subtree(
        client: &Client,
        path: &Checked,
        options: &OpenOptions,
    ) -> Result<(Self, SubtreeId)> {
        // R107: the owner would refuse a handle in a snapshot, and any rank can show the file.
        let is_read_only = options.flags() & OpenFlag::Write as u32 == 0;
        if is_read_only && client.session().snapshot_routes.may_lead_into_snapshot(&path.target().path) {
            match Box::pin(Self::open_in_snapshot(client, path, options.no_follow, options.directory)).await {
                // The path may lead through a real `.snapshots`.
                Err(error) if error.errno() != Errno::ENOENT && !error.is_retryable() => {}
                opened => return opened,
            }
        }
        for _ in 0..MAX_OPENS {
            if let Some(opened) = Self::open_once(client, path, options).await? {
                return Ok(opened);
            }
        }
        Err(lost_during_open(path))
    }

    /// Returns `None` if a new owner has deleted the inode before it knew of the handle, and the open has changed
    /// nothing that a path shows (R19).
    async fn open_once(client: &Client, path: &Checked, options: &OpenOptions) -> Result<Option<(Self, SubtreeId)>> {
        let flags = options.flags();
        let session = client.session();
        session.announce_handles(client.deadline()).await.map_err(|error| Error::from(error).at(path.original()))?;
        let handle = session.new_handle();
        // R139: the rank has the handle before this process has the answer.
        let _opening = session.crash_records.add(&Handle { handle, ino: 0, subtree: path.start().0, flags: 0 });
        let OpenOptions { mode, size_hint, is_open, umask, .. } = *options;
        let request =
            request!(client, path, OpenRequest { handle, flags, mode, want_body: false, size_hint, is_open, umask });
        let result = match client.run_at(Op::Open(request), path).await {
            Err(error) if error.errno() == Errno::EROFS && flags & OpenFlag::Write as u32 == 0 => {
                let opening = Self::open_in_snapshot(client, path, options.no_follow, options.directory);
                return Box::pin(opening).await.map(Some);
            }
            result => result?,
        };
        let Answer::Open(answer) = &result.answer else { return Err(wrong_answer(path.original())) };
        if let Some(limit) = answer.inline_limit {
            session.inline_limits.learn(path, limit, client.map().inline_limit());
        }
        let writable = flags & OpenFlag::Write as u32 != 0;
        let opening = Opening { handle, writable, appends: options.append, size_hint };
        let opened = Self::new(client.clone(), &opening, path.original().clone(), answer)?;
        // A later owner needs to know what the handle may do, but must not create or truncate the file again (R19).
        let lasting = OpenFlag::Read as u32 | OpenFlag::Write as u32 | OpenFlag::Append as u32;
        let kept = ReclaimedHandle { handle, ino: opened.ino(), flags: flags & lasting };
        let has_changed_path = !options.unnamed && (answer.created || options.truncate);
        match session.keep_handle(kept, &result, client.deadline()).await {
            Ok(()) => Ok(Some((opened, result.subtree))),
            Err(error) if (error.errno(), error.reason()) != (Errno::ESTALE, Reason::Posix) => {
                Err(error.at(path.original()))
            }
            // I4: a second open would make that change again.
            Err(_) if has_changed_path => Err(lost_during_open(path)),
            Err(_) => Ok(None),
        }
    }
}

fn lost_during_open(path: &Checked) -> Error {
    let text = "the file was removed during its open, while its rank changed: open it again";
    Error::with_message(Errno::ESTALE, text).at(path.original())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contradictory_options_are_refused() {
        let refused = |set: &dyn Fn(&mut OpenOptions)| {
            let mut options = OpenOptions::new();
            set(&mut options);
            options.check().is_err()
        };
        assert!(refused(&|_| {}));
        assert!(refused(&|options| {
            options.read(true).create(true);
        }));
        assert!(refused(&|options| {
            options.append(true).truncate(true);
        }));
        assert!(refused(&|options| {
            options.write(true).directory(true);
        }));
        assert!(!refused(&|options| {
            options.append(true).create(true);
        }));
    }
}
