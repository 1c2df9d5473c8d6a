//! Rollbacks and promotions: a clone takes the place of a tree (R130).

use std::path::Path;

use pando_cluster_map::Feature;
use pando_proto::mds::{CloneTreeRequest, CloneTreeResponse, CreateSnapshot, ReplaceTree, Target};
use pando_proto::snapshots::{number_in, top_of};
use pando_proto::{Errno, Ino, shown};

use crate::client::call;
use crate::path::{Checked, check};
use crate::{Client, Error, Result, Snapshot};

/// The comparisons after which a promotion gives up, if something touches the base each time.
const MAX_COMPARISONS: usize = 5;

impl Client {
    /// Returns a directory to one of its snapshots, by its name, or by `@` and its number. The call first keeps the
    /// present state as a snapshot, and returns that. It takes the same time for any size.
    ///
    /// The directory keeps its quota, trash, schedule, rights and snapshots. Its tree becomes a
    /// [clone](Self::clone_tree) of the snapshot. Open files go on as removed ones. What the user may not remove stays
    /// in the directory `replaced-N`.
    ///
    /// Errors: ENOENT for an unknown name; EPERM for others than the owner; EBUSY if a directory below has a quota, a
    /// trash, snapshots or a right; those of [`create_snapshot`](Self::create_snapshot).
    pub async fn roll_back(&self, dir: impl AsRef<Path>, name: &str) -> Result<Snapshot> {
        let list = self.snapshots(&dir).await?;
        let is_named =
            |it: &&Snapshot| number_in(name.as_bytes()).map_or(it.name == name, |number| it.number == number);
        let dir = check(dir.as_ref())?;
        let Some(wanted) = list.snapshots.iter().find(is_named) else {
            let text = format!("has no snapshot `{}`: `pando snapshot ls` lists them", shown(name.as_bytes()));
            return Err(Error::with_message(Errno::ENOENT, text).at(dir.original()));
        };
        let source = top_of(Ino(self.stat(&dir, true).await?.ino()), wanted.number);
        let replaced = self.replace_tree(&dir, source, 0).await?;
        // Somebody may have removed the snapshot at once.
        replaced.kept.map(Snapshot::from).ok_or_else(|| {
            Error::with_message(Errno::ESTALE, "was rolled back, and has lost the snapshot from before")
                .at(dir.original())
        })
    }

    /// Makes a hidden snapshot of a base, which ends with this session. Clone it, change the clone, and give both to
    /// [`promote`](Self::promote).
    ///
    /// Errors: as [`create_snapshot`](Self::create_snapshot).
    pub async fn snapshot_for_promotion(&self, base: impl AsRef<Path>) -> Result<Snapshot> {
        let base = check(base.as_ref())?;
        self.require(Feature::Workspaces).map_err(|error| error.at(base.original()))?;
        self.take_snapshot(&base, CreateSnapshot { name: String::new(), is_temporary: true, is_watched: true }).await
    }

    /// Replaces the tree of `base` by the present state of `tree`, in one step, unless the base differs from its
    /// snapshot `since`. The base keeps its settings, as in a [rollback](Self::roll_back). `tree` stays as it is.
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
    /// `tree` has ended; EPERM unless the user owns both trees; as [`roll_back`](Self::roll_back).
    pub async fn promote(&self, tree: impl AsRef<Path>, base: impl AsRef<Path>, since: &Snapshot) -> Result<()> {
        let base = base.as_ref();
        let (found, tree) = self.stat_with_path(&check(tree.as_ref())?, true).await?;
        let checked = check(base)?;
        let promoting = async |result: u32| {
            let mut unchanged_since = since.number;
            for _ in 0..MAX_COMPARISONS {
                match self.replace_tree(&checked, top_of(Ino(found.ino()), result), unchanged_since).await {
                    Err(error) if error.errno() == Errno::ECANCELED => {}
                    outcome => return outcome.map(drop),
                }
                // R129: a look into a clone also counts as a change there.
                let present = self.present_snapshot(base).await?;
                if let Some(first) = self.diff(since.path_in(base), present.path_in(base)).await?.first() {
                    let text =
                        format!("has changed meanwhile, as at {}", shown(first.path.as_os_str().as_encoded_bytes()));
                    return Err(Error::with_message(Errno::ECANCELED, text).at(checked.original()));
                }
                unchanged_since = present.number;
            }
            Err(Error::with_message(Errno::ECANCELED, "is in use by other programs").at(checked.original()))
        };
        self.with_hidden_snapshot(&tree, promoting).await
    }

    async fn replace_tree(&self, dir: &Checked, source: Target, unchanged_since: u32) -> Result<CloneTreeResponse> {
        self.require(Feature::Workspaces).map_err(|error| error.at(dir.original()))?;
        let request = CloneTreeRequest {
            caller: self.caller(),
            target: Some(dir.target()),
            source: Some(source),
            replaces: Some(ReplaceTree { unchanged_since }),
            ..CloneTreeRequest::default()
        };
        call!(self, dir, CloneTree, request)
    }
}
