//! Inline limits that child subtrees inherit. The cluster map holds a copy of each limit, and the owner of the parent
//! subtree keeps this rule: the copy of a child is the limit in force in the directory with the name of its root.
//!
//! The owner checks the rule when it opens the subtree, and when a limit, the place of a directory, or the children have
//! changed. Where the map differs, the owner proposes the right limit. The owner of the child sees the new map, and
//! checks its own children. So a change goes down the tree of subtrees, whatever has caused it: a new limit, a rename, a
//! split or a merge.
//!
//! The same check keeps the path to each child in the map (R124), and its standing (R132).

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::Standing;
use pando_mds_core::DirectoryLimit;
use pando_mds_core::api::Outcome;
use pando_proto::SubtreeId;
use pando_proto::mon::{InheritedLimit, SetInheritedLimitsRequest};

use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::{Job, Work};
use crate::subtree::actor::messages::Event;

/// Largest number of limits in one proposal. The next check proposes the others.
const MAX_LIMITS_PER_PROPOSAL: usize = 1000;
/// Pause after a check or a proposal has failed.
const CHECK_RETRY_DELAY: Duration = Duration::from_secs(1);

/// State of the checks.
#[derive(Debug, Default)]
pub(in crate::subtree) struct LimitCheck {
    /// Version of the limits that were checked last, and the standing of living
    /// children. `None`: they have to be checked.
    checked: Option<(u64, Standing)>,
    /// A check or a proposal is under way.
    is_running: bool,
}

impl Subtree {
    /// Begins a check if limits may have changed since the last one. Called at the end of each turn.
    pub(in crate::subtree) fn check_inherited_limits(&mut self) {
        let Some(version) = self.namespace.limits_version() else { return };
        let version = (version, self.cuts.replacements.standing_of_children());
        if self.limit_check.is_running || self.limit_check.checked == Some(version) {
            return;
        }
        self.limit_check = LimitCheck { checked: Some(version), is_running: true };
        self.start_job(Work::CheckInheritedLimits);
    }

    /// Compares the map with the limits in force. Returns the job if records are missing.
    pub(in crate::subtree) fn run_limit_check(&mut self, job: Job) -> Option<(Job, Outcome)> {
        let namespace = &mut self.namespace;
        let mut read = || Ok((namespace.inherited_limits()?, namespace.child_paths()?, namespace.replaced_children()?));
        let (in_force, mut paths, replaced) = match read() {
            Ok(found) => found,
            Err(fetches) => return Some((job, Outcome::Missing(fetches))),
        };
        self.end_job(&job);
        paths.retain(|child, path| self.lacks_path(*child, path));
        let living = self.cuts.replacements.standing_of_children();
        let mut limits = Vec::new();
        for (child, limit) in in_force {
            let mut entry = to_proto(child, limit, paths.remove(&child));
            let standing = if replaced.contains(&child) { Standing::Replaced } else { living };
            if self.view.map.subtrees.get(&child).is_some_and(|known| known.standing != standing) {
                entry.standing = Some(standing.into());
            }
            if self.is_outdated(child, limit) || entry.parent_dir_path.is_some() || entry.standing.is_some() {
                limits.push(entry);
            }
        }
        if limits.len() > MAX_LIMITS_PER_PROPOSAL {
            limits.truncate(MAX_LIMITS_PER_PROPOSAL);
            // A map that only has new paths causes no check.
            self.limit_check.checked = None;
        }
        if limits.is_empty() {
            self.limit_check.is_running = false;
            return None;
        }
        let (parent, parent_epoch) = (self.own.subtree.0, self.own.epoch.0);
        let maps = self.deps.maps.clone();
        let mons = Rc::clone(&self.deps.backends.mons);
        // I2: the map must not show a replacement that can still be lost.
        let awaited = if replaced.is_empty() { None } else { self.commits.unsettled() };
        let settling = self.pool_reads.settled(awaited.map(|(_, newest)| newest));
        self.tasks.spawn(async move {
            settling.await;
            let proposing = mons.set_inherited_limits(SetInheritedLimitsRequest { parent, parent_epoch, limits });
            // The next check compares with the new map. With the old one, it would miss a rename back.
            let result = match proposing.await {
                Ok(epoch) => maps.wait_for(epoch, CHECK_RETRY_DELAY).await.map(drop),
                Err(error) => Err(error),
            };
            if let Err(error) = &result {
                tracing::debug!(%error, "the mons did not store the inline limits of child subtrees");
                tokio::time::sleep(CHECK_RETRY_DELAY).await;
            }
            Event::LimitsChecked(result.is_ok())
        });
        None
    }

    fn is_outdated(&self, child: SubtreeId, limit: Option<DirectoryLimit>) -> bool {
        let known = self.view.map.subtrees.get(&child).map(|child| child.inherited_limit);
        known.is_some_and(|known| known != limit.map(|limit| (limit.bytes, limit.directory)))
    }

    fn lacks_path(&self, child: SubtreeId, path: &[u8]) -> bool {
        self.deps.maps.current().subtrees.get(&child).is_some_and(|it| it.parent_dir_path != path)
    }

    /// A proposal has ended, or the pause after a failure. The map with the new limits causes the next check.
    pub(in crate::subtree) fn limits_checked(&mut self, succeeded: bool) {
        self.limit_check.is_running = false;
        if !succeeded {
            self.limit_check.checked = None;
        }
    }

    /// The records for a check could not be read.
    pub(in crate::subtree) fn limit_check_failed(&mut self) {
        self.tasks.spawn_timer(CHECK_RETRY_DELAY, Event::LimitsChecked(false));
    }
}

fn to_proto(child: SubtreeId, limit: Option<DirectoryLimit>, parent_dir_path: Option<Bytes>) -> InheritedLimit {
    let directory = limit.map_or(0, |limit| limit.directory.0);
    InheritedLimit {
        subtree: child.0,
        bytes: limit.map(|limit| limit.bytes),
        directory,
        parent_dir_path,
        standing: None,
    }
}
