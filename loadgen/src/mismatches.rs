//! Checks of the results of operations, and the list of the wrong ones.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::content::Content;
use crate::report::{DESCRIBED, Mismatch, Report};
use crate::target::{Attributes, Body, Kind, Outcome};

/// Number of mismatches, with a description of the first ones.
#[derive(Default)]
pub struct Mismatches {
    count: AtomicU64,
    first: Mutex<Vec<Mismatch>>,
}

impl Mismatches {
    /// Adds a mismatch.
    pub fn add(&self, mismatch: Mismatch) {
        self.count.fetch_add(1, Ordering::Relaxed);
        let mut first = self.first.lock();
        if first.len() < DESCRIBED {
            first.push(mismatch);
        }
    }

    /// Returns the checks of one client.
    pub fn of(&self, client: usize) -> Checks<'_> {
        Checks { mismatches: self, client }
    }

    /// Returns the number of mismatches until now.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Adds the mismatches to a report.
    pub fn report(self, report: &mut Report) {
        report.mismatches += self.count();
        report.first_mismatches.extend(self.first.into_inner());
        report.first_mismatches.truncate(DESCRIBED);
    }
}

/// Checks of one client's results. A target that is unreachable is no mismatch: its error ends the client.
#[derive(Clone, Copy)]
pub struct Checks<'m> {
    mismatches: &'m Mismatches,
    client: usize,
}

impl Checks<'_> {
    /// Adds a mismatch that belongs to no line of a trace.
    pub fn wrong(self, operation: impl Into<String>, expected: impl Into<String>, got: impl Into<String>) {
        let operation = operation.into();
        let expected = expected.into();
        let got = got.into();
        self.mismatches.add(Mismatch { client: self.client, line: 0, operation, expected, got });
    }

    /// Returns the result of an operation that has to succeed, or `None` after a mismatch.
    pub fn success<T>(self, operation: &str, path: &str, outcome: Outcome<T>) -> Outcome<Option<T>> {
        match outcome {
            Ok(result) => Ok(Some(result)),
            Err(failure) if failure.is_unreachable() => Err(failure),
            Err(failure) => {
                self.wrong(format!("{operation} {path}"), "success", failure.to_string());
                Ok(None)
            }
        }
    }

    /// Checks that `stat` has found a file of this size.
    pub fn stat(self, path: &str, size: u64, outcome: Outcome<Attributes>) -> Outcome<()> {
        let expected = Attributes { kind: Kind::File, size };
        if let Some(found) = self.success("stat", path, outcome)?
            && found != expected
        {
            self.wrong(format!("stat {path}"), format!("{expected:?}"), format!("{found:?}"));
        }
        Ok(())
    }

    /// Checks that a read has found this content. Returns the number of compared bytes.
    pub fn read(self, path: &str, body: Body, outcome: Outcome<impl AsRef<[u8]>>) -> Outcome<u64> {
        let Some(bytes) = self.success("read", path, outcome)? else { return Ok(0) };
        if let Err(got) = check(body, bytes.as_ref()) {
            self.wrong(format!("read {path}"), "the content written last", got);
        }
        Ok(bytes.as_ref().len() as u64)
    }
}

/// Compares a file with the content that it must have. The error describes the difference.
fn check(body: Body, bytes: &[u8]) -> Result<(), String> {
    if bytes.len() as u64 != body.size {
        return Err(format!("{} bytes", bytes.len()));
    }
    let mut content = Content::default();
    content.write(0, body.size, body.seed);
    match content.check(0, bytes) {
        None => Ok(()),
        Some(wrong) => Err(format!("byte {:#04x} at offset {}", wrong.got, wrong.offset)),
    }
}
