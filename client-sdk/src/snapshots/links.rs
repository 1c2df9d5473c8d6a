//! The hard links of a clone: their search in the source, and their restoration in a draft (R170).

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use pando_cluster_map::Feature;
use pando_proto::mds::change_clone_request::Change;
use pando_proto::mds::{ChangeCloneRequest, JoinLink, LinkRule, ListTreeRequest, SummarizeTreeRequest};
use pando_proto::{Errno, MAX_NAME_BYTES, shown};
use pando_rpc::ParallelWalk;

use super::clone::Cleanup;
use crate::client::{call, request};
use crate::error::NoneIf;
use crate::path::Checked;
use crate::{Client, Dir, Error, ReadDirOptions, Result};

/// The directories that are listed at the same time, and the names that are joined.
const PARALLEL_DIRS: usize = 16;
const PARALLEL_JOINS: usize = 128;

/// The errors that a copy without links would not get.
const LINK_ERRNOS: [Errno; 7] =
    [Errno::EACCES, Errno::EDQUOT, Errno::EIO, Errno::EMLINK, Errno::ENAMETOOLONG, Errno::ENOSPC, Errno::EOPNOTSUPP];

/// The advice for a clone or a rollback that cannot keep its links.
pub(super) const SPLIT_ADVICE: &str = "`--split-links` makes them separate files at once (`split_links` in a program, \
                                       `splitLinks` in a storage class)";

/// The fate of the hard links in a clone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LinkMode {
    #[default]
    Keep,
    /// Each name becomes a separate file.
    Split,
    /// Each name becomes a separate file that cannot be written. Local jobs see the links (R171).
    Guard,
}

impl LinkMode {
    /// Returns the rule for the request. Ranks of release 0.6 guard nothing.
    pub fn rule(self, client: &Client) -> LinkRule {
        match self {
            Self::Split if client.map().supports(Feature::CloneLinks) => LinkRule::Writable,
            Self::Guard if client.map().supports(Feature::CloneLinks) => LinkRule::Guarded,
            _ => LinkRule::Unspecified,
        }
    }
}

/// Adds the way out to an error that only a copy with links gets.
pub(super) fn explain(error: Error, advice: &str) -> Error {
    if !LINK_ERRNOS.contains(&error.errno()) || error.is_retryable() {
        return error;
    }
    let cause = if error.message().is_empty() { error.errno().text() } else { error.message() };
    let place = error.path().map(|path| format!("{}: ", shown(path))).unwrap_or_default();
    Error::with_message(error.errno(), format!("cannot keep the hard links ({place}{cause}): {advice}"))
}

/// Returns a client that may enter all directories of its user, whatever their modes.
fn as_owner(client: &Client) -> Client {
    let mut caller = client.caller().unwrap_or_default();
    caller.overrides_own_modes = true;
    client.with_caller(caller)
}

/// Returns true if it is certain that no file has two names below a directory in a snapshot.
async fn lacks_links(client: &Client, dir: &Checked, searches_links: bool) -> Result<bool> {
    let request = SummarizeTreeRequest { target: Some(dir.target()), searches_links, ..client.summary_request(false) };
    let summary = call!(client, dir, SummarizeTree, request)?;
    if client.map().supports(Feature::CloneLinks) {
        return Ok(summary.lacks_links);
    }
    // Ranks of release 0.6 name the costs whenever they have counted the links.
    Ok(summary.linked_names == 0 && !summary.copy_costs.is_empty())
}

/// Waits for the index of a directory in a snapshot, unless the cluster cannot write one now.
async fn await_index(client: &Client, dir: &Checked) -> Result<()> {
    // Unlike `index_snapshot`, a listing needs only the right to read. No name comes after this one.
    let after = Bytes::from(vec![u8::MAX; MAX_NAME_BYTES]);
    loop {
        let request =
            request!(client, dir, ListTreeRequest { after: after.clone(), takes_ownership: true, awaits_index: true });
        if !call!(client, dir, ListTree, request)?.is_indexing {
            return Ok(());
        }
    }
}

/// The entries of one directory that matter, with their paths from the top.
#[derive(Default)]
struct Listed {
    subdirs: Vec<(Dir, Bytes)>,
    /// The names of files with several links, each with its inode number.
    linked: Vec<(u64, Bytes)>,
}

async fn list(dir: &Dir, path: &[u8]) -> Result<Listed> {
    let mut listed = Listed::default();
    if lacks_links(&dir.client, dir.checked(), false).await? {
        return Ok(listed);
    }
    let mut listing = dir.read_dir_with(ReadDirOptions { metadata: true, ..Default::default() }).await?;
    while let Some(entry) = listing.next_entry().await? {
        // R122: the clone omits a link whose first name is outside of the user's rights.
        let Some(found) = entry.metadata() else { continue };
        let below =
            || Bytes::from(if path.is_empty() { entry.name().to_vec() } else { [path, entry.name()].join(&b'/') });
        if found.is_dir() {
            if found.entries() > 0 {
                listed.subdirs.push((dir.child(entry.name(), entry.ino()), below()));
            }
        } else if found.as_proto().nlink > 1 {
            listed.linked.push((found.ino(), below()));
        }
    }
    Ok(listed)
}

/// The names that a clone has to join.
#[derive(Default)]
pub(super) struct Links(Vec<JoinLink>);

impl Links {
    /// Finds the hard links below a directory in a snapshot. With an index, only the directories above them are listed.
    ///
    /// Errors: EOPNOTSUPP if there are links that the ranks cannot join; EACCES for a directory that may hide some.
    pub async fn find(client: &Client, top: &Checked, takes_ownership: bool) -> Result<Self> {
        let owner = &as_owner(client);
        if lacks_links(owner, top, true).await? {
            return Ok(Self::default());
        }
        await_index(owner, top).await?;
        let search = |(dir, path): (Dir, Bytes)| async move {
            match list(&dir, &path).await {
                // The clone omits that directory.
                Err(error) if error.errno() == Errno::EACCES && takes_ownership => Ok(Listed::default()),
                listed => listed,
            }
        };
        let mut walk =
            ParallelWalk::new(PARALLEL_DIRS, vec![(Dir::find(owner, top, true).await?, Bytes::new())], search);
        let mut first_names = BTreeMap::<u64, Bytes>::new();
        let mut links = Vec::new();
        while let Some(listed) = walk.next().await {
            let Listed { subdirs, linked } = listed?;
            walk.add(subdirs);
            for (ino, further) in linked {
                let first = first_names.entry(ino).or_insert_with(|| further.clone());
                if *first != further {
                    links.push(JoinLink { first: first.clone(), further });
                }
            }
        }
        if !links.is_empty() {
            client.require(Feature::CloneLinks)?;
        }
        Ok(Self(links))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Joins the links in a draft, and then publishes that with a call. After a failure, the cluster removes the draft.
    pub async fn join_and_publish<T>(
        self,
        client: &Client,
        draft: &Checked,
        advice: &str,
        publish: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let owner = &as_owner(client);
        let mut cleanup = Cleanup::of(discard(owner.clone(), draft.clone()).boxed());
        let joining =
            stream::iter(self.0).map(Ok).try_for_each_concurrent(PARALLEL_JOINS, |link| join(owner, draft, link));
        let outcome = match joining.await {
            Ok(()) => publish.await,
            Err(error) => Err(explain(error, advice)),
        };
        if outcome.is_ok() {
            cleanup.cancel();
        }
        cleanup.run().await;
        outcome
    }
}

async fn join(client: &Client, draft: &Checked, link: JoinLink) -> Result<()> {
    let name = link.further.clone();
    let request = request!(client, draft, ChangeCloneRequest { change: Some(Change::Join(Box::new(link))) });
    // The clone omits what its user may not copy, such as a device.
    let outcome = call!(client, draft, ChangeClone, request).none_if(&[Errno::ENOENT]);
    outcome.map(drop).map_err(|error| error.only_at(&name))
}

/// Lets the cluster remove a draft now. If that fails, the draft ends with the session.
async fn discard(client: Client, draft: Checked) {
    let request = request!(client, draft, ChangeCloneRequest { change: Some(Change::Release(0)) });
    drop(call!(client, &draft, ChangeClone, request));
}
