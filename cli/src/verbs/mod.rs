//! Commands of `pando`, one file for each.

pub mod backup;
pub mod balancer;
pub mod bench;
pub mod cache;
pub mod cat;
pub mod chmod;
pub mod chown;
pub mod clone;
pub mod config;
pub mod console;
pub mod cp;
pub mod csi;
pub mod df;
pub mod diff;
pub mod du;
pub mod expiry;
pub mod explain;
pub mod find;
pub mod fsck;
pub mod get;
pub mod health;
pub mod host;
pub mod init;
pub mod inline;
mod job;
pub mod join;
pub mod leave;
pub mod ln;
pub mod ls;
pub mod mirror;
pub mod mkdir;
pub mod mon;
pub mod mount;
pub mod mv;
pub mod osd;
pub mod pg;
pub mod pool;
pub mod put;
pub mod quota;
pub mod rank;
pub mod rm;
pub mod run;
#[cfg_attr(not(feature = "s3"), path = "s3/absent.rs")]
pub mod s3;
pub mod scrub;
pub mod secure;
pub mod session;
pub mod setting;
pub mod slow;
pub mod snapshot;
pub mod stat;
pub mod status;
pub mod subtree;
pub mod token;
pub mod top;
pub mod trash;
pub mod umount;
pub mod up;
pub mod user;
pub mod warm;
pub mod workspace;
pub mod xattr;

use std::path::{Path, PathBuf};

use pando_client::Client;
use pando_client::internal::NoneIf;
use pando_proto::Errno;

use crate::failure::{Failure, Failures, Result};

/// Runs `call` for each path. Prints errors, and continues.
async fn on_each(paths: &[PathBuf], call: impl AsyncFn(&Path) -> Result<()>) -> Result<()> {
    let mut failures = Failures::default();
    for path in paths {
        failures.note(call(path).await)?;
    }
    failures.finish()
}

/// Returns the destination of a copy or rename: `path`, or the same name in `path` if that is a directory.
async fn into_directory(client: &Client, path: &Path, name_of: &Path) -> Result<PathBuf> {
    if !client.metadata(path).await.none_if(&[Errno::ENOENT])?.is_some_and(|found| found.is_dir()) {
        return Ok(path.to_owned());
    }
    let nameless = || Failure::Usage("the target is a directory and the source has no name: name the file".into());
    Ok(path.join(name_of.file_name().ok_or_else(nameless)?))
}
