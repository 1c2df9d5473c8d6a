//! [`Row`]: one name in the four trees of a comparison, and the decisions about it (R147).

use std::rc::Rc;

use futures_util::future::try_join_all;
use pando_client::internal::copy::Settings;
use pando_proto::acl;
use pando_proto::mds::{Digest, FileKind};

use crate::entry::Entry;
use crate::error::Result;
use crate::history::Entries;
use crate::moves::Move;
use crate::own_names::is_unfinished;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Row {
    pub source: Entries,
    pub target: Entries,
    /// The move, if the entries are at different places.
    pub moved: Option<Rc<Move>>,
}

/// The relation between the contents of both ends, as far as the entries show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contents {
    Equal,
    Unequal,
    /// The target has the bytes of the base. The source probably still has them, as after a `chmod` or a new link.
    DoubtAtSource,
    /// Nothing is known about the bytes of the target.
    DoubtAtTarget,
}

impl Row {
    /// Returns the entries of the later snapshots, if both ends have the name.
    pub fn both(&self) -> Option<(&Entry, &Entry)> {
        self.source.now.as_deref().zip(self.target.now.as_deref())
    }

    /// Returns true if neither end has changed its inode. Such a row needs no details.
    pub fn is_untouched(&self) -> bool {
        self.source.are(Entry::is_untouched_since) && self.target.are(Entry::is_untouched_since)
    }

    /// Reads the details that the decisions need at the same time, instead of one after the other.
    pub async fn prefetch_details(&self) -> Result<()> {
        if !self.is_untouched() {
            let entries = [&self.source.now, &self.target.base, &self.target.now].into_iter().flatten();
            try_join_all(entries.map(|entry| entry.details())).await?;
        }
        Ok(())
    }

    pub async fn has_equal_attributes(&self) -> Result<bool> {
        let Some((wanted, present)) = self.both() else { return Ok(false) };
        Ok(self.is_untouched() || present.has_attributes_of(wanted).await?)
    }

    /// Compares the contents. Two directories count as equal.
    pub async fn contents(&self) -> Result<Contents> {
        Ok(match self.both() {
            _ if self.is_untouched() => Contents::Equal,
            None => Contents::Unequal,
            Some((wanted, present)) if !present.has_shape_of(wanted).await? => Contents::Unequal,
            Some((wanted, _)) if wanted.bytes() == 0 => Contents::Equal,
            _ if !self.target.are(Entry::has_known_bytes_of) => Contents::DoubtAtTarget,
            _ if self.source.are(Entry::has_known_bytes_of) => Contents::Equal,
            _ if self.source.are(|now, base| now.attr.mtime == base.attr.mtime) => Contents::DoubtAtSource,
            _ => Contents::Unequal,
        })
    }

    /// Returns true if an interrupted round can have left the target so, apart from its temporary names.
    pub async fn is_explained(&self, has_equal_contents: bool) -> Result<bool> {
        let base = self.target.base.as_deref();
        Ok(match (self.source.now.as_deref(), self.target.now.as_deref()) {
            (None, present) => present.is_none(),
            // A directory and a file cannot replace each other in one step.
            (Some(wanted), None) => base.is_none_or(|base| base.is_dir() != wanted.is_dir()),
            (Some(wanted), Some(present)) => {
                has_equal_contents
                    && (self.has_equal_attributes().await? || is_on_the_way(base, present, wanted).await?)
            }
        })
    }
}

/// Returns true if the attributes are those between two of the requests that set them.
async fn is_on_the_way(base: Option<&Entry>, present: &Entry, wanted: &Entry) -> Result<bool> {
    let base = base.filter(|base| base.is_inode_of(present));
    let ends = || base.into_iter().chain([wanted]);
    // The first of these requests ends the mark of an implicit directory, and the last one sets it again (R149).
    let is_between_marks = present.attr.digest.is_none() && ends().any(|end| end.attr.digest == Some(Digest::IMPLICIT));
    if !is_between_marks && ends().all(|end| present.lacks_mark_of(end)) && !present.name().is_empty() {
        return Ok(false);
    }
    if let Some(base) = base
        && base.has_permissions_of(wanted).await?
    {
        return present.has_permissions_of(wanted).await;
    }
    // A mode comes before its ACL, and so is narrowed for a moment (R101).
    let is_narrowed = Settings::of(&present.attr) == Settings { mode: wanted.attr.mode, ..Settings::of(&wanted.attr) };
    let is_new = base.is_none() && (is_unfinished(&present.attr) || present.attr.kind() == FileKind::Symlink);
    let of_ends = try_join_all(ends().map(Entry::details)).await?;
    let mut xattrs = present.details().await?.xattrs.iter().filter(|xattr| !acl::XATTRS.contains(&&xattr.name[..]));
    Ok((is_new || is_narrowed || ends().any(|end| Settings::of(&end.attr) == Settings::of(&present.attr)))
        && xattrs.all(|xattr| of_ends.iter().any(|end| end.xattrs.contains(xattr))))
}
