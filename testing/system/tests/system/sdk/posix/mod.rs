//! Comparison of Pando with the local file system of this machine: random calls of two users. Each answer and the final
//! trees must be equal.
//!
//! `call` defines the calls, `generate` creates the calls of a seed, `system` and `sdk` run them. `system` can also
//! test a mounted file system. `PANDO_POSIX_SEED=17 cargo test --workspace --test system posix -- --include-ignored`
//! runs one seed, `PANDO_POSIX_SEEDS=1000` runs more seeds than usual.
//!
//! Intended differences from Linux:
//! - Reading does not change the time of access.
//! - `fs.protected_hardlinks`, `fs.protected_symlinks` and `fs.protected_regular` have no effect in the library: see
//!   [`is_deliberate`]. The kernel enforces them on a mount.
//! - If a call keeps both times, Linux does not check whether the file exists.
//! - open(2) refuses contradictory flags, such as O_TRUNC without write access.
//! - A write by others than root leaves setgid on a file that its group may not execute, where it means nothing.
//! - If several errors apply to a rename between two subtrees, Pando may return another one than Linux.
//! - A rename between a directory and a file below it, whose name ends in `/`, has two errors. Kernels differ in which
//!   one they return. Pando returns `ENOTDIR`.

mod call;
mod generate;
mod sdk;
mod system;

use std::env;
use std::os::unix::fs::PermissionsExt as _;

use pando_client::{Client, Errno};
use pando_test_support::skip;
use tokio::runtime::Runtime;

use crate::sdk::{end, small};
use call::{Answer, Call, Executor as _, OpenHow, Step, User, tree};
use generate::Abilities;
use sdk::Sdk;

/// Name of the test, for the child process.
const TEST: &str = "sdk::posix::random_calls_answer_as_the_local_file_system_does";
const STEPS: usize = 300;
const SEEDS: u64 = 40;

/// Returns whether a difference comes from the machine: from its kernel's version, or from `/proc/sys/fs/protected_*`.
/// These settings also apply to a mount, because the kernel checks them before it calls the file system.
fn is_deliberate(call: &Call, difference: &Difference) -> bool {
    let failure = |errno: Errno| format!("{:?}", Answer::Failed(errno));
    let refused = |errno: Errno| difference.linux == failure(errno);
    match call {
        Call::Rename(from, to, _) if from.ends_with('/') || to.ends_with('/') => {
            difference.pando == failure(Errno::ENOTDIR) && (refused(Errno::EINVAL) || refused(Errno::ENOTEMPTY))
        }
        Call::Link(..) => refused(Errno::EPERM),
        Call::Open { how: OpenHow { create: true, .. }, .. } | Call::WriteFile(..) => refused(Errno::EACCES),
        _ => false,
    }
}

/// The calls of a seed, without those that were left out.
#[derive(Clone)]
struct Plan {
    seed: u64,
    abilities: Abilities,
    chosen: Vec<usize>,
}

impl Plan {
    fn new(seed: u64, abilities: Abilities) -> Self {
        Self { seed, abilities, chosen: (0..STEPS).collect() }
    }

    fn steps(&self) -> Vec<Step> {
        let all = generate::steps(self.seed, STEPS, self.abilities);
        self.chosen.iter().map(|at| all[*at].clone()).collect()
    }

    fn print(&self) -> String {
        let Abilities { users, climb, xattrs, sticky } = self.abilities;
        let chosen = self.chosen.iter().map(|at| format!(" {at}")).collect::<String>();
        format!("{} {users} {climb} {xattrs} {sticky}{chosen}", self.seed)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let seed = words.next()?.parse().ok()?;
        let users = words.next()?.parse().ok()?;
        let mut flag = || words.next().map(|word| word == "true");
        let (climb, xattrs, sticky) = (flag()?, flag()?, flag()?);
        let chosen = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        Some(Self { seed, abilities: Abilities { users, climb, xattrs, sticky }, chosen })
    }
}

/// Root and another user, or only the user of this process.
fn users(abilities: Abilities) -> Vec<User> {
    let own =
        User { uid: rustix::process::getuid().as_raw(), gid: rustix::process::getgid().as_raw(), groups: Vec::new() };
    let other = User { uid: 1001, gid: 1001, groups: vec![1002] };
    [own, other].into_iter().take(abilities.users).collect()
}

fn abilities() -> Abilities {
    let is_root = rustix::process::getuid().is_root();
    if !is_root {
        skip("root to compare calls of a second user, `..` and absolute paths");
    }
    let probe = tempfile::NamedTempFile::new().expect("a temporary file");
    let flags = rustix::fs::XattrFlags::empty();
    let xattrs = rustix::fs::setxattr(probe.path(), "user.a", b"1", flags).is_ok();
    if !xattrs {
        skip(format_args!("extended attributes in {:?} to compare them", probe.path()));
    }
    let setting = std::fs::read_to_string("/proc/sys/fs/protected_symlinks").unwrap_or_default();
    let sticky = setting.trim() == "0";
    if !sticky {
        skip("fs.protected_symlinks = 0 to compare sticky directories that all may write");
    }
    Abilities { users: if is_root { 2 } else { 1 }, climb: is_root, xattrs, sticky }
}

/// The first difference between two runs.
struct Difference {
    /// Position in the plan, or behind its end if only the trees differ.
    at: usize,
    linux: String,
    pando: String,
}

struct Comparison {
    runtime: Runtime,
    client: Client,
}

impl Comparison {
    fn run(&self, plan: &Plan) -> Option<Difference> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).expect("it is ours");
        let linux = system::run_in_child(TEST, dir.path(), &plan.print());
        let mut linux = linux.into_iter();
        let mut sdk = Sdk::new(&self.runtime, &self.client, &users(plan.abilities));
        let steps = plan.steps();
        for (at, step) in steps.iter().enumerate() {
            let linux = linux.next().expect("an answer for each call");
            let pando = format!("{:?}", sdk.call(step.user, &step.call));
            if linux != pando {
                return Some(Difference { at, linux, pando });
            }
        }
        let (linux, pando): (Vec<_>, _) = (linux.collect(), tree(&mut sdk));
        let differs = |at: &usize| linux.get(*at) != pando.get(*at);
        let at = (0..linux.len().max(pando.len())).find(differs)?;
        let line = |tree: &[String]| tree.get(at).cloned().unwrap_or_default();
        Some(Difference { at: steps.len(), linux: line(&linux), pando: line(&pando) })
    }

    /// The first difference that is not wanted. Calls with a wanted one are taken out of the plan.
    fn check(&self, plan: &mut Plan) -> Option<Difference> {
        loop {
            let difference = self.run(plan)?;
            match plan.steps().get(difference.at) {
                Some(step) if is_deliberate(&step.call, &difference) => plan.chosen.remove(difference.at),
                _ => return Some(difference),
            };
        }
    }

    /// Leaves out what the difference does not need, in ever smaller pieces.
    fn shorten(&self, mut plan: Plan, mut difference: Difference) -> (Plan, Difference) {
        plan.chosen.truncate(difference.at + 1);
        let mut piece = plan.chosen.len().div_ceil(2);
        loop {
            let mut at = 0;
            while at < plan.chosen.len() {
                let mut shorter = plan.clone();
                shorter.chosen.drain(at..(at + piece).min(plan.chosen.len()));
                match self.check(&mut shorter) {
                    Some(found) => {
                        shorter.chosen.truncate(found.at + 1);
                        (plan, difference) = (shorter, found);
                    }
                    None => at += piece,
                }
            }
            if piece == 1 {
                return (plan, difference);
            }
            piece = piece.div_ceil(2);
        }
    }
}

fn describe(plan: &Plan, difference: &Difference) -> String {
    let steps: String = plan.steps().iter().map(|step| format!("\n  user {}: {:?}", step.user, step.call)).collect();
    let Difference { linux, pando, .. } = difference;
    let text = format!("seed {}:{steps}\n  Linux: {linux}\n  Pando: {pando}", plan.seed);
    text.replace(&"x".repeat(256), "x*256").replace(&"x".repeat(255), "x*255")
}

fn seeds() -> std::ops::Range<u64> {
    let number = |name| env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    match number("PANDO_POSIX_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("PANDO_POSIX_SEEDS").unwrap_or(SEEDS),
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn random_calls_answer_as_the_local_file_system_does() {
    if let Some((dir, answers, plan)) = system::order() {
        let plan = Plan::parse(&plan).expect("a plan");
        return system::serve(&dir, &answers, plan.abilities.climb, &users(plan.abilities), &plan.steps());
    }
    let abilities = abilities();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let (cluster, client) = runtime.block_on(small());
    let comparison = Comparison { runtime, client };
    let mut found = Vec::new();
    for seed in seeds() {
        let mut plan = Plan::new(seed, abilities);
        if let Some(difference) = comparison.check(&mut plan) {
            let (plan, difference) = comparison.shorten(plan, difference);
            found.push(describe(&plan, &difference));
        }
    }
    let Comparison { runtime, client } = comparison;
    runtime.block_on(end(cluster, client));
    assert!(found.is_empty(), "{} seeds differ from Linux\n{}", found.len(), found.join("\n"));
}
