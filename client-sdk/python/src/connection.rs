//! [`Connection`]: the sessions of one process with one cluster.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_client::{Client, FileKind, ReconnectingClient, ReplaceOptions, Result};
use pando_grammar::address;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

use crate::convert::{self, Entry};
use crate::files::{self, creating, each};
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
pub struct Connection(Owned<ReconnectingClient>);

impl Connection {
    /// Runs a call that must not happen twice.
    fn once<T, F>(&self, py: Python<'_>, call: impl FnOnce(Client) -> F + Send + 'static) -> PyResult<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send,
    {
        self.0.run(py, |sessions| async move { call(sessions.client().await?).await })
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
        self.0.run(py, |sessions| async move { sessions.retry(|client| call(client, Arc::clone(&input))).await })
    }
}

#[pymethods]
impl Connection {
    #[new]
    fn new(
        py: Python<'_>,
        mons: String,
        credential: Option<PathBuf>,
        timeout: f64,
        user: (u32, u32, Vec<u32>),
    ) -> PyResult<Self> {
        let deadline =
            Duration::try_from_secs_f64(timeout).map_err(|error| PyValueError::new_err(error.to_string()))?;
        let worker = Worker::get(py)?;
        let (uid, gid, groups) = user;
        let builder = Client::builder(mons)
            .net(Arc::clone(&worker.net) as _)
            .user(uid, gid, groups)
            .deadline(deadline)
            .reduced_map(true)
            .description(format!("pandofs, pid {}", std::process::id()));
        let builder = credential.into_iter().fold(builder, pando_client::ClientBuilder::credential);
        Ok(Self(Owned::new(worker, worker.run(py, builder.connect_reconnecting())?)))
    }

    /// Removes unfinished files, and ends the session. If the mons do not answer soon, it ends by its timeout.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.0.run(py, |sessions| async move {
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

    /// Returns a range with the attributes of the file. A file of at most `whole_up_to` bytes is returned whole.
    fn read_part<'py>(
        &self,
        py: Python<'py>,
        path: OsString,
        start: u64,
        end: u64,
        whole_up_to: u64,
    ) -> PyResult<(Bound<'py, PyAny>, Bound<'py, PyDict>)> {
        let part = self.retried(py, path.clone(), move |client, path| async move {
            client.read_range_with(&*path, |size| if size <= whole_up_to { 0..size } else { start..end }).await
        })?;
        Ok((convert::bytes(py, &part.data), Entry::new(path, part.metadata).into_info(py)?))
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
            .map(|(path, data)| (PathBuf::from(path), Bytes::copy_from_slice(data.as_bytes())))
            .collect();
        let write = move |client: Client, files: Arc<Vec<(PathBuf, Bytes)>>| async move {
            files::write_all(&client, &files, is_new, makes_parents).await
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
        let replacement = self.retried(py, path, move |client, path| async move {
            let options = ReplaceOptions::default().create_new(is_new);
            creating(&client, &path, makes_parents, || client.begin_replacement(&*path, options)).await
        })?;
        Ok(Writer::new(self.0.worker(), replacement))
    }

    fn append(&self, py: Python<'_>, path: PathBuf, data: &[u8], makes_parents: bool) -> PyResult<u64> {
        let data = data.to_vec();
        self.once(py, move |client| async move {
            creating(&client, &path, makes_parents, || client.append(&path, &data)).await
        })
    }

    fn copy(&self, py: Python<'_>, source: PathBuf, target: PathBuf, makes_parents: bool) -> PyResult<()> {
        self.once(py, move |client| async move { files::copy(&client, &source, &target, makes_parents).await })
    }

    fn rename(&self, py: Python<'_>, source: PathBuf, target: PathBuf, makes_parents: bool) -> PyResult<()> {
        self.once(py, move |client| async move {
            // A missing source is no reason to create directories.
            client.symlink_metadata(&source).await?;
            creating(&client, &target, makes_parents, || client.rename(&source, &target)).await
        })
    }

    fn remove<'py>(&self, py: Python<'py>, paths: Vec<OsString>, is_recursive: bool) -> Results<'py> {
        let removed = self.once(py, move |client| async move {
            each(paths.iter().map(|path| files::remove(&client, Path::new(path), is_recursive)).collect()).await
        })?;
        convert::batch(py, removed, |()| Ok(py.None().into_bound(py)))
    }

    fn mkdir(&self, py: Python<'_>, path: PathBuf, makes_parents: bool) -> PyResult<()> {
        self.once(py, move |client| async move {
            creating(&client, &path, makes_parents, || client.create_dir(&path)).await
        })
    }

    fn mkdirs(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.retried(py, path, |client, path| async move { client.create_dir_all(&*path).await })
    }

    fn rmdir(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.once(py, |client| async move { client.remove_dir(path).await })
    }

    fn touch(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        let now = pando_client::SetTime::Now;
        self.retried(py, path, move |client, path| async move { client.set_times(&*path, now, now).await })
    }

    fn info<'py>(&self, py: Python<'py>, path: PathBuf) -> PyResult<Bound<'py, PyDict>> {
        self.retried(py, path, |client, path| async move { listing::info(&client, &path).await })?.into_info(py)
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

    fn snapshots(&self, py: Python<'_>, dir: PathBuf) -> PyResult<Vec<(String, f64)>> {
        let list = self.retried(py, dir, |client, dir| async move { client.snapshots(&*dir).await })?;
        Ok(list.snapshots.into_iter().map(convert::snapshot).collect())
    }

    fn clone_tree(
        &self,
        py: Python<'_>,
        source: PathBuf,
        target: PathBuf,
        is_own: bool,
        makes_parents: bool,
    ) -> PyResult<()> {
        self.once(py, move |client| async move {
            client.metadata(&source).await?;
            let clone = async || {
                if is_own {
                    client.clone_tree_as_own(&source, &target).await
                } else {
                    client.clone_tree(&source, &target).await
                }
            };
            creating(&client, &target, makes_parents, &clone).await.map(drop)
        })
    }
}
