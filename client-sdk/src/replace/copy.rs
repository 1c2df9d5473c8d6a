//! The copy of a file within the cluster, which replaces its target all at once.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use pando_proto::Errno;

use super::{ReplaceOptions, Replacement};
use crate::copy::{Attributes, Pieces, copy_file_data};
use crate::error::NoneIf;
use crate::identity::masked;
use crate::{Client, Error, File, Metadata, Result};

/// The setuid and setgid bits.
const PRIVILEGE_BITS: u32 = 0o6000;

/// See [`Client::copy`].
pub(crate) async fn copy_file(client: &Client, from: &Path, to: &Path) -> Result<u64> {
    let source = client.open(from).await?;
    let found = source.metadata().await?;
    let earlier = client.metadata(to).await.none_if(&[Errno::ENOENT])?;
    if earlier.as_ref().is_some_and(|earlier| earlier.ino() == source.ino()) {
        let error = Error::with_message(Errno::EINVAL, "a file cannot be copied to itself");
        return Err(error.at(to.as_os_str().as_bytes()));
    }
    let original = Attributes::of(found.as_proto(), Vec::new());
    let options = ReplaceOptions::default().mode(masked(original.plain_mode(None, None))).size_hint(found.stored_len());
    // R155: the privileges of the earlier content must not pass to bytes from elsewhere.
    let options = ReplaceOptions { keeps_privileges: false, ..options };

    // A write in one request can neither set nor remove privileges.
    let has_privileges = |file: &Metadata| file.mode() & PRIVILEGE_BITS != 0;
    if found.len() <= client.expected_inline_limit(to)? && !has_privileges(earlier.as_ref().unwrap_or(&found)) {
        // One byte more shows whether the source has grown.
        let data = source.read_at(0, found.len() as usize + 1).await?;
        if data.len() as u64 == found.len() {
            source.close().await?;
            return client.replace_with(to, data, options).await.map(|()| found.len());
        }
    }

    let replacement = client.begin_replacement(to, options).await?;
    let privileged = (earlier.is_none() && has_privileges(&found)).then_some(&original);
    match fill(&replacement, source, privileged).await {
        Ok(length) => replacement.commit().await.map(|()| length),
        Err(error) if error.path() == Some(replacement.staged.path().as_os_str().as_bytes()) => {
            Err(replacement.staged.fail(error).await)
        }
        // The error names the source. The drop removes the temporary file.
        Err(error) => Err(error),
    }
}

/// Copies the data, and those privileges of `privileged` that the owner and the group of the copy may have.
async fn fill(replacement: &Replacement, source: File, privileged: Option<&Attributes>) -> Result<u64> {
    let copy = &replacement.file;
    let length = copy_file_data(&source, copy, Pieces::default()).await?;
    source.close().await?;
    if let Some(original) = privileged {
        let made = copy.metadata().await?;
        copy.set_permissions(masked(original.plain_mode(Some(made.uid()), Some(made.gid())))).await?;
    }
    Ok(length)
}
