//! `pando scrub`. JSON of `start`: `map_epoch`. JSON of `status`: one object for each damaged part, with `pg`, `cause`
//! (`no-good-copy`, `copies-differ`, `no-space`, `cannot-be-copied`), `is_in_snapshot`, and `ino`, `object` and `path`,
//! which are null if unknown. The last
//! object has `pgs`, `scrubbed_pgs`, `running_pgs`, `oldest_scrub` (nanoseconds since 1970, or null), `repaired_copies`
//! and `damaged`.

use std::collections::BTreeMap;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use pando_fsck::records;
use pando_proto::Ino;
use pando_proto::generation::{COPY_BIT, original_of_copy};
use pando_proto::mon::{Damage, DamageCause, ScrubReport};
use pando_rpc::Shutdown;
use serde_json::{Map, Value, json};

use crate::args::ScrubCommand;
use crate::failure::{Failure, Result};
use crate::output;
use crate::session::Session;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(session: &Session, command: ScrubCommand) -> Result<()> {
    let ScrubCommand::Start { wait } = command else { return print(session, &report(session).await?).await };
    let epoch = session.admin()?.start_scrub().await.map_err(|error| Failure::from(error).by_state())?;
    if wait {
        return print(session, &wait_for_end(session).await?).await;
    }
    let text = "the scrub has started: `pando scrub status` shows its progress";
    session.report(json!({"map_epoch": epoch.0}), text)
}

async fn report(session: &Session) -> Result<ScrubReport> {
    Ok(session.admin()?.status().await?.scrub.unwrap_or_default())
}

async fn wait_for_end(session: &Session) -> Result<ScrubReport> {
    let bar = if session.json { ProgressBar::hidden() } else { ProgressBar::no_length() };
    bar.set_style(
        ProgressStyle::with_template("{wide_bar} {pos} of {len} placement groups")
            .unwrap_or(ProgressStyle::default_bar()),
    );
    let mut warned = None;
    loop {
        let status = session.admin()?.status().await?;
        let report = status.scrub.unwrap_or_default();
        if report.scrubbed_pgs >= report.pgs {
            bar.finish_and_clear();
            return Ok(report);
        }
        if status.pgs_down > 0 && warned.replace(status.pgs_down) != Some(status.pgs_down) && !session.json {
            bar.suspend(|| {
                pando_rpc::complain!("pando: the scrub waits for {} placement groups that are down", status.pgs_down)
            });
        }
        bar.set_length(report.pgs.into());
        bar.set_position(report.scrubbed_pgs.into());
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
}

/// Returns the paths of the damaged files. Those whose records cannot be read are missing.
async fn find_paths(session: &Session, damage: &[Damage]) -> Result<BTreeMap<u64, Vec<u8>>> {
    let mut paths = BTreeMap::new();
    if damage.is_empty() {
        return Ok(paths);
    }
    let shutdown = Shutdown::default();
    let store = records::connect(session.net()?, &session.watch_map(shutdown.clone()).await?, &shutdown).await?;
    let finding = async {
        for ino in damage.iter().map(|damage| damage.ino).filter(|ino| *ino != 0) {
            if let Ok(Some(path)) = records::path(&store, Ino(ino & !COPY_BIT)).await {
                paths.insert(ino, path);
            }
        }
    };
    let _ = tokio::time::timeout(session.call_limit(), finding).await;
    shutdown.stop();
    Ok(paths)
}

/// Returns the word for a cause, and its explanation with the cure.
fn describe(cause: DamageCause) -> (&'static str, &'static str) {
    match cause {
        DamageCause::NoGoodCopy | DamageCause::Unspecified => {
            ("no-good-copy", "no copy can be read; restore it from a backup")
        }
        DamageCause::CopiesDiffer => {
            ("copies-differ", "the copies differ, and none has a majority; restore it from a backup")
        }
        DamageCause::NoSpace => ("no-space", "a good copy exists; make space on the disks for the repair"),
        DamageCause::CannotBeCopied => (
            "cannot-be-copied",
            "the only copy has a damaged index; save the files that can be read, stop its OSD, and run `pando osd lost`",
        ),
    }
}

fn print_damage(session: &Session, damage: &Damage, path: Option<&Vec<u8>>) -> Result<()> {
    let (word, explanation) = describe(damage.cause());
    let pg = format!("{}.{}", damage.pool, damage.pg_index);
    let original = original_of_copy(Ino(damage.ino), damage.index);
    let (Ino(ino), index) = original.unwrap_or((Ino(damage.ino), damage.index));
    let ino = Some(ino).filter(|ino| *ino != 0);
    let index = (ino.is_some() && damage.body_key.is_empty()).then_some(index);
    if session.json {
        let fields = [
            ("pg", json!(pg)),
            ("cause", json!(word)),
            ("ino", json!(ino)),
            ("object", json!(index)),
            ("is_in_snapshot", json!(original.is_some())),
            ("path", Value::Null),
        ];
        let mut object: Map<String, Value> = fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        if let Some(path) = path {
            output::put_name(&mut object, "path", path);
        }
        return output::object(object);
    }
    let what = match (path, ino) {
        (Some(path), _) => output::shown(path).to_string(),
        (None, Some(ino)) => Ino(ino).to_string(),
        (None, None) => format!("records of placement group {pg} (`pando fsck` names the files)"),
    };
    let time = if original.is_some() { ", as snapshots and clones have it" } else { "" };
    let part = index.map(|index| format!(", object {index}")).unwrap_or_default();
    output::line(format!("damaged   {what}{part}{time}: {explanation}"))
}

/// Returns the progress and the age of the scrubs, in one line.
pub fn summary(report: &ScrubReport) -> String {
    if report.oldest_finished_at == 0 && report.running_pgs == 0 {
        return "none has finished yet".to_owned();
    }
    let mut text = format!("{} of {} placement groups checked", report.scrubbed_pgs, report.pgs);
    if report.running_pgs > 0 {
        text += &format!(", {} under way", report.running_pgs);
    }
    if report.oldest_finished_at != 0 {
        text += &format!(", the oldest check at {}", output::time_text(report.oldest_finished_at));
    }
    text
}

pub fn to_json(report: &ScrubReport) -> Value {
    json!({
        "pgs": report.pgs,
        "scrubbed_pgs": report.scrubbed_pgs,
        "running_pgs": report.running_pgs,
        "oldest_scrub": Some(report.oldest_finished_at).filter(|time| *time != 0),
        "repaired_copies": report.repaired_copies,
        "damaged": report.damage_count,
    })
}

async fn print(session: &Session, report: &ScrubReport) -> Result<()> {
    let paths = find_paths(session, &report.damage).await?;
    for damage in &report.damage {
        print_damage(session, damage, paths.get(&damage.ino))?;
    }
    let unlisted = report.damage_count.saturating_sub(report.damage.len() as u64);
    if session.json {
        output::line(to_json(report).to_string())?;
    } else {
        if unlisted > 0 {
            output::line(format!("damaged   {unlisted} more: restore the files above, and start another scrub"))?;
        }
        output::line(format!("scrub     {}", summary(report)))?;
        output::line(format!("repaired  {} copies", report.repaired_copies))?;
    }
    if report.damage_count == 0 { Ok(()) } else { Err(Failure::Printed(1)) }
}
