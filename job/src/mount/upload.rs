//! The requests for the [steps](pando_job_tree::plan) that give a clone the changes of a job (R160).

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_client::internal::copy::{self, Content, Fidelity, NewCopy};
use pando_client::internal::{Node, last_metadata};
use pando_client::{Client, Error, File, OpenOptions, Result};
use pando_job_tree::{Attributes, FileChanges, NodeId, Step, Tree, plan};
use pando_proto::acl::XATTRS;
use pando_proto::mds::{FileKind, JobIdentity, Xattr};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::TreeState;

/// The steps that run at one time.
const PARALLEL_STEPS: usize = 256;
/// The size of one write, the writes of one file that are under way, and the bytes of all these.
const PIECE_BYTES: u64 = 4 << 20;
const PARALLEL_PIECES: usize = 4;
const MAX_BYTES_UNDER_WAY: usize = 64 << 20;

/// The changes that a clone has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The inodes that are new or changed.
    pub entries: u64,
    /// The bytes that were written.
    pub bytes: u64,
}

struct Upload<'a> {
    state: &'a Mutex<TreeState>,
    client: Client,
    clone: &'a Path,
    /// The kernel's users are those of the cluster.
    sets_owners: bool,
    memory: Semaphore,
    bytes: AtomicU64,
}

/// Gives a clone of the base the changes of a tree.
pub async fn store(state: &Mutex<TreeState>, maker: &Client, clone: &Path) -> Result<Stored> {
    // A job may leave a directory that its owner cannot write, such as a module of Go.
    let client = Node::at(maker, clone)?.with_flags(|caller| caller.overrides_own_modes = true).client().clone();
    let sets_owners = state.lock().tree.only_owner().is_none();
    let upload =
        Upload { state, client, clone, sets_owners, memory: Semaphore::new(MAX_BYTES_UNDER_WAY), bytes: 0.into() };
    let unique = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), maker.id());
    let stages = upload.in_tree(|tree| plan(tree, &format!(".pando-moved-{unique:016x}-")))?;
    let entries =
        BTreeSet::from_iter(stages.iter().flatten().filter_map(changed_inode).map(|(_, node)| node)).len() as u64;
    for stage in stages {
        stream::iter(stage).map(Ok).try_for_each_concurrent(PARALLEL_STEPS, |step| Box::pin(upload.run(step))).await?;
    }
    Ok(Stored { entries, bytes: upload.bytes.into_inner() })
}

/// Returns the path and the inode, if a step gives an inode its attributes.
fn changed_inode(step: &Step) -> Option<(&[u8], NodeId)> {
    match step {
        Step::Create { path, node } | Step::Finish { path, node, .. } => Some((path, *node)),
        _ => None,
    }
}

/// Returns the room that the changes of a tree take in a clone. The first write to a shared file copies all of it, and a change
/// copies the entries of all directories above.
pub fn measure(tree: &Tree) -> Stored {
    let mut bytes = 0u64;
    let mut dirs = BTreeSet::new();
    for step in plan(tree, ".pando-moved-").into_iter().flatten().flatten() {
        if let Step::Create { node, .. } | Step::Rewrite { node, .. } = step {
            let file = tree.attributes(node).ok().filter(|(found, _)| found.kind == FileKind::File);
            bytes = bytes.saturating_add(file.map_or(0, |(found, _)| found.size));
        }
        if let Some((path, _)) = changed_inode(&step) {
            let below = path.split(|byte| *byte == b'/').scan(NodeId::TOP, |dir, name| {
                *dir = tree.lookup(*dir, name).ok()??;
                Some(*dir)
            });
            dirs.extend([NodeId::TOP].into_iter().chain(below));
        }
    }
    let entries = dirs.into_iter().filter_map(|dir| tree.list(dir, 0).ok()).flatten();
    Stored { entries: entries.filter(|entry| !matches!(entry.name, b"." | b"..")).count() as u64, bytes }
}

impl Upload<'_> {
    fn in_tree<T>(&self, call: impl FnOnce(&Tree) -> pando_job_tree::Result<T>) -> Result<T> {
        let failure =
            |errno| pando_proto::Error::explained(errno, "the local disk has lost files of the job".to_owned());
        call(&self.state.lock().tree).map_err(|errno| Error::from(failure(errno)))
    }

    fn path(&self, below: &[u8]) -> PathBuf {
        if below.is_empty() { self.clone.to_owned() } else { self.clone.join(OsStr::from_bytes(below)) }
    }

    async fn run(&self, step: Step) -> Result<()> {
        let client = &self.client;
        match step {
            Step::Rename { from, to } => client.rename_no_replace(self.path(&from), self.path(&to)).await,
            Step::Remove { path, is_dir: true } => Box::pin(client.remove_dir_all(self.path(&path))).await,
            Step::Remove { path, is_dir: false } => client.remove_file(self.path(&path)).await,
            Step::Link { from, to } => client.hard_link(self.path(&from), self.path(&to)).await,
            Step::Create { path, node } => Box::pin(self.create(&self.path(&path), node)).await,
            Step::Rewrite { path, node } => Box::pin(self.rewrite(&self.path(&path), node)).await,
            Step::Finish { path, node, stale_xattrs } => self.finish(&self.path(&path), node, stale_xattrs).await,
        }
    }

    /// Returns the attributes that an inode gets in the clone.
    fn copy_of(&self, node: NodeId) -> Result<NewCopy> {
        let (stored, xattrs) = self.in_tree(|tree| Ok((tree.stored_attributes(node)?, tree.xattrs(node)?.to_vec())))?;
        let Attributes {
            kind,
            mode,
            uid,
            gid,
            device,
            atime,
            mtime,
            ctime,
            // These follow from the steps for the names and the bytes.
            links: _,
            size: _,
        } = stored;
        let times = Some([atime, mtime]);
        let mut attributes = copy::Attributes { kind, device, mode, uid, gid, times, ..Default::default() };
        for Xattr { name, value } in xattrs.into_iter().filter(|xattr| self.is_stored(&xattr.name)) {
            attributes.add_xattr(name, value);
        }
        let fidelity = if self.sets_owners { Fidelity::Exact } else { Fidelity::ExactWithoutOwner };
        Ok(NewCopy { attributes, fidelity, digest: None, job_identity: Some(JobIdentity { number: node.0, ctime }) })
    }

    /// Returns false for an ACL, if the cluster allows none.
    fn is_stored(&self, xattr_name: &[u8]) -> bool {
        self.client.map().allows_acls() || !XATTRS.contains(&xattr_name)
    }

    async fn create(&self, path: &Path, node: NodeId) -> Result<()> {
        let place = &copy::Target::at(&self.client, path, false)?;
        let new = &self.copy_of(node)?;
        let create = async |content| copy::create(place, content, new).await.map(drop);
        match new.attributes.kind {
            FileKind::Directory => copy::create_dir(place, None, None).await.map(drop),
            FileKind::Symlink => {
                create(Content::Bytes(self.in_tree(|tree| tree.link_target(node).map(Bytes::copy_from_slice))?)).await
            }
            FileKind::File => {
                let (size, changes) =
                    self.in_tree(|tree| Ok((tree.attributes(node)?.0.size, tree.file_changes(node)?)))?;
                let written = changes.map(|changes| changes.written).unwrap_or_default();
                if size == 0 || size <= self.client.expected_inline_limit(path)? && written.first() == Some(&(0..size))
                {
                    return self.with_bytes(node, 0..size, async |data| create(Content::Bytes(data)).await).await;
                }
                // Nobody sees the clone yet, and a file without a name would count for a quota of its own (R98).
                let mut options = OpenOptions::new();
                let mut file =
                    options.write(true).create_new(true).mode(0o600).size_hint(size).open(&self.client, path).await?;
                let inherited_acls =
                    if last_metadata(&file)?.has_acl() { XATTRS.map(Bytes::from).into() } else { Vec::new() };
                self.write(&mut file, node, written).await?;
                file.close().await?;
                self.finish(path, node, inherited_acls).await
            }
            _ => create(Content::Bytes(Bytes::new())).await,
        }
    }

    async fn rewrite(&self, path: &Path, node: NodeId) -> Result<()> {
        let Some(FileChanges { base_size, written }) = self.in_tree(|tree| tree.file_changes(node))? else {
            return Ok(());
        };
        let mut file = OpenOptions::new().write(true).no_follow(true).open(&self.client, path).await?;
        // The first write to a shared file copies it, unless it was emptied.
        let is_overwritten = written.first().is_some_and(|first| first.start == 0 && first.end >= base_size);
        file.set_len(if is_overwritten { 0 } else { base_size }).await?;
        self.write(&mut file, node, written).await?;
        file.close().await
    }

    async fn write(&self, file: &mut File, node: NodeId, written: Vec<Range<u64>>) -> Result<()> {
        let end = written.last().map(|last| last.end);
        let pieces = written.into_iter().flat_map(|range| {
            (range.start..range.end).step_by(PIECE_BYTES as usize).map(move |at| at..range.end.min(at + PIECE_BYTES))
        });
        let open = &*file;
        let write = async |piece: Range<u64>| {
            let offset = piece.start;
            self.with_bytes(node, piece, async |data| open.write_bytes_at(offset, data).await).await
        };
        stream::iter(pieces).map(Ok).try_for_each_concurrent(PARALLEL_PIECES, write).await?;
        let (Attributes { size, .. }, _) = self.in_tree(|tree| tree.attributes(node))?;
        if end != Some(size) {
            file.set_len(size).await?;
        }
        Ok(())
    }

    /// Reads bytes that the job has written as soon as there is memory for them, and gives them to a call.
    async fn with_bytes(
        &self,
        node: NodeId,
        range: Range<u64>,
        call: impl AsyncFnOnce(Bytes) -> Result<()>,
    ) -> Result<()> {
        let length = range.end - range.start;
        let _memory = self.memory.acquire_many(length as u32).await;
        call(self.in_tree(|tree| tree.read(node, &range, Bytes::new()))?).await?;
        self.bytes.fetch_add(length, Relaxed);
        Ok(())
    }

    async fn finish(&self, path: &Path, node: NodeId, mut stale_xattrs: Vec<Bytes>) -> Result<()> {
        stale_xattrs.retain(|name| self.is_stored(name));
        copy::Target::at(&self.client, path, false)?.overwrite(&self.copy_of(node)?, &stale_xattrs).await
    }
}
