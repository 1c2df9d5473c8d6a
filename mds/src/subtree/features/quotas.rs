//! The reports about the quota of a subtree's root (R97). `pando_mds_core::usage` has the checks of requests.

use std::time::Duration;

use pando_proto::mds::ReachedLimits;

/// Least time between two reports, because each one changes the map.
pub(in crate::subtree) const REPORT_PAUSE: Duration = Duration::from_secs(1);

/// An event after which a report may be due.
pub(in crate::subtree) enum QuotaEvent {
    /// The usage or the map has changed.
    Changed,
    /// The last report has ended, and so has [`REPORT_PAUSE`].
    Reported,
}

/// The reports of one subtree. One is under way at a time.
#[derive(Default)]
pub(in crate::subtree) struct QuotaReports {
    is_reporting: bool,
}

impl QuotaReports {
    /// Handles an event. `unreported` has the reached limits if the map says something else. Returns the next report.
    #[must_use]
    pub fn handle(&mut self, event: QuotaEvent, unreported: Option<ReachedLimits>) -> Option<ReachedLimits> {
        if self.is_reporting && matches!(event, QuotaEvent::Changed) {
            return None;
        }
        self.is_reporting = unreported.is_some();
        unreported
    }
}

#[cfg(test)]
mod tests {
    use super::QuotaEvent::{Changed, Reported};
    use super::*;

    #[test]
    fn r97_a_change_during_a_report_is_reported_after_it() {
        let full = Some(ReachedLimits { bytes: true, ..ReachedLimits::default() });
        let free = Some(ReachedLimits::default());
        let mut reports = QuotaReports::default();
        assert_eq!(reports.handle(Changed, None), None);
        assert_eq!(reports.handle(Changed, full), full);
        assert_eq!([None, free].map(|unreported| reports.handle(Changed, unreported)), [None, None]);
        assert_eq!(reports.handle(Reported, free), free);
        assert_eq!(reports.handle(Changed, full), None);
        assert_eq!(reports.handle(Reported, None), None);
        assert_eq!(reports.handle(Changed, full), full);
    }
}
