//! The choice between the disk and the page cache for a large read (R181).

use std::num::NonZeroUsize;

use lru::LruCache;
use parking_lot::Mutex;
use smart_default::SmartDefault;

/// Reads are counted for regions of so many addresses.
const REGION_PAGES: u64 = 1024;
/// A region is popular when as much was read of it as so many whole passes take.
const PASSES: u64 = 2;
/// The regions that are remembered: 256 GiB.
const MAX_REGIONS: NonZeroUsize = NonZeroUsize::new(1 << 16).unwrap();

/// The pages that were read of the most recent regions.
#[derive(SmartDefault)]
pub(super) struct Popularity(#[default(Mutex::new(LruCache::sparse(MAX_REGIONS)))] Mutex<LruCache<u64, u64>>);

impl Popularity {
    /// Counts a read. Returns true if its pages are worth their place in the page cache.
    pub fn count(&self, address: u64, pages: u64) -> bool {
        let mut regions = self.0.lock();
        let read = regions.get_or_insert_mut(address / REGION_PAGES, || 0);
        *read += pages;
        *read > PASSES * REGION_PAGES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r181_only_pages_that_are_read_again_and_again_are_cached() {
        let popularity = Popularity::default();
        let pass = || (0..40).filter(|read| popularity.count(read * 256, 256)).count();
        assert_eq!([pass(), pass(), pass(), pass()], [0, 0, 40, 40]);
    }
}
