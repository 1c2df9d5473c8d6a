//! States of a subtree while it is split, merged or moved.

use pando_mds_core::{DeltaSlices, Export};

use super::messages::{Freeze, FreezeToken};

/// The states between normal service and a freeze.
#[derive(Default)]
pub(super) enum RunState {
    #[default]
    Running,
    /// The subtree serves, and waits until all leases of clients have ended (R32).
    Recalling(Freeze),
    /// The subtree waits until everything that ran is durable.
    Draining(Freeze),
    Frozen(FreezeToken),
}

/// A copy of the cache for a move (R12).
#[derive(Default)]
pub(super) enum CacheCopy {
    #[default]
    None,
    Whole(Export),
    Delta(DeltaSlices),
}
