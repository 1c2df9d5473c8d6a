//! State that the supervisors of all subtrees of a rank share.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use pando_proto::SubtreeId;

use super::takeover_limiter::TakeoverLimiter;
use super::warm_caches::WarmCaches;
use crate::deps::RankDeps;
use crate::registry::SubtreeRegistry;
use crate::subtree::ActorDeps;

/// State that the supervisors of all subtrees of a rank share.
#[derive(Clone)]
pub(crate) struct RankContext {
    pub registry: Arc<SubtreeRegistry>,
    pub deps: Rc<RankDeps>,
    /// The services for the actors.
    pub actors: Rc<ActorDeps>,
    /// Limits how many subtrees are taken over at once.
    pub takeovers: TakeoverLimiter,
    pub warm_caches: WarmCaches,
    /// Merged subtrees of which a takeover has found no records. The next merge reports them to the map (R10).
    pub settled_merges: Rc<RefCell<BTreeSet<SubtreeId>>>,
    /// The number of deals that this process has prepared.
    pub deal_attempts: Rc<std::cell::Cell<u64>>,
    /// The user and the group that get `/` if this rank creates it.
    pub root_owner: (u32, u32),
}
