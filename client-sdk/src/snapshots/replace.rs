//! Rollbacks and promotions: a clone takes the place of a tree (R130).

use std::path::{Path, PathBuf};
use std::time::Duration;

use pando_mds_core::snapshots::{first_to_merge, max_generations};
use pando_proto::mds::{
    CloneHarm, CloneTreeRequest, CloneTreeResponse, CreateSnapshot, DraftKind, ReplaceTree, Target,
};
use pando_proto::snapshots::{number_in, top_of};
use pando_proto::{Errno, Ino, SubtreeId, shown};

use super::harm::HarmSearch;
use super::links::{LinkMode, Links, SPLIT_ADVICE, explain};
use super::path_of_snapshot;
use crate::client::{call, request};
use crate::path::{Base, Checked, check};
use crate::{Client, Error, Metadata, Result, Snapshot};

/// The comparisons after which a promotion gives up, if something touches the base each time.
const MAX_COMPARISONS: usize = 5;
/// The longest wait for the index of the base. A promotion can do without it.
const BASE_INDEX_WAIT: Duration = Duration::from_secs(60);
/// The advice for a promotion that cannot keep its links.
const LOCAL_JOB_ADVICE: &str = "`pando run --promote` needs no room for them";

/// The result of a promotion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Promoted {
    /// The hard links that the promotion has made separate files. This is 0, because it keeps them.
    pub split_links: u64,
}

impl Client {
    /// Returns a directory to one of its snapshots, by its name, or by `@` and its number. The call first keeps the
    /// present state as a snapshot, and returns that. For an administrator, the size of the tree does not matter unless it
    /// has hard links, which are restored before the directory changes.
    ///
    /// The directory keeps its quota, trash, schedule, rights and snapshots. Its tree becomes a
    /// [clone](Self::clone_tree) of the snapshot. Open files go on as removed ones. What the user may not remove stays
    /// in the directory `replaced-N`.
    ///
    /// For other users, the call first searches both trees. It changes nothing if one has an entry that the user may not
    /// copy, or if the clone would take an entry from another user or group.
    ///
    /// Errors: ENOENT for an unknown name; EPERM for others than the owner, and for such an entry; EBUSY if a directory below has a quota, a
    /// trash, snapshots or a right; those of [`create_snapshot`](Self::create_snapshot).
    pub async fn roll_back(&self, dir: impl AsRef<Path>, name: &str) -> Result<Snapshot> {
        roll_back(self, dir.as_ref(), name, LinkMode::Keep).await
    }

    /// Rolls back like [`roll_back`](Self::roll_back), and makes a separate file of each hard link. That takes no time.
    ///
    /// Errors: as [`roll_back`](Self::roll_back).
    pub async fn roll_back_and_split_links(&self, dir: impl AsRef<Path>, name: &str) -> Result<Snapshot> {
        roll_back(self, dir.as_ref(), name, LinkMode::Split).await
    }

    /// Refuses a rollback that would lose something of the snapshot, or something that its undo could not bring back.
    async fn check_rollback(&self, dir: &Path, number: u32) -> Result<()> {
        let search = HarmSearch::new(self, false, &[CloneHarm::Dropped, CloneHarm::Taken]);
        if search.is_needless(&check(&path_of_snapshot(dir, number))?).await? {
            return Ok(());
        }
        let harmed = match search.in_snapshot(self, dir, number).await? {
            None => search.in_tree(dir).await?,
            harmed => harmed,
        };
        harmed.map_or(Ok(()), |harmed| Err(harmed.into_error("the rollback")))
    }

    /// Checks that the promotion of an unchanged clone would lose nothing of a base, and leave nothing behind. `maker` is
    /// the client that clones the snapshot `since`, with or without [taking it over](crate::CloneOptions::as_own).
    ///
    /// Errors: EPERM if the clone lacks an entry, or if another user or group would lose the base.
    pub async fn check_promotion(
        &self,
        base: impl AsRef<Path>,
        since: &Snapshot,
        maker: &Self,
        takes_ownership: bool,
    ) -> Result<()> {
        let base = base.as_ref();
        let refusal = |error: Error| error.at(base.as_os_str().as_encoded_bytes());
        let top = check(&since.path_in(base))?;
        let found = self.stat(&top, true).await?;
        if HarmSearch::new(maker, takes_ownership, &[CloneHarm::Taken]).harm_to(&top, &found).await?.is_some() {
            let user = maker.caller().unwrap_or_default();
            let text = format!("the promotion would give all of the base to {}:{}", user.uid, user.gid);
            let cure =
                format!("add `--uid {} --gid {}`, with a credential that allows these", found.uid(), found.gid());
            return Err(refusal(Error::with_message(Errno::EPERM, format!("{text}: {cure}"))));
        }
        // The cluster removes the old tree as the user who promotes.
        let is_root = self.caller().unwrap_or_default().uid == 0;
        let wanted: &[_] = if is_root { &[CloneHarm::Dropped] } else { &[CloneHarm::Dropped, CloneHarm::Unremovable] };
        let harmed = HarmSearch::new(maker, takes_ownership, wanted).in_snapshot(self, base, since.number).await?;
        harmed.map_or(Ok(()), |harmed| Err(refusal(harmed.into_error("the promotion"))))
    }

    /// Makes a hidden snapshot of a base, which ends with this session. Clone it, change the clone, and give both to
    /// [`promote`](Self::promote).
    ///
    /// Errors: as [`create_snapshot`](Self::create_snapshot).
    pub async fn snapshot_for_promotion(&self, base: impl AsRef<Path>) -> Result<Snapshot> {
        let base = check(base.as_ref())?;
        self.take_snapshot(&base, CreateSnapshot { is_temporary: true, is_watched: true, ..Default::default() }).await
    }

    /// Replaces the tree of `base` by the present state of `tree`, in one step, unless the base differs from its
    /// snapshot `since`. The base keeps its settings, as in a [rollback](Self::roll_back). `tree` stays as it is,
    /// and the base gets its hard links.
    ///
    /// Each promotion leaves a hidden snapshot that holds its files. So that a base keeps only a few of them, the call first
    /// copies the files of the newest ones now and then, as [`finish_clone`](Self::finish_clone) does.
    ///
    /// ```
    /// # use pando_local_cluster::{LocalCluster, Options};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let options = Options { osds: 1, replicas: 1, ..Options::default() };
    /// # let cluster = LocalCluster::start(options.memory()).await?;
    /// # let client = pando_client::Client::connect(&cluster.mon_addresses()).await?;
    /// client.create_dir("/base").await?;
    /// let since = client.snapshot_for_promotion("/base").await?;
    /// client.clone_tree(since.path_in("/base"), "/nightly").await?;
    /// client.write("/nightly/program", "built").await?;
    /// client.promote("/nightly", "/base", &since).await?;
    /// assert_eq!(client.read("/base/program").await?, "built");
    /// # cluster.shutdown().await;
    /// # Ok(()) }
    /// ```
    ///
    /// Errors: ECANCELED if the base has changed; EDQUOT if `tree` exceeds a quota of the base; ESTALE if `since` or
    /// `tree` has ended; EPERM unless the user owns both trees, and may copy all of `tree`; as [`roll_back`](Self::roll_back).
    pub async fn promote(&self, tree: impl AsRef<Path>, base: impl AsRef<Path>, since: &Snapshot) -> Result<()> {
        self.promote_with_report(tree, base, since).await.map(drop)
    }

    /// Promotes like [`promote`](Self::promote), and says how the new base differs from `tree`.
    ///
    /// Errors: as [`promote`](Self::promote).
    pub async fn promote_with_report(
        &self,
        tree: impl AsRef<Path>,
        base: impl AsRef<Path>,
        since: &Snapshot,
    ) -> Result<Promoted> {
        promote(self, tree.as_ref(), base.as_ref(), since, LinkMode::Keep).await.map(|()| Promoted::default())
    }

    /// Copies the newest generations into a clone of `source`, if the base would have too many otherwise (R152).
    async fn merge_generations(&self, tree: &Path, subtree: SubtreeId, source: &Path) -> Result<()> {
        let map = self.map();
        let limits = map.quotas_over(subtree).map(|(_, above)| above.quota.snapshots);
        let max = max_generations(limits.filter(|limit| *limit > 0).min());
        let summary = self.await_summary(&check(source)?, BASE_INDEX_WAIT).await?;
        if !summary.is_indexed {
            return Err(Error::with_message(Errno::ETIMEDOUT, "the snapshot of the base has no index yet"));
        }
        match first_to_merge(&summary.copy_costs, max) {
            Some(oldest) => self.finish_generations(tree, oldest, || {}).await.map(drop),
            None => Ok(()),
        }
    }

    /// Replaces the tree of a base, unless that differs from its snapshot `since`.
    async fn replace_unchanged(&self, base: &Path, request: CloneTreeRequest, since: &Snapshot) -> Result<()> {
        let checked = check(base)?;
        let mut unchanged_since = since.number;
        for _ in 0..MAX_COMPARISONS {
            match send(self, &checked, request.clone(), unchanged_since).await {
                Err(error) if error.errno() == Errno::ECANCELED => {}
                outcome => return outcome.map(drop),
            }
            // R129: a look into a clone, or a draft, also counts as a change there. This snapshot keeps the old tree, so
            // it has to end with the session.
            let present = self.snapshot_for_promotion(base).await?;
            if let Some(first) = self.diff(since.path_in(base), present.path_in(base)).await?.first() {
                let entry = shown(first.path.as_os_str().as_encoded_bytes());
                let text = format!("has changed meanwhile, for example at ./{entry}");
                return Err(Error::with_message(Errno::ECANCELED, text).at(checked.original()));
            }
            unchanged_since = present.number;
        }
        Err(Error::with_message(Errno::ECANCELED, "is in use by other programs").at(checked.original()))
    }
}

async fn roll_back(client: &Client, path: &Path, name: &str, links: LinkMode) -> Result<Snapshot> {
    let list = client.snapshots(path).await?;
    let is_named = |it: &&Snapshot| number_in(name.as_bytes()).map_or(it.name == name, |number| it.number == number);
    let dir = check(path)?;
    let Some(wanted) = list.snapshots.iter().find(is_named) else {
        let text = format!("has no snapshot `{}`: `pando snapshot ls` lists them", shown(name.as_bytes()));
        return Err(Error::with_message(Errno::ENOENT, text).at(dir.original()));
    };
    let present = client.stat(&dir, true).await?;
    // The rank has the better message for somebody who does not own the directory.
    let is_owner = [0, present.uid()].contains(&client.caller().unwrap_or_default().uid);
    if is_owner {
        client.check_rollback(path, wanted.number).await.map_err(|error| error.only_at(dir.original()))?;
    }
    let links = if is_owner { links } else { LinkMode::Split };
    let tree = NewTree {
        source: top_of(Ino(present.ino()), wanted.number),
        path: wanted.path_in(path),
        links,
        advice: SPLIT_ADVICE,
    };
    let replaced = replace(client, &dir, tree, |request| send(client, &dir, request, 0)).await?;
    // Somebody may have removed the snapshot at once.
    replaced.kept.map(Snapshot::from).ok_or_else(|| {
        Error::with_message(Errno::ESTALE, "was rolled back, and has lost the snapshot from before").at(dir.original())
    })
}

/// Promotes the stored tree of a local job, whose hard links become guarded files (R171).
///
/// Errors: as [`Client::promote`].
pub async fn promote_guarded(client: &Client, tree: &Path, base: &Path, since: &Snapshot) -> Result<()> {
    promote(client, tree, base, since, LinkMode::Guard).await
}

async fn promote(client: &Client, path: &Path, base: &Path, since: &Snapshot, links: LinkMode) -> Result<()> {
    let (found, tree) = client.stat_with_path(&check(path)?, true).await?;
    // The promotion is right without this step, for which a quota may lack room. The next one tries again.
    if let Err(error) = client.merge_generations(path, tree.start(), &since.path_in(base)).await {
        tracing::warn!(%error, "the base keeps more snapshots than usual: `pando clone --finish` frees them");
    }
    let promoting = async |result: u32| {
        let search = HarmSearch::new(client, false, &[CloneHarm::Dropped]);
        if let Some(harmed) = search.in_snapshot(client, path, result).await? {
            return Err(harmed.into_error("the promotion").at(tree.original()));
        }
        let new_tree = NewTree {
            source: top_of(Ino(found.ino()), result),
            path: path_of_snapshot(path, result),
            links,
            advice: LOCAL_JOB_ADVICE,
        };
        replace(client, &check(base)?, new_tree, |request| client.replace_unchanged(base, request, since)).await
    };
    client.with_hidden_snapshot(&tree, promoting).await
}

/// The top of a snapshot that takes the place of a tree.
struct NewTree {
    source: Target,
    /// A path that leads to `source`.
    path: PathBuf,
    links: LinkMode,
    /// The way out if the links cannot be kept.
    advice: &'static str,
}

/// Prepares the replacement of a tree, and passes its request to a call. A tree with hard links gets a draft first (R170).
async fn replace<T, F: Future<Output = Result<T>>>(
    client: &Client,
    dir: &Checked,
    tree: NewTree,
    publish: impl FnOnce(CloneTreeRequest) -> F,
) -> Result<T> {
    let refusal = |error| explain(error, tree.advice).at(dir.original());
    let links = match tree.links {
        LinkMode::Keep => Box::pin(Links::find(client, &check(&tree.path)?, false)).await.map_err(refusal)?,
        LinkMode::Split | LinkMode::Guard => Links::default(),
    };
    let link_rule = tree.links.rule(client).into();
    let request =
        request!(client, dir, CloneTreeRequest { source: Some(tree.source), link_rule, ..Default::default() });
    if links.is_empty() {
        return publish(request).await;
    }
    let (_, root) = client.stat_with_path(dir, true).await?;
    let creation = CloneTreeRequest { draft: DraftKind::Replacement.into(), ..request.clone() };
    let ino = Metadata::from_proto(call!(client, dir, CloneTree, creation).map_err(refusal)?.attr)?.ino();
    let draft = Checked::default().relative_to(Base { ino, subtree: root.start() });
    let request = CloneTreeRequest { replaces: Some(ReplaceTree { draft: ino, ..Default::default() }), ..request };
    let published = Box::pin(links.join_and_publish(client, &draft, tree.advice, publish(request))).await;
    let published = published.map_err(|error| error.only_at(dir.original()))?;
    // The first access moves the entries of the draft in. A later snapshot then has the links, too.
    let _ = client.stat(dir, true).await;
    Ok(published)
}

async fn send(
    client: &Client,
    dir: &Checked,
    mut request: CloneTreeRequest,
    unchanged_since: u32,
) -> Result<CloneTreeResponse> {
    request.replaces.get_or_insert_default().unchanged_since = unchanged_since;
    call!(client, dir, CloneTree, request)
}
