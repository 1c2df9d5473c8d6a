//! `pando get`. A file appears under its name all at once: its bytes go to a temporary file beside it, which is then
//! renamed. Until then, the earlier file of that name stays as it is. An interrupted command removes its temporary
//! files. A killed command leaves them, named `.pando-get-RANDOM`. What is no regular file, such as a pipe or a
//! terminal, is written directly.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use pando_client::internal::copy::{DataSink, DataSource, FileData, copy_data};
use pando_client::{Client, Dir, File, FileKind, Metadata, OpenOptions, ReadDirOptions};
use pando_proto::Errno;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::OnceCell;

use crate::args::GetArgs;
use crate::attributes::Attributes;
use crate::failure::{Failure, Result};
use crate::interrupts::Interrupts;
use crate::local::{Place, Temporary, no_follow};
use crate::session::{Session, finish};
use crate::sparse;
use crate::tree_copy::{
    CHUNK_BYTES, CHUNKS, Listing, MAX_PARALLEL_CHUNKS, MemoryLimit, Report, TreeCopy, copy_all, while_counting,
};
use crate::verbs::cat;
use crate::walk::LocalDir;

/// Writes up to this size are so short that they need no other thread.
const SHORT_WRITE_BYTES: usize = 128 << 10;

pub async fn run(session: &Session, args: GetArgs) -> Result<()> {
    if args.local.as_os_str() == "-" {
        // Nothing has to be removed after a signal.
        let client = session.client().await?;
        let outcome = cat::to_stdout(&client, &args.remote).await;
        return finish(client, outcome).await;
    }
    let mut interrupts = Interrupts::watch()?;
    let client = interrupts.unless_interrupted(session.client()).await?;
    let get = Get {
        client: client.clone(),
        report: Report::new(session.json, args.keep_going),
        memory: MemoryLimit::new(),
        preserve: args.preserve,
        links: args.hard_links.then(RefCell::default),
    };
    // A signal drops the copy, and with it the temporary files.
    let outcome = interrupts.unless_interrupted(get.all(&client, &args)).await;
    let outcome = if args.recursive { get.report.finish("copied", outcome) } else { outcome };
    // A second signal ends the command at once.
    interrupts.unless_interrupted(finish(client, outcome)).await
}

/// A `get` that runs.
struct Get {
    client: Client,
    report: Report,
    memory: MemoryLimit,
    /// The copies get the attributes of their originals.
    preserve: bool,
    /// With `-H`: the first copy of each file with several names, by its inode number.
    links: Option<RefCell<HashMap<u64, Rc<OnceCell<PathBuf>>>>>,
}

/// A directory in the cluster, and its copy.
struct Directory {
    dir: Dir,
    from: PathBuf,
    to: PathBuf,
}

/// An entry of a directory. It is found by its name in that directory, never by a path, so nobody can redirect the copy
/// by a symlink.
struct Entry {
    parent: Rc<Directory>,
    name: OsString,
    kind: FileKind,
    /// Permission bits and size, if the user may know them.
    mode: u32,
    size: u64,
    /// The inode number, if the file has several names.
    linked: Option<u64>,
    /// Attributes that the copy gets: none without `-p`.
    attributes: Option<Attributes>,
    /// The content of an inline file, which came with the listing.
    body: Option<Bytes>,
}

impl Entry {
    fn paths(&self) -> (PathBuf, PathBuf) {
        (self.parent.from.join(&self.name), self.parent.to.join(&self.name))
    }
}

/// A file in the cluster that is copied.
struct Source<'a> {
    path: &'a Path,
    mode: u32,
    /// Attributes that the copy gets: none without `-p`.
    attributes: Option<Attributes>,
    content: Content,
}

enum Content {
    Whole(Bytes),
    /// An open file of this size, which is read in chunks.
    Chunks(File, u64),
}

impl Content {
    /// Takes the size from the open file, because a listing can be old.
    async fn open(file: File) -> Result<Self> {
        let size = file.metadata().await?.len();
        Ok(Self::Chunks(file, size))
    }
}

impl Get {
    async fn all(&self, client: &Client, args: &GetArgs) -> Result<()> {
        let found = client.metadata(&args.remote).await?;
        let attributes = self.attributes(&args.remote, Some(&found)).await?;
        let local = match (args.local.is_dir(), args.remote.file_name()) {
            (true, Some(name)) => args.local.join(name),
            _ => args.local.clone(),
        };
        if !found.is_dir() {
            let content = if found.len() <= CHUNK_BYTES {
                Content::Whole(client.read(&args.remote).await?)
            } else {
                Content::open(client.open(&args.remote).await?).await?
            };
            let source = Source { path: &args.remote, mode: plain_mode(&found), attributes, content };
            return copy_file(source, &local, true).await;
        }
        if !args.recursive {
            let error = pando_proto::Error::posix(Errno::EISDIR).at(args.remote.as_os_str().as_encoded_bytes());
            return Err(Failure::from(error).hint(Errno::EISDIR, "use `get -r`"));
        }
        let top = client.open_dir(&args.remote).await?;
        let copying = async {
            make_directory(&local, fs::metadata, attributes.is_some())?;
            // With the dot, the path leads to the directory also if the user has named a symlink.
            let attributes = attributes.map(|attributes| (local.join("."), attributes));
            let listing = Listing { attributes, ..self.list(top.clone(), args.remote.clone(), local).await? };
            copy_all(self, listing, &self.report).await
        };
        while_counting(copying, &top, false, &self.report.progress).await
    }

    /// Returns the attributes that a copy gets.
    async fn attributes(&self, path: &Path, found: Option<&Metadata>) -> Result<Option<Attributes>> {
        match found.filter(|_| self.preserve) {
            Some(found) => Attributes::with_acls(&self.client, path, found).await.map(Some),
            None => Ok(None),
        }
    }

    /// Copies an entry that is not a directory.
    async fn copy_entry(&self, entry: Entry) -> Result<()> {
        let (from, to) = entry.paths();
        let Entry { parent, name, kind, mode, size, attributes, body, .. } = entry;
        if kind == FileKind::Symlink {
            let target = parent.dir.read_link(&name).await?;
            Temporary::symlink(&target, &to)
                .and_then(|()| attributes.map_or(Ok(()), |attributes| attributes.set_on_symlink(&to)))
                .map_err(|error| Failure::local(&to, &error))?;
            self.report.progress.add_done(0);
            return Ok(());
        }
        if kind != FileKind::File {
            let text = "is a pipe, a socket or a device: add `--keep-going` to skip it, or use `cp -a` on a mount";
            return Err(Failure::Local(format!("{}: {text}", crate::output::text_of(&from))));
        }
        let _memory = self.memory.reserve(size.min(CHUNK_BYTES * MAX_PARALLEL_CHUNKS as u64)).await;
        let content = match body {
            Some(body) => Content::Whole(body),
            None if size <= CHUNK_BYTES => Content::Whole(parent.dir.read(&name).await?),
            None => {
                Content::open(OpenOptions::new().read(true).no_follow(true).open_in(&parent.dir, &name).await?).await?
            }
        };
        copy_file(Source { path: &from, mode, attributes, content }, &to, false).await?;
        self.report.progress.add_done(size);
        Ok(())
    }

    /// Lists a directory. Small files are copied at once, because their content comes with the listing.
    async fn list(&self, dir: Dir, from: PathBuf, to: PathBuf) -> Result<Listing<Entry>> {
        let options = ReadDirOptions { metadata: true, bodies: true, ..ReadDirOptions::default() };
        let mut entries = dir.read_dir_with(options).await?;
        let parent = Rc::new(Directory { dir, from, to });
        let mut listing = Listing::default();
        while let Some(found) = entries.next_entry().await? {
            let entry = Entry {
                parent: Rc::clone(&parent),
                name: found.file_name(),
                kind: found.kind(),
                mode: found.metadata().map_or(0o644, plain_mode),
                size: found.metadata().map_or(0, Metadata::len),
                linked: found.metadata().filter(|found| found.nlink() > 1).map(Metadata::ino),
                attributes: self.attributes(&parent.from.join(found.file_name()), found.metadata()).await?,
                body: found.body().cloned(),
            };
            if entry.kind == FileKind::Directory {
                listing.directories.push(entry);
            } else if entry.body.is_some() && entry.linked.is_none() && !is_special(&entry.paths().1) {
                self.report.note(self.file(entry).await)?;
            } else {
                listing.files.push(entry);
            }
        }
        Ok(listing)
    }
}

impl TreeCopy for Get {
    type Entry = Entry;

    async fn directory(&self, entry: Entry) -> Result<Listing<Entry>> {
        let (from, to) = entry.paths();
        let dir = entry.parent.dir.open_dir(&entry.name).await?;
        make_directory(&to, fs::symlink_metadata, entry.attributes.is_some())?;
        let attributes = entry.attributes.map(|attributes| (to.clone(), attributes));
        Ok(Listing { attributes, ..self.list(dir, from, to).await? })
    }

    async fn file(&self, entry: Entry) -> Result<()> {
        let Some((ino, links)) = entry.linked.zip(self.links.as_ref()) else { return self.copy_entry(entry).await };
        let (_, to) = entry.paths();
        let size = entry.size;
        let first = Rc::clone(links.borrow_mut().entry(ino).or_default());
        let first = first.get_or_try_init(async || self.copy_entry(entry).await.map(|()| to.clone())).await?;
        if *first != to {
            Temporary::link(first, &to).map_err(|error| Failure::local(&to, &error))?;
            self.report.progress.add_done(size);
        }
        Ok(())
    }

    async fn set_attributes(&self, copy: PathBuf, attributes: Attributes) -> Result<()> {
        LocalDir::open(&copy)
            .and_then(|dir| dir.set_attributes(&attributes))
            .map_err(|error| Failure::local(&copy, &error))
    }
}

/// Returns the mode of a new copy without `-p`.
fn plain_mode(found: &Metadata) -> u32 {
    Attributes::in_cluster(found).plain_mode(None)
}

/// Returns true for a pipe or a device, whose reader may be slow.
fn is_special(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| !found.is_file() && !found.is_symlink())
}

/// Creates a directory, or finds it. As with `cp`, a symlink is accepted for the directory that the user has named, but
/// not below it: there an earlier copy may have made it, and it may lead wherever somebody in the cluster wants.
///
/// A directory that `gets_mode` at the end is writable until then, also if an earlier copy has left it read-only.
fn make_directory<'a>(
    to: &'a Path,
    look: impl FnOnce(&'a Path) -> io::Result<fs::Metadata>,
    gets_mode: bool,
) -> Result<()> {
    match fs::create_dir(to) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => match look(to) {
            Ok(found) if found.is_dir() => {
                let mode = found.permissions().mode();
                if gets_mode && mode & 0o700 != 0o700 {
                    // If the directory has another owner, its entries report the error.
                    let _ = fs::set_permissions(to, fs::Permissions::from_mode(mode | 0o700));
                }
                Ok(())
            }
            Ok(_) => Err(io::Error::from_raw_os_error(Errno::ENOTDIR.0)),
            Err(error) => Err(error),
        },
        other => other,
    }
    .map_err(|error| Failure::local(to, &error))
}

/// Copies a file. A new file gets the mode of the file in the cluster. An existing file keeps its own mode, its owner if
/// possible, but not its other names: they stay with the old content. With `-p`, the file in the cluster decides about
/// mode and owner in all cases. A symlink is followed only if the user has named
/// it (`follow`), as with [`make_directory`]. Below that, the file replaces the symlink.
async fn copy_file(source: Source<'_>, to: &Path, follow: bool) -> Result<()> {
    let local = |error| Failure::local(to, &error);
    let place = if follow { Place::followed(to) } else { Place::itself(to) };
    // The earlier copy of a read-only file is read-only too.
    let is_read_only = source.mode & 0o200 == 0;
    let place = place.or_else(|error| Place::of_own_file(to).filter(|_| is_read_only).ok_or(error));
    match place.map_err(local)? {
        Place::Other => {
            let mut options = if follow { fs::OpenOptions::new() } else { no_follow() };
            options.write(true).create(true).truncate(true);
            let target = tokio::fs::OpenOptions::from(options).open(to).await.map_err(local)?;
            source.write_to_pipe(target, to).await
        }
        Place::File { path, before } => {
            let (temporary, made) = Temporary::beside(&path).map_err(|error| {
                Failure::local(to, &io::Error::other(format!("no temporary file can be made beside it: {error}")))
            })?;
            let mode = fs::Permissions::from_mode(source.mode);
            let attributes = source.attributes.clone();
            let made = Arc::new(made);
            source.write_to_file(&made, to).await?;
            match attributes {
                Some(attributes) => attributes.set_on_file(&made).and_then(|()| temporary.rename_to(&path)),
                None => temporary.take_place(&made, &path, before.as_ref(), mode),
            }
            .map_err(local)
        }
    }
}

impl Source<'_> {
    /// Writes to a new file. Blocks of zeros become holes.
    async fn write_to_file(self, target: &Arc<fs::File>, to: &Path) -> Result<()> {
        let sink = LocalSink { file: target, path: to };
        let size = match &self.content {
            Content::Whole(data) => sink.write(0, data.clone()).await.map(|()| data.len() as u64)?,
            Content::Chunks(file, _) => {
                let data = FileData::new(file)?;
                copy_data(&data, &sink, CHUNKS).await.map(|()| DataSource::<Failure>::size(&data))?
            }
        };
        // The last write may have left out its zeros.
        sink.extend(size).await?;
        self.close().await
    }

    async fn write_to_pipe(self, mut target: tokio::fs::File, to: &Path) -> Result<()> {
        let local = |error| Failure::local(to, &error);
        match &self.content {
            Content::Whole(data) => target.write_all(data).await.map_err(local)?,
            Content::Chunks(file, size) => {
                let mut chunks = std::pin::pin!(self.chunks(file, *size));
                while let Some(data) = chunks.try_next().await? {
                    target.write_all(&data).await.map_err(local)?;
                }
            }
        }
        target.flush().await.map_err(local)?;
        self.close().await
    }

    /// The content of an open file from start to end. Chunks are read ahead.
    fn chunks<'a>(&'a self, file: &'a File, size: u64) -> impl futures_util::Stream<Item = Result<Bytes>> {
        let read = move |index: u64| async move {
            let data = file.read_at(index * CHUNK_BYTES, CHUNK_BYTES as usize).await;
            data.map_err(|error| Failure::from(error).at(self.path))
        };
        futures_util::stream::iter((0..size.div_ceil(CHUNK_BYTES)).map(read)).buffered(MAX_PARALLEL_CHUNKS)
    }

    async fn close(self) -> Result<()> {
        match self.content {
            Content::Whole(_) => Ok(()),
            Content::Chunks(file, _) => Ok(file.close().await?),
        }
    }
}

/// A new file on this machine.
struct LocalSink<'a> {
    file: &'a Arc<fs::File>,
    path: &'a Path,
}

impl DataSink<Failure> for LocalSink<'_> {
    async fn write(&self, offset: u64, data: Bytes) -> Result<()> {
        let is_short = data.len() <= SHORT_WRITE_BYTES;
        let file = Arc::clone(self.file);
        let write = move || sparse::write_data(&file, offset, &data);
        let written = if is_short {
            write()
        } else {
            tokio::task::spawn_blocking(write).await.map_err(io::Error::other).flatten()
        };
        written.map_err(|error| Failure::local(self.path, &error))
    }

    async fn extend(&self, size: u64) -> Result<()> {
        self.file.set_len(size).map_err(|error| Failure::local(self.path, &error))
    }
}
