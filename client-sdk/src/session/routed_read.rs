//! [`RoutedRead`]: one attempt of a read in a snapshot at any rank (R107). After a failure, the owner gets the read.

use std::sync::Arc;
use std::time::Duration;

use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{Operation, Request, SnapshotRoute, Target};
use pando_proto::snapshots::top_of;
use pando_proto::{Error, Rank, Reason, SubtreeId};
use tokio::time::timeout;

use super::connection::Reply;
use super::outgoing::Message;
use super::targets::raise_path_time;
use super::{CallResult, Session};

/// The longest wait for a stream to the rank. The owner has one already.
const MAX_CONNECT_WAIT: Duration = Duration::from_secs(2);

/// See the [module](self).
pub(super) struct RoutedRead<'a> {
    pub session: &'a Arc<Session>,
    pub route: SnapshotRoute,
    pub rank: Rank,
    /// The longest wait for the rank.
    pub patience: Duration,
}

impl RoutedRead<'_> {
    /// Sends the read under a request number. Returns `None` if the owner has to answer it.
    pub async fn run(&self, id: u64, operation: &Operation) -> Option<Result<CallResult, Error>> {
        let Self { session, route, rank, .. } = *self;
        let request = self.request(id, operation)?;
        let answer = tokio::select! {
            biased;
            answer = timeout(self.patience, self.exchange(request)) => answer.ok().flatten(),
            () = self.rank_is_down() => return None,
        };
        let outcome = match answer {
            None | Some(Answer::Redirect(_) | Answer::SnapshotRoute(_)) => {
                session.snapshot_routes.avoid(rank);
                return None;
            }
            Some(Answer::Error(status)) => Err(self.final_error(Error::from_rpc_status(status))?),
            Some(mut answer) => {
                raise_path_time(&mut answer, route.path_time);
                Ok(answer)
            }
        };
        let subtree = SubtreeId(route.subtree);
        let (owner, epoch) = session.map.current().subtrees.get(&subtree).map(|it| (it.owner, it.epoch))?;
        if owner != rank {
            session.snapshot_routes.count_answer_of_other();
        }
        Some(outcome.map(|answer| CallResult { answer, rank, subtree, epoch, first_send: (subtree, 0) }))
    }

    /// Returns the request, whose path names the snapshot by its number.
    fn request(&self, id: u64, operation: &Operation) -> Option<Request> {
        let read = operation.snapshot_read()?;
        let top = top_of(read.dir, self.route.snapshot);
        let mut operation = operation.clone();
        let [target, _] = operation.targets_mut();
        *target? = Target { base: top.base, path: [&top.path[..], read.rest].concat().into() };
        Some(Request {
            id,
            subtree: self.route.subtree,
            operation: Some(operation),
            route: self.route.route,
            uses_snapshot_route: true,
            ..Request::default()
        })
    }

    /// Returns the answer of the rank, unless the connection fails.
    async fn exchange(&self, request: Request) -> Option<Answer> {
        let connection = self.session.connection(self.rank);
        if connection.last_error().is_some() {
            return None;
        }
        let stream = timeout(MAX_CONNECT_WAIT, connection.stream()).await.ok()?.ok()?;
        match stream.pipe.call(request.id, Message::Request(request)).await.ok()? {
            Reply::Result(result) => result.result,
            Reply::Echo(_) => None,
        }
    }

    /// Returns an error that is the outcome of the read. Draws the consequences of any other.
    fn final_error(&self, error: Error) -> Option<Error> {
        let routes = &self.session.snapshot_routes;
        match error.reason {
            Reason::StaleRoute => routes.forget(self.route),
            Reason::NotOwner => {}
            _ if error.is_retryable() => routes.avoid(self.rank),
            _ => return Some(error),
        }
        None
    }

    /// Waits until the map shows the rank as down. A machine that has lost its power does not close its streams.
    async fn rank_is_down(&self) {
        let mut map = self.session.map.clone();
        while map.current().ranks.get(&self.rank).is_some_and(|rank| rank.up) {
            map.changed().await;
        }
    }
}
