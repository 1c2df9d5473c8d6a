//! `pando fsck`: check of the whole tree and of all objects while the cluster works.
//!
//! JSON: each problem has `problem` (a text), `kind` (`inode`, `name`, `loop`, `leaked-object`, `missing-object`,
//! `record`), `ino` and `path` (null if there is none). The last object has `verdict` (`clean`, `damaged`, or `undecided`
//! if some files changed all the time), `problems`, `undecided`, `inodes`, `open_without_name`, `in_trash`, `versions` and
//! `objects`.

use std::io::IsTerminal as _;

use indicatif::{ProgressBar, ProgressStyle};
use pando_fsck::{Finding, Outcome, Pools, Progress, Report, Suspicion};
use pando_rpc::Shutdown;
use serde_json::{Map, Value, json};

use crate::args::FsckArgs;
use crate::failure::Failure;
use crate::output;
use crate::session::Session;

pub async fn run(session: &Session, args: &FsckArgs) -> Result<(), Failure> {
    let shutdown = Shutdown::default();
    let map = session.watch_map(shutdown.clone()).await?;
    let was_in_database = map.current().stores.metadata_in_database;
    let pools = Pools::connect(session.net()?, &map, &shutdown, session.call_limit()).await?;
    let bar = Bar(progress_bar(session.json));
    let options = pando_fsck::Options { allows_holes: args.allow_holes, is_quick: args.quick };
    let outcome = pando_fsck::check(&pools, options, &bar).await;
    bar.0.finish_and_clear();
    shutdown.stop();
    if map.current().stores.metadata_in_database != was_in_database {
        return Err(Failure::Local("the records were migrated during the check: run it again".to_owned()));
    }
    print(&outcome?, session.json)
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

fn print(report: &Report, is_json: bool) -> Result<(), Failure> {
    let Outcome { damage, undecided } = &report.outcome;
    for (suspicion, path) in damage {
        if is_json {
            output::object(object(suspicion, path.as_deref()))?
        } else {
            output::line(line(suspicion, path.as_deref()))?
        }
    }
    let verdict = match (damage.len(), undecided) {
        (0, 0) => "clean",
        (0, _) => "undecided",
        _ => "damaged",
    };
    let Report { inodes, orphans, in_trash, versions, objects, .. } = report;
    if is_json {
        let fields = json!({
            "verdict": verdict, "problems": damage.len(), "undecided": undecided, "inodes": inodes,
            "open_without_name": orphans, "in_trash": in_trash, "versions": versions, "objects": objects,
        });
        output::line(fields.to_string())?;
    } else {
        let orphans = if *orphans > 0 { format!(" ({orphans} open without a name)") } else { String::new() };
        let in_trash = if *in_trash > 0 { format!(", {in_trash} more in the trash") } else { String::new() };
        let versions = if *versions > 0 { format!(", {versions} earlier versions") } else { String::new() };
        output::line(format!("{inodes} files and directories{orphans}{in_trash}{versions}, {objects} objects"))?;
        output::line(match (damage.len(), undecided) {
            (0, 0) => "clean".to_owned(),
            (0, _) => format!("undecided: {undecided} suspicions changed all the time; run the command again"),
            (1, _) => "damaged: 1 problem".to_owned(),
            (count, _) => format!("damaged: {count} problems"),
        })?;
    }
    if verdict == "clean" { Ok(()) } else { Err(Failure::Printed(1)) }
}

fn kind(suspicion: &Suspicion) -> &'static str {
    match suspicion {
        Suspicion::Finding(Finding::Inode(..) | Finding::LeakedBody(..) | Finding::LostContent(_)) => "inode",
        Suspicion::Finding(Finding::Name(..)) => "name",
        Suspicion::Finding(Finding::Loop(_)) => "loop",
        Suspicion::Finding(Finding::LeakedObject(..)) => "leaked-object",
        Suspicion::MissingObject(_) => "missing-object",
        Suspicion::Record(..) => "record",
    }
}

fn text(suspicion: &Suspicion) -> String {
    match suspicion {
        Suspicion::Finding(finding) => finding.to_string(),
        Suspicion::MissingObject(ino) => {
            format!("missing object: a part of {ino} is lost, or is a hole (see --allow-holes)")
        }
        Suspicion::Record(shard, key, error) => format!("record {} in {shard}: {error}", key.escape_ascii()),
    }
}

fn line(suspicion: &Suspicion, path: Option<&[u8]>) -> String {
    path.map_or_else(|| text(suspicion), |path| format!("{}: {}", output::shown(path), text(suspicion)))
}

fn object(suspicion: &Suspicion, path: Option<&[u8]>) -> Map<String, Value> {
    let mut fields = Map::new();
    fields.insert("problem".to_owned(), text(suspicion).into());
    fields.insert("kind".to_owned(), kind(suspicion).into());
    fields.insert("ino".to_owned(), suspicion.ino().map(|ino| ino.0).into());
    match path {
        Some(path) => output::put_name(&mut fields, "path", path),
        None => drop(fields.insert("path".to_owned(), Value::Null)),
    }
    fields
}
