//! [`Origin`]: the side of a job in the cluster. It has the base, and takes the job's tree (R160).

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::mount::{LoadedJob, Stored};
use pando_client::internal::{giving_way, guarding_links, promote_guarded};
use pando_client::{Client, CloneLifetime, CloneOptions, Errno};
use pando_cluster_map::Feature;
use tokio::time::Instant;

use crate::args::TreeArgs;
use crate::base::{Base, renew_once};
use crate::clone::{self, lost};
use crate::error::{JobError, Result, text_of};
use crate::nesting;
use crate::place::Place;
use crate::report::Report;
use crate::room::{self, Need, Room};

/// The permissions to write and to search, in the mask of access(2).
const MAY_CREATE: u32 = 3;
const LOST_RACE_CURE: &str = "nothing was promoted: run the job again";

/// See the [module](self).
pub struct Origin<'a> {
    pub args: &'a TreeArgs,
    pub report: &'a dyn Report,
    /// The user of the command, with the deadline of `--max-outage`.
    pub client: Client,
    pub takes_ownership: bool,
    pub base: Base,
    /// A base may have no place for a clone, which only matters if the job needs one.
    pub place: Result<Place, String>,
}

impl Origin<'_> {
    /// Returns the place of the clone, if the user may create one there.
    pub async fn usable_place(&self) -> Result<&Place> {
        let place = self.place.as_ref().map_err(|text| JobError::Usage(text.clone()))?;
        let allowed = self.client.access(&place.parent, MAY_CREATE).await;
        allowed
            .map(|()| place)
            .map_err(|error| clone::clone_failure(error).hint(Errno::ENOENT, "create it with `pando mkdir -p`"))
    }

    /// Fails if the cluster would refuse the promotion even of an unchanged tree.
    pub async fn check_promotion(&self) -> Result<()> {
        // A user may have put a symlink in the place of the base.
        if self.client.refusing_symlinks()?.metadata(&self.args.base).await.is_err_and(|it| it.errno() == Errno::ELOOP)
        {
            let text = "a promotion follows no symlink: name the directory itself";
            return Err(JobError::Usage(format!("{}: {text}", text_of(&self.args.base))));
        }
        match (&self.base.refusal, &self.base.held) {
            (Some(refusal), _) => return Err(refusal.clone().into()),
            _ if self.base.is_fallback => {
                let base = Path::new("/").join(&self.args.base);
                let allowed = self.client.access(base.parent().unwrap_or(&base), MAY_CREATE).await;
                let cure = "a new base needs this directory: create it with `pando mkdir -p`";
                allowed.map_err(|error| JobError::from(error).hint(Errno::ENOENT, cure))?;
                nesting::check_new(&self.client, self.args).await?;
            }
            (None, Some(since)) => {
                self.client.check_promotion(&self.base.path, since, &self.client, self.takes_ownership).await?;
                nesting::check_replaced(&self.client, &self.base.path).await?;
            }
            (None, None) => {}
        }
        self.usable_place().await.map(drop)
    }

    pub fn explain(&self, error: pando_client::Error) -> JobError {
        match error.errno() {
            _ if error.is_retryable() || self.client.is_ended() => lost(self.args, error),
            Errno::ENAMETOOLONG => {
                JobError::from(error).hint(Errno::ENAMETOOLONG, "nothing was stored: use shorter paths")
            }
            _ => clone::clone_failure(error),
        }
    }

    /// Makes a clone of the tree that the job has started from. It ends with the session.
    pub async fn make_clone(&self) -> Result<PathBuf> {
        let place = self.place.as_ref().map_err(|text| JobError::Usage(text.clone()))?;
        // A clone that lacks changes is of use to nobody.
        let lifetime = Some(CloneLifetime::AfterSession(Duration::ZERO));
        let options = guarding_links(CloneOptions::default().lifetime(lifetime).as_own(self.takes_ownership));
        let cloned = match &self.base.source {
            Some(source) => clone::clone_at(&self.client, source, place, options).await,
            None => clone::empty_clone(&self.client, place, options).await,
        };
        cloned.map_err(|error| self.explain(error))
    }

    /// Gives that clone the changes of the job.
    pub async fn store(&self, tree: &LoadedJob, clone: &Path) -> Result<Stored> {
        tree.store_in(&self.client, clone).await.map_err(|error| {
            let text = format!("the job's tree could not be stored: {}", error.message());
            self.explain(error).saying(text)
        })
    }

    /// Lets the cluster remove a clone, as soon as it answers.
    pub fn discard(&self, clone: PathBuf) {
        let client = self.client.clone();
        pando_rpc::spawn(async move {
            let is_retryable = |error: pando_client::Error| error.is_retryable() && !client.is_ended();
            while client.release_clone(&clone, Duration::ZERO).await.is_err_and(is_retryable) {}
        });
    }

    pub fn room(&self) -> Room<'_> {
        Room { client: &self.client, args: self.args, report: self.report }
    }

    /// Puts a clone in the place of the base. Fails with ECANCELED if the base has changed.
    pub async fn promote(&self, clone: &Path) -> Result<()> {
        let base = &self.args.base;
        let promoted = if let Some(since) = &self.base.held
            && !self.base.is_fallback
        {
            let need = if self.base.gives_way { Need::BranchPromotion } else { Need::Other };
            self.room()
                .with_snapshots(base, need, async || promote_guarded(&self.client, clone, base, since).await)
                .await
        } else {
            self.create_base(clone).await
        };
        promoted.map_err(|error| JobError::from(error).hint(Errno::ECANCELED, LOST_RACE_CURE))
    }

    /// Makes the missing base from a clone. Waits while the cluster removes an earlier one of that name.
    async fn create_base(&self, clone: &Path) -> pando_client::Result<()> {
        let client = &self.client;
        let base = &self.args.base;
        let lifetime = Some(CloneLifetime::Unused(self.args.expire_base));
        let options = guarding_links(CloneOptions::default().indexed(true).lifetime(lifetime));
        // A base that has begun empty may be that of the main branch.
        let is_branch = self.base.source.is_some() && client.map().supports(Feature::Evictions);
        let (options, need) =
            if is_branch { (giving_way(options), Need::BranchPromotion) } else { (options, Need::Other) };
        let deadline = Instant::now() + room::MAX_WAIT.min(self.args.max_outage);
        let is_ending = async || renew_once(client, base).await.is_err_and(|error| error.errno() == Errno::ESTALE);
        while is_ending().await && Instant::now() < deadline {
            tokio::time::sleep(room::PAUSE).await;
        }
        match self.room().with_snapshots(base, need, async || client.clone_tree_with(clone, base, options).await).await
        {
            Err(error) if error.errno() == Errno::EEXIST => {
                let error = pando_proto::Error::explained(Errno::ECANCELED, "was created meanwhile".to_owned());
                Err(error.at(base.as_os_str().as_encoded_bytes()).into())
            }
            created => created.map(drop),
        }
    }
}
