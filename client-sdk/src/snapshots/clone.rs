//! Clones: trees that share their content with a snapshot (R106).

use std::path::Path;

use futures_util::StreamExt as _;
use pando_proto::mds::change_snapshot_request::Change;
use pando_proto::mds::{
    CloneTreeRequest, CreateSnapshot, DraftKind, RenameMode, RenameRequest, Target, UnshareRequest,
};
use pando_proto::snapshots::{DIRECTORY, name_of, top_of};
use pando_proto::{Errno, Ino, Reason};
use pando_rpc::ParallelWalk;

use super::links::{LinkMode, Links, SPLIT_ADVICE, explain};
use crate::client::{call, request};
use crate::path::{Checked, check};
use crate::{Client, CloneLifetime, Dir, DirEntry, Error, FileKind, Metadata, ReadDirOptions, Result};

/// Directories that are finished at the same time, and files in each of them.
const PARALLEL_DIRS: usize = 4;
const PARALLEL_FILES: usize = 16;
/// The names that a session tries for a draft. Its other drafts in the directory may have the first ones.
const MAX_DRAFT_NAMES: u32 = 4096;

/// The options of [`Client::clone_tree_with`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CloneOptions {
    takes_ownership: bool,
    indexes_source: bool,
    lifetime: Option<CloneLifetime>,
    gives_way: bool,
    links: LinkMode,
}

impl CloneOptions {
    /// Gives all inodes of the clone to the user, as [`Client::clone_tree_as_own`] does.
    #[must_use]
    pub fn as_own(self, takes_ownership: bool) -> Self {
        Self { takes_ownership, ..self }
    }

    /// Lets the hidden snapshot of a living directory get an index in the background, as a named snapshot does. The clone
    /// then stores little, and its [`Usage`](crate::Usage) has all that it shares.
    #[must_use]
    pub fn indexed(self, indexes_source: bool) -> Self {
        Self { indexes_source, ..self }
    }

    /// Lets the cluster remove the clone of a directory after a time. See [`Client::set_clone_lifetime`].
    #[must_use]
    pub fn lifetime(self, lifetime: Option<CloneLifetime>) -> Self {
        Self { lifetime, ..self }
    }

    /// Makes a separate file of each hard link. The clone then takes the same time for any tree.
    #[must_use]
    pub fn split_links(self, splits_links: bool) -> Self {
        Self { links: if splits_links { LinkMode::Split } else { LinkMode::Keep }, ..self }
    }
}

/// Returns options for the clone of a local job. Its hard links become files that only later jobs can write (R171).
pub fn guarding_links(options: CloneOptions) -> CloneOptions {
    CloneOptions { links: LinkMode::Guard, ..options }
}

/// Returns options for the base of a branch, which jobs may end early to make room (R179).
pub fn giving_way(options: CloneOptions) -> CloneOptions {
    CloneOptions { gives_way: true, ..options }
}

/// Sends the request for a clone under a name.
async fn send(client: &Client, request: &CloneTreeRequest, name: &Checked) -> Result<Metadata> {
    let request = CloneTreeRequest { target: Some(name.target()), ..request.clone() };
    Metadata::from_proto(call!(client, name, CloneTree, request)?.attr)
}

/// Makes a clone as a draft beside `to`. Returns its path.
async fn create_draft(client: &Client, request: &CloneTreeRequest, to: &Path) -> Result<Checked> {
    let request = CloneTreeRequest { draft: DraftKind::Named.into(), ..request.clone() };
    let mut number = 0;
    loop {
        let draft = check(&to.with_file_name(format!(".pando-clone-{}-{number}", client.id().0)))?;
        number += 1;
        match send(client, &request, &draft).await {
            Err(error) if error.errno() == Errno::EEXIST && number < MAX_DRAFT_NAMES => {}
            created => return created.map(|_| draft),
        }
    }
}

/// Clones a directory in a snapshot, which `top` leads to. The name `to` appears only when the clone has its links (R170).
async fn clone_with_links(client: &Client, request: &CloneTreeRequest, top: &Checked, to: &Path) -> Result<Metadata> {
    let name = &check(to)?;
    // The search may take long, so the most common refusal comes first.
    if client.stat(name, false).await.is_ok() {
        let message = "the name of the clone exists: choose another one, or remove it first";
        return Err(Error::with_message(Errno::EEXIST, message).at(name.original()));
    }
    let links = Links::find(client, top, request.takes_ownership).await;
    let links = links.map_err(|error| explain(error, SPLIT_ADVICE).at(name.original()))?;
    if links.is_empty() {
        return send(client, request, name).await;
    }
    let cloning = async {
        let draft = create_draft(client, request, to).await.map_err(|error| match error.errno() {
            Errno::ENOSPC => explain(error.only_at(name.original()), SPLIT_ADVICE),
            _ => error,
        })?;
        let rename = RenameRequest {
            caller: client.caller(),
            from: Some(draft.target()),
            to: Some(name.target()),
            mode: RenameMode::NoReplace.into(),
        };
        links.join_and_publish(client, &draft, SPLIT_ADVICE, async { call!(client, &draft, Rename, rename) }).await
    };
    cloning.await.map_err(|error| error.only_at(name.original()))?;
    client.stat(name, false).await
}

/// The result of finishing one directory.
#[derive(Default)]
struct Finished {
    subdirs: Vec<Dir>,
    /// The number of entries that were shared.
    shared: u64,
    /// The error for something that the user may not copy.
    refusal: Option<Error>,
}

/// Returns true if neither an inode nor anything below it shares a snapshot from the number `oldest` on.
fn is_older(found: &Metadata, oldest: u32) -> bool {
    match found.as_proto().origin_snapshot {
        // A directory that has its own entries may have any origins below it.
        0 if found.is_dir() => false,
        origin => origin < oldest,
    }
}

fn is_refusal(error: &Error) -> bool {
    matches!(error.errno(), Errno::EACCES | Errno::EPERM)
}

/// Work that goes on in the background if its caller is dropped first.
pub(super) struct Cleanup(Option<futures_util::future::BoxFuture<'static, ()>>);

impl Cleanup {
    pub fn of(work: futures_util::future::BoxFuture<'static, ()>) -> Self {
        Self(Some(work))
    }

    pub fn cancel(&mut self) {
        self.0 = None;
    }

    pub async fn run(&mut self) {
        if let Some(work) = &mut self.0 {
            work.await;
        }
        self.0 = None;
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        if let Some((work, runtime)) = self.0.take().zip(tokio::runtime::Handle::try_current().ok()) {
            pando_rpc::spawn_on(&runtime, work);
        }
    }
}

impl Client {
    /// Creates `to` as a copy of a directory, or of anything below `.snapshots`. Afterwards, changes of one tree do not
    /// affect the other. Owners, modes, times and hard links stay. A living directory gets a hidden snapshot first.
    ///
    /// Without hard links, the size of the tree does not matter. With them, the call waits for the index of the snapshot,
    /// and restores each link before `to` appears. See [`CloneOptions::split_links`].
    ///
    /// Errors: EEXIST; EPERM if the user does not own `from`; EINVAL if `to` is inside the living directory `from`;
    /// ESTALE if the snapshot ends meanwhile; ENOSPC, EDQUOT or EACCES if the links cannot be kept; those of [`create_snapshot`](Self::create_snapshot).
    pub async fn clone_tree(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<Metadata> {
        self.clone_tree_with(from, to, CloneOptions::default()).await
    }

    /// Clones like [`clone_tree`](Self::clone_tree), and gives all inodes of the clone to the user. The clone lacks what
    /// the user may not read, and has no setuid or setgid programs. The user need not own a source in a snapshot.
    ///
    /// Errors: as [`clone_tree`](Self::clone_tree); EACCES if the user may not read `from`.
    pub async fn clone_tree_as_own(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<Metadata> {
        self.clone_tree_with(from, to, CloneOptions::default().as_own(true)).await
    }

    /// Clones like [`clone_tree`](Self::clone_tree), with options.
    ///
    /// Errors: as [`clone_tree_as_own`](Self::clone_tree_as_own).
    pub async fn clone_tree_with(
        &self,
        from: impl AsRef<Path>,
        to: impl AsRef<Path>,
        options: CloneOptions,
    ) -> Result<Metadata> {
        let from = &check(from.as_ref())?;
        let path = to.as_ref();
        let to = &check(path)?;
        let CloneOptions { takes_ownership, indexes_source, lifetime, gives_way, links } = options;
        let (found, source) = self.stat_with_path(from, true).await?;
        // The rank refuses the clone of another user's tree, and has the better message.
        let may_clone = takes_ownership || [0, found.uid()].contains(&self.caller().unwrap_or_default().uid);
        let keeps_links = links == LinkMode::Keep && found.is_dir() && may_clone;
        let clone_from = move |source: Target, top: Checked| async move {
            let request = CloneTreeRequest {
                caller: self.caller(),
                source: Some(source),
                takes_ownership,
                shown_source: from.original().to_vec().into(),
                lifetime: lifetime.map(|it| pando_proto::mds::CloneLifetime { gives_way, ..it.to_proto() }),
                link_rule: links.rule(self).into(),
                ..Default::default()
            };
            if keeps_links {
                Box::pin(clone_with_links(self, &request, &top, path)).await
            } else {
                send(self, &request, to).await
            }
        };
        if source.target().path == DIRECTORY {
            let text = "name one of the snapshots: `pando snapshot ls` lists them";
            return Err(Error::with_message(Errno::EINVAL, text).at(from.original()));
        }
        if found.is_in_snapshot() {
            return clone_from(source.target(), source).await;
        }
        if !found.is_dir() {
            let text = "only a directory, or something in a snapshot, can be cloned: copy a single file instead";
            return Err(Error::with_message(Errno::ENOTDIR, text).at(from.original()));
        }
        let source = &source;
        let ino = Ino(found.ino());
        self.with_hidden_snapshot(source, |number| async move {
            if indexes_source {
                // The clone also works without an index.
                let _ = self.request_index(source, &name_of(number)).await;
            }
            let top = source.join(format!("{DIRECTORY}/{}", name_of(number)).as_bytes());
            clone_from(top_of(ino, number), top).await
        })
        .await
    }

    /// Makes a call with the number of a hidden snapshot of a directory, which ends afterwards.
    pub(super) async fn with_hidden_snapshot<T, F: Future<Output = Result<T>>>(
        &self,
        dir: &Checked,
        call: impl FnOnce(u32) -> F,
    ) -> Result<T> {
        let hidden = self.take_snapshot(dir, CreateSnapshot { is_temporary: true, ..Default::default() }).await?;
        let client = self.clone();
        let dir = dir.clone();
        // If the removal fails, the snapshot ends with the session.
        let removal = async move { drop(client.change_snapshot(&dir, Change::Remove(name_of(hidden.number))).await) };
        let mut cleanup = Cleanup::of(Box::pin(removal));
        let outcome = call(hidden.number).await;
        cleanup.run().await;
        outcome
    }

    /// Copies all that the clones in and below a directory still share, so that their snapshots can free their space.
    /// Calls `on_file` after each file. The tree stays in use meanwhile.
    ///
    /// Errors: ENOENT, ENOTDIR, ENOSPC, EDQUOT. A second call goes on. EACCES and EPERM come at the end, after the call
    /// has copied all that the user may.
    pub async fn finish_clone(&self, dir: impl AsRef<Path>, on_file: impl Fn() + Send + Sync) -> Result<()> {
        self.finish_clone_and_count(dir, on_file).await.map(drop)
    }

    /// Copies like [`finish_clone`](Self::finish_clone). Returns the number of files and directories that were still
    /// shared.
    ///
    /// Errors: as [`finish_clone`](Self::finish_clone).
    pub async fn finish_clone_and_count(&self, dir: impl AsRef<Path>, on_file: impl Fn() + Send + Sync) -> Result<u64> {
        self.finish_generations(dir.as_ref(), 0, on_file).await
    }

    /// Copies what a tree shares with the snapshots from the number `oldest` on (R152). A directory with an earlier origin
    /// has nothing of these below it.
    pub(super) async fn finish_generations(&self, dir: &Path, oldest: u32, on_file: impl Fn() + Sync) -> Result<u64> {
        let top = self.open_dir(dir).await?;
        let found = self.stat(top.checked(), false).await?;
        if is_older(&found, oldest) {
            return Ok(0);
        }
        let mut shared = u64::from(found.as_proto().is_shared);
        let mut refusal = None;
        let mut walk = ParallelWalk::new(PARALLEL_DIRS, vec![top], |dir| self.finish_entries(dir, oldest, &on_file));
        while let Some(finished) = walk.next().await {
            let finished = finished?;
            walk.add(finished.subdirs);
            shared += finished.shared;
            refusal = refusal.or(finished.refusal);
        }
        refusal.map_or(Ok(shared), Err)
    }

    /// Copies the shared files of one directory.
    async fn finish_entries(&self, dir: Dir, oldest: u32, on_file: &(impl Fn() + Sync)) -> Result<Finished> {
        let dir = &dir;
        let mut finished = Finished::default();
        let listing = match dir.read_dir_with(ReadDirOptions { metadata: true, ..Default::default() }).await {
            Err(error) if is_refusal(&error) => return Ok(Finished { refusal: Some(error), ..finished }),
            listing => listing?,
        };
        // R127: a listing alone stores no entry.
        match self.unshare(dir.checked()).await {
            Err(error) if is_refusal(&error) => finished.refusal = Some(error),
            outcome => outcome?,
        }
        let is_wanted = |entry: &DirEntry| entry.metadata().is_none_or(|found| !is_older(found, oldest));
        let listing = listing.filter(|entry| std::future::ready(entry.as_ref().map_or(true, is_wanted)));
        let finishing = listing.map(|entry| async move {
            let entry = entry?;
            if entry.kind() == FileKind::File {
                self.unshare(&dir.entry(&entry.file_name())?).await.map(|()| on_file())?;
            }
            Ok::<_, Error>(entry)
        });
        let mut finishing = std::pin::pin!(finishing.buffer_unordered(PARALLEL_FILES));
        while let Some(outcome) = finishing.next().await {
            match outcome {
                Ok(entry) => {
                    finished.shared += u64::from(entry.metadata().is_some_and(|found| found.as_proto().is_shared));
                    if entry.kind() == FileKind::Directory {
                        finished.subdirs.push(dir.child(entry.name(), entry.ino()));
                    }
                }
                Err(error) if is_refusal(&error) => finished.refusal = Some(error),
                Err(error) => return Err(error),
            }
        }
        Ok(finished)
    }

    async fn unshare(&self, file: &Checked) -> Result<()> {
        loop {
            let request = request!(self, file, UnshareRequest { ..Default::default() });
            match call!(self, file, Unshare, request) {
                // The rank goes on with the copy of a large file. The stat fails if the rank is away.
                Err(error) if error.reason() == Reason::Timeout => self.stat(file, false).await.map(drop)?,
                Err(error) if error.errno() == Errno::ENOENT => return Ok(()),
                outcome => return outcome.map(drop),
            }
        }
    }
}
