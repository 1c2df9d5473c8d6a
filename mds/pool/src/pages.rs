//! The pages of a range of records, one after the other.

use bytes::Bytes;
use pando_proto::{Error, Reason, Result};

type Records = Vec<(Bytes, Bytes)>;

/// A stream of pages. It reads a page only when that is asked for.
pub struct Pages<S> {
    /// The start of the next page. `None` behind the last one.
    start: Option<Bytes>,
    scan: S,
}

impl<S, F> Pages<S>
where
    S: FnMut(Bytes) -> F,
    F: Future<Output = Result<(Records, Option<Bytes>)>>,
{
    /// Begins at a key. `scan` reads the page from a key on, and returns it with the start of the next one.
    pub fn new(start: Bytes, scan: S) -> Self {
        Self { start: Some(start), scan }
    }

    /// Returns true if a further page follows.
    pub fn has_more(&self) -> bool {
        self.start.is_some()
    }

    /// Returns the next page, which may be empty. After a failure, the next call reads the same page again.
    pub async fn next(&mut self) -> Result<Option<Records>> {
        let Some(start) = self.start.clone() else { return Ok(None) };
        let (page, next) = (self.scan)(start.clone()).await?;
        // The caller must neither read for ever, nor take a part of the range for all of it.
        if next.as_ref().is_some_and(|next| *next <= start) {
            return Err(Error::new(Reason::Internal, "the store does not advance in a range of records"));
        }
        self.start = next;
        Ok(Some(page))
    }

    /// Returns the records of all further pages.
    pub async fn collect(mut self) -> Result<Records> {
        let mut records = Vec::new();
        while let Some(page) = self.next().await? {
            records.extend(page);
        }
        Ok(records)
    }
}
