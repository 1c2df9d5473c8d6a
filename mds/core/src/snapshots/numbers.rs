//! The inode numbers that clients see below `.snapshots`, and the way back from one to its inode (R107).

use pando_proto::Ino;
use pando_proto::random::mix;
use pando_proto::snapshots::SHOWN_BIT;

/// The name in `.snapshots` below which a shown number, in decimal digits, leads to its inode. No snapshot has the number 0.
pub const BY_NUMBER: &str = "@0";

/// Returns the number that an inode shows in a snapshot. With the snapshot 0, that is the number of its `.snapshots`.
pub fn shown_number(snapshot: u32, ino: Ino) -> Ino {
    Ino(mix(mix(snapshot.into()) ^ ino.0) | SHOWN_BIT)
}

/// Returns the inodes that would show this number in a snapshot. For a wrong snapshot, they look random.
pub fn inodes_behind(snapshot: u32, shown: Ino) -> impl Iterator<Item = Ino> {
    let hashes = [shown.0, shown.0 & !SHOWN_BIT];
    hashes.into_iter().map(move |hash| Ino(unmix(hash) ^ mix(snapshot.into()))).filter(|ino| ino.is_valid())
}

/// Undoes [`mix`]. The factors are the inverses of its factors, modulo 2^64.
fn unmix(mut x: u64) -> u64 {
    x = (x ^ (x >> 31) ^ (x >> 62)).wrapping_mul(0x3196_42b2_d24d_8ec3);
    x = (x ^ (x >> 27) ^ (x >> 54)).wrapping_mul(0x96de_1b17_3f11_9089);
    x ^ (x >> 30) ^ (x >> 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r107_a_shown_number_leads_back_to_its_inode() {
        for snapshot in 1..1000 {
            let ino = Ino(mix(snapshot.into()) >> 1 | 1);
            let shown = shown_number(snapshot, ino);
            assert!(inodes_behind(snapshot, shown).any(|found| found == ino));
            assert!(inodes_behind(snapshot + 1, shown).all(|found| found != ino));
        }
    }
}
