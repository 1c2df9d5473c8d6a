//! Explanation why a rank owns a subtree.

use pando_cluster_map::ClusterMap;
use pando_proto::{Error, Rank, Reason, SubtreeId, mon};

use super::shown;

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
    let why = why(&subtree, decisions);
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

/// Finds the reason in the map and in the decisions of the balancer (newest first). A decision counts only if it caused
/// the last move of the subtree.
fn why(subtree: &mon::Subtree, decisions: &[mon::Decision]) -> Explanation {
    if let Some(from) = subtree.taken_from {
        let text = format!("{} took it over when {} went down", Rank(subtree.owner), Rank(from));
        return Explanation { since: None, text };
    }
    let split_from = SubtreeId(subtree.split_from);
    let found = if subtree.last_move == 0 { dealt(subtree, decisions) } else { moved(subtree, decisions) };
    let unknown = match subtree {
        _ if found.is_some() => String::new(),
        mon::Subtree { last_move: 0, split_from: 0, .. } => {
            "nobody moved it: it is still on the cluster's first rank".into()
        }
        mon::Subtree { last_move: 0, .. } => format!("it was split off from {split_from}, and never moved"),
        mon::Subtree { last_move, .. } => format!(
            "it was moved there by hand, or for a reason that is no longer in the balancer's log (move {last_move}, \
             from map epoch {last_move} on)"
        ),
    };
    found.unwrap_or(Explanation { since: None, text: unknown })
}

fn moved(subtree: &mon::Subtree, decisions: &[mon::Decision]) -> Option<Explanation> {
    let last = |one: &&mon::PlannedMove| one.subtree == subtree.id && one.move_id == subtree.last_move;
    decisions.iter().find_map(|decision| {
        let planned = decision.moves.iter().find(last)?;
        let text = format!("the balancer moved it there from {}: {}", Rank(planned.from), planned.reason);
        Some(Explanation { since: Some(decision.at), text })
    })
}

fn dealt(subtree: &mon::Subtree, decisions: &[mon::Decision]) -> Option<Explanation> {
    let mut deals = decisions.iter().flat_map(|decision| decision.deals.iter().map(move |deal| (decision, deal)));
    deals.find_map(|(decision, deal)| {
        let piece = deal.pieces.iter().find(|piece| piece.subtree == subtree.id)?;
        let (share, parent, from) = (f64::from(piece.permille) / 10.0, SubtreeId(deal.subtree), Rank(deal.from));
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

    use super::*;

    fn decision(at: i64, subtree: u64, move_id: u64) -> mon::Decision {
        let planned = mon::PlannedMove { subtree, from: 0, to: 2, reason: "mds.0 is saturated".to_owned(), move_id };
        mon::Decision { at, moves: vec![planned], ..mon::Decision::default() }
    }

    #[test]
    fn the_decision_of_the_last_move_is_the_explanation() {
        let subtree = mon::Subtree { id: 7, owner: 2, last_move: 40, since: 41, ..mon::Subtree::default() };
        let decisions = [decision(9, 8, 40), decision(8, 7, 0), decision(7, 7, 40), decision(6, 7, 30)];
        let found = why(&subtree, &decisions);
        assert_eq!((found.since, found.text.contains("mds.0 is saturated")), (Some(7), true));
        // An administrator has moved the subtree since then, to the same rank.
        let found = why(&mon::Subtree { last_move: 50, ..subtree.clone() }, &decisions);
        assert_eq!(found.since, None);
        assert!(found.text.contains("by hand") && found.text.contains("50"), "{}", found.text);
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
