//! The verdicts on waits, errors and answers of `pando status`.

use std::time::Duration;

use pando_proto::Errno;
use pando_torture::for_tests::{Event, Impact, Monitor, Operation, WorkerId};

const WORKER: WorkerId = WorkerId { client: 1, is_writer: true };

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Returns a monitor with a limit of 20 s, and a call that began at second 100 during a fault with this impact.
fn waiting(operation: Operation, impact: Option<Impact>) -> Monitor {
    let mut monitor = Monitor::new(at(20));
    if let Some(impact) = impact {
        monitor.begin_impact(impact);
    }
    monitor.handle_event(at(100), Event::CallBegan { worker: WORKER, operation, path: "f".into() });
    monitor
}

#[test]
fn a_call_that_never_returns_fails_once() {
    for impact in [None, Some(Impact::CutOff(0)), Some(Impact::NoSpace)] {
        let mut monitor = waiting(Operation::Sync, impact);
        monitor.check_stalls(at(120));
        assert!(!monitor.has_failed());
        monitor.check_stalls(at(121));
        monitor.check_stalls(at(122));
        assert_eq!(monitor.mismatch_count, 1, "{impact:?}");
        assert_eq!(monitor.mismatches[0].operation, "at 121.0 s, fsync of f by mount-1");
    }
}

#[test]
fn a_wait_counts_from_the_end_of_an_outage_or_of_a_cut() {
    for impact in [Impact::Outage, Impact::CutOff(1), Impact::Paused(1)] {
        let mut monitor = waiting(Operation::Sync, Some(impact));
        monitor.check_stalls(at(200));
        monitor.end_impact(at(200));
        monitor.check_stalls(at(220));
        assert!(!monitor.has_failed(), "{impact:?}");
        monitor.handle_event(at(221), Event::CallReturned { worker: WORKER });
        assert!(monitor.has_failed(), "{impact:?}");
    }
}

#[test]
fn an_error_needs_a_fault_that_explains_it() {
    for (impact, operation, errno, is_accepted) in [
        (None, Operation::Write, Errno::ENOSPC, false),
        (Some(Impact::NoSpace), Operation::Write, Errno::ENOSPC, true),
        (Some(Impact::NoSpace), Operation::Write, Errno::EIO, false),
        (Some(Impact::CutOff(1)), Operation::Sync, Errno::EIO, true),
        (Some(Impact::CutOff(0)), Operation::Sync, Errno::EIO, false),
        (Some(Impact::Outage), Operation::Sync, Errno::EIO, false),
    ] {
        let mut monitor = waiting(operation, impact);
        monitor.handle_event(at(101), Event::CallFailed { worker: WORKER, errno: errno.0, message: String::new() });
        assert_eq!(monitor.has_failed(), !is_accepted, "{impact:?} {operation:?} {errno:?}");
    }
}

#[test]
fn r61_a_delete_in_a_full_cluster_fails_only_where_another_mount_writes() {
    for (path, is_accepted) in [("rank-1/writer-1/f", false), ("rank-1/shared/f", true)] {
        let mut monitor = waiting(Operation::Sync, Some(Impact::NoSpace));
        monitor.handle_event(
            at(101),
            Event::CallBegan { worker: WORKER, operation: Operation::Unlink, path: path.into() },
        );
        monitor.handle_event(
            at(101),
            Event::CallFailed { worker: WORKER, errno: Errno::ENOSPC.0, message: String::new() },
        );
        assert_eq!(monitor.has_failed(), !is_accepted, "{path}");
    }
}

#[test]
fn a_mount_may_report_a_loss_late_but_only_once_and_a_full_disk_loses_nothing() {
    for (impact, Errno(errno), may_lose) in
        [(Impact::CutOff(1), Errno::EIO, true), (Impact::NoSpace, Errno::ENOSPC, false)]
    {
        let mut monitor = waiting(Operation::Sync, Some(impact));
        monitor.end_impact(at(100));
        for (second, is_accepted) in [(500, may_lose), (600, false)] {
            let close = Event::CallBegan { worker: WORKER, operation: Operation::Close, path: "f".into() };
            monitor.handle_event(at(second), close);
            monitor.handle_event(at(second), Event::CallFailed { worker: WORKER, errno, message: String::new() });
            assert_eq!(monitor.has_failed(), !is_accepted, "{impact:?}");
        }
    }
}

#[test]
fn only_a_paused_mount_may_read_wrong_bytes() {
    for (impact, is_accepted) in [(Impact::Paused(1), true), (Impact::Paused(0), false), (Impact::CutOff(1), false)] {
        let mut monitor = waiting(Operation::Read, Some(impact));
        let wrong = Event::WrongResult { worker: WORKER, path: "f".into(), took: at(1), violation: String::new() };
        monitor.handle_event(at(101), wrong.clone());
        assert_eq!(monitor.has_failed(), !is_accepted, "{impact:?}");
        monitor.end_impact(at(102));
        monitor.handle_event(at(110), wrong);
        assert!(monitor.has_failed());
    }
}

#[test]
fn status_has_to_name_a_stall_also_in_an_outage() {
    let mut monitor = waiting(Operation::Sync, Some(Impact::Outage));
    assert!(!monitor.needs_status(at(101)) && monitor.needs_status(at(110)));
    monitor.check_healthy_status(at(112), "healthy");
    monitor.note_unhealthy_status(at(113));
    monitor.check_healthy_status(at(125), "healthy");
    assert!(!monitor.has_failed());
    monitor.check_healthy_status(at(126), "healthy");
    assert!(monitor.has_failed());
}

#[test]
fn status_need_not_know_the_waits_of_a_cut_off_client() {
    let mut monitor = waiting(Operation::Sync, Some(Impact::CutOff(1)));
    monitor.check_healthy_status(at(150), "healthy");
    assert!(!monitor.has_failed());
}
