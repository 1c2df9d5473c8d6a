//! [`Latencies`]: the counts of a histogram, as heartbeats carry them.

use prometheus::core::Collector;

/// The ends of the buckets, in seconds. They are part of the protocol (`ActivityReport`).
pub(crate) const BOUNDS: [f64; 17] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 25.0];

/// The number of durations in each bucket. The last bucket has no end.
#[derive(Clone, Copy, Debug, Default)]
pub struct Latencies([u64; BOUNDS.len() + 1]);

impl Latencies {
    /// Returns the sum of the histograms for all labels.
    pub fn of(histograms: &dyn Collector) -> Self {
        let mut sum = Self::default();
        for metric in histograms.collect().iter().flat_map(|family| family.get_metric()) {
            let histogram = metric.get_histogram();
            let totals = histogram.get_bucket().iter().map(|bucket| bucket.cumulative_count());
            let mut below = 0;
            for (count, total) in sum.0.iter_mut().zip(totals.chain([histogram.get_sample_count()])) {
                *count += total - below;
                below = total;
            }
        }
        sum
    }

    /// Returns the counts that were added after an earlier state.
    pub(crate) fn since(&self, earlier: &Self) -> Vec<u64> {
        self.0.iter().zip(earlier.0).map(|(count, earlier)| count - earlier).collect()
    }

    /// Adds the counts of a report.
    pub fn add(&mut self, buckets: &[u64]) {
        for (sum, count) in self.0.iter_mut().zip(buckets) {
            *sum = sum.saturating_add(*count);
        }
    }

    /// Estimates a quantile in seconds, as `histogram_quantile` of Prometheus does. Returns `None` without durations.
    pub fn quantile(&self, share: f64) -> Option<f64> {
        let counts = self.0.map(|count| count as f64);
        let mut remaining = share * counts.iter().sum::<f64>();
        if remaining == 0.0 {
            return None;
        }
        let mut start = 0.0;
        for (count, end) in counts.into_iter().zip(BOUNDS) {
            if remaining <= count {
                return Some(start + (end - start) * remaining / count);
            }
            remaining -= count;
            start = end;
        }
        Some(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Metrics;

    #[test]
    fn a_quantile_lies_within_its_bucket() {
        let histograms = Metrics::new("test").histograms("time_seconds", "Time.", "kind");
        assert_eq!(Latencies::of(&histograms).quantile(0.5), None);
        for (kind, seconds) in [("a", 0.0), ("a", 0.6), ("b", 1.0), ("b", 99.0)] {
            histograms.with_label_values(&[kind]).observe(seconds);
        }
        let quantiles = [0.25, 0.5, 0.99].map(|share| Latencies::of(&histograms).quantile(share).unwrap());
        assert_eq!(quantiles, [0.0001, 0.75, 25.0]);
    }
}
