//! Newtypes of the ids that travel between processes.

use derive_more::{Display, From, Into};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Display, From, Into)]
        #[display("{}{_0}", $prefix)]
        pub struct $name(pub $inner);
    };
}

id!(
    /// An inode number: bit 63 zero, 15 bits of shard, 48 bits of number (R1).
    Ino(u64),
    ""
);
id!(
    /// A virtual slice of the metadata pool, 0 to 32767.
    ShardId(u16),
    "shard."
);
id!(
    /// A subtree, never reused; the root subtree is 1.
    SubtreeId(u64),
    "subtree."
);
id!(
    /// A slot for one metadata server process.
    Rank(u32),
    "mds."
);
id!(
    /// An object storage daemon.
    OsdId(u32),
    "osd."
);
id!(
    /// A pool; 1 is `metadata`, 2 is `data`.
    PoolId(u32),
    "pool."
);
id!(
    /// An epoch of the cluster map or of a subtree.
    Epoch(u64),
    ""
);
id!(
    /// A session; 0 is no session.
    ClientId(u64),
    "client."
);
id!(
    /// Number of a request within a session.
    RequestId(u64),
    ""
);

/// A placement group: the unit of replication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
#[display("{}.{index}", pool.0)]
pub struct PgId {
    /// Pool of the placement group.
    pub pool: PoolId,
    /// Number within the pool.
    pub index: u32,
}

/// Number of virtual shards (15 bits of an ino).
pub const SHARDS: u32 = 1 << 15;
/// Bits of an ino below its shard.
pub const INO_NUMBER_BITS: u32 = 48;
/// The pool that holds records.
pub const METADATA_POOL: PoolId = PoolId(1);
/// The pool that holds objects.
pub const DATA_POOL: PoolId = PoolId(2);
/// The pool for the objects of new files, in a cluster that began to use a bucket after its creation.
pub const BUCKET_POOL: PoolId = PoolId(3);
/// The id under which a migration commits its batches (R51). No subtree has this id.
pub const MIGRATION_SUBTREE: SubtreeId = SubtreeId(i64::MAX as u64);
/// The id under which ranks save the cluster map in the database (R58). No subtree has this id.
pub const SAVED_MAP_SUBTREE: SubtreeId = SubtreeId(MIGRATION_SUBTREE.0 - 1);
/// The id under which the sweep commits its batches (R100). No subtree has this id.
pub const SWEEP_SUBTREE: SubtreeId = SubtreeId(MIGRATION_SUBTREE.0 - 2);
/// The shard of the saved cluster map in the database. No inode is in this shard.
pub const SAVED_MAP_SHARD: ShardId = ShardId((SHARDS - 1) as u16);
/// The direct shards: one for each placement group that the metadata pool can have (R1).
const DIRECT_SHARDS: std::ops::Range<u16> = 16384..16384 + 4096;

impl ShardId {
    /// Returns the direct shard of the metadata pool's placement group with this index.
    pub fn direct(index: u32) -> Self {
        Self(DIRECT_SHARDS.start + (index % DIRECT_SHARDS.len() as u32) as u16)
    }

    /// Returns the index of the placement group, if this is a direct shard.
    pub fn direct_index(self) -> Option<u32> {
        DIRECT_SHARDS.contains(&self.0).then(|| u32::from(self.0 - DIRECT_SHARDS.start))
    }
}
/// The subtree of the root directory.
pub const ROOT_SUBTREE: SubtreeId = SubtreeId(1);

impl Ino {
    /// The root directory: number 1 in shard 0.
    pub const ROOT: Self = Self(1);

    /// Puts an ino together; `None` if `number` has more than 48 bits or is 0, or the shard more than 15.
    pub fn new(shard: ShardId, number: u64) -> Option<Self> {
        let fits = u32::from(shard.0) < SHARDS && number != 0 && number >> INO_NUMBER_BITS == 0;
        fits.then(|| Self(u64::from(shard.0) << INO_NUMBER_BITS | number))
    }

    /// The shard that stores this inode's records.
    pub fn shard(self) -> ShardId {
        ShardId(((self.0 >> INO_NUMBER_BITS) & u64::from(SHARDS - 1)) as u16)
    }

    /// The 48-bit number within the shard.
    pub fn number(self) -> u64 {
        self.0 & ((1 << INO_NUMBER_BITS) - 1)
    }

    /// Returns the number that a mount shows to programs. It is below 2^53, because JavaScript rounds larger ones, and
    /// has the same lower 32 bits, which git stores (R166). The inodes of the first 32 shards keep their numbers.
    ///
    /// | inode | bits 48 to 52 | 47 | 46 | 36 to 45 | 0 to 35 |
    /// |---|---|---|---|---|---|
    /// | a number below 2^36 | shard, lower bits | 0 | 0 | shard, upper bits | number |
    /// | a larger number | number | 0 | 1 | number | number |
    /// | a hash, as in a snapshot | hash | 1 | hash | hash | hash |
    ///
    /// Small numbers need their shard, because each shard counted by itself before feature level 4 (R151).
    pub fn shown(self) -> u64 {
        const SMALL_BITS: u32 = 36;
        const LARGE_MARK: u32 = 46;
        const HASH_MARK: u32 = 47;
        // Sets the bit `mark`, and moves the five bits from there on above the marks.
        let marked = |value: u64, mark: u32| {
            let moved = value >> mark & 0x1f;
            moved << INO_NUMBER_BITS | 1 << mark | value & ((1 << mark) - 1)
        };
        let shard = u64::from(self.shard().0);
        if self.is_in_snapshot() {
            marked(self.0, HASH_MARK)
        } else if self.number() >> SMALL_BITS != 0 {
            marked(self.number(), LARGE_MARK)
        } else {
            (shard & 0x1f) << INO_NUMBER_BITS | (shard >> 5) << SMALL_BITS | self.number()
        }
    }

    /// False for 0, for a number of 0 and for anything with bit 63 set; such values come only from outside.
    pub fn is_valid(self) -> bool {
        self.0 >> 63 == 0 && self.number() != 0
    }
}

/// The id of a cluster as people write it: 32 hexadecimal digits, with or without dashes.
pub fn parse_cluster_id(text: &str) -> Option<[u8; 16]> {
    let digits = text.replace('-', "");
    let is_one = digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_one.then(|| u128::from_str_radix(&digits, 16).ok()).flatten().map(u128::to_be_bytes)
}

/// Returns the id of a cluster or of a data directory in hexadecimal digits.
pub fn hex_id(id: &[u8]) -> String {
    hex::encode(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r1_an_ino_names_its_shard() {
        let ino = Ino::new(ShardId(7), 42).unwrap();
        assert_eq!((ino.shard(), ino.number()), (ShardId(7), 42));
        assert_eq!((Ino::ROOT.shard(), Ino::ROOT.number()), (ShardId(0), 1));
        assert!(ino.is_valid());
    }

    #[test]
    fn r166_shown_numbers_differ_fit_a_double_and_keep_their_lower_bits() {
        let in_shard = |shard: u32, number: u64| Ino::new(ShardId(shard as u16), number).unwrap();
        let mut inodes = Vec::new();
        for shard in 0..SHARDS {
            inodes.extend([16, 1 << 32 | 16, (1 << 36) - 1].map(|number| in_shard(shard, number)));
            // Each large number is in one shard only.
            inodes.push(in_shard(shard, u64::from(shard + 1) << 33 & ((1 << 48) - 1) | 1 << 36 | u64::from(shard)));
            inodes.push(Ino(1 << 63 | u64::from(shard) << 37 | 16));
        }
        let shown = std::collections::BTreeSet::from_iter(inodes.iter().map(|ino| ino.shown()));
        assert_eq!(shown.len(), inodes.len());
        assert!(shown.last().unwrap() < &(1 << 53) && Ino(u64::MAX).shown() < 1 << 53);
        assert!(inodes.iter().all(|ino| ino.shown() as u32 == ino.0 as u32));
        assert_eq!([Ino::ROOT.shown(), in_shard(31, 77).shown()], [1, in_shard(31, 77).0]);
    }

    #[test]
    fn a_cluster_id_is_read_as_it_is_written() {
        let id: [u8; 16] = std::array::from_fn(|at| at as u8);
        assert_eq!(parse_cluster_id("000102030405060708090a0b0c0d0e0f"), Some(id));
        assert_eq!(parse_cluster_id("00010203-0405-0607-0809-0A0B0C0D0E0F"), Some(id));
        for bad in ["", "00", "+0010203040506070809a0b0c0d0e0f1", "000102030405060708090a0b0c0d0e0g"] {
            assert_eq!(parse_cluster_id(bad), None, "{bad}");
        }
    }

    #[test]
    fn r1_inos_out_of_range_are_refused() {
        assert_eq!(Ino::new(ShardId(1 << 15), 1), None);
        assert_eq!(Ino::new(ShardId(0), 1 << 48), None);
        assert_eq!(Ino::new(ShardId(0), 0), None);
        assert!(!Ino(1 << 63 | 1).is_valid());
        assert!(!Ino(0).is_valid());
    }
}
