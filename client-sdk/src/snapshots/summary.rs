//! The facts about a whole tree in a snapshot that its index has (R153).

use std::path::Path;
use std::time::Duration;

use pando_proto::mds::{SummarizeTreeRequest, SummarizeTreeResponse};
use pando_proto::rights::Squash;

use super::index::{MIN_PAUSE, next_pause};
use crate::client::call;
use crate::path::{Checked, check};
use crate::{Client, Result};

impl Client {
    /// Returns the number of names below a directory in a snapshot that are hard links, or that were before a clone or a
    /// promotion made separate files of them. A clone that [splits links](crate::CloneOptions::split_links) has a separate
    /// file for each.
    ///
    /// The call waits for the index that the first clone of the directory begins, so give it a time limit. It returns 0
    /// if the user may not read the directory.
    ///
    /// Errors: EINVAL for a directory outside of a snapshot; ESTALE if the snapshot ends meanwhile.
    pub async fn count_hard_links(&self, dir: impl AsRef<Path>) -> Result<u64> {
        let summary = self.await_summary(&check(dir.as_ref())?, Duration::MAX).await?;
        // A single name has had its other ones outside of the tree.
        Ok(if summary.linked_names > 1 { summary.linked_names } else { 0 })
    }

    /// Returns the question about a clone by this user, without its directory.
    pub(super) fn summary_request(&self, takes_ownership: bool) -> SummarizeTreeRequest {
        let squash = &self.session().squash;
        SummarizeTreeRequest {
            caller: self.caller(),
            target: None,
            takes_ownership,
            squashes_root: matches!(squash, Squash::Root),
            squashes_all: matches!(squash, Squash::All(_)),
            searches_links: false,
        }
    }

    /// Asks for the summary of a directory in a snapshot.
    pub(super) async fn summarize(&self, dir: &Checked, takes_ownership: bool) -> Result<SummarizeTreeResponse> {
        let request = SummarizeTreeRequest { target: Some(dir.target()), ..self.summary_request(takes_ownership) };
        call!(self, dir, SummarizeTree, request)
    }

    /// Waits so long for the index of a directory in a snapshot, which somebody has asked for. Returns the summary.
    pub(super) async fn await_summary(&self, dir: &Checked, limit: Duration) -> Result<SummarizeTreeResponse> {
        let began = tokio::time::Instant::now();
        let mut pause = MIN_PAUSE;
        loop {
            let summary = self.summarize(dir, false).await?;
            if summary.is_indexed || began.elapsed() >= limit {
                return Ok(summary);
            }
            tokio::time::sleep(pause).await;
            pause = next_pause(pause);
        }
    }
}
