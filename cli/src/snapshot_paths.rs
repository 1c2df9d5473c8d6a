//! Snapshots that a command line names by their paths, as `pando snapshot create` prints them.

use std::path::Path;

use pando_proto::snapshots::DIRECTORY;

use crate::failure::Failure;
use crate::output::text_of;

/// Splits `DIR/.snapshots/NAME` into the directory and the name.
pub fn split(path: &Path) -> Option<(&Path, &str)> {
    let dir = path.parent().filter(|above| above.ends_with(DIRECTORY))?.parent()?;
    Some((if dir.as_os_str().is_empty() { Path::new("/") } else { dir }, path.file_name()?.to_str()?))
}

/// Returns the directory and the name for each snapshot in `DIR NAME...`. The path of a snapshot may replace each word.
pub fn all_named<'a>(first: &'a Path, others: &'a [String]) -> Result<Vec<(&'a Path, &'a str)>, Failure> {
    let mut named = Vec::from_iter(split(first));
    let dir = named.first().map_or(first, |(dir, _)| dir);
    named.extend(others.iter().map(|word| split(Path::new(word)).unwrap_or((dir, word))));
    if named.is_empty() { Err(name_is_missing(first)) } else { Ok(named) }
}

pub fn name_is_missing(dir: &Path) -> Failure {
    Failure::Usage(format!("add the name of a snapshot: `pando snapshot ls {}` lists them", text_of(dir)))
}
