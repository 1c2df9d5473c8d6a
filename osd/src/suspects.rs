//! The placement groups in which this OSD has met damage since its start (R183).

use std::time::Duration;

use dashmap::DashMap;
use pando_proto::PgId;
use rustc_hash::FxBuildHasher;
use tokio::time::Instant;

/// A sync that is stuck tries again sooner than this.
const STUCK_TIME: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Suspect {
    /// The stored result of the last scrub does not show yet that a sync has met damage.
    has_copied_damage: bool,
    stuck_at: Option<Instant>,
}

/// See the [module](self).
#[derive(Default)]
pub struct Suspects(DashMap<PgId, Suspect, FxBuildHasher>);

impl Suspects {
    pub fn note_damage(&self, pg: PgId) {
        self.0.entry(pg).or_default();
    }

    pub fn note_copied_damage(&self, pg: PgId) {
        self.0.entry(pg).or_default().has_copied_damage = true;
    }

    pub fn note_stuck_sync(&self, pg: PgId) {
        self.0.entry(pg).or_default().stuck_at = Some(Instant::now());
    }

    pub fn contains(&self, pg: PgId) -> bool {
        self.0.contains_key(&pg)
    }

    /// Returns true once after a sync has met damage.
    pub fn take_copied_damage(&self, pg: PgId) -> bool {
        self.0.get_mut(&pg).is_some_and(|mut suspect| std::mem::take(&mut suspect.has_copied_damage))
    }

    pub fn has_stuck_sync(&self, pg: PgId) -> bool {
        self.0.get(&pg).and_then(|suspect| suspect.stuck_at).is_some_and(|at| at.elapsed() < STUCK_TIME)
    }
}
