//! `pando mirror`: the commands `status` and `promote`. `mirror/rounds.rs` has `run`.
//!
//! JSON of `status`: `path`, `id`, `role`, `state` (the name of its snapshot), `state_ns`, `age_seconds`, `in_round`,
//! `partial_state`, `condition`, `is_failing`.
//! JSON of `promote`: `path`, `state`, `kept` (the snapshot with the earlier tree), `was_promoted`.

mod ends;
mod report;
mod rounds;

use std::path::{Path, PathBuf};
use std::time::Duration;

use pando_client::{Client, Errno};
use pando_cluster_map::mirrors::{Mark, millis_of};
use pando_mirror::{End, Promotion, Wanted};
use pando_proto::mon::{GetActivityRequest, MirrorReport};
use pando_rpc::rough_duration;

use crate::args::MirrorCommand;
use crate::failure::{Failure, Result};
use crate::interrupts::Interrupts;
use crate::output::{self, object_with, text_of};
use crate::session::{Session, finish};

pub async fn run(session: &Session, command: MirrorCommand) -> Result<()> {
    match command {
        MirrorCommand::Run(args) => Box::pin(rounds::run(session, &args)).await,
        MirrorCommand::Status { dir } => status(session, dir.as_deref()).await,
        MirrorCommand::Promote { dir, keep_changes, state } => {
            session.with_client(promote, (dir, keep_changes, state)).await
        }
    }
}

/// An end of a mirror, with the milliseconds on the clock of its cluster.
type Found = (PathBuf, MirrorReport, u64);

/// Returns the directories that have a snapshot of a mirror. The SDK's lists cannot give the status as well, because they
/// have neither the interval of a mirror nor the clock of the cluster.
async fn dirs_with_marks(client: &Client) -> Result<Vec<PathBuf>> {
    let lists = client.all_snapshots().await?.into_iter();
    let marked = lists.filter(|list| list.snapshots.iter().any(|it| Mark::parse(&it.name).is_some()));
    Ok(marked.map(|list| list.path).collect())
}

async fn ask_ranks(client: &Client, dir: Option<&Path>) -> Result<Vec<Found>> {
    let dirs = match dir {
        Some(dir) => vec![dir.to_owned()],
        None => dirs_with_marks(client).await?,
    };
    let mut found = Vec::new();
    for dir in dirs {
        let mirrors = pando_mirror::mirrors_in(client, &dir).await?;
        let reports = mirrors.all.iter().map(|status| status.report(String::new(), mirrors.now));
        found.extend(reports.map(|report| (dir.clone(), report, millis_of(mirrors.now))));
    }
    Ok(found)
}

async fn ask_mons(session: &Session, dir: Option<&Path>) -> Result<Vec<Found>> {
    let activity = session.admin()?.activity(GetActivityRequest::default()).await?;
    let found =
        activity.mirrors.into_iter().map(|it| (PathBuf::from(&it.path), it, activity.at_millis.cast_unsigned()));
    Ok(found.filter(|(path, ..)| dir.is_none_or(|dir| Path::new("/").join(dir) == *path)).collect())
}

async fn status(session: &Session, dir: Option<&Path>) -> Result<()> {
    let mirrors = match session.client().await {
        Ok(client) => {
            let found = ask_ranks(&client, dir).await;
            finish(client, found).await?
        }
        // A viewer gets no session.
        Err(refusal) if refusal.errno() == Some(Errno::EPERM) => ask_mons(session, dir).await.or(Err(refusal))?,
        Err(failure) => return Err(failure),
    };
    if let Some(dir) = dir
        && mirrors.is_empty()
    {
        let cure = "`pando mirror status` lists all, and `pando mirror run` starts one";
        return Err(Failure::Local(format!(
            "{}: no mirror has this directory as its source or target: {cure}",
            text_of(dir)
        )));
    }
    let mut rows = Vec::new();
    for (path, report, now_millis) in mirrors {
        let age_of = |millis: u64| Duration::from_millis(now_millis.saturating_sub(millis));
        let state_millis = Some(report.state_millis).filter(|millis| report.has_state && *millis > 0);
        let [state, partial_state] =
            [report.state, report.partial_state].map(|it| Some(it).filter(|it| !it.is_empty()));
        session.confirm(object_with(
            &path,
            [
                ("id", report.id.into()),
                ("role", report.role.clone().into()),
                ("state", state.clone().into()),
                ("state_ns", state_millis.map(|millis| millis.saturating_mul(1_000_000)).into()),
                ("age_seconds", state_millis.map(|millis| age_of(millis).as_secs()).into()),
                ("in_round", report.is_in_round.into()),
                ("partial_state", partial_state.into()),
                ("condition", report.condition.clone().into()),
                ("is_failing", report.is_failing.into()),
            ],
        ))?;
        let age = state_millis.map(|millis| rough_duration(age_of(millis)));
        let round = report.is_in_round.then(|| format!("started {} ago", rough_duration(age_of(report.round_millis))));
        let [age, state, round] = [age, state, round].map(|it| it.unwrap_or_else(|| "-".to_owned()));
        rows.push(vec![text_of(&path), report.role, age, state, round, report.condition]);
    }
    let head = ["DIRECTORY", "ROLE", "AGE", "LAST COMPLETE STATE", "UNFINISHED ROUND", "CONDITION"];
    match session.json {
        true => Ok(()),
        false if rows.is_empty() => output::line("no directory has a mirror: `pando mirror run` starts one"),
        false => output::table(&head, &rows),
    }
}

/// The usual advice would name the snapshot that has the only copy.
fn explain_promotion(failure: Failure) -> Failure {
    let text = "the cluster has no room for the names of the restored files, even in its reserve: free its disks of other \
                programs' files, add an OSD, or remove the snapshots `before-promotion-…` and older states; then repeat \
                the command. Keep the state that you promote";
    if failure.errno() == Some(Errno::ENOSPC) { failure.saying(text) } else { failure }
}

async fn promote(
    session: &Session,
    client: &Client,
    (dir, keeps_changes, state): (PathBuf, bool, Option<String>),
) -> Result<()> {
    let wanted = match &state {
        Some(name) => Wanted::State(name.trim_end_matches('/').rsplit('/').next().unwrap_or(name)),
        None if keeps_changes => Wanted::Changes,
        None => Wanted::LastState,
    };
    let target = End::open(client, "", &dir).await?;
    let mut interrupts = Interrupts::watch()?;
    let Promotion { state, age, later, kept, is_repeated } = tokio::select! {
        promotion = Box::pin(pando_mirror::promote(&target, wanted, report::print_lock_wait)) => {
            promotion.map_err(|error| explain_promotion(error.into()))?
        }
        failure = interrupts.next() => return Err(failure),
    };
    if let Some(later) = later {
        eprintln!("pando: warning: there is a newer partial state: `--state {later}` promotes that one instead");
    }
    if session.json {
        let state = state.map(|state| state.to_string());
        let fields = [("state", state.into()), ("kept", kept.into()), ("was_promoted", is_repeated.into())];
        return output::object(object_with(&dir, fields));
    }
    let dir = text_of(&dir);
    output::line(match age.map(rough_duration).zip(kept) {
        Some((age, kept)) => {
            format!("promoted {dir} with the state of {age} ago; the snapshot {kept} keeps its earlier tree")
        }
        None if is_repeated => format!("{dir} is promoted already: nothing has changed"),
        None => format!("promoted {dir} with its files as they are"),
    })
}
