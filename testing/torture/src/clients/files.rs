//! Paths and sizes of the files of the load. Paths are relative to [`ROOT`].
//!
//! Each rank serves one subtree. In each subtree, every client has a directory that only this client changes, and all
//! clients change the files of the directory `shared`. Everybody reads everything.

use loadgen_harness::random::Random;

use crate::messages::CLIENTS;

/// All workers use the directory of this client of a [`Target`](loadgen_harness::target::Target).
pub const TARGET_CLIENT: usize = 0;
/// Path of that directory in the cluster.
pub const ROOT: &str = "/client-0";
/// Number of ranks, and of their subtrees.
pub const RANKS: u32 = 3;
/// The rank whose subtree gets snapshots.
pub const KEPT_RANK: u32 = 0;
/// Size of the largest files.
pub const MAX_FILE_BYTES: u64 = 20 << 20;
/// Largest sizes of the shared files of a subtree: inline, one object, several objects.
pub const SHARED_FILE_BYTES: [u64; 4] = [4 << 10, 96 << 10, 256 << 10, MAX_FILE_BYTES];
/// Sizes at which Pando takes another path: the inline limits, the largest entry of an OSD's log, one object.
const BORDER_BYTES: [u64; 4] = [4 << 10, 64 << 10, 512 << 10, 4 << 20];

/// Returns the directory of a rank's subtree.
pub fn subtree(rank: u32) -> String {
    format!("rank-{rank}")
}

/// Returns the directory that only this client changes.
pub fn own_dir(rank: u32, client: usize) -> String {
    format!("{}/writer-{client}", subtree(rank))
}

/// Returns the directory that all clients change.
pub fn shared_dir(rank: u32) -> String {
    format!("{}/shared", subtree(rank))
}

/// Returns the file to which all clients append.
pub fn journal(rank: u32) -> String {
    format!("{}/journal", journal_dir(rank))
}

/// Returns the directory of a journal. Its name is not in the ledger.
pub fn journal_dir(rank: u32) -> String {
    format!("{}/appends", subtree(rank))
}

/// Returns all directories whose files are in the ledger.
pub fn directories() -> Vec<String> {
    let mut directories = Vec::new();
    for rank in 0..RANKS {
        directories.push(shared_dir(rank));
        directories.extend((0..CLIENTS).map(|client| own_dir(rank, client)));
    }
    directories
}

/// Chooses a size from 0 to `max_bytes`. Most sizes are small.
pub fn choose_size(random: &mut Random, max_bytes: u64) -> u64 {
    let size = match random.below(40) {
        0..2 => 0,
        2..14 => random.below(4 << 10),
        14..24 => random.below(128 << 10),
        24..30 => BORDER_BYTES[random.below(BORDER_BYTES.len() as u64) as usize] + random.below(3) - 1,
        30..36 => random.below(1 << 20),
        36..38 => random.below(6 << 20),
        38 => random.below(MAX_FILE_BYTES),
        _ => MAX_FILE_BYTES,
    };
    size.min(max_bytes)
}

/// Chooses the content of a write. Compression halves three of four contents, and gains nothing from the others.
pub fn choose_seed(random: &mut Random) -> u64 {
    let seed = random.below(u64::MAX);
    if seed.is_multiple_of(4) { seed } else { loadgen_harness::content::compressible(seed as u32) }
}
