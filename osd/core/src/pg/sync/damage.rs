//! A sync that meets damaged pages or bodies. It repairs them from the members, and sends them as lost only if no member
//! has them, or if the group takes no writes (R183).

use pando_proto::OsdId;

use super::plan::Task;
use super::{DAMAGED_PAUSE, Step};
use crate::message::PageRange;
use crate::pg::Pg;
use crate::pg::peers::State;
use crate::pg::unreadable::RepairState;
use crate::request::Action;
use crate::scrub::ScrubOutcome;

/// The pause, in ticks, after a repair without a result. Writes may have waited as long for it.
const BUSY_PAUSE: u8 = 20;

impl Pg {
    /// Takes the next step for a part with these damaged objects or bodies. Returns true if it may be sent as it is.
    /// Otherwise its task runs again later.
    pub(super) fn handle_damage(&mut self, osd: OsdId, task: Task, damaged: Vec<PageRange>) -> bool {
        let has_writes = self.configuration.members.len() > 1 && !self.has_too_few_members();
        let has_lost_pages = self.configuration.has_lost_pages;
        let Some(sync) = self.sync_of(osd) else { return false };
        // A repair is a write, so none is possible before the primary serves.
        let repairable = if has_writes && sync.is_live { damaged } else { Vec::new() };
        let state_of = |range| sync.repairs.iter().find(|(it, _)| it == range).map(|(_, state)| *state);
        if let Some(range) = repairable.iter().find(|range| state_of(*range).is_none()) {
            self.pause_sync(osd, task, 1);
            if self.may_repair() {
                self.actions.push(Action::RequestScrub);
                self.repair_for_reads(range.clone());
            }
            self.run_queued();
            return false;
        }
        // Another member must not take over for damage that it shares.
        let is_hopeless = repairable.iter().all(|range| state_of(range) == Some(RepairState::Impossible));
        if is_hopeless && has_lost_pages && sync.pause >= DAMAGED_PAUSE {
            self.actions.push(Action::RequestScrub);
            return true;
        }
        // The reads of the members may have failed only once.
        sync.repairs.retain(|(_, state)| *state != RepairState::Impossible);
        self.unreadable_for(osd, task);
        false
    }

    /// Tells the syncs that wait for damaged parts how the repair of a range has ended.
    pub(in crate::pg) fn note_repair_for_syncs(&mut self, range: &PageRange, outcome: &ScrubOutcome) {
        let tail = self.stored.position.seq;
        let Some(primary) = self.primary() else { return };
        for peer in primary.peers.values_mut() {
            if let State::Syncing(sync) = &mut peer.state
                && let Step::Unreadable(task, _) = &sync.step
                && sync.repairs.iter().all(|(it, _)| it != range)
            {
                let Some(state) = RepairState::after(outcome) else {
                    sync.step = Step::Unreadable(task.clone(), BUSY_PAUSE);
                    continue;
                };
                sync.step = Step::Waiting(task.clone());
                sync.repaired_at = tail;
                sync.repairs.push((range.clone(), state));
            }
        }
        self.resume_syncs();
    }
}
