//! Rollbacks and promotions: a clone takes the place of a tree (R130).

use std::path::Path;
use std::time::Duration;

use pando_cluster_map::Feature;
use pando_mds_core::snapshots::{first_to_merge, max_generations};
use pando_proto::mds::{CloneHarm, CloneTreeRequest, CloneTreeResponse, CreateSnapshot, ReplaceTree, Target};
use pando_proto::snapshots::{number_in, top_of};
use pando_proto::{Errno, Ino, SubtreeId, shown};

use super::harm::HarmSearch;
use super::path_of_snapshot;
use crate::client::{call, request};
use crate::path::{Checked, check};
use crate::{Client, Error, Result, Snapshot};

/// The comparisons after which a promotion gives up, if something touches the base each time.
const MAX_COMPARISONS: usize = 5;
/// The longest waits for the indexes of the base and of the result. A promotion can do without both.
const BASE_INDEX_WAIT: Duration = Duration::from_secs(60);
const INDEX_WAIT: Duration = Duration::from_secs(5);

/// The result of a promotion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Promoted {
    /// The names in the new base that were hard links, and are separate files there. See [`Client::count_hard_links`].
    pub split_links: u64,
}

impl Client {
    /// Returns a directory to one of its snapshots, by its name, or by `@` and its number. The call first keeps the
    /// present state as a snapshot, and returns that. For an administrator, it takes the same time for any size.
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
        let list = self.snapshots(&dir).await?;
        let is_named =
            |it: &&Snapshot| number_in(name.as_bytes()).map_or(it.name == name, |number| it.number == number);
        let path = dir.as_ref();
        let dir = check(path)?;
        let Some(wanted) = list.snapshots.iter().find(is_named) else {
            let text = format!("has no snapshot `{}`: `pando snapshot ls` lists them", shown(name.as_bytes()));
            return Err(Error::with_message(Errno::ENOENT, text).at(dir.original()));
        };
        let present = self.stat(&dir, true).await?;
        // The rank has the better message for somebody who does not own the directory.
        if [0, present.uid()].contains(&self.caller().unwrap_or_default().uid) {
            self.check_rollback(path, wanted.number).await.map_err(|error| error.only_at(dir.original()))?;
        }
        let source = top_of(Ino(present.ino()), wanted.number);
        let replaced = self.replace_tree(&dir, source, 0).await?;
        // Somebody may have removed the snapshot at once.
        replaced.kept.map(Snapshot::from).ok_or_else(|| {
            Error::with_message(Errno::ESTALE, "was rolled back, and has lost the snapshot from before")
                .at(dir.original())
        })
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
        self.require(Feature::Workspaces).map_err(|error| error.at(base.original()))?;
        self.take_snapshot(&base, CreateSnapshot { is_temporary: true, is_watched: true, ..Default::default() }).await
    }

    /// Replaces the tree of `base` by the present state of `tree`, in one step, unless the base differs from its
    /// snapshot `since`. The base keeps its settings, as in a [rollback](Self::roll_back). `tree` stays as it is.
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
        let base = base.as_ref();
        let path = tree.as_ref();
        let (found, tree) = self.stat_with_path(&check(path)?, true).await?;
        // The promotion is right without this step, for which a quota may lack room. The next one tries again.
        if let Err(error) = self.merge_generations(path, tree.start(), &since.path_in(base)).await {
            tracing::warn!(%error, "the base keeps more snapshots than usual: `pando clone --finish` frees them");
        }
        let promoting = async |result: u32| {
            let search = HarmSearch::new(self, false, &[CloneHarm::Dropped]);
            if let Some(harmed) = search.in_snapshot(self, path, result).await? {
                return Err(harmed.into_error("the promotion").at(tree.original()));
            }
            self.replace_unchanged(base, top_of(Ino(found.ino()), result), since).await?;
            // The base is replaced, so no failure counts from here on.
            let counting = tokio::time::timeout(INDEX_WAIT, self.count_hard_links(path_of_snapshot(path, result)));
            Ok(Promoted { split_links: counting.await.ok().and_then(Result::ok).unwrap_or(0) })
        };
        self.with_hidden_snapshot(&tree, promoting).await
    }

    /// Copies the newest generations into a clone of `source`, if the base would have too many otherwise (R152).
    async fn merge_generations(&self, tree: &Path, subtree: SubtreeId, source: &Path) -> Result<()> {
        let map = self.map();
        let limits = map.quotas_over(subtree).map(|(_, above)| above.quota.snapshots);
        let max = max_generations(limits.filter(|limit| *limit > 0).min());
        let summary = self.await_summary(&check(source)?, BASE_INDEX_WAIT).await?;
        if !summary.is_indexed && map.supports(Feature::TreeSummaries) {
            return Err(Error::with_message(Errno::ETIMEDOUT, "the snapshot of the base has no index yet"));
        }
        match first_to_merge(&summary.copy_costs, max) {
            Some(oldest) => self.finish_generations(tree, oldest, || {}).await.map(drop),
            None => Ok(()),
        }
    }

    /// Replaces the tree of a base, unless that differs from its snapshot `since`.
    async fn replace_unchanged(&self, base: &Path, source: Target, since: &Snapshot) -> Result<()> {
        let checked = check(base)?;
        let mut unchanged_since = since.number;
        for _ in 0..MAX_COMPARISONS {
            match self.replace_tree(&checked, source.clone(), unchanged_since).await {
                Err(error) if error.errno() == Errno::ECANCELED => {}
                outcome => return outcome.map(drop),
            }
            // R129: a look into a clone also counts as a change there.
            let present = self.present_snapshot(base).await?;
            if let Some(first) = self.diff(since.path_in(base), present.path_in(base)).await?.first() {
                let entry = shown(first.path.as_os_str().as_encoded_bytes());
                let text = format!("has changed meanwhile, for example at ./{entry}");
                return Err(Error::with_message(Errno::ECANCELED, text).at(checked.original()));
            }
            unchanged_since = present.number;
        }
        Err(Error::with_message(Errno::ECANCELED, "is in use by other programs").at(checked.original()))
    }

    async fn replace_tree(&self, dir: &Checked, source: Target, unchanged_since: u32) -> Result<CloneTreeResponse> {
        self.require(Feature::Workspaces).map_err(|error| error.at(dir.original()))?;
        let replaces = Some(ReplaceTree { unchanged_since });
        let request = request!(self, dir, CloneTreeRequest { source: Some(source), replaces, ..Default::default() });
        call!(self, dir, CloneTree, request)
    }
}
