//! Long passes through files, whose pages would replace everything else in the kernel's cache (R182).

use std::num::NonZeroUsize;
use std::ops::Range;

use lru::LruCache;

/// A pass keeps this part of the machine's memory, unless an option says otherwise.
const MEMORY_DIVISOR: u64 = 4;
/// The passes that are followed at the same time.
const MAX_PASSES: NonZeroUsize = NonZeroUsize::new(64).unwrap();
/// Pages are dropped in steps of this size. The newest ones stay, because the kernel has read ahead of the program.
const STEP_BYTES: u64 = 16 << 20;
/// The bytes that a pass may have left out in all, because the kernel sends several reads at a time.
const MAX_GAP_BYTES: u64 = 1 << 20;

struct Pass {
    /// The pages from here on are dropped next.
    drop_from: u64,
    /// The end that the pass would have without its gaps.
    end: u64,
}

/// The newest passes, by their files and threads.
pub struct Passes {
    kept_bytes: u64,
    passes: LruCache<(u64, u32), Pass>,
}

impl Passes {
    /// Each pass keeps its first `kept_bytes`.
    pub fn new(kept_bytes: Option<u64>) -> Self {
        let memory_bytes = || {
            let machine = rustix::system::sysinfo();
            machine.totalram as u64 * u64::from(machine.mem_unit)
        };
        Self {
            kept_bytes: kept_bytes.unwrap_or_else(|| memory_bytes() / MEMORY_DIVISOR),
            passes: LruCache::new(MAX_PASSES),
        }
    }

    /// Notes that a thread fills pages. Returns the range whose pages the kernel should drop now.
    ///
    /// The kernel asks only for pages that it lacks. So a pass ends where other programs have filled the cache.
    pub fn note_fill(&mut self, ino: u64, thread: u32, range: Range<u64>) -> Option<Range<u64>> {
        let new = || Pass { drop_from: range.start.saturating_add(self.kept_bytes), end: range.start };
        let pass = self.passes.get_or_insert_mut((ino, thread), new);
        if range.start.abs_diff(pass.end) > MAX_GAP_BYTES {
            *pass = new();
        }
        pass.end += range.end - range.start;
        if pass.end.saturating_sub(pass.drop_from) < 2 * STEP_BYTES {
            return None;
        }
        let start = pass.drop_from;
        pass.drop_from += STEP_BYTES;
        Some(start..pass.drop_from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Reads whole MiB of a file, and returns the dropped ones.
    fn read(passes: &mut Passes, thread: u32, places: impl Iterator<Item = u64>) -> Vec<Range<u64>> {
        let dropped = places.filter_map(|place| passes.note_fill(7, thread, place * MIB..(place + 1) * MIB));
        dropped.map(|range| range.start / MIB..range.end / MIB).collect()
    }

    #[test]
    fn r182_a_pass_keeps_its_start_and_its_newest_pages() {
        let mut passes = Passes::new(Some(100 * MIB));
        assert_eq!(read(&mut passes, 1, 10..141), []);
        assert_eq!(read(&mut passes, 2, 500..600), []);
        assert_eq!(read(&mut passes, 1, 141..170), [110..126, 126..142]);
    }

    #[test]
    fn r182_a_pass_spares_the_scattered_pages_of_others() {
        assert_eq!(read(&mut Passes::new(Some(0)), 1, (0..1000).filter(|place| place % 10 != 0)), []);
    }

    #[test]
    fn r182_reads_in_no_order_drop_nothing() {
        assert_eq!(read(&mut Passes::new(Some(0)), 1, (0..1000).map(|step| step * 7 % 1000)), []);
        assert_eq!(read(&mut Passes::new(Some(u64::MAX)), 1, 5..1000), []);
    }
}
