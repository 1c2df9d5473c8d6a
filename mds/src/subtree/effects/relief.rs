//! Events and effects of the relief of overfull disks (R83).

use std::rc::Rc;

use futures_util::future::join_all;
use pando_mds_core::records::Key;
use pando_proto::mds::OperationResult;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::{ClientId, Ino};
use tokio::sync::oneshot;

use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::{ReplyTo, Work};
use crate::subtree::actor::messages::Event;
use crate::subtree::inline::relief::{PAGE_NAMES, ReliefEffect, ReliefEvent};

impl Subtree {
    /// Passes an event to the relief, and carries out its effect.
    pub(in crate::subtree) fn drive_relief(&mut self, event: ReliefEvent) {
        let deps = Rc::clone(&self.deps);
        let own = self.own.subtree;
        match self.relief.handle(event, deps.clock.boottime()) {
            ReliefEffect::AwaitTurn => self.tasks.spawn(async move {
                let permit = deps.room.wait_for_relief_turn().await;
                let borders = deps.maps.current().children(own).map(|(_, child)| child.root).collect();
                Event::Relief(ReliefEvent::TurnBegan(permit, borders))
            }),
            ReliefEffect::Scan(dir, after) => {
                let (start, end) = Key::dentries_after(dir, &after);
                let scanning = deps.backends.records.scan(dir.shard(), start, end, PAGE_NAMES);
                self.tasks.spawn(async move { Event::Relief(ReliefEvent::Scanned(scanning.await)) });
            }
            ReliefEffect::MoveBodies(files) => self.move_bodies(files),
            ReliefEffect::Rest(time) => self.tasks.spawn_timer(time, Event::Relief(ReliefEvent::Resume)),
        }
    }

    /// Starts a job for each file, if a shard can take the bodies.
    fn move_bodies(&mut self, files: Vec<Ino>) {
        self.update_placement();
        // These batches may use the reserve, so a full placement group would not refuse them (I9).
        if self.namespace.placement().fill_shard.is_none_or(|shard| self.space().is_full(shard)) {
            return self.drive_relief(ReliefEvent::NoTarget(files));
        }
        let mut replies = Vec::new();
        for ino in files {
            let (sender, reply) = oneshot::channel();
            let job = self.new_job(Work::MoveBody(ino), ClientId(0), 0, ReplyTo::Unary(sender));
            self.enqueue(job);
            replies.push(reply);
        }
        let room = Rc::clone(&self.deps.room);
        self.tasks.spawn(async move {
            room.note_relief(join_all(replies).await.iter().flatten().map(moved_bytes).sum());
            Event::Relief(ReliefEvent::Moved)
        });
    }
}

/// Returns the bytes of the body that a job has moved.
fn moved_bytes(result: &OperationResult) -> u64 {
    match &result.result {
        Some(Reply::Stat(reply)) => reply.attr.map_or(0, |attr| attr.size),
        _ => 0,
    }
}
