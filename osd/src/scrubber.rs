//! The task that scrubs the placement groups which this OSD leads, one at a time and at a limited rate (R65).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, MAX_LISTED_DAMAGE, add_scrub_report, scrub_rate, settings};
use pando_osd_core::{Cursor, ObjectKey, PageQuery, PageRange, ScrubOutcome, keys};
use pando_proto::mon::{Damage, DamageCause, ScrubRecord, ScrubReport};
use pando_proto::osd::ScrubCheckpoint;
use pando_proto::{Ino, PgId};
use pando_rpc::{Clock, Retry};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::pg::Input;
use crate::pgs::Osd;

/// The time between two looks at the map and at the stored results.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time between two attempts at a step.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Attempts at one step. Then the other placement groups get their turn.
const MAX_ATTEMPTS: u32 = 25;
/// A placement group whose configuration changes does not answer.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// No scrub begins by itself so soon after the start of the OSD.
const START_DELAY: Duration = Duration::from_secs(600);
/// The time between two checks of the objects that could not be repaired. They may be deleted or replaced by now. The
/// time doubles while the damage stays the same.
const MIN_RECHECK_INTERVAL: Duration = Duration::from_secs(5);
const MAX_RECHECK_INTERVAL: Duration = Duration::from_secs(600);
/// Such a check counts as so many bytes for the rate.
const RECHECK_BYTES: u64 = 4 << 20;
/// A smaller page counts as so many bytes for the rate.
const MIN_PAGE_BYTES: u64 = 64 << 10;

/// A scrub stores its checkpoint each time that it has read so many bytes (R79).
const CHECKPOINT_BYTES: u64 = 32 << 20;

/// The stored result of a placement group, as far as this OSD knows.
struct Known {
    /// The configuration in which the record was read. Another primary may have replaced it since.
    config: u64,
    record: Option<ScrubRecord>,
}

/// A scrub that has begun.
struct Progress {
    cursor: Cursor,
    record: ScrubRecord,
}

/// The cause for which a scrub cannot go on now.
#[derive(Debug)]
enum Interrupted {
    /// This OSD does not lead the placement group any more, or the group has moved to a bucket.
    NotPrimary,
    /// The task of the placement group does not run.
    Closed,
    /// The placement group has refused all attempts at a step.
    Busy,
    /// A step had no answer within [`STEP_TIMEOUT`].
    NoAnswer,
    /// The result did not reach the own copy of the placement group.
    NotStored,
}

/// See the [module](self).
pub(crate) struct Scrubber {
    osd: Arc<Osd>,
    clock: Arc<dyn Clock>,
    known: Mutex<BTreeMap<PgId, Known>>,
    running: Mutex<Option<PgId>>,
}

/// Describes damage in a range, or at an unknown place.
fn damage_of(pg: PgId, range: Option<&PageRange>, cause: DamageCause) -> Damage {
    let damage = Damage { pool: pg.pool.0, pg_index: pg.index, cause: cause.into(), ..Damage::default() };
    match range {
        Some(PageRange::Objects { through: Some(object), .. }) => {
            Damage { ino: object.ino.0, index: object.index, ..damage }
        }
        Some(range @ PageRange::Records { start, .. })
            if let Some(ino) = keys::file_of_body(start)
                && *range == PageRange::of_record(start.clone()) =>
        {
            Damage { ino: ino.0, body_key: start.clone(), ..damage }
        }
        _ => damage,
    }
}

fn note_damage(record: &mut ScrubRecord, damage: Damage) {
    record.damage_count += 1;
    if record.damage.len() < MAX_LISTED_DAMAGE {
        record.damage.push(damage);
    }
}

impl Scrubber {
    pub fn new(osd: Arc<Osd>, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { osd, clock, known: Mutex::default(), running: Mutex::default() })
    }

    /// Returns the placement groups on disks that this OSD leads, with their configurations.
    fn led_pgs<'m>(&self, map: &'m ClusterMap) -> impl Iterator<Item = (PgId, u64)> + use<'m> {
        let me = self.osd.me;
        map.pgs.iter().filter(move |(_, pg)| !pg.is_shared && pg.primary() == Some(me)).map(|(id, pg)| (*id, pg.config))
    }

    /// Returns the sum of the results, for a heartbeat.
    pub fn report(&self) -> ScrubReport {
        let map = self.osd.map.current();
        let running = *self.running.lock();
        // An OSD that has just started begins no scrub by time.
        let due_pgs = self.due_pgs(running.is_some()).len() as u32;
        let known = self.known.lock();
        let mut sum = ScrubReport { round: map.scrub_round, due_pgs, ..ScrubReport::default() };
        for (pg, _) in self.led_pgs(&map) {
            let mut report =
                ScrubReport { pgs: 1, running_pgs: (running == Some(pg)).into(), ..ScrubReport::default() };
            if let Some(record) = known.get(&pg).and_then(|known| known.record.clone()) {
                report.scrubbed_pgs = (record.round >= map.scrub_round && record.copied_damage == 0).into();
                report.oldest_finished_at = record.finished_at;
                report.repaired_copies = record.repaired_copies;
                report.damage = record.damage;
                report.damage_count = record.damage_count;
            }
            if self.osd.suspects.has_stuck_sync(pg) && !map.pgs[&pg].joining.is_empty() {
                report.damage.insert(0, damage_of(pg, None, DamageCause::CannotBeCopied));
                report.damage_count += 1;
            }
            add_scrub_report(&mut sum, &report);
        }
        sum
    }

    /// Runs until the future is dropped.
    pub async fn run(&self) {
        let polling = async {
            loop {
                self.load_records().await;
                self.store_copied_damage().await;
                sleep(POLL_INTERVAL).await;
            }
        };
        let rechecking = async {
            let mut interval = MIN_RECHECK_INTERVAL;
            let mut count = 0;
            loop {
                sleep(interval).await;
                self.recheck_damage().await;
                let before = std::mem::replace(&mut count, self.report().damage_count);
                let is_unchanged = count > 0 && count == before;
                interval = if is_unchanged { MAX_RECHECK_INTERVAL.min(2 * interval) } else { MIN_RECHECK_INTERVAL };
            }
        };
        tokio::join!(biased; polling, rechecking, self.scrub_due_pgs());
    }

    /// Reads a record of the own copy. An unreadable one counts as missing, and the next scrub replaces it.
    async fn read(&self, pg: PgId, key: Bytes) -> Option<Bytes> {
        self.osd.disk.reads.run(move |engine| engine.get(pg, &key)).await.ok()?
    }

    async fn read_record(&self, pg: PgId) -> Option<ScrubRecord> {
        ScrubRecord::decode(self.read(pg, keys::SCRUB).await?).ok()
    }

    /// Returns the end of the last complete scrub, or 0.
    async fn last_finished_at(&self, pg: PgId) -> i64 {
        self.read_record(pg).await.map_or(0, |record| record.finished_at)
    }

    /// Returns the progress that an earlier process or primary has made in this round, or the beginning of a scrub.
    async fn stored_progress(&self, pg: PgId, round: u64) -> Progress {
        let ScrubRecord { finished_at, copied_damage, .. } = self.read_record(pg).await.unwrap_or_default();
        let stored = self.read(pg, keys::SCRUB_CHECKPOINT).await.and_then(|value| ScrubCheckpoint::decode(value).ok());
        match stored {
            Some(ScrubCheckpoint { cursor: Some(cursor), record: Some(record), previous_finished_at })
                if record.round == round && previous_finished_at == finished_at =>
            {
                Progress { cursor: cursor.into(), record }
            }
            _ => Progress {
                cursor: Cursor::default(),
                record: ScrubRecord { round, copied_damage, ..ScrubRecord::default() },
            },
        }
    }

    /// Stores the progress in the placement group. If a checkpoint is lost, the one before it counts.
    async fn store_checkpoint(&self, pg: PgId, progress: &Progress) -> Result<(), Interrupted> {
        let checkpoint = ScrubCheckpoint {
            cursor: Some(progress.cursor.clone().into()),
            record: Some(progress.record.clone()),
            previous_finished_at: self.last_finished_at(pg).await,
        };
        self.send(pg, Input::StoreScrubRecord(keys::SCRUB_CHECKPOINT, checkpoint.encode_to_vec().into())).await
    }

    async fn load_records(&self) {
        let map = self.osd.map.current();
        let led: BTreeMap<PgId, u64> = self.led_pgs(&map).collect();
        self.known.lock().retain(|pg, _| led.contains_key(pg));
        for (pg, config) in led {
            if self.known.lock().get(&pg).is_none_or(|known| known.config != config) {
                let record = self.read_record(pg).await;
                if record.as_ref().is_some_and(|record| record.damage_count > 0 || record.copied_damage > 0) {
                    self.osd.suspects.note_damage(pg);
                }
                self.known.lock().insert(pg, Known { config, record });
            }
        }
    }

    /// Notes in the records where a sync has met damage. That makes a scrub due also for a later primary (R183).
    async fn store_copied_damage(&self) {
        let map = self.osd.map.current();
        for pg in Vec::from_iter(self.led_pgs(&map).map(|(pg, _)| pg)) {
            let takes_writes =
                map.pools.get(&pg.pool).is_some_and(|pool| map.pgs[&pg].members.len() >= pool.min_size as usize);
            if takes_writes && self.osd.suspects.take_copied_damage(pg) {
                let mut record = self.read_record(pg).await.unwrap_or_default();
                record.copied_damage = record.copied_damage.saturating_add(1);
                if self.store_record(pg, &record).await.is_err() {
                    self.osd.suspects.note_copied_damage(pg);
                }
            }
        }
    }

    async fn scrub_due_pgs(&self) {
        let started = Instant::now();
        let mut interrupted: BTreeMap<PgId, Progress> = BTreeMap::new();
        loop {
            sleep(POLL_INTERVAL).await;
            let due = self.due_pgs(started.elapsed() >= START_DELAY);
            interrupted.retain(|pg, _| due.contains(pg));
            for pg in due {
                let round = self.osd.map.current().scrub_round;
                let begun = interrupted.remove(&pg).filter(|progress| progress.record.round == round);
                let mut progress = match begun {
                    Some(progress) => progress,
                    None => self.stored_progress(pg, round).await,
                };
                *self.running.lock() = Some(pg);
                if let Err(cause) = self.scrub(pg, &mut progress).await {
                    tracing::debug!(%pg, ?cause, "a scrub is interrupted, and continues later");
                    interrupted.insert(pg, progress);
                }
                *self.running.lock() = None;
            }
        }
    }

    /// Returns the placement groups that need a scrub, those with the oldest one first.
    fn due_pgs(&self, may_begin_by_time: bool) -> Vec<PgId> {
        let map = self.osd.map.current();
        let interval = Duration::from_millis(map.setting_u64(settings::SCRUB_INTERVAL_MILLIS));
        let now = self.clock.wall_nanos();
        let mut due = Vec::new();
        for (pg, known) in &*self.known.lock() {
            let (round, finished_at) =
                known.record.as_ref().map_or((0, 0), |record| (record.round, record.finished_at));
            // A time in the future, from a wrong clock, must not stop the scrubs.
            let is_old = !interval.is_zero() && Duration::from_nanos(now.abs_diff(finished_at)) >= interval;
            let is_outdated = known.record.as_ref().is_some_and(|record| record.copied_damage > 0)
                && map.pgs.get(pg).is_some_and(|pg| pg.joining.is_empty());
            if round < map.scrub_round || is_outdated || is_old && may_begin_by_time {
                due.push((finished_at, *pg));
            }
        }
        due.sort_unstable();
        due.into_iter().map(|(_, pg)| pg).collect()
    }

    /// Continues the scrub of a placement group. An interrupted scrub can go on later from `progress`.
    async fn scrub(&self, pg: PgId, progress: &mut Progress) -> Result<(), Interrupted> {
        let mut unsaved_bytes = 0;
        while progress.cursor != Cursor::End {
            if unsaved_bytes >= CHECKPOINT_BYTES {
                self.store_checkpoint(pg, progress).await?;
                unsaved_bytes = 0;
            }
            let began = Instant::now();
            let query = PageQuery::From { cursor: progress.cursor.clone(), content: false };
            let ScrubOutcome::Checked { next, bytes, suspects } = self.step(pg, query).await? else {
                note_damage(&mut progress.record, damage_of(pg, None, DamageCause::NoGoodCopy));
                // The end of the page is unknown, so the scrub skips all remaining records, or all remaining objects.
                progress.cursor =
                    if matches!(progress.cursor, Cursor::Records(_)) { Cursor::Objects(None) } else { Cursor::End };
                continue;
            };
            // An interrupted page is checked again, and must not count twice.
            let mut record = progress.record.clone();
            for range in suspects {
                self.repair(pg, range, &mut record).await?;
            }
            *progress = Progress { cursor: next, record };
            unsaved_bytes += bytes.max(MIN_PAGE_BYTES);
            self.keep_rate(began, bytes.max(MIN_PAGE_BYTES)).await;
        }
        let counted = self.read_record(pg).await.map_or(0, |stored| stored.copied_damage);
        let copied_damage = counted.saturating_sub(progress.record.copied_damage);
        let record = ScrubRecord { finished_at: self.clock.wall_nanos(), copied_damage, ..progress.record.clone() };
        self.store_record(pg, &record).await
    }

    /// Waits until a step that has read so many bytes has had its time.
    async fn keep_rate(&self, began: Instant, bytes: u64) {
        let rate = scrub_rate(&self.osd.map.current(), self.osd.me);
        tokio::time::sleep_until(began + Duration::from_secs_f64(bytes as f64 / rate as f64)).await;
    }

    async fn repair(&self, pg: PgId, range: PageRange, record: &mut ScrubRecord) -> Result<(), Interrupted> {
        let what = match &range {
            PageRange::Objects { through: Some(object), .. } => format!("object {object}"),
            _ => "records".to_owned(),
        };
        match self.step(pg, PageQuery::Range { range: range.clone(), content: true }).await? {
            ScrubOutcome::Repaired(copies @ 1..) => {
                tracing::warn!(%pg, what, copies, "a scrub has repaired damaged copies: the log of their OSD names the cause");
                record.repaired_copies += copies;
            }
            ScrubOutcome::Damaged(cause) => {
                self.osd.suspects.note_damage(pg);
                note_damage(record, damage_of(pg, Some(&range), cause));
            }
            _ => {}
        }
        Ok(())
    }

    async fn recheck_damage(&self) {
        let records: Vec<(PgId, ScrubRecord)> =
            self.known.lock().iter().filter_map(|(pg, known)| Some((*pg, known.record.clone()?))).collect();
        for (pg, before) in records.into_iter().filter(|(_, record)| !record.damage.is_empty()) {
            // A placement group runs one step at a time.
            let is_running = *self.running.lock() == Some(pg);
            if !is_running && let Err(cause) = self.recheck(pg, &before).await {
                tracing::debug!(%pg, ?cause, "a check of known damage is interrupted, and is repeated later");
            }
        }
    }

    async fn recheck(&self, pg: PgId, before: &ScrubRecord) -> Result<(), Interrupted> {
        let (objects, others): (Vec<Damage>, Vec<Damage>) =
            before.damage.iter().cloned().partition(|damage| damage.ino != 0);
        let damage_count = before.damage_count.saturating_sub(objects.len() as u64);
        let mut record = ScrubRecord { damage: others, damage_count, ..*before };
        for damage in objects {
            let range = if damage.body_key.is_empty() {
                PageRange::of_object(ObjectKey { ino: Ino(damage.ino), index: damage.index })
            } else {
                PageRange::of_record(damage.body_key)
            };
            let began = Instant::now();
            self.repair(pg, range, &mut record).await?;
            self.keep_rate(began, RECHECK_BYTES).await;
        }
        if record.damage_count == before.damage_count || self.read_record(pg).await.as_ref() != Some(before) {
            return Ok(());
        }
        self.store_record(pg, &record).await
    }

    /// Runs one step, and repeats it for a while if the placement group is busy.
    async fn step(&self, pg: PgId, query: PageQuery) -> Result<ScrubOutcome, Interrupted> {
        let attempt = || async {
            let (reply, outcome) = oneshot::channel();
            self.send(pg, Input::Scrub(query.clone(), reply)).await?;
            match timeout(STEP_TIMEOUT, outcome).await.map_err(|_| Interrupted::NoAnswer)? {
                Ok(ScrubOutcome::Busy) | Err(_) => Err(Interrupted::Busy),
                Ok(outcome) => Ok(outcome),
            }
        };
        let is_busy = |cause: &Interrupted| matches!(cause, Interrupted::Busy);
        Retry::every(RETRY_DELAY).for_attempts(MAX_ATTEMPTS.into()).run(is_busy, attempt).await
    }

    /// Stores a result in its placement group, and waits until the own copy has it.
    async fn store_record(&self, pg: PgId, record: &ScrubRecord) -> Result<(), Interrupted> {
        for attempt in 0..MAX_ATTEMPTS {
            self.send(pg, Input::StoreScrubRecord(keys::SCRUB, record.encode_to_vec().into())).await?;
            sleep(RETRY_DELAY * (attempt + 1) / MAX_ATTEMPTS).await;
            if self.read_record(pg).await.as_ref() == Some(record) {
                self.known.lock().get_mut(&pg).ok_or(Interrupted::NotPrimary)?.record = Some(record.clone());
                return Ok(());
            }
        }
        Err(Interrupted::NotStored)
    }

    async fn send(&self, pg: PgId, input: Input) -> Result<(), Interrupted> {
        let map = self.osd.map.current();
        if !map.pgs.get(&pg).is_some_and(|found| found.primary() == Some(self.osd.me) && !found.is_shared) {
            return Err(Interrupted::NotPrimary);
        }
        let inputs = self.osd.open(pg).ok_or(Interrupted::Closed)?;
        inputs.send(input).await.map_err(|_| Interrupted::Closed)
    }
}
