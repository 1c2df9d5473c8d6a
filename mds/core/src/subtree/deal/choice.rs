//! The division of a survey into pieces, with as few borders as the shares need.

use std::collections::BTreeMap;

use super::survey::Survey;

/// A deal is good enough if no rank gets more than this part of a share too much.
const TOLERANCE: f64 = 0.1;
/// A piece with less than this part of a share is not divided further.
const GRAIN: f64 = 1.0 / 3.0;
/// A piece that stays becomes a subtree if it has this part of a share. A later correction is then a cheap move.
const LEAST_STAYING: f64 = 0.125;
/// A directory with less than this part of the whole load is not worth a border.
const LEAST_PIECE: f64 = 0.0002;
/// Number of pieces that are divided further, at most (R27).
const MAX_REFINEMENTS: usize = 96;
/// The number of ranks for which [`divisible`] divides.
const TYPICAL_RANKS: f64 = 4.0;

/// Directories, none below another, with the load that is in none of them.
struct Cut<'a> {
    survey: &'a Survey,
    pieces: Vec<usize>,
    /// Pieces that cannot be divided further.
    whole: Vec<usize>,
    rest: f64,
}

impl<'a> Cut<'a> {
    fn new(survey: &'a Survey) -> Self {
        let mut cut = Self { survey, pieces: Vec::new(), whole: Vec::new(), rest: survey.total() };
        cut.add(survey.pieces_below(0));
        cut
    }

    fn load(&self, piece: usize) -> f64 {
        self.survey.nodes[piece].load
    }

    fn add(&mut self, mut pieces: Vec<usize>) {
        pieces.retain(|piece| self.load(*piece) >= self.survey.total() * LEAST_PIECE);
        self.rest -= pieces.iter().map(|piece| self.load(*piece)).sum::<f64>();
        self.pieces.extend(pieces);
    }

    /// Replaces the largest piece above `grain` by those inside it. Returns false if none can be divided.
    fn refine(&mut self, grain: f64) -> bool {
        loop {
            let largest =
                self.pieces.iter().copied().enumerate().max_by(|a, b| self.load(a.1).total_cmp(&self.load(b.1)));
            let Some((at, piece)) = largest.filter(|(_, piece)| self.load(*piece) > grain) else { return false };
            self.pieces.swap_remove(at);
            let inside = self.survey.pieces_below(piece);
            // What is in none of them could no longer leave.
            if inside.iter().map(|piece| self.load(*piece)).sum::<f64>() >= self.load(piece) / 2.0 {
                self.rest += self.load(piece);
                self.add(inside);
                return true;
            }
            self.whole.push(piece);
        }
    }

    /// Returns the pieces that go to one rank together, with their load, the largest first. Those of one session do, if
    /// it has a log or if that costs no balance.
    fn groups(&self, grain: f64) -> Vec<(f64, Vec<usize>)> {
        let mut by_user = BTreeMap::<_, Vec<usize>>::new();
        for &piece in self.pieces.iter().chain(&self.whole) {
            by_user.entry(self.survey.nodes[piece].user()).or_default().push(piece);
        }
        let mut groups = Vec::new();
        for (user, pieces) in by_user {
            let load = pieces.iter().map(|piece| self.load(*piece)).sum();
            if user.is_some_and(|(_, has_log)| has_log || load <= grain) {
                groups.push((load, pieces));
            } else {
                groups.extend(pieces.into_iter().map(|piece| (self.load(piece), vec![piece])));
            }
        }
        groups.sort_by(|a, b| b.0.total_cmp(&a.0));
        groups
    }

    /// Gives each group to the rank with the most room. Returns the pieces, and the most that a rank gets too much.
    fn assign(&self, shares: &[f64], grain: f64) -> (Vec<(usize, Option<usize>)>, f64) {
        let mut rooms: Vec<f64> = shares.iter().map(|share| share * self.survey.total()).collect();
        let mut own_room = self.survey.total() - rooms.iter().sum::<f64>() - self.rest;
        let mut assigned = Vec::new();
        for (load, pieces) in self.groups(grain) {
            let most = rooms.iter_mut().enumerate().max_by(|a, b| a.1.total_cmp(b.1));
            // In doubt a group stays, because that keeps its cache.
            let (share, room) = match most.filter(|(_, room)| **room > own_room + load.min(**room) * TOLERANCE) {
                Some((share, room)) => (Some(share), room),
                None => (None, &mut own_room),
            };
            *room -= load;
            assigned.extend(pieces.into_iter().map(|piece| (piece, share)));
        }
        (assigned, -rooms.into_iter().fold(own_room, f64::min))
    }
}

/// Returns the part of the load that is not in the largest part that has to stay together.
pub(super) fn divisible(survey: &Survey) -> f64 {
    let (mut cut, grain) = (Cut::new(survey), survey.total() / TYPICAL_RANKS);
    for _ in 0..MAX_REFINEMENTS {
        if !cut.refine(grain) {
            break;
        }
    }
    let largest = cut.groups(0.0).first().map_or(0.0, |(load, _)| *load).max(cut.rest);
    if survey.total() > 0.0 { (1.0 - largest / survey.total()).max(0.0) } else { 0.0 }
}

/// Chooses the nodes that become subtrees, each with the index of its share, or `None` if it stays. `shares` are the
/// parts of the load that other ranks shall get. The nodes that leave come first.
pub(super) fn choose(survey: &Survey, shares: &[f64]) -> Vec<(usize, Option<usize>)> {
    let share = shares.iter().copied().fold(0.0, f64::max) * survey.total();
    let mut cut = Cut::new(survey);
    let (mut best, mut least_excess) = cut.assign(shares, share * GRAIN);
    for _ in 0..MAX_REFINEMENTS {
        if least_excess <= share * TOLERANCE || !cut.refine(share * GRAIN) {
            break;
        }
        let (assigned, excess) = cut.assign(shares, share * GRAIN);
        // Further borders have to pay. With equal results, the higher directories also take future load along.
        if excess < least_excess - share * TOLERANCE / 10.0 {
            (best, least_excess) = (assigned, excess);
        }
    }
    best.retain(|(piece, to)| to.is_some() || survey.nodes[*piece].load >= share * LEAST_STAYING);
    best.sort_by_key(|(_, to)| to.is_none());
    best
}
