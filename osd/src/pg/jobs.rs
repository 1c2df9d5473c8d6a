//! Jobs of a placement group's task: reads of the engine, and requests to the mon.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_osd_core::{
    Load, Loaded, Names, ObjectHeader, ObjectKey, Page, PageQuery, PageRange, Patch, Span, Token, keys,
};
use pando_proto::{Error, OsdId, Reason, Result};

use super::fetch::{Fetch, engine_error, evaluate_all};
use super::task::Task;
use super::{Answer, content};
use crate::engine::{Engine, EngineError};

/// Objects that one read of the engine lists.
const MAX_LISTED_OBJECTS: usize = 1000;
/// Objects that one transaction of a purge deletes, with all their blocks.
const MAX_PURGED_OBJECTS: usize = 64;
const MON_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Tombstones with the client id below which all sessions must have ended, and the start of the next page.
pub(super) type Tombstones = (Vec<(ObjectKey, u64)>, Option<ObjectKey>);

/// Objects with their headers, and whether there are more.
pub(super) type Objects = (Vec<(ObjectKey, ObjectHeader)>, bool);

/// Result of a job.
pub(super) enum Done {
    Fetched(Vec<(Token, Result<Answer>)>),
    /// A read has failed with this error of the engine, at this place.
    Unreadable(Token, Error, Option<PageRange>),
    Loaded(u64, Load, Result<Loaded>),
    Sessions(u64, Result<Vec<(Bytes, Bytes)>>),
    Tombstones(u64, Result<Tombstones>),
    Objects(u64, Result<Objects>),
    Names(u64, Option<Names>),
    Page(u64, Option<Page>),
    Patch(u64, Option<Patch>),
    SyncPaused(u64),
    MonAnswered,
}

/// A change of the configuration that a primary requests for another OSD, or for itself.
#[derive(Clone, Copy, Debug)]
enum MemberChange {
    Confirm,
    Demote,
    MakePrimary,
}

impl Task {
    pub(super) fn fetch(&mut self, reads: Vec<(Token, Arc<Fetch>)>) {
        let pool = self.io.reads.clone();
        let pg = self.id;
        let (tokens, fetches): (Vec<_>, Vec<_>) = reads.into_iter().unzip();
        self.jobs.push(Box::pin(async move {
            Done::Fetched(tokens.into_iter().zip(evaluate_all(&pool, pg, &fetches).await).collect())
        }));
    }

    /// Looks for the place at which a read has failed.
    pub(super) fn find_damage(&mut self, token: Token, fetch: Arc<Fetch>, error: Error) {
        let pg = self.id;
        self.osd.suspects.note_damage(pg);
        let find = move |engine: &dyn Engine| Ok(fetch.find_damage(engine, pg));
        self.start_read(find, move |place| Done::Unreadable(token, error, place.ok().flatten()));
    }

    /// Starts a job that reads from the engine. `done` makes its result from the outcome of the read.
    fn start_read<T: Send + 'static>(
        &mut self,
        read: impl FnOnce(&dyn Engine) -> Result<T, EngineError> + Send + 'static,
        done: impl FnOnce(Result<T, EngineError>) -> Done + Send + 'static,
    ) {
        let pool = self.io.reads.clone();
        self.jobs.push(Box::pin(async move { done(pool.run(read).await) }));
    }

    pub(super) fn load(&mut self, ticket: u64, load: Load) {
        let pg = self.id;
        let read = move |engine: &dyn Engine| match load {
            Load::Fence(shard, subtree) => engine.get(pg, &keys::fence(shard, subtree)).map(Loaded::Fence),
            Load::Header(object) => engine.header(pg, object).map(Loaded::Header),
        };
        self.start_read(read, move |loaded| Done::Loaded(ticket, load, loaded.map_err(engine_error)));
    }

    pub(super) fn load_sessions(&mut self, ticket: u64) {
        let pg = self.id;
        let last_row = keys::journal(self.pg.status().position.seq);
        let read = move |engine: &dyn Engine| {
            let mut records = content::all_records(engine, pg, &keys::REPLICATED, &keys::SESSIONS_END)?;
            // Without these rows, the journal begins anew.
            if let Ok(Some(row)) = engine.get(pg, &last_row) {
                records.push((last_row, row));
            } else if let Ok(oldest) = engine.scan(pg, &keys::JOURNAL, &keys::JOURNAL_END, 1, 0) {
                records.extend(oldest.records);
            }
            Ok(records)
        };
        self.start_read(read, move |records| Done::Sessions(ticket, records.map_err(engine_error)));
    }

    pub(super) fn list_tombstones(&mut self, ticket: u64, after: Option<ObjectKey>) {
        let pg = self.id;
        let list = move |engine: &dyn Engine| {
            let objects = engine.list_objects(pg, after, MAX_LISTED_OBJECTS)?;
            let next = objects.get(MAX_LISTED_OBJECTS - 1).map(|(object, _)| *object);
            let tombstones = objects.into_iter().filter(|(_, header)| header.deleted);
            Ok((tombstones.map(|(object, header)| (object, header.sessions_before)).collect(), next))
        };
        self.start_read(list, move |listed| Done::Tombstones(ticket, listed.map_err(engine_error)));
    }

    pub(super) fn list_objects(&mut self, ticket: u64, after: Option<ObjectKey>) {
        let pg = self.id;
        let list = move |engine: &dyn Engine| {
            let objects = engine.list_objects(pg, after, MAX_PURGED_OBJECTS)?;
            let more = objects.len() == MAX_PURGED_OBJECTS;
            Ok((objects, more))
        };
        self.start_read(list, move |listed| Done::Objects(ticket, listed.map_err(engine_error)));
    }

    pub(super) fn page(&mut self, ticket: u64, query: PageQuery) {
        let pg = self.id;
        let me = self.osd.me;
        let read = move |engine: &dyn Engine| content::page(engine, pg, me, &query);
        self.start_read(read, move |page| {
            if let Err(error) = &page {
                tracing::error!(%pg, %error, "cannot read the content of this copy to compare it with another copy");
            }
            Done::Page(ticket, page.ok())
        });
    }

    pub(super) fn list_names(&mut self, ticket: u64, range: PageRange) {
        let pg = self.id;
        let list = move |engine: &dyn Engine| content::names(engine, pg, range);
        self.start_read(list, move |names| {
            let names = names.inspect_err(|error| tracing::error!(%pg, %error, "cannot list the content of this copy"));
            Done::Names(ticket, names.ok())
        });
    }

    pub(super) fn read_patch(&mut self, ticket: u64, spans: Vec<Span>) {
        let pg = self.id;
        let read = move |engine: &dyn Engine| content::patch(engine, pg, &spans);
        self.start_read(read, move |patch| {
            if let Err(error) = &patch {
                tracing::error!(%pg, %error, "cannot read the content that another copy has missed");
            }
            Done::Patch(ticket, patch.ok())
        });
    }

    /// Asks the mon to make a joiner a member, until the mon does so or the configuration changes.
    pub(super) fn confirm(&mut self, joiner: OsdId) {
        self.request_change(joiner, MemberChange::Confirm);
    }

    /// Asks the mon to remove a member from the configuration, until the mon does so or the configuration changes.
    pub(super) fn demote(&mut self, member: OsdId) {
        let pg = self.id;
        if member == self.osd.me {
            tracing::warn!(
                %pg, osd = %member,
                "this copy lacks, or cannot read, what another member holds: that one becomes primary and repairs this one. \
                 If this OSD did not just crash, its disk lost data: check the disk, or remove its data directory"
            );
        } else {
            tracing::warn!(%pg, osd = %member, "this member lacks too many writes: it leaves the configuration, catches up and joins again");
        }
        self.request_change(member, MemberChange::Demote);
    }

    /// Asks the mon to remove an unreachable member from the configuration. If the member is this OSD, another member
    /// becomes primary.
    pub(super) fn remove_unreachable(&mut self, member: OsdId, config: u64) {
        let pg = self.id;
        if config != self.pg.status().config || config == self.removal_requested_in {
            return;
        }
        if member == self.osd.me && !self.pg.step_down() {
            return;
        }
        self.removal_requested_in = config;
        tracing::warn!(%pg, osd = %member, "this member is dead, or others cannot reach it: it leaves the configuration, and joins again when it answers");
        self.request_change(member, MemberChange::Demote);
    }

    /// Asks the mon to make another member the primary, so that each OSD leads its share of the placement groups (R66).
    pub(super) fn hand_over(&mut self, next: OsdId, config: u64) {
        let status = self.pg.status();
        if config == status.config && status.active && self.pg.step_down() {
            self.request_change(next, MemberChange::MakePrimary);
        }
    }

    /// Delays the next part of a sync while groups with fewer copies need one of its OSDs. A sync that only moves a copy
    /// also leaves this OSD to its clients.
    pub(super) fn pause_sync(&mut self, ticket: u64, joiner: OsdId) {
        let worked = self.sync_continued_at.take().map_or(Duration::ZERO, |since| since.elapsed());
        let osd = Arc::clone(&self.osd);
        let pg = self.id;
        self.jobs.push(Box::pin(async move {
            let must_yield = || {
                let view = osd.view();
                view.has_more_urgent(pg, [osd.me, joiner]) || view.is_move(pg) && osd.sync_pacer.has_clients()
            };
            osd.sync_pacer.pause(worked, must_yield).await;
            Done::SyncPaused(ticket)
        }));
    }

    /// Logs that the only member has lost acknowledged writes. Only an administrator may accept the loss.
    pub(super) fn report_loss(&self, knows: OsdId) {
        tracing::error!(
            pg = %self.id, osd = %self.osd.me, %knows,
            "the only member's copy of this placement group lost acknowledged writes, of which another OSD knows: \
             nothing is served, and nothing overwritten. Keep the data directories of both; check the disk of this \
             one. To give those writes up permanently, stop the OSD that knows of them and remove its data directory: \
             then this copy counts"
        );
    }

    /// Repeats a request to the mon, until the mon accepts it or the configuration changes.
    fn request_change(&mut self, other: OsdId, change: MemberChange) {
        let osd = Arc::clone(&self.osd);
        let pg = self.id;
        let config = self.pg.status().config;
        self.jobs.push(Box::pin(async move {
            while osd.map.current().pgs.get(&pg).is_some_and(|found| found.config == config) {
                let answer = match change {
                    MemberChange::Confirm => osd.mon.confirm_member(pg, config, other).await,
                    MemberChange::Demote => osd.mon.demote_member(pg, config, other).await,
                    MemberChange::MakePrimary => osd.mon.hand_over(pg, config, osd.me, other).await,
                };
                match answer {
                    Ok(_) => break,
                    Err(error) if error.is_retryable() && error.reason != Reason::StaleEpoch => {
                        tracing::debug!(%pg, %other, ?change, %error, "the mon does not accept the change of the configuration yet");
                    }
                    // The placement group has a newer configuration, as it does after each start of a member.
                    Err(error) if error.reason == Reason::StaleEpoch => {
                        tracing::debug!(%pg, %other, ?change, %error, "the configuration has changed meanwhile");
                        break;
                    }
                    Err(error) => {
                        tracing::warn!(%pg, %other, ?change, %error, "the mon refused to change the configuration");
                        break;
                    }
                }
                tokio::time::sleep(MON_RETRY_DELAY).await;
            }
            Done::MonAnswered
        }));
    }
}
