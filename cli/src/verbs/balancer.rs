//! `pando balancer log`. JSON: `at_ns`, `map_epoch`, `reason`, `times` (number of identical decisions in a row),
//! `last_at_ns` (time of the last one; `ranks` are its figures), `moves` (with `subtree`, `from`, `to`, `reason`, and
//! `move_id`, which is 0 if no move has begun), `deals` (with `subtree`, `epoch`, `from`, the wanted `shares` with `rank`
//! and `permille`, and the dealt `pieces` with `subtree`, `path`, `rank` and `permille`), `splits` (the same pieces, with
//! the divided `subtree` and `dir`, an inode number), `merges`
//! (subtrees), `paths` (of these subtrees, by their numbers), `ranks` (with `rank`, `busy_permille`, `ops_per_s`, `subtrees`), `gain` (null, or with `rank`,
//! `busy_before_permille`, `busy_predicted_permille`, `busy_realized_permille`, `ops_per_s_before`,
//! `ops_per_s_realized`).
//!
//! `pando balancer off|manual|auto`. JSON: `mode`, `map_epoch`.

use pando_cluster_map::settings;
use pando_proto::{Rank, SubtreeId, mon};
use serde_json::{Value, json};

use crate::args::BalancerCommand;
use crate::failure::Result;
use crate::output;
use crate::session::Session;

pub async fn run(session: &Session, command: BalancerCommand) -> Result<()> {
    match command {
        BalancerCommand::Log { limit } => log(session, limit).await,
        BalancerCommand::Off => set(session, settings::BALANCER_OFF).await,
        BalancerCommand::Manual => set(session, settings::BALANCER_MANUAL).await,
        BalancerCommand::Auto => set(session, settings::BALANCER_AUTO).await,
    }
}

async fn set(session: &Session, mode: u64) -> Result<()> {
    let epoch = session.admin()?.set_setting(settings::BALANCER_MODE, &mode.to_string()).await?;
    session.confirm(json!({"mode": mode, "map_epoch": epoch.0}))
}

async fn log(session: &Session, limit: u32) -> Result<()> {
    let decisions = session.admin()?.list_decisions(limit).await?;
    for decision in decisions {
        if session.json {
            output::line(fields(&decision).to_string())?;
        } else {
            lines(&decision).into_iter().try_for_each(output::line)?;
        }
    }
    Ok(())
}

pub fn fields(decision: &mon::Decision) -> Value {
    json!({
        "at_ns": decision.at,
        "map_epoch": decision.map_epoch,
        "reason": decision.reason,
        "times": decision.times,
        "last_at_ns": decision.last_at,
        "moves": decision.moves,
        "deals": decision.deals,
        "splits": decision.splits,
        "merges": decision.merges,
        "paths": decision.paths,
        "ranks": decision.ranks,
        "gain": decision.gain,
    })
}

pub fn lines(decision: &mon::Decision) -> Vec<String> {
    let times = match decision.times {
        0 | 1 => String::new(),
        times => format!(" ({times} times in a row, until {})", output::time_text(decision.last_at)),
    };
    let (at, epoch) = (output::time_text(decision.at), decision.map_epoch);
    let mut lines = vec![format!("{at}  map {epoch}  {}{times}", decision.reason)];
    for figure in &decision.ranks {
        let busy = output::share_text(figure.busy_permille);
        let (rank, ops, subtrees) = (Rank(figure.rank), figure.ops_per_s, figure.subtrees);
        let noun = if subtrees == 1 { "subtree" } else { "subtrees" };
        lines.push(format!("    {rank}: {busy} busy, {ops:.0} operations/s, {subtrees} {noun}"));
    }
    for planned in &decision.moves {
        let subtree = path_of(decision, planned.subtree);
        let from = Rank(planned.from);
        let to = Rank(planned.to);
        lines.push(format!("    move {subtree} from {from} to {to}: {}", planned.reason));
    }
    lines.extend(decision.deals.iter().flat_map(|deal| deal_lines(decision, deal)));
    lines.extend(
        decision.merges.iter().map(|merged| format!("    merge {} into its parent", path_of(decision, *merged))),
    );
    if let Some(gain) = decision.gain {
        let [before, predicted] = [gain.busy_before_permille, gain.busy_predicted_permille].map(output::share_text);
        let realized = gain.busy_realized_permille.map_or_else(|| "not measured".to_owned(), output::share_text);
        let rates = gain.ops_per_s_realized.map(|after| {
            format!("; all ranks did {:.0} operations/s before, and {after:.0} after", gain.ops_per_s_before)
        });
        lines.push(format!(
            "    gain: {} was {before} busy; predicted {predicted}, realized {realized}{}",
            Rank(gain.rank),
            rates.unwrap_or_default()
        ));
    }
    lines
}

/// Returns the path of a subtree, or its number if the mon has sent none.
fn path_of(decision: &mon::Decision, subtree: u64) -> String {
    decision.paths.get(&subtree).cloned().unwrap_or_else(|| SubtreeId(subtree).to_string())
}

/// Returns a heading, and a line for each rank with its share and its directories.
fn deal_lines(decision: &mon::Decision, deal: &mon::Deal) -> Vec<String> {
    let state = if deal.pieces.is_empty() { " (not done)" } else { "" };
    let heading = format!("    deal {} of {}{state}", path_of(decision, deal.subtree), Rank(deal.from));
    let line = |share: &mon::Share| {
        let pieces = deal.pieces.iter().filter(|piece| piece.rank == share.rank);
        let wanted = format!("      {} was to get {}", Rank(share.rank), output::share_text(share.permille));
        let paths: Vec<&str> = pieces.clone().map(|piece| piece.path.as_str()).collect();
        let got = output::share_text(pieces.map(|piece| piece.permille).sum());
        if paths.is_empty() { wanted } else { format!("{wanted}, and got {got}: {}", paths.join(", ")) }
    };
    std::iter::once(heading).chain(deal.shares.iter().map(line)).collect()
}
