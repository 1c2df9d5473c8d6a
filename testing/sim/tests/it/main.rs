//! Runs of the whole cluster, each decided by a seed.

mod crowded;
mod full;
mod leases;
mod lost_mons;
mod partitions;
mod scenarios;
mod snapshots;
mod sweep;
mod teams;
mod transactions;

use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use pando_sim::cluster::{Outcome, Plan, run};
use pando_sim::mount_load::{CALLS_WITH_FILE_LEASES, LOCAL_CALLS, LOSSES};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Number of seeds in the short suite. These variables change it:
/// - PANDO_SIM_SEEDS=N runs N seeds, from PANDO_SIM_FIRST=S on. S also chooses the crash points of `sweep` and `lost_mons`.
/// - PANDO_SIM_SECONDS=T starts no further seed after T seconds of real time.
/// - PANDO_SIM_LEAST=N fails if fewer than N seeds were run.
/// - PANDO_SIM_BUCKET=1 uses a bucket with all seeds, and not only with every fifth one.
/// - PANDO_SIM_SEED=S runs only this seed, in this process.
const SEEDS: u64 = 4;
/// Number of seeds with mounts in the short suite. The same variables change it. These first seeds have fewer steps.
const SEEDS_WITH_MOUNTS: u64 = 2;
/// Number of seeds with snapshots in the short suite.
const SEEDS_WITH_SNAPSHOTS: u64 = 2;
/// Smallest average number of calls in a run that mounts answer without the cluster.
const LEAST_LOCAL_CALLS: u64 = 50;
/// Longest real time of a run. A longer run is stuck. CI gives runs the lowest priority, so they may wait for minutes.
const LIMIT: Duration = Duration::from_secs(1800);
/// Largest percentage of histories that the checker may leave undecided.
const MOST_UNDECIDED_PERCENT: u64 = 2;
/// Smallest average number of operations on names in two subtrees in a run.
const LEAST_ACROSS: u64 = 5;
/// Prefix of the line with which a child process reports success.
const SAID: &str = "looked at:";

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Sums over all runs.
#[derive(Default)]
struct Sum {
    runs: u64,
    operations: u64,
    faults: u64,
    histories: u64,
    undecided: u64,
    seconds: u64,
    /// Number of operations on names in two subtrees that several clients use.
    across: u64,
    /// Number of runs in which a client crashed with an open file without a name.
    bereft: u64,
    /// Number of calls that mounts have answered without the cluster.
    local: u64,
    /// Number of calls of mounts that had a lease on a single file.
    apart: u64,
    /// Number of times that a mount has reported lost changes.
    losses: u64,
    /// Number of snapshots that were compared with the states of their writer.
    cuts: u64,
    /// Number of reads in snapshots that another rank than the owner has answered.
    shared: u64,
}

impl Sum {
    fn of(outcome: &Outcome) -> Self {
        Self {
            runs: 1,
            operations: outcome.operations(),
            faults: outcome.faults.len() as u64,
            histories: outcome.histories.len() as u64,
            undecided: outcome.undecided,
            seconds: outcome.elapsed.as_secs(),
            across: outcome.across(),
            bereft: u64::from(outcome.died_with_open_orphan),
            local: outcome.count(LOCAL_CALLS),
            apart: outcome.count(CALLS_WITH_FILE_LEASES),
            losses: outcome.count(LOSSES),
            cuts: outcome.count(pando_sim::snapshot_load::CHECKED),
            shared: outcome.count(pando_sim::snapshot_load::READ_AT_OTHER_RANK),
        }
    }

    fn say(&self) -> String {
        let Self {
            runs,
            operations,
            faults,
            histories,
            undecided,
            seconds,
            across,
            bereft,
            local,
            apart,
            losses,
            cuts,
            shared,
        } = self;
        format!(
            "{SAID} {runs} {operations} {faults} {histories} {undecided} {seconds} {across} {bereft} {local} {apart} \
             {losses} {cuts} {shared}"
        )
    }

    /// Parses the report of a child process.
    fn heard(text: &str) -> Option<Self> {
        let line = text.lines().find_map(|line| line.strip_prefix(SAID))?;
        let figures: Vec<u64> = line.split_whitespace().map_while(|figure| figure.parse().ok()).collect();
        let &[
            runs,
            operations,
            faults,
            histories,
            undecided,
            seconds,
            across,
            bereft,
            local,
            apart,
            losses,
            cuts,
            shared,
        ] = figures.as_slice()
        else {
            return None;
        };
        Some(Self {
            runs,
            operations,
            faults,
            histories,
            undecided,
            seconds,
            across,
            bereft,
            local,
            apart,
            losses,
            cuts,
            shared,
        })
    }

    fn add(&mut self, other: &Self) {
        self.runs += other.runs;
        self.operations += other.operations;
        self.faults += other.faults;
        self.histories += other.histories;
        self.undecided += other.undecided;
        self.seconds += other.seconds;
        self.across += other.across;
        self.bereft += other.bereft;
        self.local += other.local;
        self.apart += other.apart;
        self.losses += other.losses;
        self.cuts += other.cuts;
        self.shared += other.shared;
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn every_seed_keeps_what_was_acknowledged() {
    let sum = run_seeds("every_seed_keeps_what_was_acknowledged", Plan::of, SEEDS);
    assert!(sum.across >= sum.runs * LEAST_ACROSS, "R18: only {} operations across subtrees", sum.across);
    assert!(sum.bereft * 2 >= sum.runs, "R19: only {} of {} clients died with files open", sum.bereft, sum.runs);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn every_seed_shows_all_mounts_the_same_state() {
    let plan = |seed| match seed {
        ..=SEEDS_WITH_MOUNTS => Plan { steps: 20, ..Plan::with_mounts(seed) },
        _ => Plan::with_mounts(seed),
    };
    let Sum { runs, local, apart, losses, .. } =
        run_seeds("every_seed_shows_all_mounts_the_same_state", plan, SEEDS_WITH_MOUNTS);
    println!("{local} calls did not wait for the cluster; mounts have reported {losses} losses");
    assert!(local >= runs * LEAST_LOCAL_CALLS, "R37: the mounts have hardly used their leases");
    println!("{apart} calls were made with a lease on a single file");
    assert!(apart >= runs, "R28: the mounts have hardly had leases on single files");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn every_seed_keeps_its_snapshots_and_clones() {
    let sum = run_seeds("every_seed_keeps_its_snapshots_and_clones", Plan::with_snapshots, SEEDS_WITH_SNAPSHOTS);
    println!("{} snapshots and clones were compared with the writer's states", sum.cuts);
    assert!(sum.cuts >= sum.runs, "R105: hardly any snapshot was made");
    assert!(sum.shared >= 10 * sum.runs, "R107: other ranks than the owners answered only {} reads", sum.shared);
}

/// Runs the plans of many seeds. `test` is the name of the calling test, for child processes. Returns their sums.
fn run_seeds(test: &'static str, plan: fn(u64) -> Plan, seeds: u64) -> Sum {
    if let Some(seed) = number("PANDO_SIM_SEED") {
        run_one(test, plan(seed));
        return Sum::default();
    }
    let first = number("PANDO_SIM_FIRST").unwrap_or(1);
    let end = first + number("PANDO_SIM_SEEDS").unwrap_or(seeds);
    let seconds = Duration::from_secs(number("PANDO_SIM_SECONDS").unwrap_or(u64::from(u32::MAX)));
    let (next, failed, sum) = (AtomicU64::new(first), Mutex::new(Vec::new()), Mutex::new(Sum::default()));
    let begun = Instant::now();
    // Each simulation has its own process, and several run at the same time.
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || begun.elapsed() > seconds {
                        return;
                    }
                    match in_a_child(test, seed) {
                        Ok(one) => sum.lock().unwrap().add(&one),
                        Err(output) => {
                            println!("{output}");
                            failed.lock().unwrap().push(seed);
                        }
                    }
                }
            });
        }
    });
    let (mut failed, sum) = (failed.into_inner().unwrap(), sum.into_inner().unwrap());
    println!(
        "{} of {} seeds from {first} on in {:?}: {} operations and {} faults in {} simulated seconds; {} of {} histories \
         undecided; {} operations across subtrees, {} clients died with files open",
        sum.runs,
        end - first,
        begun.elapsed(),
        sum.operations,
        sum.faults,
        sum.seconds,
        sum.undecided,
        sum.histories,
        sum.across,
        sum.bereft
    );
    failed.sort_unstable();
    let again: Vec<String> = failed.iter().map(|seed| format!("  {}", to_repeat(test, *seed))).collect();
    assert!(failed.is_empty(), "seeds that failed: {failed:?}. To repeat them:\n{}", again.join("\n"));
    let most = (sum.histories * MOST_UNDECIDED_PERCENT).div_ceil(100);
    assert!(sum.undecided <= most, "I5: {} of {} histories could not be judged", sum.undecided, sum.histories);
    let least = number("PANDO_SIM_LEAST").unwrap_or(0);
    assert!(sum.runs >= least, "only {} seeds in {:?}; at least {least} are wanted", sum.runs, begun.elapsed());
    sum
}

/// Runs a seed in this process, and prints the result.
fn run_one(test: &'static str, plan: Plan) {
    let seed = plan.seed;
    pando_rpc::log_to_stderr("off");
    // The thread ends with the process.
    std::thread::spawn(move || {
        std::thread::sleep(LIMIT);
        eprintln!("seed {seed} does not end; {}", to_repeat(test, seed));
        std::process::exit(3);
    });
    match run(plan) {
        Ok(outcome) => println!("seed {seed}: {outcome:?}\n{}", Sum::of(&outcome).say()),
        Err(error) => panic!("{error}\nto repeat it: {}", to_repeat(test, seed)),
    }
}

/// Returns the command that repeats a seed with the current build profile.
fn to_repeat(test: &str, seed: u64) -> String {
    to_repeat_with(&format!("PANDO_SIM_SEED={seed}"), test)
}

fn to_repeat_with(variables: &str, test: &str) -> String {
    let program = std::env::current_exe().unwrap_or_default();
    // target/<profile>/build/<package>/<hash>/out/<program>
    let mut above = program.ancestors().skip(4).filter_map(|path| path.file_name()?.to_str());
    let profile = match (above.next(), above.next()) {
        (Some("build"), Some(name)) if name != "debug" => format!(" --profile {name}"),
        _ => String::new(),
    };
    format!("{variables} cargo test{profile} --workspace --test sim {test} -- --include-ignored --nocapture")
}

/// Runs a seed in a child process. The error contains the whole output of the child.
fn in_a_child(test: &str, seed: u64) -> Result<Sum, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut child = Command::new(program);
    child.args([test, "--exact", "--include-ignored", "--nocapture"]).env("PANDO_SIM_SEED", seed.to_string());
    let output = child.output().map_err(|error| error.to_string())?;
    let [out, err] = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    match Sum::heard(&out).filter(|_| output.status.success()) {
        Some(sum) => Ok(sum),
        None => Err(out + &err),
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    pando_rpc::log_to_stderr("off");
    // In this run the balancer is on. The two runs overlap, as those of all other tests do.
    let other = std::thread::spawn(|| run(Plan::short(9)));
    let (first, second) = (run(Plan::short(9)), other.join().unwrap());
    assert_eq!(first, second);
    assert!(first.is_ok(), "{first:?}");
}
