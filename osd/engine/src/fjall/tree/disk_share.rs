//! Count of the databases of this process on each disk. `pando up` puts all its OSDs on one disk, and each of them
//! would otherwise plan with all free space (I9).

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::disk::disk_id;

/// One token for each disk. Each open database holds a reference to the token of its disk.
static DISKS: Mutex<BTreeMap<u64, Weak<()>>> = Mutex::new(BTreeMap::new());

/// Registration of one database on its disk, until the value is dropped.
#[derive(Debug)]
pub(super) struct DiskShare(Arc<()>);

impl DiskShare {
    pub fn register(dir: &Path) -> Self {
        let id = disk_id(dir);
        let mut disks = DISKS.lock();
        disks.retain(|_, token| token.strong_count() > 0);
        let token = disks.get(&id).and_then(Weak::upgrade).unwrap_or_default();
        disks.insert(id, Arc::downgrade(&token));
        Self(token)
    }

    /// Returns the number of open databases on the disk, including this one.
    pub fn databases(&self) -> u64 {
        Arc::strong_count(&self.0) as u64
    }
}
