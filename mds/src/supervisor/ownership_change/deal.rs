//! A deal: one freeze and one command split many directories off, and give them to their first owners (R11).
//!
//! The new owners get the open files before the command (R19), but no cache. So a saturated rank copies next to nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use pando_cluster_map::Feature;
use pando_cluster_map::balancer::most_automatic_subtrees;
use pando_proto::mds::{DealtRoot, ImportFrame, OpenFiles, Target};
use pando_proto::mon::{DealSubtreeRequest, DealtDirectory};
use pando_proto::{Error, Ino, Rank, Reason};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::split::{SplitResult, divide_open_files};
use super::{FreezeGuard, OwnershipChange, millis};
use crate::command::{CommandReply, Dealt};
use crate::subtree::{ListOpenFiles, SplitPoint, ask};
use crate::supervisor::warm_caches::WarmCache;

/// Directories in one deal, at most. Each costs the frozen subtree a search.
const MAX_DIRECTORIES: usize = 256;
/// Bytes of the directories in one command, at most. It has to fit into an entry of the Raft log.
const MAX_COMMAND_BYTES: usize = 60 << 10;
/// Longest time for a rank to accept its open files, while nothing is served.
const PASSING_TIMEOUT: Duration = Duration::from_secs(2);

/// Deals directories, and sends the result to the requester. Returns the cache of the remaining subtree.
pub(crate) async fn deal(change: OwnershipChange, wanted: Vec<Dealt>, reply: CommandReply) -> Option<WarmCache> {
    change.answer(change.deal(wanted).await, reply)
}

fn nothing_to_deal() -> Error {
    Error::new(Reason::InvalidRequest, "none of the directories can become a subtree now")
}

impl OwnershipChange {
    async fn deal(&self, mut wanted: Vec<Dealt>) -> SplitResult {
        let map = self.context.deps.map.current();
        wanted.truncate(MAX_DIRECTORIES.min(most_automatic_subtrees(&map).saturating_sub(map.subtrees.len())));
        // The first lookups avoid a needless freeze, and load the records that the second ones need.
        let (wanted, mut points): (Vec<_>, Vec<_>) = self.resolve_all(wanted).await.into_iter().unzip();
        let first = wanted.first().ok_or_else(nothing_to_deal)?;
        if !map.supports(Feature::Deals) {
            return self.split(&first.target, true, FreezeGuard::sparing_sleepers(&self.address, false)).await;
        }
        self.find_open_inodes(&mut points).await?;
        let began = Instant::now();
        let guard = FreezeGuard::sparing_sleepers(&self.address, false).await?;
        let drained = began.elapsed();
        let (mut directories, mut points, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (Dealt { to, permille, .. }, point) in self.resolve_all(wanted).await {
            let directory = DealtDirectory { split: Some(self.split_request(&point, true)), owner: to.0, permille };
            if bytes + directory.encoded_len() <= MAX_COMMAND_BYTES {
                bytes += directory.encoded_len();
                directories.push(directory);
                points.push(point);
            }
        }
        self.find_open_inodes(&mut points).await?;
        self.pass_open_files(&mut directories, &points).await?;
        let request = DealSubtreeRequest { directories };
        let mons = Rc::clone(&self.context.deps.backends.mons);
        let done = self.commit_split(guard, &points, || mons.deal(request.clone())).await?;
        tracing::info!(
            subtree = %self.own.subtree, directories = points.len(), drain_ms = millis(drained),
            frozen_ms = millis(began.elapsed()), "directories were dealt"
        );
        Ok(done)
    }

    /// Finds the directories that can become subtrees together. A rename may have put one below another.
    async fn resolve_all(&self, wanted: Vec<Dealt>) -> Vec<(Dealt, SplitPoint)> {
        let points = join_all(wanted.iter().map(|dealt| self.resolve_directory(&dealt.target, None))).await;
        let mut found: Vec<_> =
            wanted.into_iter().zip(points).filter_map(|(dealt, it)| Some((dealt, it.ok()?))).collect();
        let mut roots = BTreeSet::<Ino>::new();
        found.retain(|(_, point)| roots.insert(point.ino));
        found.retain(|(_, point)| point.above.iter().all(|dir| !roots.contains(dir)));
        found
    }

    /// Notes the open inodes of all directories in the first one.
    async fn find_open_inodes(&self, points: &mut [SplitPoint]) -> Result<(), Error> {
        let roots = points.iter().map(|point| point.ino).collect();
        let first = points.first_mut().ok_or_else(nothing_to_deal)?;
        let target = Target { base: first.ino.0, ..Target::default() };
        first.open_inodes = self.resolve_directory(&target, Some(roots)).await?.open_inodes;
        Ok(())
    }

    /// Sends each new owner the open files of its directories. Those of a rank that does not take them stay here.
    async fn pass_open_files(&self, directories: &mut [DealtDirectory], points: &[SplitPoint]) -> Result<(), Error> {
        let parts = divide_open_files(&mut ask(&self.address, ListOpenFiles).await?, points);
        let own = self.context.deps.rank;
        let mut by_rank = BTreeMap::<Rank, Vec<(Ino, OpenFiles)>>::new();
        for ((directory, point), part) in directories.iter().zip(points).zip(parts) {
            by_rank.entry(Rank(directory.owner)).or_default().push((point.ino, part));
        }
        by_rank.remove(&own);
        self.context.deal_attempts.update(|attempts| attempts + 1);
        let attempt = self.context.deal_attempts.get();
        let passing = by_rank.into_iter().map(async |(rank, parts)| (rank, self.pass_to(rank, attempt, parts).await));
        for (rank, passed) in join_all(passing).await {
            if let Err(error) = passed {
                tracing::warn!(subtree = %self.own.subtree, %rank, %error, "a rank gets no directories in this deal");
                directories.iter_mut().filter(|it| it.owner == rank.0).for_each(|it| it.owner = own.0);
            }
        }
        Ok(())
    }

    async fn pass_to(&self, rank: Rank, attempt: u64, parts: Vec<(Ino, OpenFiles)>) -> Result<(), Error> {
        let map = self.context.deps.map.current();
        let to =
            map.ranks.get(&rank).filter(|to| to.up).ok_or_else(|| Error::new(Reason::Unavailable, "it is down"))?;
        let (frames, receiver) = mpsc::channel(parts.len());
        let (count, subtree, epoch) = (parts.len() as u64, self.own.subtree.0, self.own.epoch.0);
        for (root, open_files) in parts {
            let dealt = Some(DealtRoot { ino: root.0, attempt, incarnation: to.incarnation });
            let frame = ImportFrame { subtree, epoch, dealt, open_files: Some(open_files), ..ImportFrame::default() };
            // The channel has room for all. The count in the answer shows whether they have arrived.
            let _ = frames.try_send(frame);
        }
        drop(frames);
        let importing = self.context.deps.backends.peers.import(to.address.clone(), receiver);
        let late = || Error::new(Reason::Timeout, "it did not take the open files in time");
        let taken = tokio::time::timeout(PASSING_TIMEOUT, importing).await.map_err(|_| late())??;
        (taken.items == count).ok_or_else(late)
    }
}
