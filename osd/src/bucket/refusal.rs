//! Errors of an S3 server, with their cures. The library has no types for most of them, so the text has to decide.

use object_store::Error as StoreError;
use pando_proto::{Error, Reason};

/// Returns the code in the body of the server's answer, like `SlowDown`.
fn code_in(text: &str) -> Option<&str> {
    Some(text.split_once("<Code>")?.1.split_once("</Code>")?.0)
}

/// Returns the HTTP status of the server's answer.
fn status_in(text: &str) -> Option<u16> {
    text.split_once("status code: ")?.1.get(..3)?.parse().ok()
}

/// Returns true if the server has refused a write for its quota, or for lack of space.
pub(super) fn is_full(error: &StoreError) -> bool {
    let text = error.to_string();
    let code = code_in(&text).unwrap_or_default().to_ascii_lowercase();
    status_in(&text) == Some(507)
        || ["quota", "storagefull", "insufficientstorage"].iter().any(|word| code.contains(word))
}

/// Adds the cure to an error. `Overloaded` means that the server has answered, and asks for another attempt.
pub(super) fn explain(error: StoreError) -> Error {
    let text = error.to_string();
    let (reason, problem, cure) = match (status_in(&text), code_in(&text)) {
        _ if is_full(&error) => {
            (Reason::Unavailable, "the bucket is full", "raise its quota, or give the server space")
        }
        (_, Some("NoSuchBucket")) => (Reason::Storage, "the bucket does not exist", "create it"),
        (_, Some("RequestTimeTooSkewed")) => (Reason::Unavailable, "the clock of this machine is wrong", "set it"),
        (Some(408 | 429 | 500..), _) | (_, Some("SlowDown" | "RequestTimeout")) => {
            (Reason::Overloaded, "the server is busy or has failed", "see its log if this persists")
        }
        (Some(401 | 403), _) => (
            Reason::Storage,
            "access is denied",
            "set $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY to a key that may list, read, write and delete objects",
        ),
        (Some(_), _) => (Reason::Unavailable, "the server refuses a request", "check the variables AWS_*"),
        (None, _) => {
            let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
            let cause = causes.last().map_or(text, ToString::to_string);
            let message = format!("{cause}: check that the server runs, and the variables AWS_*");
            return Error::new(Reason::Unavailable, message);
        }
    };
    let status = status_in(&text).map(|status| format!("HTTP {status}"));
    let answer: Vec<_> =
        status.into_iter().chain(code_in(&text).map(|code| code.escape_debug().take(64).collect())).collect();
    Error::new(reason, format!("{problem} ({}): {cure}", answer.join(" ")))
}
