//! The decisions of the sweep, which frees what trashes and snapshots have kept (R100, R108).
//!
//! A pass reads a range of keys in all shards, page by page. For each page, it returns a list of [`Step`]s. The caller
//! runs them in their order, and drops the rest of the list after a failure. A record goes only after its content (I7), so
//! the next pass finds whatever a crash has left. A record that cannot be read stays for `fsck`.
//!
//! | file | contents |
//! |---|---|
//! | `trash` | [`TrashPass`]: the entries that have ended |
//! | `trash_pace`, `shortage`, `ages` | [`TrashPace`]: the time of the next pass, and the entries that end early |
//! | `progress` | [`Progress`]: the snapshots that the map may forget, and the time of the next pass |
//! | `snapshot_pass` | [`SnapshotPass`]: the order of the stages |
//! | `probe` | [`Probe`]: the further records that a decision needs |
//! | `pins`, `census` | the snapshots and lent contents that clones still need |
//! | `sharing` | the parts of closed snapshots that clones still share |
//! | `versions` | the versions that nobody reads, and their contents |
//! | `indexes` | [`IndexSweep`]: the indexes that have ended |
//! | `holdings` | the space that snapshots hold |
//! | `schedules` | [`Schedules`]: the snapshots that are due, and those that have expired |

mod ages;
mod census;
mod holdings;
mod indexes;
mod pins;
mod probe;
mod progress;
mod schedules;
mod sharing;
mod shortage;
mod snapshot_pass;
#[cfg(test)]
mod tests;
mod trash;
mod trash_pace;
mod versions;

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_proto::mds::PurgeRecord;
use pando_proto::osd::{Record, ThinRequest};
use pando_proto::{Ino, ShardId};

pub use self::holdings::{Holdings, UnnamedKeeper};
pub use self::indexes::IndexSweep;
pub use self::probe::Probe;
pub use self::progress::Progress;
pub use self::schedules::{Schedules, expired_snapshots, scheduled_snapshot};
pub use self::shortage::Space;
pub use self::snapshot_pass::{PageWork, SnapshotPass, Stage};
pub use self::trash::TrashPass;
pub use self::trash_pace::{Moment, TrashAction, TrashPace};
pub use crate::features::excerpt::Scan;
use crate::store::records::Key;

/// The keys and values of one page of a scan.
pub type Page = Vec<(Bytes, Bytes)>;

/// A change of the pools. It has to be durable before the next step begins.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// One batch under the fence of the sweep.
    Commit(Batch),
    /// The deletion of all objects of these files, in any order.
    Purge(Vec<(Ino, PurgeRecord)>),
    /// The deletion of the earlier contents that nobody reads, in any order (R103).
    Thin(Vec<Thinning>),
}

/// Records to store and to delete in one shard.
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    /// The shard of the records.
    pub shard: ShardId,
    /// The records to store.
    pub puts: Vec<Record>,
    /// The keys to delete.
    pub deletes: Vec<Bytes>,
}

/// A request for each placement group that may have objects of a file.
#[derive(Clone, Debug, PartialEq)]
pub struct Thinning {
    /// The file.
    pub ino: Ino,
    /// The pool of the objects.
    pub pool: u32,
    /// All objects have a lower index.
    pub object_count: u64,
    /// The request, without its object.
    pub request: ThinRequest,
}

impl Batch {
    pub(crate) fn new(shard: ShardId) -> Self {
        Self { shard, puts: Vec::new(), deletes: Vec::new() }
    }
}

/// The work for one page. This type alone knows the order of the steps.
#[derive(Debug)]
struct Plan {
    /// The saved inodes whose content cannot be deleted in one batch with them.
    dooms: Vec<Record>,
    purges: Vec<(Ino, PurgeRecord)>,
    thinnings: Vec<Thinning>,
    /// The bodies to delete in other shards.
    moved_bodies: BTreeMap<ShardId, Vec<Bytes>>,
    /// The changes in the shard of the page.
    records: Batch,
}

impl Plan {
    fn new(shard: ShardId) -> Self {
        let records = Batch::new(shard);
        Self { dooms: Vec::new(), purges: Vec::new(), thinnings: Vec::new(), moved_bodies: BTreeMap::new(), records }
    }

    fn delete_body(&mut self, body: &Key) {
        if body.shard() == self.records.shard {
            self.records.deletes.push(body.encode());
        } else {
            self.moved_bodies.entry(body.shard()).or_default().push(body.encode());
        }
    }

    /// Dooms the inodes, deletes the contents, and only then the records that lead to them (I7).
    fn into_steps(self) -> Vec<Step> {
        let dooms = Batch { puts: self.dooms, ..Batch::new(self.records.shard) };
        let mut steps = vec![Step::Commit(dooms), Step::Purge(self.purges), Step::Thin(self.thinnings)];
        for (shard, deletes) in self.moved_bodies {
            steps.push(Step::Commit(Batch { deletes, ..Batch::new(shard) }));
        }
        steps.push(Step::Commit(self.records));
        steps.retain(|step| match step {
            Step::Commit(batch) => !batch.puts.is_empty() || !batch.deletes.is_empty(),
            Step::Purge(purges) => !purges.is_empty(),
            Step::Thin(thinnings) => !thinnings.is_empty(),
        });
        steps
    }
}
