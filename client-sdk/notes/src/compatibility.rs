//! Test that this program continues the notes of commit 40230585, with their layout and the numbers of their kinds.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use crate::{Kind, NUMBER_BITS, Notes};

const REGION: &str = include_str!("../tests/data/40230585.txt");
/// The notes in [`REGION`], in their order.
const OLD_NOTES: [(Kind, &[u64], &str); 28] = [
    (Kind::Session, &[7], "cluster-id-16-b.nonce"),
    (Kind::Handle, &[11, 100, 1, 1], ""),
    (Kind::Stream, &[1], ""),
    (Kind::Mutation, &[12, 1, 100, 2, 3], ""),
    (Kind::Change, &[100], "name"),
    (Kind::LockChange, &[100, 13, 1], ""),
    (Kind::Unreported, &[100, 5], ""),
    (Kind::LostLocks, &[101], ""),
    (Kind::Scratch, &[102], ""),
    (Kind::ScratchWrites, &[103], ""),
    (Kind::Mount, &[40, 255, 50, 1, 1, 0, 1, 1, 0, 14, 15], ""),
    (Kind::OpenFile, &[14, 100, 1000, 1001, 10, 7, 0, 0], ""),
    (Kind::OpenDirectory, &[16, 104, 1, 1, 0], ""),
    (Kind::KernelSize, &[100, 4096, 8192], ""),
    (Kind::LockHolder, &[100, 13, 1, 14], ""),
    (Kind::LockWait, &[18, 900, 100, 14, 13, 900, 2, 0, 9, 0], ""),
    (Kind::Request, &[18, 100], ""),
    (Kind::Directory, &[104, 1, 2], "dir"),
    (Kind::StandIn, &[105, 104], ""),
    (Kind::SnapshotNode, &[106, 104, 1, 1, 0, 0], "file"),
    (Kind::SnapshotLocks, &[106], "rows"),
    (Kind::Loss, &[15], ""),
    (Kind::Parked, &[], "rows"),
    (Kind::Append, &[14, 900, 4096, 8192], "pieces"),
    (Kind::Job, &[900], ""),
    (Kind::UntoldJob, &[901], ""),
    (Kind::Attributes, &[104, 16872, 1000, 1001, 0, 0, 17], ""),
    (Kind::ListedPage, &[104], "a/b"),
];

fn old_bytes() -> Vec<u8> {
    let words = REGION.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace);
    words.flat_map(|word| u64::from_str_radix(word, 16).unwrap().to_le_bytes()).collect()
}

#[test]
fn r138_notes_of_40230585_are_inherited_with_their_kinds() {
    let file = File::from(Notes::create().unwrap().file().unwrap());
    file.write_all_at(&old_bytes(), 0).unwrap();
    let notes = Notes::inherit(file.into()).unwrap();
    // A new note must not take the place of an old one.
    let _new = notes.add(Kind::Change, &[u64::MAX; 3]);
    for (kind, words, bytes) in OLD_NOTES {
        let [found] = &notes.inherited(kind)[..] else { panic!("{kind:?} needs one note") };
        // A word that 40230585 lacks reads as 0.
        let mut expected = [0; 16];
        expected[..words.len()].copy_from_slice(words);
        assert_eq!((found.words(), found.bytes()), (expected, bytes.into()), "{kind:?}");
    }
    assert_eq!(notes.begin_numbers(), 2 << 44, "the numbers of two processes are used");
}

/// After a failed update, the old program continues the notes that the new one has changed.
#[test]
fn r138_notes_are_written_as_40230585_reads_them() {
    let notes = Notes::create().unwrap();
    assert_eq!([notes.begin_numbers(), notes.begin_numbers()], [0, 1 << NUMBER_BITS]);
    let removed = notes.add_with(Kind::Change, &[1], &[0; 520]);
    let _kept = OLD_NOTES.map(|(kind, words, bytes)| notes.add_with(kind, words, bytes.as_bytes()));
    drop(removed);
    let expected = old_bytes();
    let mut written = vec![0; expected.len()];
    File::from(notes.file().unwrap()).read_exact_at(&mut written, 0).unwrap();
    assert_eq!(written, expected);
}
