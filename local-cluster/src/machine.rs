//! [`Machine`]: the clock and the disks of a cluster, for tests that make them fail. This is internal to Pando.

use std::sync::Arc;

use pando_osd::engine::Engine;
use pando_rpc::{Clock, SystemClock};
use smart_default::SmartDefault;

/// The clock and the disks of a cluster. The default is the real machine.
#[derive(SmartDefault)]
pub struct Machine {
    /// The clock of all daemons.
    #[default(Arc::new(SystemClock))]
    pub clock: Arc<dyn Clock>,
    /// The engines of the first OSDs. The others open their directories.
    pub disks: Vec<Arc<dyn Engine>>,
}

#[cfg(feature = "internal")]
impl Machine {
    /// Starts a cluster on this machine.
    ///
    /// # Errors
    /// The errors are those of [`LocalCluster::start`](crate::LocalCluster::start).
    pub async fn start(self, options: crate::Options) -> Result<crate::LocalCluster, pando_proto::Error> {
        crate::LocalCluster::start_on(self, options, crate::Access::default()).await
    }
}
