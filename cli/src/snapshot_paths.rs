//! Snapshots that a command line names by their paths, as `pando snapshot create` prints them.

use std::path::Path;

use pando_proto::snapshots::DIRECTORY;

use crate::failure::{Failure, Result};
use crate::output::text_of;

/// Splits `DIR/.snapshots/NAME` into the directory and the name.
pub fn split(path: &Path) -> Option<(&Path, &str)> {
    let dir = path.parent().filter(|above| above.ends_with(DIRECTORY))?.parent()?;
    Some((if dir.as_os_str().is_empty() { Path::new("/") } else { dir }, path.file_name()?.to_str()?))
}

/// Returns the directory and the name for each snapshot in `DIR NAME...`. The path of a snapshot may replace each word.
pub fn all_named<'a>(first: &'a Path, others: &'a [String]) -> Result<Vec<(&'a Path, &'a str)>> {
    let mut named = Vec::from_iter(split(first));
    let dir = named.first().map_or(first, |(dir, _)| dir);
    for word in others {
        let path = Path::new(word);
        named.push(match split(path) {
            None => (dir, word),
            Some(found) if path.is_absolute() => found,
            // Other directories often have a snapshot of the same name, so a relative path must not lead to the root.
            Some((_, name)) if path.strip_prefix(".").unwrap_or(path).starts_with(DIRECTORY) => (dir, name),
            Some(_) => {
                let word = text_of(path);
                return Err(Failure::Usage(format!("{word}: write only the name, or the path with `/` at its start")));
            }
        });
    }
    if named.is_empty() { Err(name_is_missing(first)) } else { Ok(named) }
}

pub fn name_is_missing(dir: &Path) -> Failure {
    Failure::Usage(format!("add the name of a snapshot: `pando snapshot ls {}` lists them", text_of(dir)))
}
