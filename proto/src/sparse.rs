//! The objects of a sparse file, as its inode describes them to the cluster map (R125).

use std::ops::Range;

use crate::{Ino, PoolId};

/// The objects that a file with known holes may have written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SparseObjects {
    /// The pool of the objects.
    pub pool: PoolId,
    /// The file that has written them.
    pub ino: Ino,
    /// The losses up to this number are older than the objects.
    pub losses_before: u64,
    /// The indexes of the objects.
    pub indexes: Vec<Range<u64>>,
}
