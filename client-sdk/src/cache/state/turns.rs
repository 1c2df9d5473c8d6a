//! Turns in directories that several sessions need (R67).

use std::time::Duration;

use pando_mds_core::api::BatchId;
use pando_mds_core::leases::TURN_TIME;
use pando_proto::mds::Recall;
use pando_proto::mds::lease_request::Request;
use pando_proto::{Ino, SubtreeId};

use super::CacheState;
use super::parts::leases::{Suspended, TURN_IDLE_TIME};
use super::parts::mappings::is_claim;

/// A directory that was changed within this time is probably changed again.
const WRITING_TIME: Duration = Duration::from_millis(500);
/// A lock that has changed within this time belongs to a transaction, which should end within the turn.
pub(super) const TRANSACTION_TIME: Duration = Duration::from_millis(500);
/// A wanted turn that has lasted so long ends with the last lock of a file. Shorter ones would be mostly recalls.
const MIN_LOCKED_TURN: Duration = Duration::from_millis(20);

impl CacheState {
    /// Returns true if the cache has lost the lease on a directory while it changed the directory. The next request then
    /// asks for an exclusive lease at once, because a shared one would cost another turn.
    pub(super) fn was_writing(&self, dir: Ino) -> bool {
        self.leases.suspended(dir).is_some_and(|Suspended { lease, .. }| {
            lease.grant.exclusive && lease.last_entry > BatchId(0) && self.now() < lease.changed_at + WRITING_TIME
        })
    }

    /// Notes that another session waits for the end of the turn of some leases.
    pub(super) fn note_wish(&mut self, wish: &Recall) {
        for dir in &wish.dirs {
            if let Some(turn) = self.leases.turn_mut(Ino(*dir)) {
                turn.wanted_for_reads = Some(wish.keeps_shared && turn.wanted_for_reads != Some(false));
            }
        }
    }

    /// Notes a change of the locks on a file. A wanted turn ends with the last lock, so that the next session finds the
    /// file free. A program that polls for the lock, such as SQLite, would hardly ever meet that moment by itself.
    pub(super) fn note_lock_change(&mut self, ino: Ino) {
        let now = self.now();
        if let Some(open) = self.open.get_mut(&ino) {
            open.locked_at = Some(now);
        }
        let Some(lease) = self.lease_of(ino) else { return };
        let dir = Ino(lease.grant.dir);
        let locks = self.copy.peek_inode(ino).map_or(&[][..], |inode| &inode.locks);
        let holds_lock = locks.iter().any(|lock| lock.client_id == self.client.0 && !is_claim(lock));
        let Some(turn) = self.leases.turn_mut(dir) else { return };
        turn.locked_at = holds_lock.then_some(now);
        let is_over = !holds_lock && now >= lease.granted_at + MIN_LOCKED_TURN;
        let Some(keeps_shared) = turn.wanted_for_reads.take_if(|_| is_over) else { return };
        turn.yields_until = now + TURN_TIME;
        let wish = Recall { dirs: vec![dir.0], keeps_shared, keeps_copy: true, ..Recall::default() };
        self.send_log(lease.subtree);
        self.send(lease.subtree, Request::GiveBack(wish));
    }

    /// Gives wanted leases back if no call uses them. Returns false while the turn goes on.
    pub fn end_idle_turn(&mut self, subtree: SubtreeId, number: u64, wish: &Recall) -> bool {
        let now = self.now();
        let Some(stream) = self.streams.get_mut(&subtree).filter(|stream| stream.number == number) else { return true };
        // A call that waits for records or inode numbers is about to use the leases.
        let mut is_used = stream.awaits_records() || stream.log.awaits_any_inos();
        for dir in wish.dirs.iter().map(|dir| Ino(*dir)) {
            // The turn is over already if a lease has ended, or is being recalled.
            let Some(lease) = self.leases.get(dir).filter(|_| !self.leases.is_recalled(dir)) else { return true };
            // A lease that is only to be downgraded still allows reads afterwards.
            let last_use = if wish.keeps_shared { lease.changed_at } else { lease.used_at };
            is_used |= now < last_use + TURN_IDLE_TIME;
            // A transaction waits for its syncs, and uses no lease meanwhile.
            is_used |= lease.turn.locked_at.is_some_and(|time| now < time + TRANSACTION_TIME);
        }
        // The recall will then find little to wait for.
        stream.send_log(&mut self.effects);
        if !is_used {
            stream.send(Request::GiveBack(wish.clone()), &mut self.effects);
        }
        !is_used
    }
}
