//! The signed tokens of a cache whose rights are limited (R76). A token that is missing or too old is fetched again.

use std::num::NonZeroUsize;

use lru::LruCache;
use pando_proto::Ino;
use pando_proto::mds::Placement;
use pando_proto::osd::{ObjectToken, WriteLimits};

/// Number of files whose tokens are kept, for reads and again for writes.
const MAX_FILES: NonZeroUsize = NonZeroUsize::new(4096).unwrap();

/// See the [module](self).
pub(in crate::cache) struct Tokens {
    /// By the file that has the objects, and by their vintage if they are shared (R106).
    for_reads: LruCache<(u64, Option<u32>), ObjectToken>,
    /// The tokens from the log. A large listing must not push them out.
    for_writes: LruCache<Ino, ObjectToken>,
}

fn lazily_allocated<K: std::hash::Hash + Eq>() -> LruCache<K, ObjectToken> {
    let mut tokens = LruCache::unbounded();
    tokens.resize(MAX_FILES);
    tokens
}

impl Tokens {
    pub fn new() -> Self {
        Self { for_reads: lazily_allocated(), for_writes: lazily_allocated() }
    }

    pub fn insert(&mut self, token: ObjectToken) {
        self.for_reads.put((token.ino, token.vintage), token);
        if token.writes.is_some() {
            self.for_writes.put(Ino(token.ino), token);
        }
    }

    pub fn for_read(&mut self, ino: Ino, placement: &Placement) -> Option<ObjectToken> {
        self.for_reads
            .get(&placement.shared.map_or((ino.0, None), |shared| (shared.ino, Some(shared.vintage))))
            .copied()
    }

    /// Returns a token that allows writes below `end` under a placement.
    pub fn for_write(&mut self, ino: Ino, placement: &Placement, end: u64) -> Option<ObjectToken> {
        // The copy may have reserved more than the rank knows yet.
        let is_enough = |limits: WriteLimits| {
            limits.max_size >= end && limits == WriteLimits { max_size: limits.max_size, ..WriteLimits::of(placement) }
        };
        self.for_writes.get(&ino).copied().filter(|token| token.writes.is_some_and(is_enough))
    }

    /// Forgets a token that an OSD has refused for a read, unless a newer one has come meanwhile.
    pub fn forget_for_reads(&mut self, refused: &ObjectToken) {
        if self.for_reads.peek(&(refused.ino, refused.vintage)) == Some(refused) {
            self.for_reads.pop(&(refused.ino, refused.vintage));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_needs_a_token_for_its_generation_and_its_end() {
        let placement = Placement { generation: 2, object_size: 10, max_size: 50, ..Placement::default() };
        let writes = Some(WriteLimits { max_size: 30, ..WriteLimits::of(&placement) });
        let token = ObjectToken { ino: 7, writes, ..Default::default() };
        let read_only = ObjectToken { ino: 7, epoch: 1, ..Default::default() };
        let mut tokens = Tokens::new();
        tokens.insert(token);
        tokens.insert(read_only);
        assert_eq!(tokens.for_write(Ino(7), &placement, 30), Some(token));
        assert_eq!(tokens.for_write(Ino(7), &placement, 31), None);
        assert_eq!(tokens.for_write(Ino(7), &Placement { generation: 4, ..placement }, 30), None);
        tokens.forget_for_reads(&token);
        assert_eq!(tokens.for_read(Ino(7), &placement), Some(read_only));
        tokens.forget_for_reads(&read_only);
        assert_eq!(tokens.for_read(Ino(7), &placement), None);
    }
}
