//! The services that the actors of all subtrees of a rank share.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use pando_mon_client::MapWatch;
use pando_proto::Rank;
use pando_rpc::{Clock, Lease};

use super::scheduler::Scheduler;
use crate::backends::Backends;
use crate::full_pgs::FullPgs;
use crate::load::Loads;
use crate::memory::Memory;
use crate::room::Room;
use crate::session::Sessions;
use crate::snapshots::{Indexes, ShownCache};
use crate::topology::TopologyCache;
use crate::wakeups::Wakeups;

/// See the [module](self).
pub(crate) struct ActorDeps {
    pub rank: Rank,
    /// Incarnation of the process.
    pub incarnation: u64,
    pub backends: Backends,
    pub clock: Arc<dyn Clock>,
    pub lease: Arc<Lease>,
    /// The newest map that the rank has.
    pub maps: MapWatch,
    /// The actors that a new map wakes (R70).
    pub wakeups: Rc<Wakeups>,
    /// Memory budget of all caches.
    pub memory: Memory,
    /// The order in which the actors work on their backlogs (R27).
    pub scheduler: Scheduler,
    pub topology: TopologyCache,
    pub sessions: Sessions,
    /// Receives the load of the subtrees, and the status of their background jobs.
    pub loads: Arc<Loads>,
    /// Number of the last transaction of this process.
    pub transaction_counter: Rc<Cell<u64>>,
    /// Placement groups that have no space.
    pub full_pgs: Rc<FullPgs>,
    /// The free space of the disks.
    pub room: Rc<Room>,
    /// The inodes of snapshots that the rank has read last (R107).
    pub shown: Rc<ShownCache>,
    /// The indexes from which clones derive their entries (R127).
    pub indexes: Rc<Indexes>,
}
