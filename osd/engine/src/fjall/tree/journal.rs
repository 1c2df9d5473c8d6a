//! Check and sealing of fjall's journals, before fjall opens them.
//!
//! fjall truncates a journal at the first invalid batch, without an error. That is right for the batch that was being
//! written when the process died. Anywhere else the disk has lost acknowledged commits. The three keyspaces are written
//! into tables at different times, so they may then show different states, and the copy is useless (I1, I10).
//!
//! Layout of a journal in fjall 3 (`journal/entry.rs`), little endian:
//!
//! - A batch is a start (`01`, items u32, number u64), its items, and an end (`03`, checksum u64, `FJL 03`).
//! - An item is `02`, type u8, compression u8, keyspace u64, key length u16, length u32, stored length u32, key, value;
//!   or `04`, keyspace u64.
//! - Files are created long and full of zeros. Each batch is synced before the next one begins.
//!
//! fjall verifies the checksum (XXH3 of the items), and refuses to open a journal with a wrong one. The last batch is
//! an exception: after a power cut, any of its sectors may be missing on the disk, and read as zeros. fjall truncates
//! such a batch only if its structure is damaged, and reports damage if only the checksum is wrong. So this module
//! truncates it.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use pando_rpc::directory::sync as sync_directory;
use xxhash_rust::xxh3::xxh3_64;

use crate::DirectoryError;
use crate::directory::{allocated_bytes, if_present};
use crate::fjall::position::Position;

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
const MAGIC: [u8; 4] = *b"FJL\x03";
const START_BYTES: usize = 1 + 4 + 8;
/// Bytes of an item before its key.
const ITEM_BYTES: usize = 1 + 1 + 1 + 8 + 2 + 4 + 4;
const CLEAR_BYTES: usize = 1 + 8;
const END_BYTES: usize = 1 + 8 + 4;
/// Zeros at the end are skipped in steps of this size.
const ZERO_STEP_BYTES: usize = 4096;
/// The smallest unit that a disk writes.
const SECTOR_BYTES: usize = 512;

/// Refuses a database that has lost more than the batch that was being written, and truncates that batch. Returns
/// whether the newest journal ends with a complete batch now.
///
/// # Errors
/// [`DirectoryError::DamagedStore`], or an error of the operating system.
pub(super) fn check(dir: &Path) -> Result<bool, DirectoryError> {
    let io = |error: io::Error| DirectoryError::from_io(dir, &error);
    let journals = journals(dir).map_err(io)?;
    let position = Position::read(dir).map_err(io)?;
    if let Some(position) = position
        && journals.last().is_none_or(|(newest, _)| *newest < position.journal)
    {
        let file = path(dir, position.journal);
        return Err(DirectoryError::damaged_store(dir, &file, "is missing, and commits with it".to_owned()));
    }
    let mut is_whole = false;
    for (index, (number, journal)) in journals.iter().enumerate() {
        let bytes = std::fs::read(journal).map_err(io)?;
        let sealed = index + 1 < journals.len();
        let found = find_end(&bytes, sealed);
        if let JournalEnd::Damaged(at) = found {
            let why = format!("is damaged at byte {at}, and later commits would be lost with it");
            return Err(DirectoryError::damaged_store(dir, journal, why));
        }
        let end = if let JournalEnd::Torn(at) = found { at } else { bytes.len() };
        if position.is_some_and(|position| position.journal == *number && !reaches(&bytes[..end], position.batch)) {
            let why = format!("ends at byte {end}, before commits that were acknowledged");
            return Err(DirectoryError::damaged_store(dir, journal, why));
        }
        if let JournalEnd::Torn(at) = found {
            truncate_journal(journal, at).map_err(io)?;
        }
        is_whole = found != JournalEnd::Invalid;
    }
    Ok(is_whole)
}

/// Begins a new journal, as fjall does only after 64 MB. fjall deletes the old one when its content is in tables. The
/// database must be closed, and its newest journal must end with a complete batch.
pub(super) fn seal(dir: &Path) -> io::Result<()> {
    let number = newest(dir)?;
    // A killed process may have left a batch that is not synced. A sealed journal must never be torn.
    File::open(path(dir, number))?.sync_all()?;
    File::create_new(path(dir, number + 1))?.sync_all()?;
    sync_directory(dir)
}

/// Returns the bytes that the newest journal takes on the disk.
pub(super) fn newest_bytes(dir: &Path) -> io::Result<u64> {
    let Some((_, journal)) = journals(dir)?.pop() else { return Ok(0) };
    Ok(allocated_bytes(&std::fs::metadata(journal)?))
}

/// Returns the bytes that all journals take on the disk. Those that fjall deletes meanwhile do not count.
pub(super) fn held_bytes(dir: &Path) -> io::Result<u64> {
    Ok(journals(dir)?.iter().filter_map(|(_, journal)| journal.metadata().ok()).map(|it| allocated_bytes(&it)).sum())
}

fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number}.jnl"))
}

/// Returns whether a journal contains this batch or a later one.
fn reaches(mut bytes: &[u8], number: u64) -> bool {
    while let Ok(found) = batch(bytes) {
        if found.number >= number {
            return true;
        }
        bytes = &bytes[found.length..];
    }
    false
}

/// Returns whether the journals contain no batch.
pub(super) fn is_empty(dir: &Path) -> io::Result<bool> {
    for (_, journal) in journals(dir)? {
        let mut first = [0];
        if File::open(journal)?.read(&mut first)? == 1 && first != [0] {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the number of the newest journal.
pub(super) fn newest(dir: &Path) -> io::Result<u64> {
    Ok(journals(dir)?.last().map_or(0, |(number, _)| *number))
}

/// Returns the journals, oldest first. Files with other names are ignored; fjall reports them.
fn journals(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let Some(entries) = if_present(std::fs::read_dir(dir))? else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let number = path.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| stem.parse::<u64>().ok());
        if let Some(number) = number
            && path.extension().is_some_and(|extension| extension == "jnl")
        {
            found.push((number, path));
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// State of the end of a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JournalEnd {
    /// The journal ends with a complete batch.
    Whole,
    /// The last batch was being written: its end, or sectors before it, are missing. The batch begins at this byte.
    Torn(usize),
    /// The last batch is invalid although all of it is there. fjall refuses or truncates it.
    Invalid,
    /// The journal is damaged from this byte on, and more is lost than the batch that was being written.
    Damaged(usize),
}

/// Finds out how a journal ends. Nothing was being written in a `sealed` journal.
fn find_end(bytes: &[u8], sealed: bool) -> JournalEnd {
    let bytes = &bytes[..written_length(bytes)];
    // The complete batches end at `good`, and the last one of them has the number `last`.
    let mut good = 0;
    let mut last = None;
    // These two have the same meaning, without the last complete batch.
    let mut good_before = 0;
    let mut last_before = None;
    let mut stopped = loop {
        match batch(&bytes[good..]) {
            Ok(batch) => {
                good_before = good;
                last_before = last;
                good += batch.length;
                last = Some(batch.number);
            }
            Err(at) => break good + at,
        }
    };
    // The last batch may look complete although sectors in its middle are missing.
    if !sealed && !is_intact(&bytes[good_before..good]) && lacks_sectors(&bytes[..good], good_before) {
        if good < bytes.len() {
            // Another batch follows, so this one had been synced, and the damage is no torn write.
            return JournalEnd::Damaged(good_before);
        }
        stopped = good;
        good = good_before;
        last = last_before;
    }
    let rest = &bytes[good..];
    if rest.is_empty() {
        return JournalEnd::Whole;
    }
    // Bytes remain after the complete batches. A valid later batch among them shows that the disk has lost synced data.
    let later = |at: usize| batch(&rest[at..]).is_ok_and(|batch| last.is_none_or(|last| batch.number > last));
    // The damaged batch begins at 0.
    let mut starts = (1..rest.len()).filter(|at| rest[*at] == START);
    if sealed || starts.any(later) {
        return JournalEnd::Damaged(good);
    }
    // A power cut leaves a batch that ends early or lacks sectors. Other invalid batches are left to fjall.
    if stopped >= bytes.len() || lacks_sectors(bytes, good) { JournalEnd::Torn(good) } else { JournalEnd::Invalid }
}

/// Returns whether a sector from `from` on contains only zeros. The rest of the first sector counts as one, because the
/// sector was not written alone.
fn lacks_sectors(bytes: &[u8], from: usize) -> bool {
    let first = from.next_multiple_of(SECTOR_BYTES).min(bytes.len());
    let empty = |part: &[u8]| *part == [0; SECTOR_BYTES][..part.len()];
    from < first && empty(&bytes[from..first])
        || bytes[first..].as_chunks::<SECTOR_BYTES>().0.iter().any(|sector| empty(sector))
}

/// Returns whether the checksum of a complete batch is right. An empty slice counts as right.
fn is_intact(batch: &[u8]) -> bool {
    let Some(end) = batch.len().checked_sub(END_BYTES) else { return batch.is_empty() };
    let items = batch.get(START_BYTES..end).unwrap_or_default();
    field(batch, end + 1).map(u64::from_le_bytes) == Some(xxh3_64(items))
}

/// Truncates a journal at the start of its last batch.
fn truncate_journal(journal: &Path, at: usize) -> io::Result<()> {
    tracing::warn!(journal = %journal.display(), at, "cutting off the batch that was being written at a power cut");
    let file = File::options().write(true).open(journal)?;
    file.set_len(at as u64)?;
    file.sync_all()
}

/// Returns where the zeros at the end begin.
fn written_length(bytes: &[u8]) -> usize {
    let Some(last) = bytes.chunks(ZERO_STEP_BYTES).rposition(|step| *step != [0; ZERO_STEP_BYTES][..step.len()]) else {
        return 0;
    };
    let end = bytes.len().min((last + 1) * ZERO_STEP_BYTES);
    bytes[..end].iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

struct Batch {
    number: u64,
    length: usize,
}

/// Returns the batch that begins here, if it is complete. The error is the length of its valid part.
fn batch(bytes: &[u8]) -> Result<Batch, usize> {
    if bytes.first() != Some(&START) {
        return Err(0);
    }
    let ends = bytes.len();
    let items = u32::from_le_bytes(field(bytes, 1).ok_or(ends)?);
    let number = u64::from_le_bytes(field(bytes, 5).ok_or(ends)?);
    let mut at = START_BYTES;
    for _ in 0..items {
        at += match bytes.get(at) {
            Some(&ITEM) => {
                let key = usize::from(u16::from_le_bytes(field(bytes, at + 11).ok_or(ends)?));
                let value = u32::from_le_bytes(field(bytes, at + 17).ok_or(ends)?) as usize;
                ITEM_BYTES + key + value
            }
            Some(&CLEAR) => CLEAR_BYTES,
            _ => return Err(at),
        };
    }
    if bytes.get(at) != Some(&END) {
        return Err(at);
    }
    let length = at + END_BYTES;
    if field(bytes, at + 9) == Some(MAGIC) { Ok(Batch { number, length }) } else { Err(length) }
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..at.checked_add(N)?)?.try_into().ok()
}

#[cfg(test)]
mod tests;
