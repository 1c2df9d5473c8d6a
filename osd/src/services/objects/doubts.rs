//! Reads and writes beyond the end of an object, in a placement group that has lost data (R125).

use std::time::Duration;

use pando_proto::access::Principal;
use pando_proto::generation::count_of;
use pando_proto::osd::{ObjectId, ReadRequest, StatRequest, WriteRequest};
use pando_proto::{Error, Ino, PoolId, Reason, Result};
use tokio::time::Instant;

use super::Objects;
use crate::pg::Answer;
use crate::services::tokens::{Claim, MAP_WAIT};
use crate::services::{check, mismatch};

/// The time for which a write waits for the one that it has overtaken, and the pause between two looks.
const OVERTAKEN_WAIT: Duration = Duration::from_secs(3);
const LOOK_PAUSE: Duration = Duration::from_millis(20);

impl Objects {
    /// Refuses a read that has found fewer bytes than it wants, unless the rest can only be a hole.
    pub(super) fn check_short_read(&self, request: &ReadRequest) -> Result<()> {
        let map = self.0.map.current();
        let ObjectId { pool, ino, index, .. } = request.object.unwrap_or_default();
        if map.is_object_in_doubt(PoolId(pool), Ino(ino), index, request.losses_before) {
            return Err(Error::unchecked_loss());
        }
        // The file may have a mark by now. A placement from before the marks does not show it.
        let groups = map.groups_for_object(PoolId(pool), Ino(ino), index).into_iter();
        let with_losses = groups.filter(|id| map.may_have_lost(*id, request.losses_before));
        let marked_in = with_losses.filter_map(|id| map.pgs.get(&id)).map(|pg| pg.marked_in).max();
        let known = request.token.map_or(request.map_epoch, |token| token.epoch);
        match marked_in.filter(|epoch| epoch.0 > known) {
            Some(epoch) => Err(Error::new(Reason::StaleEpoch, "the token is older than a repair").with_epoch(epoch.0)),
            None => Ok(()),
        }
    }

    /// Refuses a write that would put zeros in the place of bytes that may be lost.
    pub(super) async fn check_no_gap(
        &self,
        client: Option<&Principal>,
        claim: Claim,
        request: &WriteRequest,
    ) -> Result<()> {
        if request.offset == 0 {
            return Ok(());
        }
        let deadline = Instant::now() + OVERTAKEN_WAIT;
        let generation = request.mutation.map_or(0, |mutation| mutation.generation);
        // The writer may have learned of the loss before this OSD.
        let mut map = self.0.map.wait_for(claim.map_epoch, MAP_WAIT).await?;
        let ObjectId { pool, ino, index, .. } = claim.object;
        while map.is_object_in_doubt(PoolId(pool), Ino(ino), index, request.losses_before) {
            let stat = StatRequest { object: request.object, map_epoch: map.epoch.0, ..StatRequest::default() };
            let (Answer::Stat(found), _) = Box::pin(self.run(client, claim, check::stat(&map, &stat))).await? else {
                return Err(Error::from_tonic(&mismatch()));
            };
            // The placement group itself refuses a write from before a truncation.
            if found.size >= request.offset || count_of(found.generation) > count_of(generation) {
                break;
            }
            if Instant::now() >= deadline {
                return Err(Error::unchecked_loss());
            }
            tokio::time::sleep(LOOK_PAUSE).await;
            map = self.0.map.current();
        }
        Ok(())
    }
}
