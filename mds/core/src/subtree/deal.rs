//! The choice of the directories that a saturated rank gives to others (R11).
//!
//! | file | contents |
//! |---|---|
//! | `traffic` | fading counts of operations, renames, new and removed directories |
//! | `survey` | these counts as a tree, and the directories that may become subtrees |
//! | `choice` | the pieces for given shares of the load |

mod choice;
mod survey;
#[cfg(test)]
mod tests;
mod traffic;

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::mds::Target;

use crate::Namespace;
use crate::api::{Context, Located};
pub(crate) use survey::Count;
use survey::Survey;
pub(crate) use traffic::Traffic;

/// A directory that becomes a subtree in a deal.
#[derive(Clone, Debug, PartialEq)]
pub struct Piece {
    /// The directory, by its path from the root of the subtree.
    pub target: Target,
    /// The index of the share that gets it. `None` if it stays with this rank.
    pub share: Option<usize>,
    /// Its part of the subtree's load, from 0 to 1.
    pub load: f64,
}

/// Parts of a subtree's load that could go to other ranks, from 0 to 1.
#[derive(Clone, Copy, Debug, Default)]
pub struct Divisible {
    /// The part that a deal could give away now.
    pub now: f64,
    /// A further part, in directories that are still too new.
    pub soon: f64,
}

impl Namespace {
    /// Lets the counts for deals fade until `now`. A namespace counts only after the first call.
    pub fn age_traffic(&mut self, now: i64) {
        self.heat.traffic.age(now);
    }

    /// Returns the part of the load that a deal could give away.
    pub fn divisible_load(&self) -> Divisible {
        let survey = self.survey(&[]);
        Divisible { now: choice::divisible(&survey), soon: survey.on_first_probation() }
    }

    /// Chooses directories at any depth, none below another, that give other ranks these parts of the load. The ones
    /// that leave come first. The result is empty if none can leave.
    pub fn choose_deal(&mut self, shares: &[f64], ctx: &Context) -> Vec<Piece> {
        let survey = self.survey(&[]);
        let mut pieces = Vec::new();
        for (node, share) in choice::choose(&survey, shares) {
            let target = Target { base: self.config.root.0, path: self.path_in(&survey, node) };
            if matches!(self.locate(&target, ctx), Located::Refused(_)) {
                self.heat.traffic.note_refusal(survey.nodes[node].ino);
            } else {
                pieces.push(Piece { target, share, load: survey.nodes[node].load / survey.total() });
            }
        }
        if pieces.iter().all(|piece| piece.share.is_none()) { Vec::new() } else { pieces }
    }

    /// Returns those of these directories that will probably be removed before a border has paid off.
    pub fn short_lived(&self, dirs: &[Ino]) -> Vec<Ino> {
        let survey = self.survey(dirs);
        dirs.iter().copied().filter(|dir| survey.find(*dir).is_some_and(|node| survey.is_short_lived(node))).collect()
    }

    /// Sums the traffic up. The tree also has those of `more` that are in memory.
    fn survey(&self, more: &[Ino]) -> Survey {
        let traffic = &self.heat.traffic;
        let describe = |ino: Ino| {
            let inode = self.cache.peek_inode(ino).filter(|inode| !inode.dead)?;
            (!self.bounds.index.roots.contains_key(&ino)).then(|| traffic.describe(ino, inode))
        };
        let places = traffic.places().chain(more.iter().map(|dir| (*dir, Default::default(), Default::default())));
        Survey::new(self.config.root, places, traffic.ties(), describe)
    }

    fn path_in(&self, survey: &Survey, node: usize) -> Bytes {
        let inodes = survey.ancestry(node).filter_map(|node| self.cache.peek_inode(survey.nodes[node].ino));
        let mut names: Vec<&[u8]> = inodes.map(|inode| &inode.name[..]).collect();
        names.reverse();
        names.join(&b'/').into()
    }
}
