//! Errors that travel between processes.
//!
//! An error travels as a `google.rpc.Status`. Its details contain an ErrorInfo (domain `pando`, reason, metadata
//! `errno`, `path`, `rank`, `epoch`) and, if a retry helps, a RetryInfo. Each crate has its own error enum, and
//! converts it before an error leaves the process.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use prost::Message as _;
use tonic::Code;
use tonic_types::{ErrorInfo, RetryInfo, StatusExt as _, pb};

const DOMAIN: &str = "pando";

macro_rules! errnos {
    ($($name:ident = $number:literal, $text:literal;)*) => {
        impl Errno {
            $(#[doc = $text] pub const $name: Self = Self($number);)*

            /// The symbol, as `ENOENT`; `EUNKNOWN` for a number Pando never sends.
            pub fn name(self) -> &'static str {
                match self.0 { $($number => stringify!($name),)* _ => "EUNKNOWN" }
            }

            /// The text of strerror(3).
            pub fn text(self) -> &'static str {
                match self.0 { $($number => $text,)* _ => "unknown error" }
            }

            /// The number of a symbol, as in `ENOENT`.
            pub fn from_name(name: &str) -> Option<Self> {
                match name { $(stringify!($name) => Some(Self($number)),)* _ => None }
            }
        }
    };
}

/// A POSIX error number, with Linux's values.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, derive_more::Debug)]
#[debug("{}({_0})", self.name())]
pub struct Errno(pub i32);

errnos! {
    EPERM = 1, "operation not permitted";
    ENOENT = 2, "no such file or directory";
    EINTR = 4, "interrupted";
    EIO = 5, "input/output error";
    ENXIO = 6, "no such device or address";
    EBADF = 9, "bad file handle";
    EAGAIN = 11, "resource temporarily unavailable";
    ENOMEM = 12, "out of memory";
    EACCES = 13, "permission denied";
    EBUSY = 16, "device or resource busy";
    EEXIST = 17, "file exists";
    EXDEV = 18, "cross-device link";
    ENODEV = 19, "no such device";
    ENOTDIR = 20, "not a directory";
    EISDIR = 21, "is a directory";
    EINVAL = 22, "invalid argument";
    ENFILE = 23, "too many open files in the system";
    EMFILE = 24, "too many open files";
    ETXTBSY = 26, "text file busy";
    EFBIG = 27, "file too large";
    ENOSPC = 28, "no space left on device";
    EROFS = 30, "read-only file system";
    EMLINK = 31, "too many links";
    EPIPE = 32, "broken pipe";
    ERANGE = 34, "result too large for the buffer";
    ENAMETOOLONG = 36, "file name too long";
    ENOLCK = 37, "no locks available";
    ENOSYS = 38, "function not implemented";
    ENOTEMPTY = 39, "directory not empty";
    ELOOP = 40, "too many levels of symbolic links";
    ENODATA = 61, "no data available";
    EPROTO = 71, "protocol error";
    EOVERFLOW = 75, "value too large for its type";
    EOPNOTSUPP = 95, "operation not supported";
    ESTALE = 116, "stale file handle";
    EDQUOT = 122, "disk quota exceeded";
    ECANCELED = 125, "operation canceled";
    ETIMEDOUT = 110, "connection timed out";
    ECONNREFUSED = 111, "connection refused";
}

impl fmt::Display for Errno {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident = $text:literal, $code:ident, $errno:ident;)*) => {
        /// Cause of an error, for programs: the `reason` of ErrorInfo.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Reason { $($(#[$doc])* $name,)* }

        impl Reason {
            /// The word on the wire, in UPPER_SNAKE_CASE.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
            /// The reason of a word; `None` for a word that only newer versions know.
            pub fn parse(text: &str) -> Option<Self> {
                match text { $($text => Some(Self::$name),)* _ => None }
            }
            /// The gRPC code that goes with it.
            pub fn code(self) -> Code {
                match self { $(Self::$name => Code::$code,)* }
            }
            /// The errno that goes with it unless one is set.
            pub fn errno(self) -> Errno {
                match self { $(Self::$name => Errno::$errno,)* }
            }
        }
    };
}

reasons! {
    /// A file-system operation failed with a POSIX error; the errno says which.
    Posix = "POSIX", FailedPrecondition, EINVAL;
    /// The request is invalid. A retry does not help.
    InvalidRequest = "INVALID_REQUEST", InvalidArgument, EINVAL;
    /// The request names a pool, OSD, rank, PG, shard or setting that does not exist in the cluster map.
    UnknownId = "UNKNOWN_ID", NotFound, ENODEV;
    /// The message is larger than the receiver accepts.
    TooLarge = "TOO_LARGE", ResourceExhausted, EFBIG;
    /// The data are larger than the inline limit. The client opens the file, writes objects, and closes the file.
    TooLargeForInline = "TOO_LARGE_FOR_INLINE", FailedPrecondition, EFBIG;
    /// The sender, or its data directory, belongs to another cluster (R47).
    WrongCluster = "WRONG_CLUSTER", FailedPrecondition, EPROTO;
    /// The object of the request is in use; the message says by whom.
    InUse = "IN_USE", FailedPrecondition, EBUSY;
    /// The data on disk have a newer format than this program knows.
    NewerFormat = "NEWER_FORMAT", FailedPrecondition, EPROTO;
    /// This process is not the primary, leader or owner. The sender gets a newer cluster map and asks the right
    /// process.
    NotOwner = "NOT_OWNER", Unavailable, EAGAIN;
    /// The request names an old epoch, configuration or incarnation.
    StaleEpoch = "STALE_EPOCH", Aborted, ESTALE;
    /// The file's data have a newer generation, after a truncate, spill or purge. The client gets the new placement
    /// (R22).
    StaleGeneration = "STALE_GENERATION", Aborted, ESTALE;
    /// The session has ended or was evicted, or the request is below its window (R9).
    StaleSession = "STALE_SESSION", FailedPrecondition, ESTALE;
    /// The server cannot answer now, because it has no lease, has too few members, is starting or is catching up. A
    /// retry helps.
    Unavailable = "UNAVAILABLE", Unavailable, EAGAIN;
    /// The client's route to the subtree is not valid any more. The client resolves the path again from the root (R16).
    StaleRoute = "STALE_ROUTE", Aborted, ESTALE;
    /// The subtree was opened anew and does not know the handle. The client first reclaims the handles of its session
    /// (R19).
    ReclaimFirst = "RECLAIM_FIRST", FailedPrecondition, EAGAIN;
    /// A queue or window is full. A later retry helps.
    Overloaded = "OVERLOADED", ResourceExhausted, EAGAIN;
    /// The deadline has passed. A change may have been made or not.
    Timeout = "TIMEOUT", DeadlineExceeded, ETIMEDOUT;
    /// A checksum did not match: the stored bytes are not those that were written (I10).
    Corrupt = "CORRUPT", DataLoss, EIO;
    /// An OSD is full (I9).
    NoSpace = "NO_SPACE", ResourceExhausted, ENOSPC;
    /// A disk or storage engine failed.
    Storage = "STORAGE", Internal, EIO;
    /// An invariant does not hold. This is a bug.
    Internal = "INTERNAL", Internal, EIO;
}

/// A result whose error is usually an [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error, with the information that a user or program needs to react.
#[derive(Clone, PartialEq, Eq)]
pub struct Error {
    /// Cause, for programs.
    pub reason: Reason,
    /// The POSIX error that an application sees.
    pub errno: Errno,
    /// Problem and advice, for users.
    pub message: String,
    /// Path of the file with the problem, if known.
    pub path: Option<Vec<u8>>,
    /// Rank that answered.
    pub rank: Option<u32>,
    /// Current epoch of the cluster map or subtree at the server.
    pub epoch: Option<u64>,
    /// Time after which a retry may succeed.
    pub retry_after: Option<Duration>,
}

impl std::error::Error for Error {}

/// All fields, with the path as text.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reason, errno, message, path, rank, epoch, retry_after } = self;
        let path = path.as_ref().map(|path| path.escape_ascii().to_string());
        let mut fields = f.debug_struct("Error");
        fields.field("reason", reason).field("errno", errno).field("message", message).field("path", &path);
        fields.field("rank", rank).field("epoch", epoch).field("retry_after", retry_after).finish()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(path) = &self.path {
            write!(f, "{}: ", path.escape_ascii())?;
        }
        write!(f, "{} ({})", self.message, self.errno)
    }
}

impl Error {
    /// An error with the reason's usual errno.
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self {
            reason,
            errno: reason.errno(),
            message: message.into(),
            path: None,
            rank: None,
            epoch: None,
            retry_after: None,
        }
    }

    /// A POSIX error, with strerror's text.
    pub fn posix(errno: Errno) -> Self {
        Self { errno, ..Self::new(Reason::Posix, errno.text()) }
    }

    /// The error of a file operation whose cause the text of its errno does not show.
    pub fn explained(errno: Errno, message: String) -> Self {
        Self { message, ..Self::posix(errno) }
    }

    /// The error for a change of names or of inline files that a full cluster refuses (I9).
    pub fn no_space() -> Self {
        let text = "the cluster is full (metadata pool): remove files and the snapshots that hold them, or add an OSD \
                    that holds metadata; if the data pool has room, a lower inline limit makes new files take less";
        Self::new(Reason::NoSpace, text)
    }

    /// The error for a write of an object that a full cluster refuses (I9).
    pub fn no_space_for_data() -> Self {
        let text = "the cluster is full (data pool): remove files and the snapshots that hold them, or add an OSD that holds data";
        Self::new(Reason::NoSpace, text)
    }

    /// Returns the error for the content of a file with lost parts (R115).
    pub fn lost_parts() -> Self {
        let cure = "restore it from a backup, remove it, or let its owner run `pando fsck --accept PATH`";
        Self::new(Reason::Corrupt, format!("parts of this file are lost: {cure}"))
    }

    /// The error for bytes that a placement group lacks after a loss, before a check has told losses from holes (R125).
    pub fn unchecked_loss() -> Self {
        let cure = "an administrator has to run `pando fsck --repair --yes`";
        Self::new(Reason::Corrupt, format!("this part of the file may have been on a lost disk: {cure}"))
    }

    /// The error for a caller whose credential is missing, invalid or revoked. A retry does not help.
    pub fn credential_refused(message: impl Into<String>) -> Self {
        Self { errno: Errno::EACCES, ..Self::new(Reason::InvalidRequest, message) }
    }

    /// True for an error of [`credential_refused`](Self::credential_refused).
    pub fn is_credential_refused(&self) -> bool {
        (self.reason, self.errno) == (Reason::InvalidRequest, Errno::EACCES)
    }

    /// The error for a call that the identity of the caller may not make.
    pub fn not_permitted(message: impl Into<String>) -> Self {
        Self { errno: Errno::EPERM, ..Self::new(Reason::InvalidRequest, message) }
    }

    /// Returns the cause if a call was not sent, because one end of the connection has refused the other's credential.
    pub fn of_handshake(status: &tonic::Status) -> Option<Self> {
        let mut causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
        causes.find_map(|cause| cause.downcast_ref::<Self>()).cloned()
    }

    /// Adds a path.
    pub fn at(self, path: impl Into<Vec<u8>>) -> Self {
        Self { path: Some(path.into()), ..self }
    }

    /// Adds an epoch.
    pub fn with_epoch(self, epoch: u64) -> Self {
        Self { epoch: Some(epoch), ..self }
    }

    /// Adds the time after which a retry may succeed.
    pub fn retry_after(self, after: Duration) -> Self {
        Self { retry_after: Some(after), ..self }
    }

    /// True if the same request may succeed later, or at another server.
    pub fn is_retryable(&self) -> bool {
        matches!(
            self.reason,
            Reason::NotOwner
                | Reason::Unavailable
                | Reason::Overloaded
                | Reason::StaleEpoch
                | Reason::StaleRoute
                | Reason::ReclaimFirst
                | Reason::Timeout
        )
    }

    /// The encoded form inside stream replies.
    pub fn to_rpc_status(&self) -> tonic_types::Status {
        let mut metadata = HashMap::new();
        metadata.insert("errno".to_owned(), self.errno.name().to_owned());
        if let Some(path) = &self.path {
            metadata.insert("path".to_owned(), shown(path));
        }
        if let Some(rank) = self.rank {
            metadata.insert("rank".to_owned(), rank.to_string());
        }
        if let Some(epoch) = self.epoch {
            metadata.insert("epoch".to_owned(), epoch.to_string());
        }
        let mut details = Vec::new();
        if let Some(after) = self.retry_after {
            let retry_delay = after.min(RetryInfo::MAX_RETRY_DELAY).try_into().ok();
            details.push(detail(RetryInfo::TYPE_URL, &pb::RetryInfo { retry_delay }));
        }
        let info = pb::ErrorInfo { reason: self.reason.as_str().to_owned(), domain: DOMAIN.to_owned(), metadata };
        details.push(detail(ErrorInfo::TYPE_URL, &info));
        tonic_types::Status { code: self.code() as i32, message: self.message.clone(), details }
    }

    /// Decodes an error from a stream reply.
    pub fn from_rpc_status(status: tonic_types::Status) -> Self {
        let code = Code::from_i32(status.code);
        let encoded = status.encode_to_vec();
        Self::from_tonic(&tonic::Status::with_details(code, status.message, encoded.into()))
    }

    /// The form for unary methods.
    pub fn to_tonic(&self) -> tonic::Status {
        let details = self.to_rpc_status().encode_to_vec();
        tonic::Status::with_details(self.code(), self.message.clone(), details.into())
    }

    /// True if a Pando process sent the status: it then contains Pando's ErrorInfo. Any other status comes from the
    /// transport, and the request may have taken effect or not (R7).
    pub fn is_from_peer(status: &tonic::Status) -> bool {
        let details = status.check_error_details().unwrap_or_default();
        details.error_info().is_some_and(|info| info.domain == DOMAIN)
    }

    /// Converts the status of a unary call. A status without Pando's ErrorInfo comes from the transport: see
    /// [`is_from_peer`](Self::is_from_peer).
    pub fn from_tonic(status: &tonic::Status) -> Self {
        let details = status.check_error_details().unwrap_or_default();
        let retry_after = details.retry_info().and_then(|info| info.retry_delay);
        let info = details.error_info().filter(|info| info.domain == DOMAIN);
        let Some(info) = info else {
            return Self { retry_after, ..Self::new(reason_of_transport(status.code()), describe(status)) };
        };
        let reason = Reason::parse(&info.reason).unwrap_or_else(|| reason_of_code(status.code()));
        let field = |name: &str| info.metadata.get(name);
        Self {
            reason,
            errno: field("errno").and_then(|name| Errno::from_name(name)).unwrap_or(reason.errno()),
            message: status.message().to_owned(),
            path: field("path").map(|path| unescape(path)),
            rank: field("rank").and_then(|text| text.parse().ok()),
            epoch: field("epoch").and_then(|text| text.parse().ok()),
            retry_after,
        }
    }

    fn code(&self) -> Code {
        match (self.reason, self.errno) {
            (Reason::Posix, Errno::ENOENT | Errno::ENODATA) => Code::NotFound,
            (Reason::Posix, Errno::EEXIST) => Code::AlreadyExists,
            (Reason::Posix, Errno::EACCES | Errno::EPERM) => Code::PermissionDenied,
            (Reason::Posix, Errno::EINVAL | Errno::ENAMETOOLONG) => Code::InvalidArgument,
            (Reason::InvalidRequest, Errno::EACCES) => Code::Unauthenticated,
            (Reason::InvalidRequest, Errno::EPERM) => Code::PermissionDenied,
            _ => self.reason.code(),
        }
    }
}

impl From<Error> for tonic::Status {
    fn from(error: Error) -> Self {
        error.to_tonic()
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        Self::from_tonic(&status)
    }
}

/// Packs a message into the details of a status.
fn detail(type_url: &str, message: &impl prost::Message) -> prost_types::Any {
    prost_types::Any { type_url: type_url.to_owned(), value: message.encode_to_vec() }
}

/// Escapes a path for the trailers of a reply, and shortens it, because gRPC clients accept only 8 KiB of trailers.
fn shown(path: &[u8]) -> String {
    const MOST: usize = 1024;
    match path.get(..MOST) {
        Some(start) if path.len() > MOST => format!("{}...", start.escape_ascii()),
        _ => path.escape_ascii().to_string(),
    }
}

fn describe(status: &tonic::Status) -> String {
    if status.message().is_empty() { status.code().description().to_owned() } else { status.message().to_owned() }
}

/// Reason of a status that comes from the transport. Most codes do not say whether the request took effect: for
/// example, GOAWAY(ENHANCE_YOUR_CALM) ends all calls of a connection with `ResourceExhausted`. But
/// `OutOfRange` is definite: tonic has refused a message above its size limit, and every server would do so.
fn reason_of_transport(code: Code) -> Reason {
    match code {
        Code::DeadlineExceeded => Reason::Timeout,
        Code::OutOfRange => Reason::TooLarge,
        Code::Unimplemented | Code::Unauthenticated | Code::PermissionDenied => Reason::InvalidRequest,
        _ => Reason::Unavailable,
    }
}

/// Reason for a word that only newer versions know.
fn reason_of_code(code: Code) -> Reason {
    match code {
        Code::Unavailable | Code::Cancelled | Code::Unknown => Reason::Unavailable,
        Code::DeadlineExceeded => Reason::Timeout,
        Code::ResourceExhausted | Code::OutOfRange => Reason::TooLarge,
        Code::NotFound => Reason::UnknownId,
        Code::DataLoss => Reason::Corrupt,
        Code::Internal => Reason::Internal,
        Code::Aborted => Reason::StaleEpoch,
        _ => Reason::InvalidRequest,
    }
}

/// Inverse of `escape_ascii`; bytes it cannot read are kept as they are.
fn unescape(text: &str) -> Vec<u8> {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let (byte, width) = match (bytes[at], bytes.get(at + 1)) {
            (b'\\', Some(b'x')) => match text.get(at + 2..at + 4).and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
                Some(byte) => (byte, 4),
                None => (b'\\', 1),
            },
            (b'\\', Some(b'n')) => (b'\n', 2),
            (b'\\', Some(b't')) => (b'\t', 2),
            (b'\\', Some(b'r')) => (b'\r', 2),
            (b'\\', Some(quoted @ (b'\\' | b'\'' | b'"'))) => (*quoted, 2),
            (byte, _) => (byte, 1),
        };
        out.push(byte);
        at += width;
    }
    out
}

#[cfg(test)]
mod tests;
