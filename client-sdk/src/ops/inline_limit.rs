//! Calls on the inline limits of directories.

use std::path::{Path, PathBuf};

use pando_proto::Errno;
use pando_proto::mds::GetInlineLimitRequest;

use crate::client::{call, request};
use crate::error::NoneIf;
use crate::{Client, DirectoryLimit, InlineLimit, InlineLimitSource, Result, XattrMode, path};

/// Extended attribute with the limit that was set on a directory itself.
const XATTR: &str = "pando.inline_limit";

impl Client {
    /// Returns the inline limit in force in a directory, and where it was set.
    ///
    /// Errors: ENOENT, ENOTDIR, EACCES.
    pub async fn inline_limit(&self, dir: impl AsRef<Path>) -> Result<InlineLimit> {
        let dir = dir.as_ref();
        let path = path::check(dir)?;
        let request = request!(self, path, GetInlineLimitRequest {});
        let answer = call!(self, &path, GetInlineLimit, request)?;
        let source = match answer.source {
            0 => InlineLimitSource::Cluster,
            ino if ino == answer.ino => InlineLimitSource::Directory { ino, path: Some(dir.to_owned()) },
            ino => InlineLimitSource::Directory { ino, path: self.find_above(dir, ino).await },
        };
        Ok(InlineLimit { bytes: answer.bytes, source, reason: answer.reason })
    }

    /// Finds the directory with this inode number among those above `path`.
    async fn find_above(&self, path: &Path, ino: u64) -> Option<PathBuf> {
        for above in path.ancestors().skip(1) {
            // The path may begin at the root without a `/`.
            let above = if above.as_os_str().is_empty() { Path::new("/") } else { above };
            if self.metadata(above).await.is_ok_and(|found| found.ino() == ino) {
                return Some(above.to_owned());
            }
        }
        None
    }

    /// Sets the inline limit of a directory. The limit applies to files that are written later, also in all directories
    /// below that have no limit.
    ///
    /// Errors: ENOENT; EINVAL for a limit above 256 KiB, or if `dir` is no directory; EPERM for others than the owner.
    pub async fn set_inline_limit(&self, dir: impl AsRef<Path>, limit: DirectoryLimit) -> Result<()> {
        let value = match limit {
            DirectoryLimit::Bytes(bytes) => bytes.to_string(),
            DirectoryLimit::Auto => "auto".to_owned(),
            DirectoryLimit::Inherit => {
                return self.remove_xattr(dir, XATTR).await.none_if(&[Errno::ENODATA]).map(drop);
            }
        };
        self.set_xattr(dir, XATTR, value, XattrMode::Set).await
    }
}
