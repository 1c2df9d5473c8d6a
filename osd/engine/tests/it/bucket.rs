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

pub fn open(bucket: &Arc<dyn ObjectStore>, compresses: bool) -> Arc<dyn Engine> {
    let opening = SlateEngine::open(Arc::clone(bucket), "pg".into(), compresses, Shutdown::default());
    Arc::new(RUNTIME.block_on(opening).unwrap())
}

#[test]
fn r144_a_bucket_gets_compressed_bytes_and_is_readable_without_the_setting() {
    use futures_util::StreamExt as _;

    use crate::store::{PG, object, transaction, write};

    let data = pando_test_support::half_noise(1, 1 << 20);
    let [plain, packed] = [false, true].map(|compresses| {
        let bucket = in_memory();
        let engine = open(&bucket, compresses);
        engine.commit(&[transaction(vec![write(object(0), 0, &data)])]).unwrap();
        let bytes = RUNTIME.block_on(bucket.list(None).fold(0, async |sum, file| sum + file.unwrap().size));
        assert!(open(&bucket, !compresses).read(PG, object(0), 0, 1 << 20).unwrap() == data);
        bytes
    });
    assert!(packed < plain * 2 / 3, "{packed} of {plain}");
}
