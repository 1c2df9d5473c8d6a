//! [`SpaceLimits`]: the limits of buffers and logs that follow from the free space of the cluster (R42).

/// Largest size of all logs, in bytes.
const MAX_LOG_BYTES: usize = 16 << 20;
/// Largest size of all logs while the cluster has little space. They have to fit into the reserve of a full disk.
const LOW_SPACE_LOG_BYTES: usize = 1 << 20;
/// The logs take at most this part of the free space, but may always take so many bytes. A small cluster fills up
/// between two questions about its space, and its reserve has to take the logs of several clients.
const FREE_SPACE_DIVISOR: u64 = 256;
const MIN_LOG_BYTES: usize = 128 << 10;
/// The cluster has little space if fewer bytes are free, and less than half of it.
const MIN_FREE_BYTES: u64 = 2 << 30;

/// See the [module](self).
#[derive(Debug, PartialEq)]
pub(in crate::cache) struct SpaceLimits {
    /// The data pool may refuse writes soon, so they are not buffered.
    pub is_low: bool,
    /// The largest size of all logs, in bytes.
    pub max_log_bytes: usize,
}

impl SpaceLimits {
    /// The limits until the cluster has reported its space.
    pub const AMPLE: Self = Self { is_low: false, max_log_bytes: MAX_LOG_BYTES };

    pub fn new(free_bytes: u64, total_bytes: u64) -> Self {
        let is_low = free_bytes < MIN_FREE_BYTES.min(total_bytes / 2);
        let largest = if is_low { LOW_SPACE_LOG_BYTES } else { MAX_LOG_BYTES };
        let share = usize::try_from(free_bytes / FREE_SPACE_DIVISOR).unwrap_or(largest);
        Self { is_low, max_log_bytes: share.clamp(MIN_LOG_BYTES, largest) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn r42_logs_shrink_with_the_free_space() {
        assert_eq!(SpaceLimits::new(50 * GIB, 100 * GIB), SpaceLimits::AMPLE);
        assert_eq!(SpaceLimits::new(GIB, 2 * GIB), SpaceLimits { is_low: false, max_log_bytes: 4 << 20 });
        assert_eq!(SpaceLimits::new(GIB, 100 * GIB), SpaceLimits { is_low: true, max_log_bytes: 1 << 20 });
        assert_eq!(SpaceLimits::new(0, 100 * GIB), SpaceLimits { is_low: true, max_log_bytes: 128 << 10 });
    }
}
