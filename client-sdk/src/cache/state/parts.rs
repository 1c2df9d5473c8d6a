//! The parts of `CacheState`. Each owns its fields, and knows nothing of the steps that connect it with the others.

pub(in crate::cache) mod authors;
pub(in crate::cache) mod buffers;
pub(in crate::cache) mod effects;
pub(in crate::cache) mod leases;
pub(in crate::cache) mod log;
pub(in crate::cache) mod losses;
pub(in crate::cache) mod mappings;
pub(in crate::cache) mod running_recall;
pub(in crate::cache) mod space;
pub(in crate::cache) mod stream;
pub(in crate::cache) mod tokens;
pub(in crate::cache) mod unstored;
pub(in crate::cache) mod window;
