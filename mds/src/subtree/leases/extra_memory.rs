//! The memory of the optional parts of grants: missed changes (R68), and bodies that are sent ahead (R69).

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{Grant, LeasedName};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Memory of these parts in all grants of a subtree that have not left (I8).
const MAX_BYTES: usize = 16 << 20;
/// Memory of a missed name, without the name itself.
const NAME_BYTES: usize = size_of::<LeasedName>() + 32;

/// A record of a grant, which holds the memory until the grant is encoded or dropped.
struct CountedRecord {
    record: Bytes,
    _memory: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for CountedRecord {
    fn as_ref(&self) -> &[u8] {
        &self.record
    }
}

/// See the [module](self).
pub(super) struct ExtraMemory(Arc<Semaphore>);

impl Default for ExtraMemory {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_BYTES)))
    }
}

impl ExtraMemory {
    /// Counts the optional parts of a grant, or removes them if there is no room.
    pub fn admit(&self, mut grant: Grant) -> Grant {
        let mut bytes: usize = grant.more_bodies.iter().map(|body| body.record.len()).sum();
        if let Some(missed) = &grant.missed {
            bytes += missed.names.iter().map(|entry| NAME_BYTES + entry.name.len()).sum::<usize>();
            bytes += size_of_val(&missed.files[..]);
        }
        let Some(inode) = grant.inodes.first_mut().filter(|_| bytes > 0) else { return grant };
        match Arc::clone(&self.0).try_acquire_many_owned(bytes as u32) {
            Ok(memory) => {
                inode.record = Bytes::from_owner(CountedRecord { record: inode.record.clone(), _memory: memory })
            }
            Err(_) => return Grant { missed: None, more_bodies: Vec::new(), ..grant },
        }
        grant
    }
}

#[cfg(test)]
mod tests {
    use pando_proto::mds::LeasedInode;

    use super::*;

    #[test]
    fn i8_grants_lose_their_optional_parts_while_many_have_not_left() {
        let record = |bytes: usize| vec![LeasedInode { ino: 7, record: vec![1; bytes].into() }];
        let grant = Grant { inodes: record(10), more_bodies: record(MAX_BYTES / 2), ..Grant::default() };
        let memory = ExtraMemory::default();
        let [first, second, third] = [(); 3].map(|()| memory.admit(grant.clone()));
        assert!(first == grant && second == grant);
        assert_eq!(third, Grant { inodes: record(10), ..Grant::default() });
        drop(first);
        assert!(memory.admit(grant.clone()) == grant);
    }
}
