//! Errors of the command line. They are reported before anything starts, with exit code 2 and without leftovers.

use crate::load::ranks::loadgen;

fn refused(cases: &[(&str, &str)]) {
    let dir = tempfile::tempdir().unwrap();
    for (words, told) in cases {
        let output = loadgen(words, dir.path());
        let err = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && err.contains(told), "{words}: {err}");
        assert!(output.stdout.is_empty(), "{words}: it has not run");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "{words}");
    }
}

#[test]
fn options_that_mean_nothing_together_are_refused() {
    refused(&[
        ("replay --target pando:127.0.0.1:1 --osds 1", "--osds is for a cluster in this process"),
        ("replay --target posix:. --engine memory", "--engine is for a cluster in this process"),
        ("small-files --target posix:. --mds-cache-mib 5", "--mds-cache-mib is for a cluster in this process"),
        ("verify-acks acks --target posix:. --data .", "--data is for a cluster in this process"),
        ("replay --mds-pid 1", "--mds-pid is for a running cluster"),
        ("replay --target posix:. --client-threads 2", "--client-threads is for clients of Pando"),
        ("small-files --target posix:. --deadline 2", "--deadline is for clients of Pando"),
        ("replay --phases build", "start with the phase unpack"),
        ("replay --target posix:. --phases build,unpack", "in the order unpack, build, remove"),
        ("small-files --phases read", "start with the phase create"),
        ("small-files --experiment inline-2013 --files 7", "cannot be used with"),
        ("small-files --experiment inline-2013 --deadline 7", "cannot be used with"),
        ("floor --seconds 0", "`0` is too short"),
        ("floor --seconds NaN", "`NaN` is no duration"),
        ("floor --replicas 3", "leave --replicas out"),
        ("experiment multi-mds --spread false --rotate 5", "cannot rotate"),
        ("experiment multi-mds --workloads even --think-us 5", "cannot be used with"),
        ("experiment multi-mds --seconds 5", "--workloads"),
        ("experiment multi-mds --cache false,true", "give --cache one value"),
        ("experiment multi-mds --phases build", "start with the phase unpack"),
        ("experiment inline-limit --inline-limit 4096", "use --budgets and --limits"),
        ("experiment inline-limit --scale 0", "use 0.001 to 1000"),
        ("experiment inline-limit --limits 4,300", "use at most 256K"),
        ("experiment inline-limit --budgets 0", "use at least 1M"),
        ("small-files --experiment inline-2013 --shared-dir", "cannot be used with"),
        ("rename --entries 50 --flat 50", "50 entries only"),
        ("rename --entries 50 --flat 5 --warm 51", "50 entries only"),
        ("failover --victim 3", "there is no rank 3"),
    ]);
}

#[test]
fn addresses_that_are_none_are_named() {
    refused(&[
        ("replay --target pando:garbage:x", "`garbage:x` has no valid port"),
        ("replay --target pando:127.0.0.1:1,a/b", "`a/b` has no valid host"),
        ("replay --target pando:", "no mon is named"),
    ]);
}

/// A run may take hours, so it does not start if its results cannot be written.
#[test]
fn files_that_cannot_be_written_are_told_before_the_run() {
    refused(&[
        ("replay --json none/report.json", "cannot write none/report.json"),
        ("small-files --json none/report.json", "cannot write none/report.json"),
        ("floor --json .", "cannot write .: it is a directory"),
        ("migrate --html none/report.html", "cannot write none/report.html"),
        ("failover --html .", "it is a directory"),
        ("rename --json none/report.json", "cannot write none/report.json"),
        ("experiment multi-mds --html none/report.html", "cannot write none/report.html"),
        ("experiment multi-mds --workloads --chart none/ranks.svg", "cannot write none/ranks.svg"),
        ("experiment inline-limit --html none/report.html", "cannot write none/report.html"),
        ("replay --record-acks none/acks", "cannot write none/acks"),
        ("replay --json same --html same", "--json and --html name the same file"),
        ("replay --json same --record-acks same", "--json and --record-acks name the same file"),
    ]);
}
