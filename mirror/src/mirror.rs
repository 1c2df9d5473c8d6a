//! [`Mirror`]: the steps of a round (R146).

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{try_join, try_join3};
use pando_cluster_map::mirrors::{LOCK_NAME, Mark, MarkKind, MirrorId};

use crate::end::{End, Snapshots};
use crate::entry::Entry;
use crate::error::{MirrorError, PathList, Refusal, Result};
use crate::lock::Lock;
use crate::passes::{Passes, Surveyed};
use crate::plan::{Discard, Plan, Situation, check_losses, is_promotion};
use crate::request::{stat, wrong_answer};
use crate::retention::{remove_expired, remove_oldest};
use crate::stop::is_stop;
use crate::survey::Expected;
use crate::transfer::{Counters, Transfer};

/// The time between two looks for a promotion.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// The temporary snapshot from which a further pass starts. Without a name, it could not be cloned into its own directory.
const START_NAME: &str = "start-of-mirror";

/// The settings of a mirror.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The things that the first round may overrule.
    pub discard: Discard,
    /// Each round compares the bytes of all files.
    pub verifies: bool,
    /// The time between two rounds. Both clusters report a mirror with an interval that is late.
    pub interval: Option<Duration>,
    /// The age at which the target gives up a state.
    pub keep: Option<Duration>,
    /// The limit for the contents that are sent or compared.
    pub bytes_per_second: Option<u64>,
    /// The mirror adds its work to these counters.
    pub counters: Arc<Counters>,
}

/// A finished round.
#[derive(Clone, Debug)]
pub struct Round {
    /// The state that both ends now have as a snapshot. It is a partial one if the round has skipped entries.
    pub state: Mark,
    /// The entries that the target does not have as the source has them.
    pub skipped: PathList,
    /// The round has finished an interrupted one, so its state may be old.
    pub is_repeated: bool,
    /// The snapshot that keeps the earlier tree of the target.
    pub kept: Option<String>,
}

/// A mirror that has the lock of its target.
///
/// After an error, requests may still be under way. So close the session of the target, and start again with a new one.
#[derive(Debug)]
pub struct Mirror {
    pub(crate) source: End,
    pub(crate) target: End,
    lock: Lock,
    pub(crate) options: Options,
    pub(crate) transfer: Transfer,
}

fn lost_snapshot(purpose: &str) -> MirrorError {
    MirrorError::Interference(format!("the snapshot with the {purpose} of the mirror was removed"))
}

async fn look_at(source: &End, target: &End) -> Result<Situation> {
    let (at_source, at_target, top) = try_join3(source.snapshots(), target.snapshots(), stat(&target.dir)).await?;
    let maps = [source, target].map(|end| end.dir.client().map());
    Ok(Situation {
        id: MirrorId { source: source.id(), target: target.id() },
        source: at_source,
        target: at_target,
        is_target_empty: top.entries == 0,
        losses: maps.each_ref().map(|map| map.loss_number()),
        are_unchecked: maps.each_ref().map(|map| map.has_unchecked_loss()),
    })
}

impl Mirror {
    /// Checks the ends, and takes the lock. If it has to wait for the lock, it calls `on_wait` with the time limit.
    ///
    /// # Errors
    /// A round would be refused, or another mirror is running.
    pub async fn start(mut source: End, mut target: End, options: Options, on_wait: impl Fn(Duration)) -> Result<Self> {
        [source.interval, target.interval] = [options.interval; 2];
        let situation = look_at(&source, &target).await?;
        situation.plan(options.discard)?;
        let lock = Lock::take(&target, LOCK_NAME, on_wait).await;
        // The lock is a snapshot. At a limit for these, a shorter time for the states has to free some all the same.
        if lock.as_ref().is_err_and(MirrorError::lacks_space) {
            remove_expired(&target, &situation.target, situation.id, None, options.keep).await?;
        }
        let transfer = Transfer::new(Arc::clone(&options.counters), options.bytes_per_second);
        Ok(Self { source, target, lock: lock?, options, transfer })
    }

    /// Brings the next state to the target.
    ///
    /// # Errors
    /// See [`MirrorError`]. The target keeps its complete states in each case.
    pub async fn round(&mut self) -> Result<Round> {
        try_join(self.source.refresh(), self.target.refresh()).await?;
        self.lock.renew_if_due(&self.target).await?;
        let situation = look_at(&self.source, &self.target).await?;
        self.check_lock(&situation.target)?;
        let plan = situation.plan(self.options.discard)?;
        let round = tokio::select! {
            biased;
            round = Box::pin(self.carry_out(&situation, plan)) => round,
            error = self.watch_since(&situation.target) => return Err(error),
        };
        match &round {
            Ok(_) => self.options.discard = Discard::Nothing,
            Err(error) if error.lacks_space() => {
                remove_expired(&self.target, &situation.target, situation.id, None, self.options.keep).await?
            }
            Err(_) => {}
        }
        round
    }

    /// Waits until the mirror has to let go of the target. Call this between the rounds, because a promotion waits for it.
    pub async fn watch(&self) -> MirrorError {
        self.watch_since(&Snapshots::default()).await
    }

    async fn watch_since(&self, known: &Snapshots) -> MirrorError {
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            let looking = async {
                let all = self.target.snapshots().await?;
                let is_new = |mark: Mark| known.find(mark).is_none() && mark.id.source == self.source.id();
                if all.marks().any(|mark| mark.kind == MarkKind::Promoting && is_new(mark)) {
                    return Err(Refusal::Promoted.into());
                }
                self.check_lock(&all)
            };
            if let Err(error) = looking.await {
                return error;
            }
        }
    }

    fn check_lock(&self, all: &Snapshots) -> Result<()> {
        if self.lock.is_in(all) { Ok(()) } else { Err(lost_snapshot("lock")) }
    }

    async fn carry_out(&self, situation: &Situation, plan: Plan) -> Result<Round> {
        let Plan { state, is_repeated, .. } = plan;
        let partial = state.with_kind(MarkKind::Partial);
        let discards = self.options.discard != Discard::Nothing && !situation.is_target_empty;
        let kept = discards.then(|| format!("before-mirror-{}", state.millis));
        let round = Round { state, skipped: PathList::default(), is_repeated, kept };

        // 1. The source gets its snapshot. An earlier attempt may have come as far as step 4.
        let passes = &Passes::new(self, situation, plan, self.snapshot_of_source(situation, plan).await?).await?;
        if let Some(made) = situation.target.find(state) {
            let mut comparison = passes.compare(made.number).await?;
            let checked = passes.check_equal(&mut comparison, made.number).await?;
            return self.finish(state, made.number, checked).await.map(|()| round);
        }
        self.target.remove_marks(&situation.target, |mark| mark == partial).await?;

        // 2. The survey finds the work.
        let (start, surveyed) = self.survey(passes, round.kept.as_deref()).await?;

        // 3. The living tree changes. What a quota has refused may fit after the other changes.
        self.remove_outdated_marks(situation, state).await?;
        let (mut skipped, mut comparison) = passes.update(surveyed, false).await?;
        if is_repeated {
            self.target.remove(start).await?;
        }
        let own_changes = if discards { Expected::Anything } else { Expected::Interrupted };
        if skipped.await_second_pass().await {
            // The second pass also discards what others have written during the first one.
            let start = match &round.kept {
                Some(name) => self.target.keep(format!("{name}-2")).await?,
                None => self.target.hold(START_NAME).await?,
            };
            (skipped, comparison) = passes.update(passes.survey(start, own_changes, true).await?, true).await?;
            if !discards {
                self.target.remove(start).await?;
            }
        }

        // 4. The target gets the state as a snapshot.
        let skipped = skipped.list;
        let state = if skipped.count == 0 { state } else { partial };
        let made = self.target.keep(state).await?;
        let checked = if skipped.count == 0 {
            comparison.renew_target(self.target.top(made).await?).await?;
            passes.check_equal(&mut comparison, made).await?
        } else {
            passes.check_partial(made, own_changes).await?
        };
        self.finish(state, made, checked).await.map(|()| Round { state, skipped, ..round })
    }

    /// Makes a snapshot of the target, and surveys it. `kept` is its name if the round discards changes.
    async fn survey(&self, passes: &Passes<'_>, kept: Option<&str>) -> Result<(u32, Surveyed)> {
        let Plan { state, is_repeated, .. } = passes.plan;
        let unfinished = state.with_kind(MarkKind::Unfinished);
        let mut start =
            if is_repeated { self.target.hold(START_NAME).await? } else { self.target.keep(unfinished).await? };
        if let Some(name) = kept {
            start = self.target.keep(name).await?;
        }
        let expected = match passes.situation.target.find(unfinished) {
            Some(_) => Expected::Interrupted,
            None if kept.is_some() => Expected::Anything,
            None => Expected::Nothing,
        };
        match passes.survey(start, expected, false).await {
            // The survey changes nothing. So after its failure, the next round may take a newer state.
            Err(error) if !is_repeated || self.is_untouched(passes.situation, unfinished).await.unwrap_or(false) => {
                // If this fails too, the next round repeats this one.
                let _ = self.withdraw(state, kept.and(Some(start))).await;
                Err(error)
            }
            outcome => Ok((start, outcome?)),
        }
    }

    /// Removes the marks that no longer hold when a round changes the target.
    async fn remove_outdated_marks(&self, situation: &Situation, state: Mark) -> Result<()> {
        let is_stale = |it: Mark| it.millis != state.millis && situation.target.has(it, MarkKind::Unfinished);
        let is_over =
            |it: Mark| is_promotion(it, state.id) || it.id == state.id && is_stale(it) || is_stop(it, state.id);
        self.target.remove_marks(&situation.target, is_over).await?;
        self.source.remove_marks(&situation.source, |it| is_stop(it, state.id)).await
    }

    /// Returns the top of the source's snapshot for a round. The source keeps no other state but the base.
    async fn snapshot_of_source(&self, situation: &Situation, plan: Plan) -> Result<Rc<Entry>> {
        let Plan { base, partial, state, .. } = plan;
        if plan.is_repeated {
            return self.source.top_of(&situation.source, Some(state)).await?.ok_or_else(wrong_answer);
        }
        let stays = |it: Mark| Some(it) == base || Some(it) == partial || it.kind == MarkKind::Stopped;
        self.source.remove_marks(&situation.source, |mark| mark.id == state.id && !stays(mark)).await?;
        // The status of the source calls a state complete only when this mark is gone.
        self.source.keep(state.with_kind(MarkKind::Unfinished)).await?;
        self.source.top(self.source.keep(state).await?).await
    }

    /// Returns true if no attempt has changed the target since a mark. Each one changes the top first.
    async fn is_untouched(&self, situation: &Situation, mark: Mark) -> Result<bool> {
        let (then, now) = try_join(self.target.top_of(&situation.target, Some(mark)), stat(&self.target.dir)).await?;
        Ok(then.is_some_and(|then| then.attr.ctime == now.ctime))
    }

    /// Removes the snapshots of a round that has changed nothing.
    async fn withdraw(&self, state: Mark, kept: Option<u32>) -> Result<()> {
        if let Some(number) = kept {
            self.target.remove(number).await?;
        }
        for end in [&self.target, &self.source] {
            end.remove_marks(&end.snapshots().await?, |mark| mark.with_kind(MarkKind::State) == state).await?;
        }
        Ok(())
    }

    /// Finishes a round with the snapshot that the target has `made`, unless its check has found an interference.
    async fn finish(&self, state: Mark, made: u32, interference: Option<String>) -> Result<()> {
        let Situation { source, target, losses, .. } = &look_at(&self.source, &self.target).await?;
        let checked = check_losses(state.losses, *losses).map_err(MirrorError::from);
        if let Err(error) = checked.and(interference.map_or(Ok(()), |path| Err(MirrorError::Interference(path)))) {
            self.target.remove(made).await?;
            return Err(error);
        }
        // Only this removal finishes the round.
        let unfinished = state.with_kind(MarkKind::Unfinished);
        self.target.remove(target.find(unfinished).ok_or_else(|| lost_snapshot("mark"))?.number).await?;

        if state.kind == MarkKind::Partial {
            self.source.keep(state).await?;
            let is_over = |it: Mark| it.id == state.id && (it.kind == MarkKind::Partial || it.millis == state.millis);
            self.source.remove_marks(source, is_over).await?;
        } else {
            let way_back = state.id.reversed();
            self.source.remove_marks(source, |it| it == unfinished).await?;
            let is_earlier = |it: Mark| it.id == state.id && it != state && it != unfinished;
            self.source.remove_marks(source, |it| is_earlier(it) || is_promotion(it, way_back)).await?;
            self.target.remove_marks(target, |it| it.id == way_back || is_stop(it, state.id)).await?;
            remove_oldest(&self.source, source, way_back, self.options.keep).await?;
        }
        remove_expired(&self.target, target, state.id, Some(state), self.options.keep).await
    }
}
