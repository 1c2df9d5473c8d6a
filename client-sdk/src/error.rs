//! [`Error`]: a POSIX errno with the path and advice.

use std::io;
use std::time::Duration;

use pando_proto::{Errno, Reason};

/// The error of a failed call. It is cheap to move.
///
/// An [`io::Error`] has either an errno or a text. `?` and `into()` create one with the errno, as [`std::fs`] does:
/// then [`raw_os_error`](io::Error::raw_os_error) works, but path and message are lost.
/// [`into_io_with_message`](Self::into_io_with_message) keeps path and message, but not the errno.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, derive_more::Display, derive_more::From)]
#[debug("{_0}")]
#[from(pando_proto::Error)]
pub struct Error(Box<pando_proto::Error>);

/// Result of a call of this library.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// The errno, with the number that it has on Linux.
    pub fn errno(&self) -> Errno {
        self.0.errno
    }

    /// The number that the errno has on this operating system.
    pub fn raw_os_error(&self) -> i32 {
        local_number(self.0.errno)
    }

    /// The class of the error, for programs.
    pub fn reason(&self) -> Reason {
        self.0.reason
    }

    /// The cause and the advice, without path and errno.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// The path that the error concerns, as the caller gave it.
    pub fn path(&self) -> Option<&[u8]> {
        self.0.path.as_deref()
    }

    /// Returns whether the same call may succeed later. The library has already retried until its deadline.
    ///
    /// After a timeout, the call may have taken effect: see [`outcome_is_unknown`](Self::outcome_is_unknown).
    pub fn is_retryable(&self) -> bool {
        self.0.is_retryable()
    }

    /// Returns whether the call may have taken effect although it failed.
    pub fn outcome_is_unknown(&self) -> bool {
        self.0.reason == Reason::Timeout
    }

    /// The [`io::ErrorKind`] of the errno.
    pub fn kind(&self) -> io::ErrorKind {
        io::Error::from_raw_os_error(self.raw_os_error()).kind()
    }

    /// Converts this error to an [`io::Error`] with the same text and [`kind`](Self::kind), but without
    /// [`raw_os_error`](io::Error::raw_os_error). [`io::Error::get_ref`] and `downcast_ref::<pando_client::Error>()`
    /// return the original error. The traits of tokio on [`File`](crate::File) fail with such errors.
    pub fn into_io_with_message(self) -> io::Error {
        io::Error::new(self.kind(), self)
    }

    pub(crate) fn new(reason: Reason, message: impl Into<String>) -> Self {
        pando_proto::Error::new(reason, message).into()
    }

    pub(crate) fn posix(errno: Errno) -> Self {
        pando_proto::Error::posix(errno).into()
    }

    pub(crate) fn with_message(errno: Errno, message: impl Into<String>) -> Self {
        pando_proto::Error { message: message.into(), ..pando_proto::Error::posix(errno) }.into()
    }

    /// The error for an answer that violates the protocol.
    pub(crate) fn protocol(what: &str) -> Self {
        let message = format!("the server's answer makes no sense ({what}): are all parts of the same version?");
        pando_proto::Error { errno: Errno::EPROTO, ..pando_proto::Error::new(Reason::Internal, message) }.into()
    }

    pub(crate) fn timeout(limit: Duration, sent: bool, last: Option<&pando_proto::Error>) -> Self {
        let seconds = limit.as_secs_f64();
        let outcome = if sent {
            "a change may or may not have happened: check before you retry"
        } else {
            "it was never sent, so nothing happened"
        };
        let cause = last.map(|error| format!(", last: {}", error.message)).unwrap_or_default();
        let message = format!("no answer within {seconds} s{cause}; {outcome}");
        let mut error = pando_proto::Error::new(Reason::Timeout, message);
        // The rank of the last error shows which server did not complete the call.
        error.rank = last.and_then(|last| last.rank);
        if !sent {
            error.reason = Reason::Unavailable;
            error.errno = Errno::ETIMEDOUT;
        }
        error.into()
    }

    /// Adds the path that the caller gave, unless the server has named a path.
    pub(crate) fn at(mut self, path: &[u8]) -> Self {
        match &mut self.0.path {
            // Paths from servers are relative to the root.
            Some(named) if named.first() != Some(&b'/') && named != path => named.insert(0, b'/'),
            Some(_) => {}
            none if !path.is_empty() => *none = Some(path.to_vec()),
            None => {}
        }
        self
    }

    /// Sets the path that the caller gave, also if the server has named a path.
    pub(crate) fn only_at(mut self, path: &[u8]) -> Self {
        self.0.path = None;
        self.at(path)
    }
}

/// Translates a number of Linux. All errnos that are not listed have the same number on each Unix.
fn local_number(errno: Errno) -> i32 {
    match errno {
        Errno::EAGAIN => libc::EAGAIN,
        Errno::ENAMETOOLONG => libc::ENAMETOOLONG,
        Errno::ENOLCK => libc::ENOLCK,
        Errno::ENOSYS => libc::ENOSYS,
        Errno::ENOTEMPTY => libc::ENOTEMPTY,
        Errno::ELOOP => libc::ELOOP,
        Errno::ENODATA => libc::ENODATA,
        Errno::EPROTO => libc::EPROTO,
        Errno::EOVERFLOW => libc::EOVERFLOW,
        Errno::EOPNOTSUPP => libc::EOPNOTSUPP,
        Errno::ETIMEDOUT => libc::ETIMEDOUT,
        Errno::ECONNREFUSED => libc::ECONNREFUSED,
        Errno::ESTALE => libc::ESTALE,
        Errno::EDQUOT => libc::EDQUOT,
        Errno::ECANCELED => libc::ECANCELED,
        Errno(number) => number,
    }
}

impl std::error::Error for Error {}

impl From<Error> for pando_proto::Error {
    fn from(error: Error) -> Self {
        *error.0
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::from_raw_os_error(error.raw_os_error())
    }
}

/// A filter for the errors that a caller expects.
pub trait NoneIf<T> {
    /// Returns `None` instead of an error with one of these numbers.
    fn none_if(self, errnos: &[Errno]) -> Result<Option<T>>;
}

impl<T> NoneIf<T> for Result<T> {
    fn none_if(self, errnos: &[Errno]) -> Result<Option<T>> {
        self.map(Some).or_else(|error| if errnos.contains(&error.errno()) { Ok(None) } else { Err(error) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_converts_to_io_error() {
        let error = Error::posix(Errno::ENOENT).at(b"/a");
        assert_eq!(format!("{error:?}"), "/a: no such file or directory (ENOENT)");
        let io = error.clone().into_io_with_message();
        assert_eq!(io.kind(), io::ErrorKind::NotFound);
        assert_eq!(io.to_string(), "/a: no such file or directory (ENOENT)");
        assert_eq!(io.get_ref().and_then(|inner| inner.downcast_ref::<Error>()), Some(&error));
        let io: io::Error = error.into();
        assert_eq!((io.kind(), io.raw_os_error()), (io::ErrorKind::NotFound, Some(Errno::ENOENT.0)));
        let named: Error = pando_proto::Error::posix(Errno::ENOENT).at(&b"b"[..]).into();
        assert_eq!(named.at(b"/a").path(), Some(&b"/b"[..]));
        let kind = |errno| Error::posix(errno).kind();
        assert_eq!(kind(Errno::ENOTEMPTY), io::ErrorKind::DirectoryNotEmpty);
        assert_eq!(kind(Errno::EEXIST), io::ErrorKind::AlreadyExists);
        assert_eq!(kind(Errno::ENOSPC), io::ErrorKind::StorageFull);
    }

    #[test]
    fn a_path_stays_as_it_is_when_it_is_set_again() {
        let error = Error::posix(Errno::EIO).at(b"pando://b/home").at(b"pando://b/home");
        assert!(error.to_string().starts_with("pando://b/home: "), "{error}");
    }

    #[test]
    fn a_timeout_says_whether_the_outcome_is_known() {
        let sent = Error::timeout(Duration::from_secs(1), true, None);
        assert!(sent.outcome_is_unknown() && sent.message().contains("may or may not"));
        let unsent = Error::timeout(Duration::from_secs(1), false, None);
        assert!(!unsent.outcome_is_unknown() && unsent.message().contains("nothing happened"));
        assert_eq!(unsent.errno(), Errno::ETIMEDOUT);
    }
}
