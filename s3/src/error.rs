//! [`Error`]: a refusal with its S3 code.

use http::StatusCode;
use pando_client::{Errno, Reason};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// The codes of S3 that the gateway uses. A client sees the name of the variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    AccessDenied,
    AuthorizationHeaderMalformed,
    BadDigest,
    BucketNotEmpty,
    EntityTooLarge,
    EntityTooSmall,
    IncompleteBody,
    InternalError,
    InvalidAccessKeyId,
    InvalidArgument,
    InvalidBucketName,
    InvalidDigest,
    InvalidPart,
    InvalidPartOrder,
    InvalidRange,
    InvalidRequest,
    KeyConflict,
    KeyTooLongError,
    MalformedXML,
    MetadataTooLarge,
    MissingContentLength,
    NoSuchBucket,
    NoSuchKey,
    NoSuchLifecycleConfiguration,
    NoSuchUpload,
    NotImplemented,
    NotModified,
    PreconditionFailed,
    QuotaExceeded,
    RequestTimeout,
    ServiceUnavailable,
    SignatureDoesNotMatch,
    SlowDown,
    StorageFull,
    XAmzContentSHA256Mismatch,
}

impl Code {
    pub fn because(self, message: impl Into<String>) -> Error {
        Error { code: self, message: message.into() }
    }

    /// Returns the status. Clients repeat a request after 5xx, and some also after 409. So a lack of space is 403.
    pub fn status(self) -> StatusCode {
        match self {
            Self::NotModified => StatusCode::NOT_MODIFIED,
            Self::AccessDenied | Self::InvalidAccessKeyId | Self::SignatureDoesNotMatch => StatusCode::FORBIDDEN,
            Self::QuotaExceeded | Self::StorageFull => StatusCode::FORBIDDEN,
            Self::NoSuchBucket | Self::NoSuchKey | Self::NoSuchUpload => StatusCode::NOT_FOUND,
            Self::NoSuchLifecycleConfiguration => StatusCode::NOT_FOUND,
            Self::BucketNotEmpty => StatusCode::CONFLICT,
            Self::MissingContentLength => StatusCode::LENGTH_REQUIRED,
            Self::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
            Self::InvalidRange => StatusCode::RANGE_NOT_SATISFIABLE,
            Self::InternalError => StatusCode::INTERNAL_SERVER_ERROR,
            Self::NotImplemented => StatusCode::NOT_IMPLEMENTED,
            Self::ServiceUnavailable | Self::SlowDown => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        }
    }
}

/// See the [module](self).
#[derive(Clone, Debug, thiserror::Error)]
#[error("{code:?}: {message}")]
pub(crate) struct Error {
    pub code: Code,
    pub message: String,
}

impl Error {
    pub fn failed_condition() -> Self {
        Code::PreconditionFailed.because("the condition does not hold for the present object")
    }

    pub fn changing() -> Self {
        Code::ServiceUnavailable.because("others are changing this key: try again")
    }
}

impl From<pando_client::Error> for Error {
    fn from(error: pando_client::Error) -> Self {
        let code = match error.errno() {
            Errno::EDQUOT => {
                let hint = "unfinished uploads count too: see ListMultipartUploads";
                return Code::QuotaExceeded.because(format!("{error}; {hint}"));
            }
            Errno::ENOSPC => Code::StorageFull,
            Errno::EACCES | Errno::EPERM | Errno::EROFS => Code::AccessDenied,
            _ if error.is_retryable() || error.reason() == Reason::StaleSession => Code::ServiceUnavailable,
            Errno::ESTALE | Errno::EMFILE | Errno::EXDEV => Code::ServiceUnavailable,
            Errno::EEXIST | Errno::ECANCELED => return Self::failed_condition(),
            Errno::ENOTDIR | Errno::EISDIR | Errno::ELOOP => {
                let cause =
                    "a name is either a file or a directory, and no key leads through a symlink: use another key";
                return Code::KeyConflict.because(format!("{error}; {cause}"));
            }
            Errno::EMLINK | Errno::EBUSY => Code::InvalidRequest,
            Errno::EFBIG => Code::EntityTooLarge,
            _ => Code::InternalError,
        };
        code.because(error.to_string())
    }
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Self {
        Code::InternalError.because(error.to_string())
    }
}

/// Returns `None` if a path certainly leads to nothing of the wanted kind. A timeout is never such a case.
pub(crate) fn if_present<T>(outcome: pando_client::Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.errno(), Errno::ENOENT | Errno::ENOTDIR | Errno::EISDIR | Errno::ELOOP) => {
            Ok(None)
        }
        // A device or a pipe has no content.
        Err(error) if error.errno() == Errno::EINVAL && error.reason() == Reason::Posix => Ok(None),
        outcome => Ok(Some(outcome?)),
    }
}
