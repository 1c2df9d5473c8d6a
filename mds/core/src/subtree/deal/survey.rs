//! The load of a subtree as a tree of directories, and the places where a border would pay.
//!
//! A border is not free. Making and removing it costs about as much as 2,000 operations, a rename across it as much as
//! 100, and the log of a mount waits whenever it crosses one (R41).

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::time::Duration;

use pando_proto::{ClientId, Ino};

/// Counts fade to a third within this time. So a steady load has the count of as many seconds.
pub(super) const MEMORY: Duration = Duration::from_secs(3);
/// The test for a directory in which its maker works. It may be that of a short job.
pub(super) const PROBATION: Probation = Probation { time: Duration::from_secs(10), operations: 1000.0 };
/// The test for a directory beside one that was removed lately.
pub(super) const PROBATION_AFTER_REMOVAL: Probation = Probation { time: Duration::from_secs(60), operations: 20_000.0 };
/// A directory stays if this part of its operations are renames or links that would cross its border.
pub(super) const TIED_PART: f64 = 0.005;
/// Each directory counts as having had so many operations like those of its siblings. A few of its own prove little.
const PRIOR_OPERATIONS: f64 = 5.0;
/// A directory belongs to a session that causes this part of its load.
const PRIVATE_PART: f64 = 0.8;
/// Largest distance between a directory and the root.
const MAX_DEPTH: usize = 256;

/// A new directory counts as lasting when it has reached either of these.
pub(super) struct Probation {
    pub time: Duration,
    pub operations: f64,
}

/// A fading number of operations.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Count {
    pub all: f64,
    /// Some were entries of a log, or leases.
    pub is_cached: bool,
}

impl AddAssign for Count {
    fn add_assign(&mut self, other: Self) {
        self.all += other.all;
        self.is_cached |= other.is_cached;
    }
}

/// What is known about a directory, apart from its load.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    pub parent: Ino,
    pub age: Duration,
    /// The session that has made it, if that is known.
    pub maker: Option<ClientId>,
    pub has_lost_sibling: bool,
    /// It cannot become a subtree.
    pub is_refused: bool,
}

/// A directory with the sums of everything in and below it.
#[derive(Debug, Default)]
pub(super) struct Node {
    pub ino: Ino,
    facts: Facts,
    parent: usize,
    children: Vec<usize>,
    pub load: f64,
    sessions: BTreeMap<ClientId, Count>,
    /// Renames and links with exactly one of their directories in or below this one.
    crossing: f64,
    /// The sum of `crossing` of its children.
    crossing_of_children: f64,
}

impl Node {
    /// Returns the session to which the directory belongs, and whether that works through a log.
    pub fn user(&self) -> Option<(ClientId, bool)> {
        let mut sessions = self.sessions.iter();
        let (session, count) = sessions.find(|(_, count)| count.all > self.load * PRIVATE_PART)?;
        Some((*session, count.is_cached))
    }
}

/// The directories that have load. Node 0 is the root, and each parent comes before its children.
#[derive(Debug)]
pub(super) struct Survey {
    pub nodes: Vec<Node>,
    index: BTreeMap<Ino, usize>,
}

impl Survey {
    /// Sums the counts up. Those of directories that `describe` does not lead to the root are left out.
    pub fn new(
        root: Ino,
        places: impl Iterator<Item = (Ino, ClientId, Count)>,
        ties: impl Iterator<Item = ([Ino; 2], f64)>,
        describe: impl Fn(Ino) -> Option<Facts>,
    ) -> Self {
        let mut survey =
            Self { nodes: vec![Node { ino: root, ..Node::default() }], index: BTreeMap::from([(root, 0)]) };
        for (dir, session, count) in places {
            let Some(mut at) = survey.insert(dir, &describe) else { continue };
            loop {
                let node = &mut survey.nodes[at];
                node.load += count.all;
                *node.sessions.entry(session).or_default() += count;
                if at == 0 {
                    break;
                }
                at = node.parent;
            }
        }
        for (dirs, count) in ties {
            let [Some(mut one), Some(mut other)] = dirs.map(|dir| survey.insert(dir, &describe)) else { continue };
            // The later of two nodes is not above the other, so it lies below their common ancestor.
            while one != other {
                let (later, parent) = (one.max(other), survey.nodes[one.max(other)].parent);
                survey.nodes[later].crossing += count;
                survey.nodes[parent].crossing_of_children += count;
                (one, other) = (one.min(other), parent);
            }
        }
        survey
    }

    fn insert(&mut self, mut dir: Ino, describe: impl Fn(Ino) -> Option<Facts>) -> Option<usize> {
        let mut unknown = Vec::new();
        while !self.index.contains_key(&dir) {
            if unknown.len() >= MAX_DEPTH {
                return None;
            }
            let facts = describe(dir)?;
            unknown.push((std::mem::replace(&mut dir, facts.parent), facts));
        }
        let mut parent = self.index[&dir];
        for (ino, facts) in unknown.into_iter().rev() {
            let node = self.nodes.len();
            self.nodes.push(Node { ino, facts, parent, ..Node::default() });
            self.nodes[parent].children.push(node);
            self.index.insert(ino, node);
            parent = node;
        }
        Some(parent)
    }

    pub fn total(&self) -> f64 {
        self.nodes[0].load
    }

    pub fn find(&self, dir: Ino) -> Option<usize> {
        self.index.get(&dir).copied()
    }

    /// Returns a node and those above it, without the root.
    pub fn ancestry(&self, node: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(node), |node| Some(self.nodes[*node].parent)).take_while(|node| *node != 0)
    }

    /// True if a directory will probably be removed before a border has paid off.
    pub fn is_short_lived(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        let Facts { age, maker, has_lost_sibling, .. } = node.facts;
        let operations = node.load * age.div_duration_f64(MEMORY).max(1.0);
        let fails = |probation: &Probation| age < probation.time && operations < probation.operations;
        let has_worked = |maker| node.sessions.get(&maker).is_some_and(|count| count.all > node.load / 2.0);
        let is_makers = maker.map_or(node.load > 0.0, has_worked);
        is_makers && fails(&PROBATION) || has_lost_sibling && fails(&PROBATION_AFTER_REMOVAL)
    }

    /// Returns the part of the load in directories that will soon have shown that they last, unless one is removed.
    pub fn on_first_probation(&self) -> f64 {
        let is_highest = |node: &usize| self.ancestry(*node).filter(|above| self.is_short_lived(*above)).eq([*node]);
        let new = (1..self.nodes.len()).filter(is_highest).map(|node| &self.nodes[node]);
        let loads = new.filter(|node| !node.facts.has_lost_sibling).map(|node| node.load);
        let (all, largest) = loads.fold((0.0, 0.0), |(all, largest), load| (all + load, load.max(largest)));
        // One directory alone is no help.
        (all - largest) / self.total().max(1.0)
    }

    /// True if too many renames or links would cross the border of a directory.
    fn is_tied(&self, node: &Node) -> bool {
        let parent = &self.nodes[node.parent];
        let of_siblings = parent.crossing_of_children / parent.load.max(1.0);
        node.crossing + of_siblings * PRIOR_OPERATIONS > (node.load + PRIOR_OPERATIONS) * TIED_PART
    }

    /// Returns the highest directories below a node that may become subtrees.
    pub fn pieces_below(&self, node: usize) -> Vec<usize> {
        let (mut open, mut pieces) = (vec![node], Vec::new());
        while let Some(node) = open.pop() {
            let node = &self.nodes[node];
            // The work of one session wanders through its tree. That is divided only if it is most of the load, as that of a
            // gateway may be.
            if node.user().is_some_and(|(_, has_log)| has_log || node.load <= self.total() / 2.0) {
                continue;
            }
            for &index in node.children.iter().filter(|child| !self.is_short_lived(**child)) {
                match &self.nodes[index] {
                    child if child.load <= 0.0 => {}
                    child if child.facts.is_refused || self.is_tied(child) => open.push(index),
                    _ => pieces.push(index),
                }
            }
        }
        pieces
    }
}
