//! Splits that an operation needs, because it treats a directory as the root of a subtree (R17, R105).

use std::rc::Rc;
use std::time::Duration;

use pando_proto::mds::Target;
use pando_proto::{Errno, Error, Ino, Reason};
use tokio::sync::mpsc;

use crate::command::{SubtreeCommand, run_command};
use crate::make_room::make_room;
use crate::subtree::ActorDeps;

/// Delay before a client repeats a request that failed because of a split.
const SPLIT_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The way from a task of the actor to the supervisor of its subtree.
#[derive(Clone)]
pub(in crate::subtree) struct Splitter {
    pub deps: Rc<ActorDeps>,
    pub control: mpsc::Sender<SubtreeCommand>,
}

impl Splitter {
    /// Makes a directory a subtree. The split ends the actor.
    pub async fn split(self, ino: Ino) -> Result<(), Error> {
        // Checked first, because a split freezes the subtree before the map can refuse it, and the client would repeat
        // the request again and again.
        make_room(&self.deps.maps.current(), &self.deps.backends).await?;
        let target = Target { base: ino.0, ..Target::default() };
        let split = run_command(&self.control, |reply| SubtreeCommand::Split { target, automatic: true, reply }).await;
        split.map(drop).map_err(|error| match error.errno {
            // R132: no try succeeds in an old tree.
            Errno::EXDEV => error,
            // The cause of another failure may be gone at the next try.
            _ => Error::new(Reason::Unavailable, error.message).retry_after(SPLIT_RETRY_DELAY),
        })
    }
}
