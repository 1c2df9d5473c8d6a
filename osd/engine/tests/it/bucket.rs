//! SlateDB engines in a bucket in memory.

use std::sync::{Arc, LazyLock};

use object_store::ObjectStore;
use object_store::memory::InMemory;
use pando_osd_engine::{Engine, SlateEngine};
use pando_rpc::Shutdown;
use tokio::runtime::Runtime;

/// Threads for the background tasks of all databases.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

pub fn in_memory() -> Arc<dyn ObjectStore> {
    Arc::new(InMemory::new())
}

pub fn open(bucket: &Arc<dyn ObjectStore>) -> Arc<dyn Engine> {
    let opening = SlateEngine::open(Arc::clone(bucket), "pg".into(), Shutdown::default());
    Arc::new(RUNTIME.block_on(opening).unwrap())
}
