//! State that the supervisors of all subtrees of a rank share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use pando_proto::SubtreeId;

use super::takeover_limiter::TakeoverLimiter;
use super::warm_caches::{WarmCache, WarmCaches};
use crate::deps::RankDeps;
use crate::full_pgs::FullPgs;
use crate::memory::Memory;
use crate::registry::SubtreeRegistry;
use crate::room::Room;
use crate::snapshots::ShownCache;
use crate::topology::TopologyCache;

/// State that the supervisors of all subtrees of a rank share.
#[derive(Clone)]
pub(crate) struct RankContext {
    pub registry: Arc<SubtreeRegistry>,
    pub deps: Rc<RankDeps>,
    /// Memory budget of all caches.
    pub memory: Memory,
    pub topology: TopologyCache,
    /// Limits how many subtrees are taken over at once.
    pub takeovers: TakeoverLimiter,
    pub warm_caches: WarmCaches,
    /// Number of the last transaction of this process.
    pub transaction_counter: Rc<Cell<u64>>,
    pub full_pgs: Rc<FullPgs>,
    /// The free space of the disks.
    pub room: Rc<Room>,
    /// The inodes of snapshots that were read last.
    pub shown: Rc<ShownCache>,
    /// Merged subtrees of which a takeover has found no records. The next merge reports them to the map (R10).
    pub settled_merges: Rc<RefCell<BTreeSet<SubtreeId>>>,
}

/// Result of a split, merge or move for the subtree where it began.
#[derive(Default)]
pub(crate) struct ChangeResult {
    /// The cache with which the subtree is opened again by this rank.
    pub warm: Option<WarmCache>,
}
