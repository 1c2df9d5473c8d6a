//! `pando subtree ls`. JSON: `id`, `path` (a hint), `root_ino`, `parent` (0 for the root subtree), `owner` (a rank),
//! `epoch`, `route`, `pin` (a rank or null), `spread`, `moving_to` (a rank or null), `move_id`, `ops_per_s`,
//! `busy_permille`, `cached_inodes` (null without a report of the owner).
//!
//! `pando subtree split|merge|pin|unpin|spread`. JSON: `subtree`, `map_epoch`.
//!
//! `pando subtree move`. JSON: `subtree`, `map_epoch`, `rank`, `move_id` (0 if the rank was the owner already).

use std::collections::BTreeMap;

use pando_cluster_map::settings;
use pando_mon_client::AdminClient;
use pando_proto::{Epoch, Rank, SubtreeId, mon};
use serde_json::{Map, Value, json};

use crate::args::{SubtreeArgs, SubtreeCommand};
use crate::failure::Result;
use crate::output::{self, or_dash};
use crate::session::Session;
use crate::subtrees;
use crate::verbs::explain;

pub async fn run(session: &Session, command: SubtreeCommand) -> Result<()> {
    match command {
        SubtreeCommand::Ls => ls(session).await,
        SubtreeCommand::Split { path } => {
            let (subtree, epoch) = subtrees::split(session, &path).await?;
            if session.json { done(session, subtree, epoch) } else { output::line(subtree.to_string()) }
        }
        SubtreeCommand::Merge(SubtreeArgs { subtree }) => {
            let subtree = subtrees::resolve(session, &subtree).await?;
            let epoch = subtrees::merge(session, subtree).await?;
            done(session, subtree, epoch)
        }
        SubtreeCommand::Move { subtree, to, no_wait } => {
            let subtree = subtrees::resolve(session, &subtree.subtree).await?;
            move_to(session, subtree, Rank(to.rank), !no_wait).await
        }
        SubtreeCommand::Pin { subtree, to } => pin(session, subtree, Some(Rank(to.rank))).await,
        SubtreeCommand::Unpin(subtree) => pin(session, subtree, None).await,
        SubtreeCommand::Spread { subtree, off } => {
            let subtree = subtrees::resolve(session, &subtree.subtree).await?;
            spread(session, subtree, !off).await
        }
        SubtreeCommand::Explain { place } => explain::run(session, &place).await,
    }
}

async fn move_to(session: &Session, subtree: SubtreeId, rank: Rank, wait: bool) -> Result<()> {
    let (move_id, epoch) = session.admin()?.move_subtree(subtree, rank, wait).await?;
    session.confirm(json!({"subtree": subtree.0, "rank": rank.0, "move_id": move_id, "map_epoch": epoch.0}))
}

async fn pin(session: &Session, subtree: SubtreeArgs, rank: Option<Rank>) -> Result<()> {
    let subtree = subtrees::resolve(session, &subtree.subtree).await?;
    let admin = session.admin()?;
    let before = admin.list_subtrees().await?;
    let epoch = admin.pin_subtree(subtree, rank).await?;
    let Some(rank) = rank else {
        if let Some(why) = unpinned_in_vain(&before, subtree) {
            warn(&why);
        }
        return done(session, subtree, epoch);
    };
    let known = admin.list_ranks().await?.into_iter().find(|known| known.rank == rank.0);
    let state = match known {
        Some(known) if known.state() != mon::RankState::Up => Some("down: it goes there when that is up again"),
        Some(known) if known.draining => Some("being drained: it goes there once the rank is undrained"),
        _ => None,
    };
    if let Some(state) = state {
        warn(&format!("{subtree} is pinned, but {rank} is {state}"));
    } else if is_off(&admin).await? {
        warn(&format!("{subtree} is pinned, but {OFF} once you run `pando balancer manual` or `auto`"));
    }
    done(session, subtree, epoch)
}

async fn spread(session: &Session, subtree: SubtreeId, spread: bool) -> Result<()> {
    let admin = session.admin()?;
    let before = admin.list_subtrees().await?;
    let epoch = admin.spread_subtree(subtree, spread).await?;
    let was = before.iter().any(|known| known.id == subtree.0 && known.spread);
    if !spread && !was {
        warn(&format!("{subtree} was not spread: nothing has changed"));
    } else if spread && is_off(&admin).await? {
        warn(&format!("{subtree} is to be spread, but {OFF} once you run `pando balancer manual` or `auto`"));
    }
    done(session, subtree, epoch)
}

/// Returns the reason why the removal of a pin has no effect. `None` if the subtree has a pin.
pub fn unpinned_in_vain(subtrees: &[mon::Subtree], id: SubtreeId) -> Option<String> {
    let find = |id: u64| subtrees.iter().find(|subtree| subtree.id == id);
    let subtree = find(id.0).filter(|subtree| subtree.pin.is_none())?;
    if subtree.spread {
        return Some(format!(
            "{id} was not pinned, and is spread as before: `pando subtree spread {id} --off` stops that"
        ));
    }
    let mut above = find(subtree.parent);
    // The number of steps is limited, because a faulty map may contain a cycle.
    for _ in 0..subtrees.len() {
        let Some(at) = above else { break };
        if let Some(pin) = at.pin {
            let (at, rank) = (SubtreeId(at.id), Rank(pin));
            return Some(format!(
                "{id} was not pinned itself, but {at} above it is, to {rank}: it stays there with it"
            ));
        }
        if at.spread {
            let at = SubtreeId(at.id);
            return Some(format!(
                "{id} was not pinned, but {at} above it is spread as before: `pando subtree spread {at} --off` stops \
                 that"
            ));
        }
        above = find(at.parent);
    }
    Some(format!("{id} was not pinned: nothing has changed"))
}

/// Part of the warnings about pins and spreads while the balancer is off.
const OFF: &str = "the balancer is off: this takes effect";

async fn is_off(admin: &AdminClient) -> Result<bool> {
    let mode = admin.get_setting(settings::BALANCER_MODE).await?;
    Ok(settings::find(settings::BALANCER_MODE).and_then(|known| known.parse(&mode)) == Some(settings::BALANCER_OFF))
}

fn warn(text: &str) {
    pando_rpc::complain!("pando: warning: {text}");
}

fn done(session: &Session, subtree: SubtreeId, epoch: Epoch) -> Result<()> {
    session.confirm(json!({"subtree": subtree.0, "map_epoch": epoch.0}))
}

/// Returns the load of subtrees, as their owners have reported it.
pub fn by_subtree(subtrees: &[mon::Subtree], loads: &[mon::RankLoadOf]) -> BTreeMap<u64, mon::SubtreeLoad> {
    let owners: BTreeMap<u64, u32> = subtrees.iter().map(|subtree| (subtree.id, subtree.owner)).collect();
    let told = loads.iter().filter_map(|of| of.load.as_ref().map(|load| (of.rank, load)));
    let each = told.flat_map(|(rank, load)| load.subtrees.iter().map(move |subtree| (rank, subtree)));
    // Reports of a former owner do not count.
    each.filter(|(rank, load)| owners.get(&load.subtree) == Some(rank))
        .map(|(_, load)| (load.subtree, load.clone()))
        .collect()
}

async fn ls(session: &Session) -> Result<()> {
    let subtrees = session.admin()?.list_subtrees().await?;
    let loads = by_subtree(&subtrees, &session.admin()?.list_loads().await?);
    let mut rows = Vec::new();
    for (depth, subtree) in as_tree(&subtrees) {
        let load = loads.get(&subtree.id);
        if session.json {
            output::object(fields(subtree, load))?;
        } else {
            rows.push(row(depth, subtree, load));
        }
    }
    let head = ["SUBTREE", "OWNER", "EPOCH", "OPS/S", "BUSY", "PIN", "MOVING", "PATH"];
    if session.json { Ok(()) } else { output::table(&head, &rows) }
}

/// Sorts subtrees so that each comes after its parent, and siblings are in the order of their paths.
pub fn as_tree(subtrees: &[mon::Subtree]) -> Vec<(usize, &mon::Subtree)> {
    let mut children: BTreeMap<u64, Vec<&mon::Subtree>> = BTreeMap::new();
    let known = |id: u64| subtrees.iter().any(|subtree| subtree.id == id);
    for subtree in subtrees {
        let parent = if known(subtree.parent) { subtree.parent } else { 0 };
        children.entry(parent).or_default().push(subtree);
    }
    // The list is a stack, so the last one comes first.
    children.values_mut().for_each(|all| all.sort_by(|a, b| b.path_hint.cmp(&a.path_hint)));
    let mut open: Vec<_> = children.remove(&0).unwrap_or_default().into_iter().map(|root| (0, root)).collect();
    let mut found = Vec::with_capacity(subtrees.len());
    while let Some((depth, subtree)) = open.pop() {
        found.push((depth, subtree));
        open.extend(children.remove(&subtree.id).unwrap_or_default().into_iter().map(|child| (depth + 1, child)));
    }
    found
}

pub fn moving_to(subtree: &mon::Subtree) -> Option<u32> {
    (subtree.move_id != 0).then_some(subtree.moving_to)
}

pub fn fields(subtree: &mon::Subtree, load: Option<&mon::SubtreeLoad>) -> Map<String, Value> {
    let rest = json!({
        "id": subtree.id,
        "root_ino": subtree.root_ino,
        "parent": subtree.parent,
        "owner": subtree.owner,
        "epoch": subtree.epoch,
        "route": subtree.route,
        "pin": subtree.pin,
        "spread": subtree.spread,
        "moving_to": moving_to(subtree),
        "move_id": subtree.move_id,
        "ops_per_s": load.map(|load| load.ops_per_s),
        "busy_permille": load.map(|load| load.busy_permille),
        "cached_inodes": load.map(|load| load.cached_inodes),
    });
    output::named("path", &subtree.path_hint, rest)
}

fn row(depth: usize, subtree: &mon::Subtree, load: Option<&mon::SubtreeLoad>) -> Vec<String> {
    let rank = |rank: u32| Rank(rank).to_string();
    let pin = subtree.pin.map(rank).into_iter().chain(subtree.spread.then(|| "spread".to_owned()));
    let pin = pin.collect::<Vec<_>>().join(",");
    vec![
        SubtreeId(subtree.id).to_string(),
        rank(subtree.owner),
        subtree.epoch.to_string(),
        or_dash(load.map(|load| format!("{:.0}", load.ops_per_s))),
        or_dash(load.map(|load| output::share_text(load.busy_permille))),
        or_dash(Some(pin).filter(|pin| !pin.is_empty())),
        or_dash(moving_to(subtree).map(|to| format!("to {}", rank(to)))),
        format!("{}{}", "  ".repeat(depth), output::shown(&subtree.path_hint)),
    ]
}
