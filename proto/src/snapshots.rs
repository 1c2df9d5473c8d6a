//! The names by which paths lead into snapshots (R107).

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use crate::mds::operation::Op;
use crate::mds::{Operation, Target};
use crate::{Error, Ino, Reason};

/// The name below which a directory shows its snapshots.
pub const DIRECTORY: &str = ".snapshots";
/// The beginning of the names of the snapshots that jobs share (R129).
pub const JOB_PREFIX: &str = "run-";
/// The longest name of a snapshot, in bytes. Each daemon has all names in its map.
pub const MAX_NAME_BYTES: usize = 64;
/// The longest path that begins with [`DIRECTORY`]. No inode number can shorten such a path.
pub const MAX_PATH_BYTES: usize = 16 * crate::MAX_PATH_BYTES;
/// The largest number of entries in a page of a listing there.
pub const MAX_PAGE_ENTRIES: usize = 512;
/// This bit is set in the inode numbers below [`DIRECTORY`], and in no other.
pub const SHOWN_BIT: u64 = 1 << 63;

/// Checks the name for a new snapshot.
///
/// # Errors
/// `InvalidRequest`, with the rules for names.
pub fn check_name(name: &str) -> Result<(), Error> {
    let is_plain = |letter: char| letter.is_alphanumeric() || "._-+:,=".contains(letter);
    if name.starts_with(char::is_alphanumeric) && name.len() <= MAX_NAME_BYTES && name.chars().all(is_plain) {
        return Ok(());
    }
    let rules = format!(
        "start with a letter or a digit, continue with these or `._-+:,=`, and use up to {MAX_NAME_BYTES} bytes"
    );
    Err(Error::new(Reason::InvalidRequest, format!("this is no name for a snapshot: {rules}")))
}

/// Returns the name that only the snapshot with this number ever has.
pub fn name_of(number: u32) -> String {
    format!("@{number}")
}

/// Returns the number in a name from [`name_of`].
pub fn number_in(name: &[u8]) -> Option<u32> {
    str::from_utf8(name.strip_prefix(b"@")?).ok()?.parse().ok()
}

/// Returns the target of the top directory in a snapshot of `dir`.
pub fn top_of(dir: Ino, number: u32) -> Target {
    Target { base: dir.0, path: format!("{DIRECTORY}/{}", name_of(number)).into() }
}

/// Returns the inode number for an entry that has no inode of its own. Caches rely on these numbers, so no user may be
/// able to choose a name that gives the number of another file.
pub fn number_below(dir: Ino, name: &[u8]) -> Ino {
    let hash = Sha256::new().chain_update(dir.0.to_be_bytes()).chain_update(name).finalize();
    Ino(hash[..8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte)) | SHOWN_BIT)
}

impl Target {
    /// Returns the number of the snapshot into which the path leads, and the path from its top on.
    pub fn in_snapshot(&self) -> Option<(u32, &[u8])> {
        let mut parts =
            self.path.strip_prefix(DIRECTORY.as_bytes())?.strip_prefix(b"/")?.splitn(2, |byte| *byte == b'/');
        Some((number_in(parts.next()?)?, parts.next().unwrap_or_default()))
    }

    /// Returns the target of a relative path from this one.
    #[must_use]
    pub fn join(&self, path: &[u8]) -> Self {
        let path: Bytes = match (self.path.is_empty(), path.is_empty()) {
            (_, true) => self.path.clone(),
            (true, false) => Bytes::copy_from_slice(path),
            (false, false) => [&self.path[..], b"/", path].concat().into(),
        };
        Self { base: self.base, path }
    }
}

/// The path of a read that any rank can answer: `.snapshots/NAME`, and the names after that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotRead<'a> {
    /// The directory at which the path begins.
    pub dir: Ino,
    /// The name of the snapshot, or `@` and its number.
    pub name: &'a [u8],
    /// The path after the name. It is empty, or begins with a slash.
    pub rest: &'a [u8],
}

impl Operation {
    /// Returns the parts of the path, if this is a read whose answer follows from one snapshot alone.
    pub fn snapshot_read(&self) -> Option<SnapshotRead<'_>> {
        let (Op::Stat(_)
        | Op::Access(_)
        | Op::ReadFile(_)
        | Op::Readlink(_)
        | Op::GetXattr(_)
        | Op::ListXattr(_)
        | Op::Readdir(_)
        | Op::ListTree(_)) = self.op.as_ref()?
        else {
            return None;
        };
        let target = self.targets()[0]?;
        let path = target.path.strip_prefix(DIRECTORY.as_bytes())?.strip_prefix(b"/")?;
        let (name, rest) = path.split_at(path.iter().position(|byte| *byte == b'/').unwrap_or(path.len()));
        let dir = if target.base == 0 { Ino::ROOT } else { Ino(target.base) };
        (!name.is_empty()).then_some(SnapshotRead { dir, name, rest })
    }
}

impl Ino {
    /// Returns true for the number of something below [`DIRECTORY`]. Only paths lead to these.
    pub fn is_in_snapshot(self) -> bool {
        self.0 & SHOWN_BIT != 0
    }
}

impl crate::mds::DerivedRange {
    /// Returns the number after the last one.
    pub fn end(&self) -> u64 {
        self.first.saturating_add(self.count)
    }

    /// Returns the last number.
    pub fn last(&self) -> Ino {
        Ino(self.end().saturating_sub(1))
    }

    /// Returns true for one of the numbers.
    pub fn contains(&self, ino: Ino) -> bool {
        (self.first..self.end()).contains(&ino.0)
    }
}
