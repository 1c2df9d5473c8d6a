//! The text of names, times, modes, sizes and progress.

use std::time::Duration;

use pando::for_tests::{Progress, bytes_text, counts_text, mode_text, put_name, time_text};
use pando_client::FileKind;
use pando_proto::shown;
use serde_json::{Map, Value, json};

#[test]
fn odd_names_are_shown_escaped() {
    assert_eq!(shown("Größe".as_bytes()), "Größe");
    assert_eq!(shown(b"a\xff\nb"), "a\\xff\\nb");
    let mut object = Map::new();
    put_name(&mut object, "name", b"\xfe");
    assert_eq!(Value::Object(object), json!({"name": "\\xfe", "escaped": true}));
}

#[test]
fn times_are_dates() {
    assert_eq!(time_text(0), "1970-01-01 00:00:00");
    assert_eq!(time_text(951_782_400_000_000_000), "2000-02-29 00:00:00");
    assert_eq!(time_text(-1), "1969-12-31 23:59:59");
    assert_eq!(time_text(1_700_000_000_123_456_789), "2023-11-14 22:13:20");
}

#[test]
fn modes_and_sizes_read_as_usual() {
    assert_eq!(mode_text(FileKind::Directory, 0o1777), "drwxrwxrwt");
    assert_eq!(mode_text(FileKind::File, 0o4644), "-rwSr--r--");
    assert_eq!(
        (bytes_text(1023), bytes_text(1536), bytes_text(5 << 30)),
        ("1023 B".into(), "1.50 KiB".into(), "5.00 GiB".into())
    );
}

#[test]
fn the_bar_names_files_bytes_and_rate() {
    let second = Duration::from_secs(1);
    assert_eq!(counts_text((3, 2048), (10, 4096), 2 * second), "3 of 10 files, 2.00 KiB of 4.00 KiB, 1.00 KiB/s");
    assert_eq!(counts_text((30, 0), (10, 0), second), "30 of 30 files, 30/s");
    assert_eq!(counts_text((0, 0), (0, 0), Duration::ZERO), "0 of 0 files, 0/s");
}

#[test]
fn the_sum_counts_what_is_done() {
    let progress = Progress::new(true);
    assert!(!progress.is_shown());
    progress.add_found(1);
    assert_eq!(progress.sum(), "0 files");
    progress.add_done(2048);
    assert_eq!((progress.sum().as_str(), progress.done()), ("1 file (2.00 KiB)", (1, 2048)));
}
