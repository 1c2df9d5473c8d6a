//! The files that a rule would remove now, for a dry run.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Candidate, Kept};

/// The reason why a file would go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The file has reached its age.
    Age,
    /// The directory holds too much, and the file is among the oldest ones.
    Size,
}

/// Chooses among all files of a walk, and returns the oldest one first. `counted_bytes` is the size of the directory, if
/// the cluster knows it. `max_bytes` is 0 without a limit.
pub fn preview(
    mut files: Vec<Candidate>,
    (kept, counted_bytes): (Kept, Option<u64>),
    max_bytes: u64,
    has_lasted: impl Fn(Range<i64>) -> bool,
) -> Vec<(Candidate, Cause)> {
    files.sort_by(|one, other| (one.age_order(), &one.path).cmp(&(other.age_order(), &other.path)));
    // The bytes of a file with several names go with the last one.
    let mut names = BTreeMap::<u64, (u64, usize)>::new();
    for file in &files {
        names.entry(file.ino).or_insert((file.size, 0)).1 += 1;
    }
    let listed_bytes = names.values().fold(kept.bytes, |sum, (size, _)| sum.saturating_add(*size));
    let mut bytes = counted_bytes.unwrap_or(listed_bytes);
    let mut causes = vec![None; files.len()];
    for cause in [Cause::Age, Cause::Size] {
        for (file, chosen) in files.iter().zip(&mut causes).filter(|(_, chosen)| chosen.is_none()) {
            let goes = match cause {
                Cause::Age => file.due_at.is_some_and(|due_at| has_lasted(file.arrived_at..due_at)),
                Cause::Size => max_bytes > 0 && bytes > max_bytes,
            };
            if goes && let Some((size, left)) = names.get_mut(&file.ino) {
                *chosen = Some(cause);
                *left -= 1;
                bytes = bytes.saturating_sub(if *left == 0 { *size } else { 0 });
            }
        }
    }
    files.into_iter().zip(causes).filter_map(|(file, cause)| Some((file, cause?))).collect()
}
