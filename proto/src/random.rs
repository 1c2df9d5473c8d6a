//! Seeded numbers that are the same on every machine and in every release. Placement and recorded seeds rely on that.

/// The increment of SplitMix64: 2^64 divided by the golden ratio.
pub const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// Mixes the bits of a number: the finalizer of SplitMix64 (Steele, Lea and Flood, 2014).
#[inline]
pub fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Returns the next number of SplitMix64.
#[inline]
pub fn splitmix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(GOLDEN);
    mix(*state)
}

/// Returns the next number of Marsaglia, "Xorshift RNGs" (2003). The state must not be 0.
#[inline]
pub fn xorshift(state: &mut u64) -> u64 {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    *state
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_generators_give_their_published_numbers() {
        assert_eq!(super::splitmix(&mut 0), 0xe220_a839_7b1d_cdaf);
        assert_eq!(super::xorshift(&mut 88_172_645_463_325_252), 8_748_534_153_485_358_512);
    }
}
