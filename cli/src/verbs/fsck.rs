//! `pando fsck`: check of the whole tree and of all objects while the cluster works.
//!
//! JSON: each problem has `problem` (a text), `kind` (`inode`, `name`, `loop`, `leaked-object`, `missing-object`,
//! `record`), `ino`, `path` (null if there is none) and `place` (`tree`, `snapshot`, `trash`). The last object has
//! `verdict` (`clean`, `damaged`, or `undecided` if some files kept changing), `problems`, `undecided`, `inodes`,
//! `open_without_name`, `in_trash`, `versions` and `objects`.

mod repair;

use std::io::IsTerminal as _;

use indicatif::{ProgressBar, ProgressStyle};
use pando_fsck::{Cause, Finding, Loss, Place, Pools, Problem, Progress, Report};
use pando_mon_client::MapWatch;
use pando_proto::Errno;
use pando_proto::mon::CheckEvent;
use pando_rpc::Shutdown;
use serde_json::{Map, Value, json};

use crate::args::FsckArgs;
use crate::failure::{Failure, Result};
use crate::output;
use crate::session::Session;

/// Some damage shows only after other damage is repaired. A repair ends after so many rounds.
const MAX_ROUNDS: usize = 6;

pub async fn run(session: &Session, args: &FsckArgs) -> Result<()> {
    if !args.accept.is_empty() {
        return session.with_client(repair::accept, args.accept.as_slice()).await;
    }
    let shutdown = Shutdown::default();
    let map = session.watch_map(shutdown.clone()).await?;
    let outcome = check_and_repair(session, args, &map, &shutdown).await;
    shutdown.stop();
    outcome.map_err(|failure| match &failure {
        Failure::Operation(error, _) if error.errno == Errno::EPERM && error.message.contains("which may not call") => {
            failure.saying("a check reads all records: use a credential with the role admin")
        }
        _ => failure,
    })
}

async fn check_and_repair(session: &Session, args: &FsckArgs, map: &MapWatch, shutdown: &Shutdown) -> Result<()> {
    let was_in_database = map.current().stores.metadata_in_database;
    let pools = Pools::connect(session.net()?, map, shutdown, session.call_limit()).await?;
    let check = async || {
        if args.repair {
            pando_fsck::check_repairable(&map.current()).map_err(|error| Failure::from(error).by_state())?;
        }
        let bar = Bar(progress_bar(session.json));
        let options = pando_fsck::Options { allows_holes: args.allow_holes, is_quick: args.quick };
        let outcome = pando_fsck::check(&pools, options, &bar).await;
        bar.0.finish_and_clear();
        if map.current().stores.metadata_in_database != was_in_database {
            return Err(Failure::Local("the records were migrated during the check: run it again".to_owned()));
        }
        Ok(outcome?)
    };
    let mut report = check().await?;
    let mut rounds = 0;
    while args.yes && rounds < MAX_ROUNDS && !report.plan.steps.is_empty() {
        repair::print_plan(&report.plan, session.json)?;
        let has_changed = repair::carry_out(session, &pools, &report).await?;
        report = check().await?;
        // A step does nothing if a client has changed its records, so one further round may succeed.
        rounds += if has_changed { 1 } else { MAX_ROUNDS / 2 };
    }
    let is_clean = report.problems.is_empty() && report.undecided == 0;
    let newest = map.current();
    // R125: without a further step, each file with lost parts has its mark.
    let is_repaired = report.plan.steps.is_empty() && report.undecided == 0;
    if (is_clean || is_repaired) && !args.allow_holes && newest.has_unchecked_loss() {
        let event = if is_clean { CheckEvent::Clean } else { CheckEvent::Marked };
        session.admin()?.report_check(report.loss_number, event).await?;
    }
    for problem in &report.problems {
        if session.json { output::object(object(problem))? } else { output::line(line(problem))? }
    }
    if args.repair && !args.yes {
        repair::print_plan(&report.plan, session.json)?;
    }
    print_summary(&report, args, session.json)
}

struct Bar(ProgressBar);

impl Progress for Bar {
    fn begin(&self, parts: u64) {
        self.0.set_length(parts);
    }

    fn advance(&self, parts: u64, summary: String) {
        self.0.inc(parts);
        self.0.set_message(summary);
    }
}

fn progress_bar(is_quiet: bool) -> ProgressBar {
    if is_quiet || !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{wide_bar} {percent} %, {msg}").unwrap_or(ProgressStyle::default_bar());
    ProgressBar::new(0).with_style(style)
}

fn print_summary(report: &Report, args: &FsckArgs, is_json: bool) -> Result<()> {
    let Report { problems, undecided, inodes, orphans, in_trash, versions, objects, .. } = report;
    let verdict = match (problems.len(), undecided) {
        (0, 0) => "clean",
        (0, _) => "undecided",
        _ => "damaged",
    };
    if is_json {
        output::object(json!({
            "verdict": verdict, "problems": problems.len(), "undecided": undecided, "inodes": inodes,
            "open_without_name": orphans, "in_trash": in_trash, "versions": versions, "objects": objects,
        }))?;
    } else {
        for advice in advice(report, args) {
            output::line(advice)?;
        }
        let orphans = if *orphans > 0 { format!(" ({orphans} open without a name)") } else { String::new() };
        let in_trash = if *in_trash > 0 { format!(", {in_trash} more in the trash") } else { String::new() };
        let versions = if *versions > 0 { format!(", {versions} earlier versions") } else { String::new() };
        output::line(format!("{inodes} files and directories{orphans}{in_trash}{versions}, {objects} objects"))?;
        output::line(match (problems.len(), undecided) {
            (0, 0) => "clean".to_owned(),
            (0, _) => format!(
                "undecided: {undecided} possible problems kept changing during the check; run the command again"
            ),
            (1, _) => "damaged: 1 problem".to_owned(),
            (count, _) => format!("damaged: {count} problems"),
        })?;
    }
    if verdict == "clean" { Ok(()) } else { Err(Failure::Printed(1)) }
}

/// Returns the next steps for the administrator.
fn advice(report: &Report, args: &FsckArgs) -> Vec<&'static str> {
    if !report.plan.steps.is_empty() {
        return vec![match (args.repair, args.yes) {
            (false, _) => "`pando fsck --repair` shows the plan of a repair.",
            (true, false) => "Nothing was changed. `pando fsck --repair --yes` carries out this plan.",
            (true, true) => "Some steps have not succeeded. Run the command again.",
        }];
    }
    let cures = [
        (
            Place::Tree,
            "Restore these files from a backup, remove them, or keep the rest by `pando fsck --accept PATH`.",
        ),
        (Place::Snapshot, "Copy what you need from the damaged snapshots, and remove them by `pando snapshot rm`."),
        (Place::Trash, "Damaged files in a trash stay until they expire, or until you run `pando trash empty`."),
    ];
    let is_needed = |(place, _): &(Place, &str)| report.problems.iter().any(|problem| problem.place == *place);
    cures.into_iter().filter(is_needed).map(|(_, cure)| cure).collect()
}

fn kind(cause: &Cause) -> &'static str {
    match cause {
        Cause::Finding(Finding::Inode(..) | Finding::LeakedBody(..) | Finding::LostContent(_)) => "inode",
        Cause::Finding(Finding::Name(..)) | Cause::Loss(Loss::Inode(_) | Loss::Names(_) | Loss::RemovedName(_)) => {
            "name"
        }
        Cause::Finding(Finding::Loop(_)) => "loop",
        Cause::Finding(Finding::LeakedObject(..)) => "leaked-object",
        Cause::Loss(Loss::Parts { is_in_objects: true, .. }) => "missing-object",
        Cause::Loss(Loss::Parts { .. } | Loss::SubtreeRoot(_) | Loss::Origin(_)) => "inode",
        Cause::Record(..) => "record",
    }
}

fn text(cause: &Cause) -> String {
    match cause {
        Cause::Finding(finding) => finding.to_string(),
        Cause::Loss(loss) => loss.to_string(),
        Cause::Record(shard, key, error) => format!("record {} in {shard}: {error}", key.escape_ascii()),
    }
}

fn line(Problem { cause, path, place }: &Problem) -> String {
    let place = if *place == Place::Trash { " (in the trash)" } else { "" };
    path.as_ref().map_or_else(|| text(cause), |path| format!("{}{place}: {}", output::shown(path), text(cause)))
}

fn object(Problem { cause, path, place }: &Problem) -> Map<String, Value> {
    let ino = match cause {
        Cause::Finding(finding) => finding.ino(),
        Cause::Loss(loss) => loss.ino(),
        Cause::Record(..) => None,
    };

    let mut fields = Map::new();
    fields.insert("problem".to_owned(), text(cause).into());
    fields.insert("kind".to_owned(), kind(cause).into());
    fields.insert("ino".to_owned(), ino.map(|ino| ino.0).into());
    fields.insert("place".to_owned(), place.to_string().into());
    match path {
        Some(path) => output::put_name(&mut fields, "path", path),
        None => drop(fields.insert("path".to_owned(), Value::Null)),
    }
    fields
}
