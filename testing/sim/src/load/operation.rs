//! Context of an operation: the client, the paths of its names, and the classification of answers.

use pando_client::{Client, Error};
use pando_proto::Errno;
use rand_chacha::ChaCha8Rng;

use super::Tally;

/// Errors for operations that are impossible between subtrees. There are none at present.
const NOT_TOGETHER: Option<Errno> = None;
/// Names of the directory that is renamed from time to time.
pub(super) const MOVING: [&str; 2] = ["d1", "e1"];

/// Paths of a client's directories.
pub(super) struct Place {
    pub dir: String,
    /// Index of the current name of the renamed directory in [`MOVING`].
    pub moved: usize,
}

impl Place {
    /// The path of a name of the model.
    pub fn path(&self, name: &str) -> String {
        match name.strip_prefix(MOVING[0]) {
            Some(rest) => format!("{}/{}{rest}", self.dir, MOVING[self.moved]),
            None => format!("{}/{name}", self.dir),
        }
    }
}

/// Parts of a client that an operation needs.
pub(super) struct OperationContext<'a> {
    pub client: &'a Client,
    pub place: &'a Place,
    pub dice: &'a mut ChaCha8Rng,
    pub tally: &'a mut Tally,
}

/// Classified answer to an operation.
pub(super) enum OperationResult {
    Done,
    /// The operation may have taken effect or not.
    Unknown,
    /// The operation had no effect, because of a fault and not because of the state of the tree.
    Never,
    Refused(Error),
}

pub(super) fn never_happened(error: &Error) -> bool {
    !error.outcome_is_unknown() && error.is_retryable()
}

/// Returns true if the operation is impossible between subtrees.
pub(super) fn is_apart(error: &Error) -> bool {
    NOT_TOGETHER == Some(error.errno())
}

impl OperationContext<'_> {
    pub fn path(&self, name: &str) -> String {
        self.place.path(name)
    }

    /// Classifies an answer, and counts it.
    pub fn classify<T>(&mut self, what: &str, result: Result<T, Error>) -> OperationResult {
        let (said, fate) = match result {
            Ok(_) => (what.to_owned(), OperationResult::Done),
            Err(error) if error.outcome_is_unknown() => {
                self.tally.unknown += 1;
                return OperationResult::Unknown;
            }
            Err(error) if never_happened(&error) => (format!("{what}: never sent"), OperationResult::Never),
            Err(error) if is_apart(&error) => (format!("{what}: {}", error.errno()), OperationResult::Never),
            Err(error) => (format!("{what}: {}", error.errno()), OperationResult::Refused(error)),
        };
        self.tally.count(&said);
        fate
    }
}
