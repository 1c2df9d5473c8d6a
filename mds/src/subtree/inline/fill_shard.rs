//! The choice of a subtree's fill shard, which gets new directories and all that a crowded shard cannot take (R82).

use std::rc::Rc;
use std::sync::Arc;

use pando_mds_core::Placement;
use pando_proto::{ShardId, SubtreeId};

use crate::room::Survey;
use crate::subtree::actor::Subtree;

/// After so many new inodes, new directories go to another shard. A smaller tree stays in one shard, where each change
/// is one commit. The inodes of a larger one spread over the OSDs, and so do its commits and cold reads.
const INODES_PER_FILL_SHARD: u64 = 8192;

/// State of the choice.
#[derive(Default)]
pub(in crate::subtree) struct FillShard {
    /// The survey on which the present placement builds.
    survey: Rc<Survey>,
    /// The chosen shard. It is used when the map has it among the used shards.
    chosen: Option<ShardId>,
    /// The number of choices so far.
    choices: u64,
    /// The inodes that were created since the last choice.
    inodes: u64,
}

impl FillShard {
    pub fn count_inodes(&mut self, count: u64) {
        self.inodes += count;
    }

    /// Returns the shard that should be the fill shard now.
    fn choose(&mut self, survey: Rc<Survey>, subtree: SubtreeId) -> Option<ShardId> {
        let is_used_up = self.inodes >= INODES_PER_FILL_SHARD;
        let is_wanted = self.choices > 0 || !survey.crowded.is_empty();
        if is_used_up || is_wanted && !self.chosen.is_some_and(|shard| survey.can_fill(shard)) {
            self.chosen = survey.choose_fill_shard(subtree, self.choices);
            self.choices += u64::from(self.chosen.is_some());
            self.inodes = 0;
        }
        self.survey = survey;
        self.chosen
    }
}

impl Subtree {
    /// Gives the namespace the shards for new records. The actor calls this before each change, so that an idle subtree
    /// chooses none.
    pub(in crate::subtree) fn update_placement(&mut self) {
        let survey = self.deps.room.survey();
        let in_use = self.namespace.placement().fill_shard;
        let state = &mut self.fill_shard;
        if Rc::ptr_eq(&survey, &state.survey) && state.inodes < INODES_PER_FILL_SHARD && in_use == state.chosen {
            return;
        }
        let crowded = Arc::clone(&survey.crowded);
        let fill_shard = match state.choose(survey, self.own.subtree) {
            // `fsck` and migrations read only the shards that have inode numbers.
            Some(shard) if !self.view.map.ino_cursors.contains_key(&shard) => {
                self.ask_for_inos(shard, 0);
                in_use.filter(|shard| !crowded.contains(shard))
            }
            chosen => chosen,
        };
        self.namespace.set_placement(Placement { fill_shard, crowded });
    }
}
