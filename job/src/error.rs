//! [`JobError`]: the failures of a job.

use std::path::Path;

use pando_fuse::MountError;
use pando_proto::{Errno, shown};

/// A result whose error is usually a [`JobError`].
pub(crate) type Result<T, E = JobError> = std::result::Result<T, E>;

/// The reason why a job has failed.
#[derive(Clone, Debug)]
pub enum JobError {
    /// The cluster has refused a request, or is away. The error may come with a cure.
    Operation(pando_proto::Error, Option<&'static str>),
    /// An error on this machine.
    Local(String),
    /// The options do not fit the cluster.
    Usage(String),
}

impl JobError {
    pub(crate) fn of_mount(error: MountError, base: &Path) -> Self {
        match error {
            MountError::Cluster(error) => {
                pando_proto::Error::from(error).at(base.as_os_str().as_encoded_bytes()).into()
            }
            other => Self::Local(other.to_string()),
        }
    }

    /// Adds a cure to the cluster's error with this number.
    pub(crate) fn hint(self, on: Errno, hint: &'static str) -> Self {
        match self {
            Self::Operation(error, None) if error.errno == on => Self::Operation(error, Some(hint)),
            other => other,
        }
    }

    /// Replaces the text of the cluster's error.
    pub(crate) fn saying(self, message: String) -> Self {
        match self {
            Self::Operation(error, hint) => Self::Operation(pando_proto::Error { message, ..error }, hint),
            other => other,
        }
    }

    pub(crate) fn errno(&self) -> Option<Errno> {
        if let Self::Operation(error, _) = self { Some(error.errno) } else { None }
    }
}

impl From<pando_proto::Error> for JobError {
    fn from(error: pando_proto::Error) -> Self {
        Self::Operation(error, None)
    }
}

impl From<pando_client::Error> for JobError {
    fn from(error: pando_client::Error) -> Self {
        Self::Operation(error.into(), None)
    }
}

/// Returns a path as text for a message.
pub fn text_of(path: &Path) -> String {
    shown(path.as_os_str().as_encoded_bytes())
}
