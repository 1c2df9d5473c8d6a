//! Course of a run: the load with one fault after the other, and then the check of all files.

use std::fs::File;
use std::io::{BufReader, Write as _};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use loadgen_harness::leftovers::{Program, run_tool};
use loadgen_harness::measure::rate;
use loadgen_harness::report::Report;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;

use super::Options;
use super::admin::Admin;
use super::all_features::AllFeatures;
use super::batches::Batches;
use super::cluster::{Cluster, distribute_directories, mon_addresses};
use super::faults::ActiveFault;
use super::gateways::Gateways;
use super::messages::{self, CLIENTS, MOUNTS, Order, Setup};
use super::monitor::Monitor;
use super::sandbox::child_command;
use super::schedule::{Fault, FaultKind, Schedule};
use super::snapshots::Snapshots;
use super::status::{Status, admin_command};
use super::teams::Teams;

/// From this duration on, a run also waits until its snapshots have left nothing.
const LONG_RUN: Duration = Duration::from_secs(600);
/// Longest time from the end of a fault until all copies are complete, and `pando status` names no problem.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// Longest recovery after a disk was added or replaced. Copies then move between hosts, with pauses for the clients.
const MOVE_TIMEOUT: Duration = Duration::from_secs(600);
const FSCK_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_WAIT_FOR_WRITE: Duration = Duration::from_secs(10);
/// Time for which jobs run on a mount before it is cut off or paused.
const BATCH_LEAD_TIME: Duration = Duration::from_millis(1500);
/// The root of a mount has this extended attribute after a loss.
const LOSS_ATTRIBUTE: &str = "system.pando.loss";
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const STATUS_INTERVAL: Duration = Duration::from_millis(700);

/// Reason why a run ends early.
enum Abort {
    /// A check has failed. The monitor has the mismatch.
    CheckFailed,
    /// The run itself cannot go on.
    Broken(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for Abort {
    fn from(error: E) -> Self {
        Self::Broken(error.into())
    }
}

/// Fault that has happened, for the report.
#[derive(Serialize)]
struct FaultRecord {
    second: f64,
    fault: String,
    planned_seconds: f64,
}

/// Monitor with its clock, shared by the run, the reader of the clients' events, and the caller of `pando status`.
struct SharedMonitor {
    start: Instant,
    monitor: Mutex<Monitor>,
    timeline: File,
}

impl SharedMonitor {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn lock(&self) -> MutexGuard<'_, Monitor> {
        self.monitor.lock()
    }

    /// Adds a line to the log of the run. The line begins with the time of day in UTC, as those of the daemons do.
    fn log(&self, text: &str) {
        let second = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        let hour = second as u64 / 3600 % 24;
        let minute = second as u64 / 60 % 60;
        let line = format!("{hour:02}:{minute:02}:{:06.3} {:7.1} s  {text}\n", second % 60.0, self.now().as_secs_f64());
        let _ = (&self.timeline).write_all(line.as_bytes());
    }

    /// Logs a line, and prints it.
    fn announce(&self, text: &str) {
        self.log(text);
        eprintln!("{:7.1} s  {text}", self.now().as_secs_f64());
    }
}

/// Running test. Dropping it ends everything, in the order of the fields.
pub struct Run<'a> {
    /// This fault lasts now. No process that waits for a frozen disk can end before the fault does.
    active_fault: Option<ActiveFault>,
    /// A client that waits for a mount can end only after the cluster has unmounted it.
    cluster: Cluster,
    clients: Program,
    orders: ChildStdin,
    shared: Arc<SharedMonitor>,
    options: &'a Options,
    faults: Vec<FaultRecord>,
    has_load: bool,
    /// The most that compression has saved after a fault.
    saved_bytes: u64,
    teams: Teams,
    snapshots: Snapshots,
    /// `None` unless the options ask for all features.
    all_features: Option<AllFeatures>,
    /// `None` unless the options ask for S3, and after the load.
    gateways: Option<Gateways>,
}

impl<'a> Run<'a> {
    /// Starts the cluster and the load.
    pub fn start(options: &'a Options, dir: &Path, logs: &Path) -> anyhow::Result<Self> {
        let cluster = Cluster::start(options, dir, logs)?;
        let teams = Teams::set_up(&options.programs.admin, dir)?;
        let snapshots = Snapshots::new(&options.programs.admin, dir);
        let set_up = || AllFeatures::set_up(&options.programs.admin, &cluster, dir);
        let all_features = options.has_all_features.then(set_up).transpose()?;
        let gateways = options.has_gateways.then(|| Gateways::start(options, &cluster, dir)).transpose()?;
        let mut command = child_command(std::env::current_exe()?, None);
        command.arg("torture-clients").stderr(cluster.open_log("clients")?);
        let (clients, mut orders, events) = Program::start_with_pipes(&mut command)?;
        let setup = Setup {
            mons: mon_addresses(),
            mount_points: cluster.mount_points(),
            seed: options.seed,
            paces: options.paces.clone(),
        };
        let shared = Arc::new(SharedMonitor {
            start: Instant::now(),
            monitor: Mutex::new(Monitor::new(options.stall_limit)),
            timeline: cluster.open_log("torture")?,
        });
        let for_events = Arc::clone(&shared);
        std::thread::spawn(move || forward_events(events, &for_events));
        let for_status = Arc::downgrade(&shared);
        let pando = options.programs.admin.clone();
        std::thread::spawn(move || probe_status(&pando, &for_status));
        messages::send(&mut orders, &setup)?;
        shared.announce(&format!("the load begins, with seed {}", options.seed));
        Ok(Self {
            active_fault: None,
            cluster,
            clients,
            orders,
            shared,
            options,
            faults: Vec::new(),
            has_load: true,
            saved_bytes: 0,
            teams,
            snapshots,
            all_features,
            gateways,
        })
    }

    /// Causes the faults, makes the last checks, and ends all processes.
    pub fn finish(mut self) -> anyhow::Result<Report> {
        let outcome = self.cause_faults().and_then(|()| self.check_final_state());
        // The report is made first, because the end of the processes makes calls fail.
        let report = self.report()?;
        match outcome {
            Ok(()) => {}
            Err(Abort::Broken(error)) => return Err(error),
            Err(Abort::CheckFailed) => {
                self.shared.announce(&format!("a check has failed; pando status: {}", self.status_summary()));
                if self.options.holds_after_failure {
                    self.hold(&report);
                }
            }
        }
        self.shared.log("all processes are killed now, so further calls fail");
        Ok(report)
    }

    fn cause_faults(&mut self) -> Result<(), Abort> {
        let options = self.options;
        let end = options.duration;
        let mut kinds = options.faults.clone();
        kinds.retain(|kind| *kind != crate::FaultKind::MountKilled || crate::sandbox::resends_requests());
        let schedule = Schedule::new(&kinds, options.seed, options.osds, options.stall_limit, end);
        for planned in schedule.with_ranks(options.ranks) {
            let start = self.shared.now() + planned.calm;
            if start >= end {
                break;
            }
            if options.switches_compression {
                let value = if self.faults.len() % 3 == 2 { "off" } else { "on" };
                Admin(options.programs.admin.clone()).run(&["setting", "set", "compression", value])?;
            }
            self.use_teams("deletion of a tree", Teams::delete_tree)?;
            self.use_snapshots("a new snapshot", Snapshots::make)?;
            self.use_all_features("the next generation of clones", AllFeatures::renew)?;
            self.wait_until(|run| run.shared.now() >= start)?;
            if let Fault::CutOff(client) | Fault::PauseMount(client) | Fault::MountKilled(client) = planned.fault {
                self.wait_for_write(client)?;
            }
            let fills_disk = matches!(planned.fault, Fault::DiskFull { .. });
            self.snapshots.attempt();
            self.use_all_features("a promotion or a rollback", AllFeatures::attempt)?;
            self.cause_fault(planned.fault, planned.duration.min(end - start))?;
            self.check_gateways()?;
            self.use_teams("trash and quota", |teams| teams.check(fills_disk))?;
            self.use_snapshots("a snapshot and its clone", Snapshots::check)?;
            self.use_all_features("clones, backup, mirror and fsck", AllFeatures::check)?;
            let recovery = self.gateways.as_ref().map_or(Ok(()), Gateways::wait_for_recovery);
            recovery.map_err(|error| self.fail("recovery from a killed gateway", "success", format!("{error:#}")))?;
        }
        self.wait_until(|run| run.shared.now() >= end)
    }

    fn use_teams(&mut self, subject: &str, step: impl FnOnce(&mut Teams) -> anyhow::Result<()>) -> Result<(), Abort> {
        let outcome = step(&mut self.teams);
        outcome.map_err(|error| self.fail(subject, "success", format!("{error:#}")))
    }

    fn use_snapshots(&mut self, subject: &str, step: fn(&mut Snapshots) -> anyhow::Result<()>) -> Result<(), Abort> {
        let outcome = step(&mut self.snapshots);
        outcome.map_err(|error| self.fail(subject, "success", format!("{error:#}")))
    }

    fn use_all_features(
        &mut self,
        subject: &str,
        step: fn(&mut AllFeatures) -> anyhow::Result<()>,
    ) -> Result<(), Abort> {
        let outcome = self.all_features.as_mut().map_or(Ok(()), step);
        outcome.map_err(|error| self.fail(subject, "success", format!("{error:#}")))
    }

    fn check_gateways(&mut self) -> Result<(), Abort> {
        let Some(gateways) = &mut self.gateways else { return Ok(()) };
        let calls =
            gateways.check(&self.cluster).map_err(|error| self.fail("S3", "right objects", format!("{error:#}")))?;
        self.shared.announce(&format!("S3 clients have made {calls} right calls"));
        Ok(())
    }

    /// Waits until a client writes, so that a fault meets unsent changes. The wait ends earlier if the client is idle.
    fn wait_for_write(&self, client: usize) -> Result<(), Abort> {
        let count_before = self.shared.lock().write_count(client);
        let deadline = self.shared.now() + MAX_WAIT_FOR_WRITE;
        self.wait_until(|run| run.shared.lock().write_count(client) > count_before || run.shared.now() > deadline)
    }

    /// Causes a fault, ends it, and waits until the cluster has recovered. So the next fault meets all copies.
    fn cause_fault(&mut self, fault: Fault, duration: Duration) -> Result<(), Abort> {
        let planned_seconds = duration.as_secs_f64();
        let description = format!("{fault} for {planned_seconds:.1} s");
        let second = self.shared.now().as_secs_f64();
        self.faults.push(FaultRecord { second, fault: fault.to_string(), planned_seconds });
        if let Some(impact) = fault.impact() {
            self.shared.lock().begin_impact(impact);
        }
        let absent_mount = match fault {
            Fault::CutOff(client) | Fault::PauseMount(client) if client < MOUNTS => Some(client),
            _ => None,
        };
        let mut batches = absent_mount.map(|client| self.start_batches(client)).transpose()?;
        let moves_copies = matches!(fault, Fault::DiskReplaced(_) | Fault::OsdAdded(_));
        self.active_fault = Some(ActiveFault::begin(fault, &mut self.cluster)?);
        self.shared.announce(&description);
        if let Some(batches) = &mut batches {
            batches.start_listing();
        }
        let end = self.shared.now() + duration;
        self.wait_until(|run| run.shared.now() >= end)?;
        if let Some(active) = self.active_fault.take() {
            active.end(&self.cluster)?;
        }
        if let Some((client, batches)) = absent_mount.zip(batches) {
            self.await_return_of_mount(client, batches)?;
        }
        if let Err(error) = self.cluster.start_missing_daemons() {
            return Err(self.fail("restart", "a daemon that serves", format!("{error:#}")));
        }
        self.shared.lock().end_impact(self.shared.now());
        self.shared.log("the fault has ended");
        self.wait_for_recovery(moves_copies)?;
        distribute_directories(self.options.ranks)
            .map_err(|error| self.fail("move of the subtrees", "success", format!("{error:#}")))
    }

    /// Starts jobs on a mount, and lets them run for a moment, so that a fault finds them with leases and unsent changes.
    fn start_batches(&mut self, client: usize) -> Result<Batches, Abort> {
        let admin = Admin(self.options.programs.admin.clone());
        let batches = Batches::start(admin, &self.cluster.mount_points()[client])?;
        let end = self.shared.now() + BATCH_LEAD_TIME;
        let deadline = end + self.options.stall_limit;
        self.wait_until(|run| run.shared.now() >= if batches.work() { end } else { deadline })?;
        if !batches.work() {
            return Err(self.fail("jobs on a mount that works", "a success", "none".into()));
        }
        Ok(batches)
    }

    /// Waits until a mount that was away works again, and checks its jobs.
    fn await_return_of_mount(&mut self, client: usize, batches: Batches) -> Result<(), Abort> {
        let mounts = self.cluster.mount_points();
        let deadline = self.shared.now() + self.options.stall_limit;
        self.wait_until(|run| batches.have_ended() || run.shared.now() > deadline)?;
        if !batches.have_ended() {
            return Err(self.fail("return of a mount", "the end of its jobs", "a stall".into()));
        }
        self.wait_for_session(&mounts[client])?;
        // After this call, each earlier change is durable or lost. A loss has stopped the session of the clients.
        let seconds = self.options.stall_limit.as_secs().to_string();
        let _ =
            run_tool(child_command("timeout", None).args([&seconds, "setsid", "--wait", "sync"]).arg(&mounts[client]));
        if rustix::fs::getxattr(&mounts[client], LOSS_ATTRIBUTE, &mut [0_u8; 0][..]).is_ok() {
            self.shared.announce("the mount has lost changes");
            let accepted = run_tool(self.cluster.update_command(client).arg("--accept-loss"));
            accepted.map_err(|error| self.fail("pando update-mount --accept-loss", "success", format!("{error:#}")))?;
        }
        let counts = batches.check(&mounts[(client + 1) % MOUNTS]);
        let [whole, failed] =
            counts.map_err(|error| self.fail("a job that has succeeded", "all its files", format!("{error:#}")))?;
        self.shared.announce(&format!("{whole} jobs have succeeded with all their files, and {failed} have failed"));
        Ok(())
    }

    fn wait_for_recovery(&mut self, moves_copies: bool) -> Result<(), Abort> {
        let timeout = if moves_copies { MOVE_TIMEOUT } else { RECOVERY_TIMEOUT };
        let deadline = self.shared.now() + timeout;
        loop {
            // Copies to a new OSD pause while clients work, so a load beyond its time would add minutes to the run.
            if moves_copies && self.shared.now() >= self.options.duration {
                self.end_load()?;
            }
            let status = Status::ask(&self.options.programs.admin);
            self.saved_bytes = self.saved_bytes.max(status.as_ref().map_or(0, |status| status.saved_bytes));
            if status.is_ok_and(|status| status.is_complete() && !status.names_problem()) {
                self.shared.log("the cluster is healthy");
                return Ok(());
            }
            if self.shared.now() > deadline {
                let expected = format!("a healthy cluster within {} s", timeout.as_secs());
                return Err(self.fail("recovery", &expected, self.status_summary()));
            }
            let next = self.shared.now() + STATUS_INTERVAL;
            self.wait_until(|run| run.shared.now() >= next)?;
        }
    }

    /// Waits until a mount that was away has a session. Calls fail with EIO at the moment when it learns that its last one has ended.
    fn wait_for_session(&mut self, mount: &Path) -> Result<(), Abort> {
        let deadline = self.shared.now() + self.options.stall_limit;
        let seconds = self.options.stall_limit.as_secs().to_string();
        while let Err(error) = run_tool(child_command("timeout", None).args([&seconds, "ls"]).arg(mount)) {
            if self.shared.now() > deadline {
                return Err(self.fail("return of a mount", "a new session", format!("{error:#}")));
            }
            let next = self.shared.now() + STATUS_INTERVAL;
            self.wait_until(|run| run.shared.now() >= next)?;
        }
        Ok(())
    }

    fn end_load(&mut self) -> Result<(), Abort> {
        if !std::mem::take(&mut self.has_load) {
            return Ok(());
        }
        self.shared.announce("the load ends");
        self.give_order(Order::Stop)
    }

    fn check_final_state(&mut self) -> Result<(), Abort> {
        self.end_load()?;
        // After a restart of all daemons, the bytes come from the disks.
        if self.options.faults.contains(&FaultKind::Kill) {
            self.cause_fault(Fault::Kill(self.cluster.daemons()), Duration::ZERO)?;
        }
        self.check_gateways()?;
        self.gateways = None;
        self.shared.announce("each client reads all files");
        self.give_order(Order::Verify)?;
        self.wait_for_recovery(false)?;
        self.use_all_features("the drill of the mirror", AllFeatures::drill)?;
        self.use_all_features("the end of the clones", AllFeatures::remove)?;
        self.use_teams("pando du --fast", |teams| teams.check_totals())?;
        // The sweep waits for tokens to expire, which would add much to a short run.
        if self.options.duration >= LONG_RUN {
            self.use_snapshots("the sweep of snapshots", |snapshots| snapshots.check_sweep())?;
        }
        self.run_fsck()
    }

    /// Sends an order, and waits until the clients have carried it out. The limit for stalls bounds the wait.
    fn give_order(&mut self, order: Order) -> Result<(), Abort> {
        let done_before = self.shared.lock().done_orders();
        messages::send(&mut self.orders, &order)?;
        self.wait_until(|run| run.shared.lock().done_orders() > done_before)
    }

    fn run_fsck(&self) -> Result<(), Abort> {
        let log = self.cluster.open_log("fsck")?;
        let mut command = admin_command(&self.options.programs.admin);
        let mut fsck = command.args(["fsck", "--allow-holes"]).stdout(log.try_clone()?).stderr(log).spawn()?;
        let deadline = self.shared.now() + FSCK_TIMEOUT;
        let waited = self.wait_until(|run| !matches!(fsck.try_wait(), Ok(None)) || run.shared.now() > deadline);
        // A process that has ended keeps its exit code.
        fsck.kill()?;
        let status = fsck.wait()?;
        waited?;
        if status.success() {
            return Ok(());
        }
        Err(self.fail("pando fsck", "a clean file system", format!("{status}: see fsck.log")))
    }

    /// Waits for a condition, and watches calls and processes meanwhile.
    fn wait_until(&self, mut is_reached: impl FnMut(&Self) -> bool) -> Result<(), Abort> {
        loop {
            let was_reached = is_reached(self);
            if self.clients.has_ended() {
                return Err(anyhow::anyhow!("the process of the clients has ended: see clients.log").into());
            }
            let excused = self.active_fault.as_ref().and_then(ActiveFault::excused_daemon);
            if let Some(name) = self.cluster.find_ended_process(excused) {
                return Err(self.fail(&name, "a running process", format!("its end: see {name}.log")));
            }
            let mut monitor = self.shared.lock();
            monitor.check_stalls(self.shared.now());
            if monitor.has_failed() {
                return Err(Abort::CheckFailed);
            }
            drop(monitor);
            if was_reached {
                return Ok(());
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
    }

    fn fail(&self, subject: &str, expected: &str, got: String) -> Abort {
        self.shared.lock().fail(self.shared.now(), 0, subject, expected, got);
        Abort::CheckFailed
    }

    fn status_summary(&self) -> String {
        summarize(&Status::ask(&self.options.programs.admin))
    }

    fn report(&self) -> anyhow::Result<Report> {
        let (osds, ranks) = (self.options.osds, self.options.ranks.ranks());
        let target = format!("pando (processes: 3 mons, {osds} osds, 3 replicas, {ranks} ranks, 2 mounts)");
        let mut report = Report::new("torture", target, CLIENTS);
        self.shared.lock().fill_report(&mut report);
        report.seconds = self.shared.now().as_secs_f64();
        report.ops_per_s = rate(report.operations, report.seconds);
        report.extra.insert("seed".into(), self.options.seed.into());
        report.extra.insert("snapshots".into(), self.snapshots.round.into());
        report.extra.insert("saved_bytes".into(), self.saved_bytes.into());
        report.extra.insert("faults".into(), serde_json::to_value(&self.faults)?);
        for mismatch in &report.first_mismatches {
            self.shared.log(&format!("{}: expected {}, got {}", mismatch.operation, mismatch.expected, mismatch.got));
        }
        Ok(report)
    }

    /// Leaves everything as it is, until a signal ends this process.
    fn hold(&self, report: &Report) -> ! {
        report.print();
        let pando = &self.options.programs.admin;
        let namespace = self.cluster.sandbox.namespace();
        eprintln!("loadgen: the cluster stays until Ctrl-C, which also removes the logs beside its mounts:");
        for mount_point in self.cluster.mount_points() {
            eprintln!("    {}", mount_point.display());
        }
        eprintln!("    nsenter --net={namespace} {} --mons {} status", pando.display(), mon_addresses());
        loop {
            std::thread::park();
        }
    }
}

fn summarize(status: &anyhow::Result<Status>) -> String {
    status.as_ref().map_or_else(|error| format!("{error:#}"), Status::summary)
}

/// Passes the events of the clients to the monitor, until their process ends.
fn forward_events(events: ChildStdout, shared: &SharedMonitor) {
    let mut events = BufReader::new(events);
    while let Ok(Some(event)) = messages::receive(&mut events) {
        if let messages::Event::CallFailed { worker, message, .. } = &event {
            shared.log(&format!("a call of {} has failed: {message}", messages::client_name(worker.client)));
        }
        shared.lock().handle_event(shared.now(), event);
    }
}

/// Runs `pando status` again and again while a call waits, until the run ends.
fn probe_status(pando: &Path, shared: &Weak<SharedMonitor>) {
    while let Some(shared) = shared.upgrade() {
        let asked = shared.now();
        if shared.lock().needs_status(asked) {
            let status = Status::ask(pando);
            shared.log(&format!("a call waits; pando status: {}", summarize(&status)));
            match status {
                Ok(status) if !status.names_problem() => shared.lock().check_healthy_status(asked, &status.summary()),
                _ => shared.lock().note_unhealthy_status(shared.now()),
            }
        }
        std::thread::sleep(STATUS_INTERVAL);
    }
}
