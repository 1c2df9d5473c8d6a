//! [`Connection`]: the sessions of one process with one cluster.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_client::{Client, FileKind, FileSource, ReconnectingClient, ReplaceOptions, Result};
use pando_grammar::address;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

use crate::convert::{self, Entry};
use crate::files::{self, Creation, each};
use crate::listing;
use crate::worker::{Owned, Worker};
use crate::writer::Writer;

/// Longest wait for each step at the end of a process. Ctrl-C has to end a program while the cluster is away.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(300);

/// Returns the mons and the credential, as the command `pando` chooses them.
#[pyfunction]
pub fn choose_cluster(mons: Option<String>, credential: Option<PathBuf>) -> PyResult<(String, Option<OsString>)> {
    let mons = match mons {
        Some(given) => address::parse_mons(&[given]).map(Some).map_err(|cause| format!("mons: {cause}")),
        None => address::choose_mons(&[], None),
    };
    let mons = mons.map_err(PyValueError::new_err)?.map_or(address::LOCAL_MON.to_owned(), |all| all.join(","));
    let credential = pando_grammar::path::choose_credential(credential.as_deref()).map_err(PyValueError::new_err)?;
    Ok((mons, credential.map(PathBuf::into_os_string)))
}

type Results<'py> = PyResult<Vec<Bound<'py, PyAny>>>;

/// A client that gets a new session when it needs one.
#[pyclass(frozen, module = "pandofs._native")]
pub struct Connection {
    sessions: Owned<ReconnectingClient>,
}

/// A file of which a part was read. It belongs to no session, so it also works in a child of `fork`.
#[pyclass(frozen, module = "pandofs._native")]
pub struct Source(FileSource);

impl Connection {
    /// Runs a call that must not happen twice.
    fn once<T, F>(&self, py: Python<'_>, call: impl FnOnce(Client) -> F + Send + 'static) -> PyResult<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send,
    {
        self.sessions.run(py, |sessions| async move { call(sessions.client().await?).await })
    }

    /// Runs a call with `input`, and repeats it if the session ends meanwhile.
    fn retried<I, T, F>(
        &self,
        py: Python<'_>,
        input: I,
        call: impl Fn(Client, Arc<I>) -> F + Send + Sync + 'static,
    ) -> PyResult<T>
    where
        I: Send + Sync + 'static,
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send,
    {
        let input = Arc::new(input);
        self.sessions.run(py, |sessions| async move { sessions.retry(|client| call(client, Arc::clone(&input))).await })
    }
}

#[pymethods]
impl Connection {
    #[new]
    #[pyo3(signature = (mons, credential, timeout, user, umask, cache = None))]
    fn new(
        py: Python<'_>,
        mons: String,
        credential: Option<PathBuf>,
        timeout: f64,
        user: (u32, u32, Vec<u32>),
        umask: u32,
        cache: Option<(PathBuf, Option<String>)>,
    ) -> PyResult<Self> {
        let deadline =
            Duration::try_from_secs_f64(timeout).map_err(|error| PyValueError::new_err(error.to_string()))?;
        let worker = Worker::get(py)?;
        let (uid, gid, groups) = user;
        let builder = Client::builder(mons)
            .net(Arc::clone(&worker.net) as _)
            .user(uid, gid, groups)
            .umask(umask)
            .deadline(deadline)
            .reduced_map(true)
            .description(format!("pandofs, pid {}", std::process::id()));
        let mut builder = credential.into_iter().fold(builder, pando_client::ClientBuilder::credential);
        if let Some((dir, size)) = cache {
            let bytes = size.as_deref().map(pando_grammar::size::parse).transpose();
            let bytes = bytes.map_err(|cause| PyValueError::new_err(format!("cache_dir_bytes: {cause}")))?;
            builder = builder.cache_dir(dir, bytes);
        }
        Ok(Self { sessions: Owned::new(worker, worker.run(py, builder.connect_reconnecting())?) })
    }

    /// Removes unfinished files, and ends the session. If the mons do not answer soon, it ends by its timeout.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.sessions.run(py, |sessions| async move {
            let cleaning = async {
                if let Ok(client) = sessions.client().await {
                    client.discard_replacements().await;
                }
            };
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, cleaning).await;
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, sessions.close()).await;
            Ok(())
        })
    }

    fn read<'py>(&self, py: Python<'py>, paths: Vec<OsString>) -> Results<'py> {
        self.read_ranges(py, paths.into_iter().map(|path| (path, None, None)).collect())
    }

    fn read_ranges<'py>(&self, py: Python<'py>, ranges: Vec<files::Slice>) -> Results<'py> {
        let read = self.retried(py, ranges, |client, ranges| async move { files::read_all(&client, &ranges).await })?;
        convert::batch(py, read, |data| Ok(convert::bytes(py, &data)))
    }

    /// Returns a file of at most `whole_up_to` bytes, and no bytes of a larger one, with the attributes.
    fn read_first<'py>(
        &self,
        py: Python<'py>,
        path: OsString,
        whole_up_to: u64,
    ) -> PyResult<(Bound<'py, PyAny>, Bound<'py, PyDict>, Source)> {
        let part = self.retried(py, path.clone(), move |client, path| async move {
            client.read_range_with(&*path, |size| if size <= whole_up_to { 0..size } else { 0..0 }).await
        })?;
        Ok((convert::bytes(py, &part.data), Entry::new(path, part.metadata).into_info(py)?, Source(part.source)))
    }

    /// Returns a further range of a file, and its present size.
    fn read_more<'py>(
        &self,
        py: Python<'py>,
        source: &Source,
        start: u64,
        end: u64,
    ) -> PyResult<(Bound<'py, PyAny>, u64)> {
        let read =
            move |client: Client, source: Arc<FileSource>| async move { client.read_more(&source, start..end).await };
        let part = self.retried(py, source.0.clone(), read)?;
        Ok((convert::bytes(py, &part.data), part.metadata.len()))
    }

    fn write<'py>(
        &self,
        py: Python<'py>,
        files: Vec<(OsString, Bound<'py, PyBytes>)>,
        is_new: bool,
        makes_parents: bool,
    ) -> Results<'py> {
        let files: Vec<_> = files
            .into_iter()
            .map(|(path, data)| (PathBuf::from(path), pando_rpc::buffer::Buffer::copy_of(data.as_bytes())))
            .collect();
        let creation = Creation { makes_parents };
        let write = move |client: Client, files: Arc<Vec<(PathBuf, Bytes)>>| async move {
            files::write_all(&client, &files, is_new, creation).await
        };
        // A second attempt to create a file would find the first one.
        let written = if is_new {
            self.once(py, move |client| write(client, Arc::new(files)))
        } else {
            self.retried(py, files, write)
        }?;
        convert::batch(py, written, |()| Ok(py.None().into_bound(py)))
    }

    fn begin_write(&self, py: Python<'_>, path: PathBuf, is_new: bool, makes_parents: bool) -> PyResult<Writer> {
        let creation = Creation { makes_parents };
        let replacement = self.retried(py, path, move |client, path| async move {
            let options = ReplaceOptions::default().create_new(is_new);
            creation.run(&client, &path, || client.begin_replacement(&*path, options)).await
        })?;
        Ok(Writer::new(self.sessions.worker(), replacement))
    }

    fn append(&self, py: Python<'_>, path: PathBuf, data: &[u8], makes_parents: bool) -> PyResult<u64> {
        let data = data.to_vec();
        let creation = Creation { makes_parents };
        self.once(py, move |client| async move { files::append(&client, &path, &data, creation).await })
    }

    /// Copies files at the same time. Each one may take 16 MiB of memory.
    fn copy<'py>(&self, py: Python<'py>, pairs: Vec<(PathBuf, PathBuf)>, makes_parents: bool) -> Results<'py> {
        let creation = Creation { makes_parents };
        let copied = self.once(py, move |client| async move {
            each(pairs.iter().map(|(source, target)| files::copy(&client, source, target, creation)).collect()).await
        })?;
        convert::batch(py, copied, |()| Ok(py.None().into_bound(py)))
    }

    /// Makes a symlink. With `replaces`, it takes the place of an earlier file or symlink.
    fn symlink(
        &self,
        py: Python<'_>,
        text: PathBuf,
        path: PathBuf,
        replaces: bool,
        makes_parents: bool,
    ) -> PyResult<()> {
        let creation = Creation { makes_parents };
        self.once(py, move |client| async move {
            let link = async || {
                if replaces { client.replace_symlink(&text, &path).await } else { client.symlink(&text, &path).await }
            };
            creation.run(&client, &path, &link).await
        })
    }

    fn read_link(&self, py: Python<'_>, path: PathBuf) -> PyResult<OsString> {
        self.retried(py, path, |client, path| async move { client.read_link(&*path).await.map(OsString::from) })
    }

    fn chmod(&self, py: Python<'_>, path: PathBuf, mode: u32) -> PyResult<()> {
        self.retried(py, path, move |client, path| async move { client.set_permissions(&*path, mode).await })
    }

    fn chown(&self, py: Python<'_>, path: PathBuf, uid: Option<u32>, gid: Option<u32>) -> PyResult<()> {
        self.retried(py, path, move |client, path| async move { client.chown(&*path, uid, gid).await })
    }

    fn rename(&self, py: Python<'_>, source: PathBuf, target: PathBuf, makes_parents: bool) -> PyResult<()> {
        let creation = Creation { makes_parents };
        self.once(py, move |client| async move {
            // A missing source is no reason to create directories.
            client.symlink_metadata(&source).await?;
            creation.run(&client, &target, || client.rename(&source, &target)).await
        })
    }

    fn remove<'py>(&self, py: Python<'py>, paths: Vec<OsString>, is_recursive: bool) -> Results<'py> {
        let removed = self.once(py, move |client| async move {
            each(paths.iter().map(|path| files::remove(&client, Path::new(path), is_recursive)).collect()).await
        })?;
        convert::batch(py, removed, |()| Ok(py.None().into_bound(py)))
    }

    fn mkdir(&self, py: Python<'_>, path: PathBuf, makes_parents: bool) -> PyResult<()> {
        let creation = Creation { makes_parents };
        self.once(py, move |client| async move { creation.run(&client, &path, || client.create_dir(&*path)).await })
    }

    /// Creates the directories that are missing, with all above them.
    fn mkdirs<'py>(&self, py: Python<'py>, paths: Vec<OsString>) -> Results<'py> {
        let made = self.retried(py, paths, move |client, paths| async move {
            each(paths.iter().map(|path| client.create_dir_all(path)).collect()).await
        })?;
        convert::batch(py, made, |()| Ok(py.None().into_bound(py)))
    }

    fn rmdir(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.once(py, |client| async move { client.remove_dir(path).await })
    }

    fn touch(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        let now = pando_client::SetTime::Now;
        self.retried(py, path, move |client, path| async move { client.set_times(&*path, now, now).await })
    }

    fn infos<'py>(&self, py: Python<'py>, paths: Vec<OsString>, needs_target: bool) -> Results<'py> {
        let found = self.retried(py, paths, move |client, paths| async move {
            each(paths.iter().map(|path| listing::info(&client, Path::new(path), needs_target)).collect()).await
        })?;
        convert::batch(py, found, |entry| Ok(entry.into_info(py)?.into_any()))
    }

    /// Returns the sorted paths of a tree, or with `is_detailed` their attributes. With directories, the root comes first.
    fn find<'py>(
        &self,
        py: Python<'py>,
        root: PathBuf,
        max_depth: Option<usize>,
        with_dirs: bool,
        is_detailed: bool,
    ) -> Results<'py> {
        let entries = self.retried(py, root, move |client, root| async move {
            listing::tree(&client, &root, max_depth.unwrap_or(usize::MAX), is_detailed).await
        })?;
        let convert = |entry: Entry| {
            if is_detailed { Ok(entry.into_info(py)?.into_any()) } else { Ok(entry.path.into_pyobject(py)?.into_any()) }
        };
        entries.into_iter().filter(|entry| with_dirs || entry.kind != FileKind::Directory).map(convert).collect()
    }

    /// Returns the sorted paths of the regular files of a tree.
    fn files(&self, py: Python<'_>, root: PathBuf) -> PyResult<Vec<OsString>> {
        let entries = self
            .retried(py, root, |client, root| async move { listing::tree(&client, &root, usize::MAX, false).await })?;
        Ok(entries.into_iter().filter(|entry| entry.kind == FileKind::File).map(|entry| entry.path).collect())
    }

    fn create_snapshot(&self, py: Python<'_>, dir: PathBuf, name: String) -> PyResult<(String, f64)> {
        self.once(py, |client| async move { client.create_snapshot(dir, &name).await }).map(convert::snapshot)
    }

    fn remove_snapshot(&self, py: Python<'_>, dir: PathBuf, name: String) -> PyResult<()> {
        self.once(py, |client| async move { client.remove_snapshot(dir, &name).await })
    }

    fn roll_back(&self, py: Python<'_>, dir: PathBuf, name: String, splits_links: bool) -> PyResult<(String, f64)> {
        let kept = self.once(py, move |client| async move {
            match splits_links {
                true => client.roll_back_and_split_links(dir, &name).await,
                false => client.roll_back(dir, &name).await,
            }
        });
        kept.map(convert::snapshot)
    }

    fn snapshots(&self, py: Python<'_>, dir: PathBuf) -> PyResult<Vec<(String, f64)>> {
        let list = self.retried(py, dir, |client, dir| async move { client.snapshots(&*dir).await })?;
        Ok(list.snapshots.into_iter().map(convert::snapshot).collect())
    }

    fn clone_tree(
        &self,
        py: Python<'_>,
        source: PathBuf,
        target: PathBuf,
        is_own_and_splits_links: (bool, bool),
        makes_parents: bool,
        seconds: Option<u64>,
    ) -> PyResult<()> {
        let (is_own, splits_links) = is_own_and_splits_links;
        let creation = Creation { makes_parents };
        let lifetime = seconds.map(|seconds| pando_client::CloneLifetime::For(std::time::Duration::from_secs(seconds)));
        let options = pando_client::CloneOptions::default().as_own(is_own).lifetime(lifetime).split_links(splits_links);
        self.once(py, move |client| async move {
            client.metadata(&source).await?;
            let clone = async || client.clone_tree_with(&source, &target, options).await;
            creation.run(&client, &target, &clone).await.map(drop)
        })
    }
}
