//! A scrub that goes round beside all other work, and damage that it has to repair (R65).

use pando_osd_core::ScrubOutcome;

use super::*;

#[derive(Default)]
pub(super) struct Scrub {
    cursor: Cursor,
    /// The ranges that are repaired before the next page is checked.
    suspects: Vec<PageRange>,
    token: Token,
    /// Number of rounds that have reached the end.
    rounds: u64,
    /// One disk has other objects than the rest.
    pub has_damage: bool,
}

impl World {
    /// Begins the next step of the scrub, in place of one that is under way.
    pub(super) fn scrub(&mut self) {
        let at = self.map.members[0].0 as usize;
        if !self.nodes[at].alive {
            return;
        }
        let query = match self.scrub.suspects.last() {
            Some(range) => PageQuery::Range { range: range.clone(), content: true },
            None => PageQuery::From { cursor: self.scrub.cursor.clone(), content: false },
        };
        self.scrub.token += 1;
        self.nodes[at].pg.scrub(self.scrub.token, query);
        self.act(at);
    }

    pub(super) fn scrubbed(&mut self, token: Token, outcome: ScrubOutcome) {
        let scrub = &mut self.scrub;
        if token != scrub.token {
            return;
        }
        match outcome {
            ScrubOutcome::Busy => {}
            ScrubOutcome::Checked { next, suspects, .. } => {
                scrub.suspects = suspects;
                scrub.cursor = next;
                if scrub.cursor == Cursor::End {
                    scrub.rounds += 1;
                    // Most records are rows of the journal, so the later rounds skip the records.
                    scrub.cursor = Cursor::Objects(None);
                }
            }
            ScrubOutcome::Repaired(_) | ScrubOutcome::Damaged(_) => drop(scrub.suspects.pop()),
        }
    }

    /// Changes or deletes the copy of an earlier vintage on one disk of a settled world, and scrubs until all disks agree.
    /// Returns false if there is no such copy.
    pub fn damage_a_vintage_and_scrub(&mut self) -> bool {
        let disk = &mut self.nodes[self.dice.below(NODES)].disk;
        let Some(copy) = disk.objects.keys().copied().find(|key| key.original().is_some()) else { return false };
        let damage = match self.dice.below(3) {
            0 => Change::Forget { object: copy },
            1 => Change::SetHeader { object: copy, generation: 1, deleted: false, sessions_before: 0 },
            _ => Change::write(copy, 0, Bytes::from_static(b"damaged")),
        };
        disk.apply(&[damage]);
        self.scrub_all_objects();
        true
    }

    /// Runs one round of the scrub in a settled world.
    pub fn scrub_all_objects(&mut self) {
        self.scrub =
            Scrub { cursor: Cursor::Objects(None), has_damage: true, token: self.scrub.token, ..Scrub::default() };
        for step in 0.. {
            assert!(step < 1000, "the scrub does not end: {}", self.describe());
            self.scrub();
            self.settle();
            if self.scrub.rounds > 0 && self.scrub.suspects.is_empty() {
                break;
            }
        }
        self.scrub.has_damage = false;
        self.contents.clear();
    }
}
