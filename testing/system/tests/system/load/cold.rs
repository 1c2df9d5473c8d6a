//! The counts of `loadgen cold`: round trips, fetched bodies, entries of logs and requests of the kernel.

use loadgen::report::Report;

use crate::load::ranks::loadgen;

/// Trips in a second for which no program waits: renewals of leases, and also the groups of a log (R31, R38).
const RENEWALS: f64 = 3.0;
const RENEWALS_AND_GROUPS: f64 = 23.0;

struct Figures(Vec<serde_json::Value>);

impl Figures {
    fn of(words: &str) -> Option<Self> {
        if !crate::cli::can_mount() {
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let output = loadgen(&format!("cold --data . --json report.json {words}"), dir.path());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        println!("{}", String::from_utf8_lossy(&output.stdout));
        let report = Report::read(&dir.path().join("report.json")).unwrap();
        Some(Self(report.extra["figures"].as_array().unwrap().clone()))
    }

    fn get(&self, name: &str, unit: &str) -> f64 {
        self.0.iter().find(|figure| figure["name"] == name && figure["unit"] == unit).unwrap()["value"]
            .as_f64()
            .unwrap()
    }

    #[track_caller]
    fn check(&self, name: &str, unit: &str, most: f64) {
        assert!(self.get(name, unit) <= most, "{name}: {} {unit} instead of {most}", self.get(name, unit));
    }

    /// Checks the trips of some work. The background adds more of them on a slower machine.
    #[track_caller]
    fn check_trips(&self, name: &str, most: f64, background: f64) {
        self.check(name, "trips", most + background * self.get(name, "s"));
    }
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn r92_programs_on_a_cold_mount_need_few_round_trips() {
    let Some(figures) = Figures::of("--rows tree,git,images,subdirectories --delay 5ms") else { return };
    figures.check_trips("ls -lR", 20.0, RENEWALS);
    figures.check_trips("git status", 20.0, RENEWALS);
    figures.check_trips("tar c", 80.0, RENEWALS);
    figures.check_trips("rm -rf", 30.0, RENEWALS_AND_GROUPS);
    figures.check_trips("tar c of files of 115 KB", 220.0, RENEWALS);
    figures.check_trips("ls -l of them", 100.0, RENEWALS);
    figures.check("listing of 2,000 directories", "FUSE requests", 50.0);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn r93_an_unpacked_file_costs_few_entries_and_no_round_trip_of_its_own() {
    let Some(figures) = Figures::of("--rows untar,temporary") else { return };
    figures.check("tar x", "entries a file", 1.6);
    figures.check_trips("tar x of images with labels", 24.0, RENEWALS);
    figures.check_trips("writes to an unlinked file", 20.0, RENEWALS);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn r69_random_reads_fetch_little_ahead_and_a_walk_after_them_needs_few_requests() {
    let Some(figures) = Figures::of("--rows random --random-files 100000 --delay 0") else { return };
    figures.check("random reads", "bodies a read", 2.0);
    figures.check("find after them", "lease requests a directory", 2.0);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn r69_a_walk_beyond_the_cache_fetches_few_bodies_twice() {
    let Some(figures) = Figures::of("--rows scan --delay 0") else { return };
    figures.check("tar c beyond the cache", "bodies a read", 1.3);
}
