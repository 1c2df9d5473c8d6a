//! Calls that keep, list and free the earlier contents of a file's objects in one placement group (R102, R103).
//!
//! Each call is a series of ordinary reads and of steps of the core. Any step can be repeated, also by another primary.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use pando_osd_core::{ObjectHeader, ObjectKey, Request, Thinning, VintageChange, VintageStep};
use pando_proto::generation::vintage_of;
use pando_proto::osd::{ListResponse, ObjectId, ThinRequest};
use pando_proto::{Epoch, Error, Ino, PgId, Reason, Result};

use super::check::{self, Checked, MAX_OBJECT_BYTES};
use super::{mismatch, unary};
use crate::pg::fetch::Fetch;
use crate::pg::{Answer, Call};
use crate::pgs::Osd;

/// Steps of one call that are under way at the same time.
const PARALLEL_STEPS: usize = 32;
/// Largest number of objects in a list.
const MAX_LISTED: usize = 1024;

/// See the [module](self).
#[derive(Clone, Copy)]
pub(super) struct Vintages<'a> {
    osd: &'a Arc<Osd>,
    pg: PgId,
    map_epoch: Epoch,
}

/// A page of objects, and the key with which the next one begins.
type Page = (Vec<(ObjectKey, ObjectHeader)>, Option<ObjectKey>);

impl<'a> Vintages<'a> {
    pub fn in_pg(osd: &'a Arc<Osd>, pg: PgId, map_epoch: Epoch) -> Self {
        Self { osd, pg, map_epoch }
    }

    /// Chooses the placement group of an object.
    pub fn of(osd: &'a Arc<Osd>, object: Option<ObjectId>, map_epoch: Epoch) -> Result<Self> {
        Ok(Self::in_pg(osd, check::object(&osd.view().map, object)?.0, map_epoch))
    }

    async fn call(self, call: Call, bytes: usize) -> Result<Answer> {
        unary(self.osd, Ok(Checked { pg: self.pg, map_epoch: self.map_epoch, call, bytes })).await
    }

    async fn step(self, change: VintageChange) -> Result<()> {
        let bytes = if let VintageStep::Keep(_, data) = &change.step { data.len() } else { 0 };
        self.call(Call::Write(Request::Vintage(Box::new(change))), bytes).await.map(drop)
    }

    async fn page(self, first: ObjectKey) -> Result<Page> {
        let Answer::Headers(mut page, has_more) = self.call(Call::Read(Fetch::Headers { first }), 0).await? else {
            return Err(Error::from_tonic(&mismatch()));
        };
        let next = page.last().filter(|_| has_more).map(|(last, _)| ObjectKey { index: last.index + 1, ..*last });
        page.retain(|(_, header)| !header.deleted);
        Ok((page, next))
    }

    /// Copies an object whose header had the generation `seen`, for a change with a later vintage.
    pub async fn keep(self, object: ObjectKey, seen: u64, generation: u64) -> Result<()> {
        if !object.can_have_copies() {
            return Err(Error::new(Reason::InvalidRequest, format!("no file has the object {object}")));
        }
        let read =
            Fetch::ReadKept { object, vintage: vintage_of(seen), offset: 0, length: MAX_OBJECT_BYTES, token: None };
        let Answer::Read(content) = self.call(Call::Read(read), MAX_OBJECT_BYTES as usize).await? else {
            return Err(Error::from_tonic(&mismatch()));
        };
        let step = VintageStep::Keep(vintage_of(generation), content.data);
        self.step(VintageChange { object, generation: seen, step }).await
    }

    /// Lists the objects of a file after `after` that exist, or have a copy.
    pub async fn list(self, after: ObjectId, limit: u32) -> Result<ListResponse> {
        let limit = if limit == 0 { MAX_LISTED } else { MAX_LISTED.min(limit as usize) };
        let first = ObjectKey { ino: Ino(after.ino), index: after.index.saturating_add(1) };
        let mut indexes = BTreeSet::new();
        // A deleted object leaves a copy, so this order cannot miss it.
        for start in [first, first.copy_before(0)].into_iter().filter(|_| first.can_have_copies()) {
            let mut found = BTreeSet::new();
            let mut next = Some(start);
            while let Some(from) = next.filter(|_| found.len() <= limit) {
                let (page, rest) = self.page(from).await?;
                found.extend(page.iter().map(|(key, _)| key.original().map_or(key.index, |(of, _)| of.index)));
                next = rest;
            }
            indexes.append(&mut found);
        }
        let objects = indexes.iter().take(limit).map(|index| ObjectId { index: *index, ..after }).collect();
        Ok(ListResponse { objects, more: indexes.len() > limit })
    }

    /// Frees all that neither the file nor one of the read vintages needs.
    pub async fn thin(self, request: ThinRequest) -> Result<()> {
        let (mut thinning, floor) = Thinning::begin(&request);
        if let Some(floor) = floor {
            self.step(floor).await?;
        }
        while let Some(first) = thinning.next_page() {
            let (page, rest) = self.page(first).await?;
            let steps = stream::iter(thinning.plan_page(&page, rest)).map(|change| self.step(change));
            steps.buffer_unordered(PARALLEL_STEPS).try_collect::<()>().await?;
        }
        Ok(())
    }
}
