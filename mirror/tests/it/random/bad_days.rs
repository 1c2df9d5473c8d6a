//! Rounds that meet full disks, quotas, damage, wrong clocks and kills, several of them on one day.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pando_client::{Errno, QuotaChange};
use pando_cluster_map::mirrors::{Condition, Mark, MarkKind};
use pando_mirror::{Discard, Mirror, MirrorError, Options, Round, mark_failure};
use pando_test_support::wait::wait_until_async;

use super::{Dice, change, first_sites, number, paths_of};
use crate::rig::{DAMAGED, DISK_BYTES, Site, View, assert_equal, assert_state, until};

const RESERVE_BYTES: u64 = DISK_BYTES / 16;
const MONTH_NANOS: i64 = 30 * 86_400 * 1_000_000_000;

/// The faults of one day that change what the test expects. Each pair is for the source and the target.
#[derive(Debug, Default)]
struct Faults {
    damages: [bool; 2],
    /// The months by which the clocks are ahead.
    months: [i64; 2],
    limits_snapshots: bool,
}

/// The sites, and what the test knows about their states.
struct Model {
    a: Site,
    b: Site,
    dice: Dice,
    faults: Faults,
    /// The states that rounds have reported as complete. None may expire during the test.
    finished: Vec<Mark>,
    /// The last state before the day, and its tree.
    yesterday: (u64, View),
    /// The tree of all later states.
    today: View,
    /// The next round has to undo a promotion.
    discard: Discard,
}

/// Returns true if the OSD has reported the disk as the test fills it.
async fn seems_filled(site: &Site) -> bool {
    site.cluster.admin().admin().list_osds().await.unwrap()[0].used_bytes > DISK_BYTES / 2
}

impl Model {
    async fn begin_day(&mut self, day: u64) {
        // Two files can rot. A round reads the one at the source again, because it gets a new name.
        let needles = ["source", "target"].map(|end| format!("needle {} at the {end}", self.dice.0));
        for needle in &needles {
            self.a.write(format!("/d/{needle}"), needle.repeat(200)).await.unwrap();
        }
        self.finish_rounds().await;
        self.a.rename(format!("/d/{}", needles[0]), format!("/d/renamed {}", needles[0])).await.unwrap();
        change(&self.a, &mut self.dice, 20, true).await;
        self.today = self.a.view("/d").await;

        let mut one_in = |count| [(); 2].map(|()| self.dice.below(count) == 0);
        let [fills, damages, [limits_bytes, _], [limits_snapshots, _]] = [3, 3, 4, 5].map(&mut one_in);
        // Later on, the test has used up the spare snapshots for promotions faster than the sweep returns them (R120).
        let limits_snapshots = limits_snapshots && day < 3;
        let months = [(); 2].map(|()| [1, -1, 0, 0][self.dice.below(4)]);
        self.faults = Faults { damages, months, limits_snapshots };
        println!("{:?}, fills {fills:?}, limits bytes: {limits_bytes}", self.faults);
        if limits_bytes {
            let [dirs, _] = paths_of(&self.b).await;
            self.b.limit(self.dice.one_of(&dirs), QuotaChange::default().bytes(1 + self.dice.below(9000) as u64)).await;
        }
        if limits_snapshots {
            self.b.limit("/d", QuotaChange::default().snapshots(1)).await;
        }
        for (end, site) in [&self.a, &self.b].into_iter().enumerate() {
            site.clock.0.store(months[end] * MONTH_NANOS, Relaxed);
            assert!(!damages[end] || site.disk.corrupt_blocks_with(needles[end].as_bytes()));
            if fills[end] {
                // The disk has room for some files, or for none.
                site.disk.fill_up(RESERVE_BYTES - (20 << 10) + self.dice.below(60 << 10) as u64);
                wait_until_async("the OSD knows its space", async || seems_filled(site).await).await;
            }
        }
    }

    async fn end_day(&mut self) {
        for site in [&self.a, &self.b] {
            site.disk.heal_blocks();
            site.disk.free_up();
            site.clock.0.store(0, Relaxed);
        }
        for site in [&self.a, &self.b] {
            wait_until_async("the OSD knows its space", async || !seems_filled(site).await).await;
            let has_room = async || site.write("/probe", [1; 9000]).await.is_ok();
            wait_until_async("the disk takes writes", has_room).await;
        }
        // A rank learns of the room in each placement group separately, and takes a snapshot only after the last one.
        let has_noticed = async || self.a.create_snapshot("/d", "probe").await.is_ok();
        wait_until_async("the rank of the source knows its space", has_noticed).await;
        self.a.remove_snapshot("/d", "probe").await.unwrap();
        self.b.remove_quotas().await;
        self.faults = Faults::default();
        self.finish_rounds().await;
        for name in self.b.snapshot_names().await.iter().filter(|name| name.starts_with("before-")) {
            self.b.remove_snapshot("/d", name).await.unwrap();
        }
    }

    /// Runs a round of a service until `stops` returns true, or until it lacks room.
    async fn round(&mut self, stops: impl FnMut() -> bool) -> Option<Round> {
        let options = Options {
            discard: self.discard,
            verifies: self.faults.damages[1] && self.dice.below(2) == 0,
            interval: Some(Duration::from_secs(3600)),
            keep: Some(Duration::from_secs(20 * 86_400)),
            ..Options::default()
        };
        let run = async |mirror: &mut Mirror| until(&mut Box::pin(mirror.round()), stops).await.transpose();
        let round = match self.a.with_mirror(&self.b, options, run).await {
            Ok(round) => round?,
            Err(error) => {
                self.stop(&error).await;
                return None;
            }
        };
        println!("  {}{}", round.state, round.skipped);
        assert!(!round.skipped.to_string().contains("fsck"), "I7: no fault of the test loses a record");
        self.discard = Discard::Nothing;
        self.finished.extend(Some(round.state).filter(|state| state.kind == MarkKind::State));
        Some(round)
    }

    /// Ends the mirror as the command does after a single round.
    async fn stop(&self, error: &MirrorError) {
        println!("  {error}");
        let is_of_quota = self.faults.limits_snapshots && error.errno() == Some(Errno::EDQUOT);
        assert!(is_of_quota || error.errno() == Some(Errno::ENOSPC), "{error}");
        let (_first, source) = self.a.end().await;
        let (_second, target) = self.b.end().await;
        // A quota for snapshots also refuses the target's mark.
        assert!(mark_failure(source, target, None, error).await.is_ok() || self.faults.limits_snapshots);
        assert_eq!(self.a.condition().await, Condition::Stopped);
    }

    async fn finish_rounds(&mut self) {
        // A rank refuses writes for a moment after the disk has room again.
        let is_done = async || self.round(|| false).await.is_some_and(|round| !round.is_repeated);
        wait_until_async("a round succeeds", is_done).await;
        self.yesterday = (self.finished.last().unwrap().millis, self.a.view("/d").await);
        self.check_status(None).await;
        assert_eq!([self.a.condition().await, self.b.condition().await], [Condition::Current; 2]);
    }

    /// Reads a tree of the target. Nobody can tell what a damaged file should have.
    async fn view_of_target(&self, top: &str, wanted: &View) -> View {
        let mut view = self.b.view(top).await;
        for (path, text) in view.iter_mut().filter(|(_, text)| self.faults.damages[1] && text.starts_with(DAMAGED)) {
            text.clone_from(wanted.get(path).unwrap_or(&String::new()));
        }
        view
    }

    async fn check_tree(&self, top: &str, state: Mark) {
        let wanted = if state.millis == self.yesterday.0 { &self.yesterday.1 } else { &self.today };
        assert_equal(wanted, &self.view_of_target(top, wanted).await);
    }

    /// Checks what both ends say after a round, or after its failure.
    async fn check_status(&self, round: Option<&Round>) {
        let names = self.b.snapshot_names().await;
        let has = |mark: Mark| names.contains(&mark.to_string());
        assert!(self.finished.iter().all(|state| has(*state)), "R156");
        if let Some(round) = round {
            let made = self.view_of_target(&format!("/d/.snapshots/{}", round.state), &self.today).await;
            for path in round.skipped.paths().filter(|path| path.starts_with("renamed") && self.faults.damages[0]) {
                let path = Path::new(".").join(path);
                assert_eq!(made.get(&path), self.today.get(&path), "R147: the last good copy");
            }
            assert_state(round, self.today.clone(), made);
        }
        for (end, site) in [&self.a, &self.b].into_iter().enumerate() {
            let state = site.status().await.complete.unwrap();
            assert!(!has(state.with_kind(MarkKind::Unfinished)), "R146: {state}");
            assert!(state.millis >= self.finished.last().unwrap().millis, "R146: {state}");
            self.check_tree(&format!("/d/.snapshots/{state}"), state).await;

            let condition = site.condition().await;
            let months = self.faults.months[end];
            match round.map(|round| round.state.kind) {
                Some(MarkKind::Partial) => assert_eq!(condition, Condition::Partial),
                Some(_) if months == 0 => assert_eq!(condition, Condition::Current),
                _ if months != 0 && state.millis == self.yesterday.0 => assert_ne!(condition, Condition::Current),
                _ => {}
            }
        }
    }

    async fn promote(&mut self) {
        let last = self.b.status().await.complete.unwrap();
        let promotion = self.b.promote_target(false).await.unwrap();
        assert_eq!(promotion.state, Some(last));
        self.check_tree("/d", last).await;
        self.discard = Discard::Everything;
    }
}

async fn run(promotes: bool) {
    let seed = number("PROPTEST_RNG_SEED", 1) + u64::from(promotes);
    let (a, b) = first_sites().await;
    let (faults, finished, yesterday, today, discard) = Default::default();
    let mut model = Model { a, b, dice: Dice(seed), faults, finished, yesterday, today, discard };
    for day in 0..number("PANDO_MIRROR_DAYS", 6) {
        println!("seed {seed}, day {day}");
        model.begin_day(day).await;
        for is_killed in [true, false, true, false] {
            let mut countdown = model.dice.countdown();
            let round = model.round(|| is_killed && countdown()).await;
            model.check_status(round.as_ref()).await;
            if promotes {
                model.promote().await;
            }
        }
        model.end_day().await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r146_a_mirror_outlasts_bad_days_and_its_status_is_true() {
    run(false).await;
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r146_a_promotion_succeeds_after_each_step_of_a_bad_day() {
    run(true).await;
}
