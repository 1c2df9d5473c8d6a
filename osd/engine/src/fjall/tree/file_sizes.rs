//! Sizes of the files that fjall writes. A database keeps those of its first start for ever.
//!
//! They depend on the size of the disk, because the disk always keeps the space for a merge of 56 tables.

use fjall::Keyspace;

use super::settings;
use crate::EngineOptions;

const MIB: u64 = 1 << 20;

/// See the [module](self).
pub(super) struct FileSizes {
    pub memtable: u64,
    pub table: u64,
    pub value_file: u64,
}

impl FileSizes {
    /// Returns the sizes for a new database. These 56 tables take less than 3 % of a disk of 512 MiB or more.
    pub fn of(disk_bytes: u64, options: &EngineOptions) -> Self {
        Self {
            memtable: (disk_bytes / 512).min(options.memtable_bytes).max(MIB),
            table: (disk_bytes / 2048).clamp(MIB / 4, 64 * MIB),
            value_file: (disk_bytes / 256).clamp(MIB, 64 * MIB),
        }
    }
}

/// Returns the size of tables with which an open database plans its merges.
pub(super) fn planned_table_bytes(keyspace: &Keyspace, new: &FileSizes) -> u64 {
    // Release 0.1 has given tables of 64 MiB to each disk. A plan for them would make a small disk full at once.
    // The tables of releases 0.2 and 0.3 are as large as a value file, so that size is the limit.
    let stored = settings::of_merges(keyspace, "leveled_target_size");
    stored.map_or(new.table, |stored| u64::from_le_bytes(stored).min(new.value_file))
}
