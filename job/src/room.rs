//! [`Room`]: the bases of branches give way when snapshots or a quota run short (R179).

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pando_client::internal::Node;
use pando_client::{Client, Errno, QuotaUsage, Result};
use pando_cluster_map::Feature;
use pando_cluster_map::snapshots::is_lack_of_snapshots;
use pando_cluster_map::subtree_limit::is_lack_of_subtrees;
use pando_proto::mds::change_clone_request::Change;
use pando_proto::mds::list_clones_request::Kind;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{CloneEnd, ListClonesRequest, ListClonesResponse, SnapshotShortage};
use tokio::time::Instant;

use crate::args::TreeArgs;
use crate::base::change_end;
use crate::error::text_of;
use crate::mount::LoadedJob;
use crate::place::living_dir;
use crate::report::Report;

/// The longest wait for the cluster to remove bases and to forget their snapshots, and the pause between two attempts.
pub const MAX_WAIT: Duration = Duration::from_secs(300);
pub const PAUSE: Duration = Duration::from_secs(2);
/// The longest wait for room in a quota, and the time after which its usage shows a removal.
const QUOTA_WAIT: Duration = Duration::from_secs(120);
const QUOTA_PAUSE: Duration = Duration::from_secs(3);
/// The bases that give way for one snapshot, and again after each interval in which the job waits.
const BASES_PER_ROUND: usize = 2;
const ROUND_INTERVAL: Duration = Duration::from_secs(30);

/// The kinds of calls that take snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The start from a base that does not give way. It makes room only after a refusal.
    PlainStart,
    /// The promotion of a branch. It leaves the reserve to other jobs.
    BranchPromotion,
    /// Any other start or promotion.
    Other,
}

/// A base that gives way.
struct Idle {
    path: PathBuf,
    /// The clone of the job that has created it. Its snapshots count there.
    source: PathBuf,
    end: CloneEnd,
    /// The last known start of a job in it.
    used: i64,
}

/// Bytes and inodes, as quotas count them.
type Amount = [u64; 2];
const NOTHING: Amount = [0, 0];

/// Returns the part of an amount that exceeds the limits of a quota.
fn beyond(quota: &QuotaUsage, [bytes, inodes]: Amount) -> Amount {
    [(bytes, quota.max_bytes), (inodes, quota.max_files)]
        .map(|(used, limit)| limit.map_or(0, |it| used.saturating_sub(it)))
}

/// The room that is missing in each quota, with the directory of that quota.
struct Lacks(Vec<(Amount, PathBuf)>);

impl Lacks {
    fn sum(&self) -> u64 {
        self.0.iter().flat_map(|(lack, _)| *lack).fold(0, u64::saturating_add)
    }

    fn are_covered(&self) -> bool {
        self.sum() == 0
    }

    /// Counts the removal of a tree. Returns true if that helps.
    fn cover(&mut self, tree: &Path, amount: Amount) -> bool {
        let before = self.sum();
        for (lack, _) in self.0.iter_mut().filter(|(_, top)| tree.starts_with(top)) {
            *lack = [lack[0].saturating_sub(amount[0]), lack[1].saturating_sub(amount[1])];
        }
        self.sum() < before
    }
}

/// See the [module](self).
#[derive(Clone, Copy)]
pub struct Room<'a> {
    pub client: &'a Client,
    pub args: &'a TreeArgs,
    pub report: &'a dyn Report,
}

fn path_of(bytes: &[u8]) -> PathBuf {
    Path::new("/").join(OsStr::from_bytes(bytes))
}

/// Returns the directory that has a base, and that gets its job's clone by default.
fn above(base: &Path) -> PathBuf {
    let base = living_dir(base);
    base.parent().unwrap_or(&base).to_owned()
}

impl Room<'_> {
    /// Runs a call that takes snapshots for a base. Makes room if a limit is near, and waits for it if there is none.
    pub async fn with_snapshots<T>(&self, base: &Path, need: Need, call: impl AsyncFn() -> Result<T>) -> Result<T> {
        let dir = above(base);
        let mut shortage = if need == Need::PlainStart { None } else { self.shortage(&dir).await? };
        let mut has_evicted = self.evict_for(&dir, shortage.as_ref()).await?;
        let mut next_round = Instant::now() + if shortage.is_some() { ROUND_INTERVAL } else { Duration::ZERO };
        let mut deadline = None;
        loop {
            let error = match shortage.filter(|it| need == Need::BranchPromotion && !it.refusal.is_empty()) {
                Some(shortage) => pando_proto::Error::explained(Errno::EDQUOT, shortage.refusal).into(),
                None => match call().await {
                    Err(error) => error,
                    done => return done,
                },
            };
            // The snapshots of earlier jobs end by themselves, so a job waits for these in any case.
            let passes = is_lack_of_snapshots(error.message());
            if passes || is_lack_of_subtrees(error.message()) {
                if Instant::now() >= next_round {
                    has_evicted |= self.evict_for(&dir, self.shortage(&dir).await?.as_ref()).await?;
                    next_round = Instant::now() + ROUND_INTERVAL;
                }
            } else if error.errno() == Errno::EDQUOT
                && let Some(top) = self.quota_with_held_bytes(&dir).await
            {
                has_evicted = has_evicted || self.evict_round(&dir, &top).await?;
            } else {
                return Err(error);
            }
            if !passes && !has_evicted || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return Err(error);
            }
            deadline.get_or_insert_with(|| {
                self.report.note(&format!("warning: the job waits, because {}", error.message()));
                Instant::now() + MAX_WAIT.min(self.args.max_outage)
            });
            tokio::time::sleep(PAUSE).await;
            shortage = if need == Need::BranchPromotion { self.shortage(&dir).await? } else { None };
        }
    }

    /// Makes room for the changes of a tree in the quotas over a directory, and waits until they fit. `discarded` has clones
    /// that the cluster will remove. Returns false if the changes cannot fit.
    pub async fn in_quotas(&self, dir: &Path, tree: &LoadedJob, discarded: &[PathBuf]) -> Result<bool> {
        let changes = tree.changes();
        let needed = [changes.bytes, changes.entries];
        let deadline = Instant::now() + QUOTA_WAIT.min(self.args.max_outage);
        let mut before = None;
        let mut in_discarded = vec![NOTHING; discarded.len()];
        let mut has_evicted = false;
        loop {
            let quotas = self.client.quotas_of(dir).await?;
            if quotas.iter().any(|quota| beyond(quota, needed) != NOTHING) || Instant::now() >= deadline {
                return Ok(false);
            }
            let lack_in = |it: QuotaUsage| {
                let used = [it.usage.bytes.saturating_add(needed[0]), it.usage.inodes().saturating_add(needed[1])];
                (beyond(&it, used), it.path)
            };
            let mut lacks = Lacks(quotas.into_iter().map(lack_in).collect());
            // The usage falls while the cluster removes the clones and the old trees of earlier jobs.
            let sum = lacks.sum();
            let is_falling = before.replace(sum).is_none_or(|before| sum < before);
            for (clone, earlier) in discarded.iter().zip(&mut in_discarded) {
                // The usage of a quota may still include a clone that was there at the last look.
                let present = self.amount_of(clone).await;
                lacks.cover(clone, present.max(std::mem::replace(earlier, present)));
            }
            if !lacks.are_covered() && !is_falling && !has_evicted && !self.remove_prefetch_files(tree).await {
                has_evicted = self.evict_to_cover(dir, lacks).await?;
                if !has_evicted {
                    return Ok(false);
                }
            }
            tokio::time::sleep(QUOTA_PAUSE).await;
            if sum == 0 {
                return Ok(true);
            }
        }
    }

    /// Removes the older prefetch files (R161). Returns false if there are none.
    async fn remove_prefetch_files(&self, tree: &LoadedJob) -> bool {
        let count = tree.remove_prefetch_files().await;
        if count > 0 {
            self.report.note(&format!(
                "a quota has no room for the job's tree, so {count} of the prefetch files were deleted"
            ));
        }
        count > 0
    }

    /// Evicts as many bases as the lacks need, and none if all are too few. Returns true if one gives way.
    async fn evict_to_cover(&self, dir: &Path, mut lacks: Lacks) -> Result<bool> {
        let mut chosen = Vec::new();
        for base in self.idle_bases(dir).await? {
            if lacks.cover(&base.path, self.amount_of(&base.path).await) {
                chosen.push(base);
            }
            if lacks.are_covered() {
                return self.evict(chosen, usize::MAX, "room in a quota").await;
            }
        }
        Ok(false)
    }

    async fn amount_of(&self, dir: &Path) -> Amount {
        let usage = self.client.usage(dir).await.ok().flatten().unwrap_or_default();
        [usage.bytes, usage.files + usage.directories]
    }

    /// Returns the directory of the nearest quota whose snapshots hold too many bytes only because of the hidden ones.
    async fn quota_with_held_bytes(&self, dir: &Path) -> Option<PathBuf> {
        let is_full = |it: &QuotaUsage| {
            let held = it.snapshots.held_bytes;
            let by_hidden: u64 = it.snapshots.kept.iter().map(|kept| kept.held_bytes).sum();
            it.max_snapshot_bytes.is_some_and(|limit| held >= limit && held.saturating_sub(by_hidden) < limit)
        };
        Some(self.client.quotas_of(dir).await.ok()?.into_iter().find(is_full)?.path)
    }

    /// Returns a page of a list. It is empty for a user who may not read the directory.
    async fn page(&self, dir: &Path, kind: Kind, after: u64) -> Result<ListClonesResponse> {
        if !self.client.map().supports(Feature::Evictions) {
            return Ok(ListClonesResponse::default());
        }
        let dir = Node::at(self.client, dir)?;
        let (caller, target) = dir.caller_and_target();
        let request = ListClonesRequest { caller, target: Some(target), after, kind: kind.into() };
        match dir.request(Op::ListClones(request)).await {
            Ok(Answer::ListClones(page)) => Ok(page),
            Err(error) if error.is_retryable() => Err(error),
            _ => Ok(ListClonesResponse::default()),
        }
    }

    /// Returns the most urgent shortage in a directory, and in that of `--in`.
    async fn shortage(&self, dir: &Path) -> Result<Option<SnapshotShortage>> {
        let mut found = Vec::new();
        for dir in [dir].into_iter().chain(self.args.parent.as_deref()) {
            found.extend(self.page(dir, Kind::Room, 0).await?.shortage);
        }
        Ok(found.into_iter().max_by_key(|it| !it.refusal.is_empty()))
    }

    /// Returns the bases that give way, the least recently used first. Those of this job never do.
    async fn idle_bases(&self, dir: &Path) -> Result<Vec<Idle>> {
        let own = Vec::from_iter([&self.args.base].into_iter().chain(&self.args.fallbacks).map(|it| living_dir(it)));
        let mut bases = Vec::new();
        let mut after = 0;
        loop {
            let page = self.page(dir, Kind::Evictable, after).await?;
            bases.extend(page.clones.into_iter().filter_map(|clone| {
                let state = clone.state?;
                Some(Idle {
                    path: path_of(&clone.path),
                    source: path_of(&state.source),
                    end: state.end?,
                    used: clone.used,
                })
            }));
            after = page.next;
            if after == 0 {
                bases.retain(|base| !own.iter().any(|own| own.starts_with(&base.path)));
                bases.sort_by_key(|base| base.used);
                return Ok(bases);
            }
        }
    }

    async fn evict_for(&self, dir: &Path, shortage: Option<&SnapshotShortage>) -> Result<bool> {
        let Some(shortage) = shortage else { return Ok(false) };
        self.evict_round(dir, &path_of(&shortage.dir)).await
    }

    /// Evicts a few bases whose snapshots count below `top`. Returns true if one gives way.
    async fn evict_round(&self, dir: &Path, top: &Path) -> Result<bool> {
        let mut bases = self.idle_bases(dir).await?;
        bases.retain(|base| !base.end.has_come && (base.path.starts_with(top) || base.source.starts_with(top)));
        self.evict(bases, BASES_PER_ROUND, "room for snapshots").await
    }

    /// Evicts up to `most` of the bases. Skips those that this credential may not write, or that a job has used meanwhile.
    /// Returns true if one gives way, also for another job.
    async fn evict(&self, bases: Vec<Idle>, most: usize, purpose: &str) -> Result<bool> {
        let mut count = 0;
        let mut has_met_ending = false;
        for Idle { path, end, .. } in bases {
            match change_end(self.client, &path, Change::Evict(end.at)).await {
                Ok(_) => {
                    self.report
                        .note(&format!("{}: this idle base of a branch is deleted to make {purpose}", text_of(&path)));
                    count += 1;
                }
                Err(error) if error.is_retryable() => return Err(error),
                Err(error) => has_met_ending |= matches!(error.errno(), Errno::ESTALE | Errno::ENOENT),
            }
            if count == most {
                break;
            }
        }
        Ok(count > 0 || has_met_ending)
    }
}
