use pando_proto::mds::RemovalManner::{AfterWork, Listed, Named, Recursive, Replaced, Unspecified};
use pando_proto::mds::{Attr, Remover, TrashKey};

use super::*;

/// Returns the entry of a file that a process has removed at a time.
fn file(time: i64, process: u32, program: &'static str, manner: RemovalManner) -> Entry {
    Entry {
        key: TrashKey { name: time.to_string().into(), removed_at: time, ino: 1 },
        attr: Attr { kind: FileKind::File.into(), ..Attr::default() },
        remover: Remover { process, program: program.into(), manner: manner.into(), ..Remover::default() },
        ..Entry::default()
    }
}

/// Judges the entries of a directory that `anchor` has removed. The longest pause is 600.
fn in_removed(anchor: Entry, entries: &[Entry]) -> Vec<RestoreChoice> {
    let deletion = Deletion { anchors: vec![anchor.clone()], since: 600, is_by_time: false };
    deletion.judge(&[Directory { removal: Some(&anchor), entries }])[0].iter().map(|(_, choice)| *choice).collect()
}

fn in_living(entries: &[Entry]) -> Vec<RestoreChoice> {
    let anchors = find_anchor(entries.iter()).into_iter().cloned().collect();
    Deletion { anchors, since: 600, is_by_time: false }.judge(&[Directory { removal: None, entries }])[0]
        .iter()
        .map(|(_, choice)| *choice)
        .collect()
}

#[test]
fn r116_names_of_other_processes_are_separate_unless_these_were_interrupted() {
    let entries = [
        file(1, 1, "rm", Named),
        file(2, 2, "sqlite3", AfterWork),
        file(3, 3, "worker", Listed),
        file(4, 4, "rm", Recursive),
        file(5, 0, "", Replaced),
        file(6, 0, "", Unspecified),
        file(7, 9, "rm", Recursive),
    ];
    let verdicts = in_removed(file(8, 9, "rm", Named), &entries);
    assert_eq!(verdicts, [Separate, Separate, Separate, Restored, RestoreChoice::Replaced, Separate, Restored]);
}

#[test]
fn r116_a_slow_deletion_is_whole_and_a_long_pause_ends_it() {
    let interrupted = |time| file(time, 1, "rm", Recursive);
    let entries = [interrupted(1), interrupted(1000), interrupted(1500), file(2000, 2, "rm", Recursive)];
    assert_eq!(in_removed(file(9000, 2, "rm", Named), &entries), [Older, Restored, Restored, Restored]);
}

#[test]
fn r116_the_journal_of_the_program_that_removes_the_tree_is_separate() {
    let mut relisted = file(5, 1, "python3", Listed);
    relisted.remover.listing = 2;
    let step = |time, manner| file(time, 1, "python3", manner);
    let entries = [step(1, AfterWork), step(2, Listed), step(3, Named), file(4, 2, "python3", Listed), relisted];
    assert_eq!(in_removed(step(6, Named), &entries), [Separate, Uncertain, Separate, Uncertain, Restored]);
    assert_eq!(in_removed(step(6, Named), &[step(1, AfterWork), step(2, Named)]), [Uncertain, Restored]);
}

#[test]
fn r116_a_name_that_the_last_program_has_removed_repeatedly_is_separate() {
    let step = |time, manner| file(time, 1, "python3", manner);
    let journal = |time| {
        let mut entry = step(time, AfterWork);
        entry.key.name = "journal".into();
        entry
    };
    let entries = [journal(1), journal(2), step(3, AfterWork)];
    assert_eq!(in_removed(step(4, Named), &entries), [Separate, Separate, Uncertain]);
}

#[test]
fn r116_entries_without_a_process_are_uncertain() {
    let old = |time| file(time, 0, "", Unspecified);
    assert_eq!(
        in_removed(old(1000), &[old(1), old(998), file(999, 1, "sqlite3", AfterWork)]),
        [Older, Uncertain, Separate]
    );
}

#[test]
fn r116_a_program_that_is_still_busy_is_not_taken_for_the_deletion() {
    let entries = [file(1, 1, "rm", Named), file(2, 2, "rm", Named), file(5000, 3, "sqlite3", AfterWork)];
    assert_eq!(in_living(&entries), [Uncertain, Restored, Separate]);
    assert_eq!(in_living(&[file(1, 1, "git", Named), file(2, 2, "git", Listed)]), [Separate, Restored]);
}
