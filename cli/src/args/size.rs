//! Sizes that several commands take.

/// Reads an inline limit.
pub fn parse_inline_limit(text: &str) -> Result<u64, String> {
    pando_grammar::size::within(1, 0..=pando_proto::MAX_INLINE_BYTES)(text)
}
