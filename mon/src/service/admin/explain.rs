//! Explanation why a rank owns a subtree.

use std::time::Duration;

use pando_cluster_map::{ClusterMap, balancer, settings};
use pando_proto::{Error, Rank, Reason, SubtreeId, mon};

use super::shown;
use crate::observer::subtree_text;

/// A round of the balancer waits for the next tick of a mon that may be busy.
const MAX_ROUND_DELAY: Duration = Duration::from_millis(500);

/// Explains the place of a subtree. `decisions` are those of the balancer, newest first. `loads` are the last reports
/// of the ranks.
///
/// Errors: the map has no such subtree.
pub(super) fn explain(
    map: &ClusterMap,
    id: SubtreeId,
    decisions: &[mon::Decision],
    loads: Vec<mon::RankLoadOf>,
) -> Result<mon::ExplainSubtreeResponse, Error> {
    let Some(found) = map.subtrees.get(&id) else {
        let message = match map.successor(id) {
            Some(now) => format!("{id} was merged into {now}: ask for that"),
            None => format!("there is no {id}: `pando subtree ls` shows what there is"),
        };
        return Err(Error::new(Reason::UnknownId, message));
    };
    let subtree = shown(map, id, found);
    let why = why(map, &subtree, decisions);
    // Only the report of the present owner counts.
    let told = loads.into_iter().filter(|of| of.rank == subtree.owner).filter_map(|of| of.load);
    let load = told.flat_map(|load| load.subtrees).find(|load| load.subtree == id.0);
    Ok(mon::ExplainSubtreeResponse {
        rank: map.ranks.get(&found.owner).map(|rank| rank.to_proto(found.owner)),
        subtree: Some(subtree),
        since: why.since.unwrap_or_default(),
        why: why.text,
        load,
        map_epoch: map.epoch.0,
    })
}

/// The explanation as a text.
#[derive(Debug, PartialEq, Eq)]
struct Explanation {
    /// Wall-clock time of the decision, in nanoseconds since 1970.
    since: Option<i64>,
    text: String,
}

impl Explanation {
    fn undated(text: impl Into<String>) -> Self {
        Self { since: None, text: text.into() }
    }
}

/// Returns the present reason: a pin to the owner, or else the event that has brought the subtree there.
fn why(map: &ClusterMap, subtree: &mon::Subtree, decisions: &[mon::Decision]) -> Explanation {
    let arrival = arrival(map, subtree, decisions);
    let owner = Rank(subtree.owner);
    if balancer::pinned_to(map, SubtreeId(subtree.id)) != Some(owner) {
        return arrival;
    }
    let holder = if subtree.pin.is_some() { "it" } else { "a subtree above it" };
    Explanation { text: format!("{holder} is pinned to {owner}"), ..arrival }
}

/// Finds the last change of the owner in the map and in the decisions of the balancer (newest first). A decision counts
/// only if it caused the last move of the subtree.
fn arrival(map: &ClusterMap, subtree: &mon::Subtree, decisions: &[mon::Decision]) -> Explanation {
    if let Some(from) = subtree.taken_from {
        return Explanation::undated(format!("{} took it over when {} went down", Rank(subtree.owner), Rank(from)));
    }
    if subtree.last_move != 0 {
        return moved(map, subtree, decisions);
    }
    if subtree.split_from == 0 {
        return Explanation::undated("nobody moved it: it is still on the cluster's first rank");
    }
    dealt(map, subtree, decisions).unwrap_or_else(|| {
        let parent = subtree_text(map, SubtreeId(subtree.split_from));
        Explanation::undated(format!("it was split off from {parent}, and never moved"))
    })
}

fn moved(map: &ClusterMap, subtree: &mon::Subtree, decisions: &[mon::Decision]) -> Explanation {
    for decision in decisions {
        let is_last = |one: &&mon::PlannedMove| one.subtree == subtree.id && one.move_id == subtree.last_move;
        if let Some(planned) = decision.moves.iter().find(is_last) {
            return Explanation { since: Some(decision.at), text: describe_move(map, subtree, planned) };
        }
    }
    // The id of a move is the epoch of the map in which it began.
    Explanation::undated(if is_logged(map, decisions, subtree.last_move) {
        "it was moved there by hand"
    } else {
        "it was moved there at a time that this mon's log of the balancer does not cover"
    })
}

/// Describes a move of the balancer. Its reason was written for the log, and may name a pin, a drain or a spread that
/// has ended since.
fn describe_move(map: &ClusterMap, subtree: &mon::Subtree, planned: &mon::PlannedMove) -> String {
    let from = Rank(planned.from);
    let reason = &planned.reason;
    if reason.starts_with("pinned to ") {
        let is_pinned = balancer::pinned_to(map, SubtreeId(subtree.id)).is_some();
        let change = if is_pinned { "changed" } else { "removed" };
        format!("a pin moved it there from {from}, and was {change} since")
    } else if reason.ends_with(" is being drained") {
        format!("the balancer moved it there to drain {from}")
    } else if reason.ends_with(" is spread") {
        format!("the balancer moved it there from {from} to spread the children of its parent directory")
    } else {
        format!("the balancer moved it there from {from}: {reason}")
    }
}

/// Returns true if the decisions (newest first) include all those that were made around an epoch of the map.
///
/// The balancer logs each round, but only while its mon leads. So the log has a gap where an entry has far fewer rounds
/// than fit into the time until the next entry.
fn is_logged(map: &ClusterMap, decisions: &[mon::Decision], epoch: u64) -> bool {
    let Some(index) = decisions.iter().position(|decision| decision.map_epoch < epoch) else { return false };
    let entry = &decisions[index];
    let end = decisions[..index].last().map_or(entry.last_at, |next| next.at);
    let duration = Duration::from_nanos(end.saturating_sub(entry.at).max(0).cast_unsigned());
    let interval = Duration::from_millis(map.setting_u64(settings::BALANCER_INTERVAL_MILLIS));
    duration <= (interval + MAX_ROUND_DELAY).saturating_mul(entry.times.saturating_add(1))
}

fn dealt(map: &ClusterMap, subtree: &mon::Subtree, decisions: &[mon::Decision]) -> Option<Explanation> {
    let mut deals = decisions.iter().flat_map(|decision| decision.deals.iter().map(move |deal| (decision, deal)));
    deals.find_map(|(decision, deal)| {
        let piece = deal.pieces.iter().find(|piece| piece.subtree == subtree.id)?;
        let share = f64::from(piece.permille) / 10.0;
        let parent = subtree_text(map, SubtreeId(deal.subtree));
        let from = Rank(deal.from);
        let rates = decision.gain.and_then(|gain| Some((gain.ops_per_s_before, gain.ops_per_s_realized?)));
        let gain =
            rates.map(|(before, after)| format!("; all ranks then did {after:.0} operations/s instead of {before:.0}"));
        let text = format!(
            "{from} was near saturation, and dealt it to {} with {share:.1} % of the load of {parent}{}",
            Rank(piece.rank),
            gain.unwrap_or_default()
        );
        Some(Explanation { since: Some(decision.at), text })
    })
}

#[cfg(test)]
mod tests {
    use pando_cluster_map::{RankInfo, Subtree};
    use pando_proto::Ino;

    use super::*;

    fn decision(at: i64, subtree: u64, move_id: u64) -> mon::Decision {
        let planned = mon::PlannedMove { subtree, from: 0, to: 2, reason: "mds.0 is saturated".to_owned(), move_id };
        mon::Decision { at, moves: vec![planned], ..mon::Decision::default() }
    }

    /// Explains a subtree in a map without pins.
    fn why(subtree: &mon::Subtree, decisions: &[mon::Decision]) -> Explanation {
        super::why(&ClusterMap::default(), subtree, decisions)
    }

    #[test]
    fn a_pin_is_the_reason_only_while_it_exists() {
        let mut pinning = decision(7, 7, 40);
        pinning.moves[0].reason = "pinned to mds.2".to_owned();
        let text = |own: Option<u32>, above: Option<u32>| {
            let mut map = ClusterMap::default();
            map.subtrees.insert(SubtreeId(1), Subtree { pin: above.map(Rank), ..Subtree::default() });
            let parent = Some(SubtreeId(1));
            let subtree = Subtree { owner: Rank(2), last_move: 40, parent, pin: own.map(Rank), ..Subtree::default() };
            map.subtrees.insert(SubtreeId(7), subtree);
            explain(&map, SubtreeId(7), std::slice::from_ref(&pinning), Vec::new()).unwrap().why
        };
        assert_eq!(text(Some(2), Some(1)), "it is pinned to mds.2");
        assert_eq!(text(None, Some(2)), "a subtree above it is pinned to mds.2");
        assert_eq!(text(None, None), "a pin moved it there from mds.0, and was removed since");
        assert_eq!(text(Some(1), None), "a pin moved it there from mds.0, and was changed since");
    }

    /// The reasons come from the planner, so this test fails if it words them differently.
    #[test]
    fn a_drain_or_spread_that_may_have_ended_is_described_in_the_past() {
        let described = |change: fn(&mut ClusterMap)| {
            let mut map = ClusterMap::default();
            map.ranks.extend([0, 1].map(|rank| (Rank(rank), RankInfo { up: true, ..RankInfo::default() })));
            map.subtrees.insert(SubtreeId(1), Subtree { root: Ino::ROOT, owner: Rank(1), ..Subtree::default() });
            let child = Subtree { parent: Some(SubtreeId(1)), parent_dir: Some(Ino::ROOT), ..Subtree::default() };
            map.subtrees.extend([2, 3].map(|id| (SubtreeId(id), child.clone())));
            change(&mut map);
            let decision = balancer::plan(&map, &[].into(), &balancer::Policy::of(&map), &mut Default::default());
            describe_move(&map, &mon::Subtree::default(), &decision.to_proto(0, map.epoch, 1).moves[0])
        };
        assert!(described(|map| map.ranks.get_mut(&Rank(0)).unwrap().draining = true).ends_with("to drain mds.0"));
        assert!(described(|map| map.subtrees.get_mut(&SubtreeId(1)).unwrap().spread = true).contains("to spread"));
        assert!(described(|map| map.subtrees.get_mut(&SubtreeId(2)).unwrap().pin = Some(Rank(1))).starts_with("a pin"));
    }

    #[test]
    fn a_move_is_one_by_hand_only_if_the_log_covers_its_time() {
        let subtree = mon::Subtree { id: 7, last_move: 40, ..mon::Subtree::default() };
        let entry = |map_epoch, seconds: i64, times: u32| {
            let at = seconds * 1_000_000_000;
            let last_at = at + i64::from(times - 1) * 1_000_000_000;
            mon::Decision { map_epoch, at, last_at, times, ..mon::Decision::default() }
        };
        let is_by_hand = |decisions: &[mon::Decision]| why(&subtree, decisions).text.contains("by hand");
        assert!(is_by_hand(&[entry(39, 0, 1)]));
        assert!(is_by_hand(&[entry(50, 100, 1), entry(30, 0, 100)]));
        assert!(!is_by_hand(&[entry(50, 100, 1), entry(30, 0, 10)]), "another mon has led meanwhile");
        assert!(!is_by_hand(&[entry(40, 0, 1)]) && !is_by_hand(&[]), "the log begins later");
    }

    #[test]
    fn the_decision_of_the_last_move_is_the_explanation() {
        let subtree = mon::Subtree { id: 7, owner: 2, last_move: 40, since: 41, ..mon::Subtree::default() };
        let decisions = [decision(9, 8, 40), decision(8, 7, 0), decision(7, 7, 40), decision(6, 7, 30)];
        let found = why(&subtree, &decisions);
        assert_eq!((found.since, found.text.contains("mds.0 is saturated")), (Some(7), true));
        // An administrator has moved the subtree since then, to the same rank.
        let found = why(&mon::Subtree { last_move: 50, ..subtree.clone() }, &decisions);
        assert_eq!(found, Explanation::undated("it was moved there by hand"));
        // The owner has failed since then.
        let failed = mon::Subtree { owner: 0, taken_from: Some(2), ..subtree };
        let found = why(&failed, &decisions);
        assert_eq!((found.since, found.text.as_str()), (None, "mds.0 took it over when mds.2 went down"));
    }

    #[test]
    fn without_a_decision_the_map_gives_the_explanation() {
        let subtree = mon::Subtree { id: 7, owner: 2, split_from: 3, root_ino: 55, ..mon::Subtree::default() };
        assert!(why(&subtree, &[decision(1, 9, 9)]).text.contains("split off from subtree.3"));
        let pieces = vec![mon::Piece { subtree: 7, path: "/a".into(), rank: 2, permille: 42 }];
        let deals = vec![mon::Deal { subtree: 3, pieces, ..mon::Deal::default() }];
        let gain = Some(mon::Gain { ops_per_s_before: 10.0, ops_per_s_realized: Some(55.0), ..mon::Gain::default() });
        let decided = mon::Decision { at: 5, deals, gain, ..mon::Decision::default() };
        assert_eq!(
            why(&subtree, std::slice::from_ref(&decided)).text,
            "mds.0 was near saturation, and dealt it to mds.2 with 4.2 % of the load of subtree.3; all ranks then did 55 \
             operations/s instead of 10"
        );
        assert_eq!(why(&subtree, std::slice::from_ref(&decided)).since, Some(5));
        assert_eq!(why(&mon::Subtree { last_move: 9, ..subtree }, &[decided]).since, None, "it moved since");
        assert!(why(&mon::Subtree::default(), &[]).text.contains("first rank"));
    }

    #[test]
    fn the_explanation_describes_the_present_owner() {
        let mut map = ClusterMap::default();
        map.subtrees.insert(SubtreeId(7), Subtree { owner: Rank(2), last_move: 40, ..Subtree::default() });
        map.ranks.insert(Rank(2), RankInfo { address: "here:1".into(), up: true, ..RankInfo::default() });
        let load = |rank, ops_per_s| mon::RankLoadOf {
            rank,
            load: Some(mon::RankLoad {
                subtrees: vec![mon::SubtreeLoad { subtree: 7, ops_per_s, ..mon::SubtreeLoad::default() }],
                ..mon::RankLoad::default()
            }),
            ..mon::RankLoadOf::default()
        };
        let told = explain(&map, SubtreeId(7), &[decision(7, 7, 40)], vec![load(1, 9.0), load(2, 3.0)]).unwrap();
        assert_eq!((told.rank.unwrap().address, told.since, told.load.unwrap().ops_per_s), ("here:1".into(), 7, 3.0));
        assert_eq!(explain(&map, SubtreeId(8), &[], Vec::new()).unwrap_err().reason, Reason::UnknownId);
    }
}
