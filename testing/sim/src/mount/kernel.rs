//! Model of the kernel's cache. Covered names and attributes stay until the mount invalidates them (R43).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use pando_client::{Metadata, OuterCache};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// Time for which a recall waits for the kernel.
const INVALIDATION_TIME: Duration = Duration::from_millis(5);
/// Time between two checks whether the host was frozen.
const FREEZE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Kernel {
    /// The inode for each directory and name. `None` if the name is known to be absent.
    pub names: Mutex<BTreeMap<(u64, String), Option<u64>>>,
    pub attributes: Mutex<BTreeMap<u64, Metadata>>,
}

impl Kernel {
    /// Returns the answer to a lookup, if the kernel has it.
    pub fn find(&self, dir: u64, name: &str) -> Option<Option<Metadata>> {
        let Some(ino) = *self.names.lock().get(&(dir, name.to_owned()))? else { return Some(None) };
        self.attributes.lock().get(&ino).cloned().map(Some)
    }

    pub fn forget_attributes(&self, inodes: impl IntoIterator<Item = u64>) {
        for ino in inodes {
            self.attributes.lock().remove(&ino);
        }
    }

    /// Forgets everything after each freeze, because R43 does not cover a mount that does not run.
    pub async fn clear_after_freezes(self: Arc<Self>) {
        while Arc::strong_count(&self) > 1 {
            let began = Instant::now();
            sleep(FREEZE_CHECK_INTERVAL).await;
            if began.elapsed() > 2 * FREEZE_CHECK_INTERVAL {
                self.names.lock().clear();
                self.attributes.lock().clear();
            }
        }
    }
}

impl OuterCache for Kernel {
    fn invalidate(self: Arc<Self>, dirs: Vec<u64>, inodes: Vec<u64>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            sleep(INVALIDATION_TIME).await;
            self.names.lock().retain(|(dir, _), _| !dirs.contains(dir));
            self.forget_attributes(inodes);
        })
    }
}
