//! Handling of refused commits, which build on own content that cannot be read (I10). Only the copy of this placement
//! group is damaged; all others continue.

use std::sync::Arc;
use std::time::Duration;

use pando_osd_core::{FailureScope, Pg, Stored, keys};
use pando_proto::{Error, PgId, Reason, Result};
use pando_rpc::Retry;

use super::MapView;
use super::fetch::engine_error;
use super::task::Task;
use crate::engine::{CommitError, EngineError};
use crate::engine_io::EngineIo;
use crate::pgs::Osd;

/// The OSD stops after this many repairs in a row that end with new damage, because the disk is not reliable.
const MAX_DAMAGES_IN_A_ROW: u32 = 5;
/// Attempts to read a copy's state record while the engine fails, and the pause between them.
const READ_ATTEMPTS: u32 = 4;
const READ_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Creates a copy from its durable state. If the state record is damaged, the copy counts as damaged up to the current
/// configuration. The promises of the copy are lost then, but they do not count any more after this OSD has registered
/// (R25). Other copies of the OSD continue.
pub(super) async fn load_copy(osd: &Osd, id: PgId, view: &MapView) -> Result<Pg> {
    match stored(&osd.disk, id).await {
        Ok(stored) => Ok(Pg::new(id, osd.me, stored, osd.config.header_cache)),
        Err(error) if error.reason == Reason::Corrupt => {
            tracing::error!(pg = %id, %error, "the state record of this copy is damaged: another member replaces the copy");
            Ok(Pg::damaged(id, osd.me, unknown_position(), osd.config.header_cache, view.configuration(id).number))
        }
        Err(error) => Err(error),
    }
}

/// Returns the state record of a copy that cannot read its own.
fn unknown_position() -> Stored {
    Stored { incomplete: true, ..Stored::default() }
}

/// Reads the state record of a copy.
pub(super) async fn stored(io: &EngineIo, id: PgId) -> Result<Stored> {
    let read =
        || async move { io.reads.run(move |engine| engine.get(id, &keys::POSITION)).await.map_err(engine_error) };
    // The disk may recover, and the other copies of the OSD must not be given up for this.
    let may_recover = |error: &Error| error.reason == Reason::Storage;
    let stored = Retry::every(READ_RETRY_DELAY).for_attempts(READ_ATTEMPTS.into()).run(may_recover, read).await?;
    Stored::decode(stored).ok_or_else(|| {
        let message = format!("placement group {id} has a format that this program does not know: use a newer one");
        Error::new(Reason::NewerFormat, message)
    })
}

impl Task {
    /// Restarts the copy from its durable state, after the oldest commit and all later ones were refused.
    ///
    /// # Errors
    /// The OSD has to stop.
    pub(super) async fn damaged(&mut self, error: EngineError) -> Result<()> {
        self.osd.suspects.note_damage(self.id);
        let failure_scope = self.pg.failure_scope();
        self.damage_count += u32::from(failure_scope == FailureScope::Copy);
        if self.damage_count > MAX_DAMAGES_IN_A_ROW {
            let message =
                format!("placement group {} was damaged again after each repair, check the disk: {error}", self.id);
            return Err(Error::new(Reason::Storage, message));
        }
        // The outcome of the first commit is known.
        self.commits.pop_front();
        for commit in std::mem::take(&mut self.commits) {
            match commit.await {
                Err(CommitError::Damaged(_)) => {}
                Err(error) => return Err(Error::new(Reason::Storage, error.to_string())),
                Ok(()) => {
                    let message = format!("placement group {}: a commit overtook one that was lost", self.id);
                    return Err(Error::new(Reason::Internal, message));
                }
            }
        }
        // The results of these jobs belong to the old state machine.
        self.jobs.clear();
        self.upload = None;
        let stored = match stored(&self.io, self.id).await {
            Err(error) if error.reason == Reason::Corrupt => unknown_position(),
            stored => stored?,
        };
        self.io.commits.heal(self.id);
        let id = self.id;
        let me = self.osd.me;
        let headers = self.osd.config.header_cache;
        let config = self.pg.status().config;
        self.pg = match failure_scope {
            FailureScope::Request(_) => Pg::new(id, me, stored, headers),
            FailureScope::Copy | FailureScope::Group => Pg::damaged(id, me, stored, headers, config),
        };
        self.report_damage(failure_scope, &error);
        self.pg.set_sessions(Arc::clone(&self.view.sessions));
        self.pg.configure(self.view.configuration(id));
        self.pg.tick();
        Ok(())
    }

    fn report_damage(&mut self, failure_scope: FailureScope, error: &EngineError) {
        let pg = self.id;
        match failure_scope {
            FailureScope::Copy => tracing::error!(%pg, %error, "this copy is damaged: its primary replaces it"),
            FailureScope::Group => tracing::error!(
                %pg, %error,
                "the primary's copy is damaged and serves nothing any more: another member takes over and repairs it"
            ),
            FailureScope::Request(token) => {
                tracing::error!(%pg, %error, "a write was refused, because it changes a damaged part of the only copy");
                if let Some(token) = token {
                    self.answer(token, Err(engine_error(error.clone())));
                }
            }
        }
        // Each request may have been done or not, so the clients repeat them.
        for (_, open) in self.open.drain() {
            let message = format!("the copy of placement group {pg} is damaged: try again");
            open.responder.answer(Err(Error::new(Reason::Unavailable, message)));
        }
    }
}
