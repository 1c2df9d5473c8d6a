//! The other ranks.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use pando_mds::backends::{Io, Peers};
use pando_proto::mds::subtree_service_client::SubtreeServiceClient;
use pando_proto::mds::{
    ImportFrame, ImportResponse, PrepareRequest, PrepareResponse, SynchronizeRequest, SynchronizeResponse,
};
use pando_proto::{Epoch, Error, Ino, Reason};
use tokio::sync::watch;
use tonic::transport::Channel;

use super::unexpected_call;

/// Other ranks, which accept every import.
#[derive(Clone, Default)]
pub struct FakePeers {
    /// Numbers of import calls that began, and that were completed.
    parts: Rc<watch::Sender<(usize, usize)>>,
    /// Import calls from this number on are refused.
    pub refuse_imports_from: Rc<Cell<Option<usize>>>,
    /// Import calls up to this number are completed; later ones wait.
    allowed: Rc<watch::Sender<Option<usize>>>,
    /// Number of each received frame, and whether it was the last one.
    pub frames: Rc<RefCell<Vec<(u64, bool)>>>,
    /// The way to the rank itself, which takes part in its own cuts.
    pub own_channel: Rc<RefCell<Option<Channel>>>,
    /// Received prepare requests.
    pub prepare_requests: Rc<RefCell<Vec<PrepareRequest>>>,
}

impl FakePeers {
    /// Waits until so many import calls have begun.
    pub async fn imports_begun(&self, parts: usize) {
        self.parts.subscribe().wait_for(|(begun, _)| *begun >= parts).await.expect("never closed");
    }

    pub fn begun(&self) -> usize {
        self.parts.borrow().0
    }

    /// Lets import calls beyond this number wait.
    pub fn allow_imports(&self, parts: Option<usize>) {
        self.allowed.send_replace(parts);
    }
}

impl Peers for FakePeers {
    fn import(&self, _: String, mut frames: tokio::sync::mpsc::Receiver<ImportFrame>) -> Io<ImportResponse> {
        let this = self.clone();
        Box::pin(async move {
            this.parts.send_modify(|(begun, _)| *begun += 1);
            let number = this.begun();
            if this.refuse_imports_from.get().is_some_and(|from| number >= from) {
                return Err(Error::new(Reason::Unavailable, "this rank has just died"));
            }
            let mut allowed = this.allowed.subscribe();
            allowed.wait_for(|most| most.is_none_or(|most| number <= most)).await.expect("never closed");
            while let Some(frame) = frames.recv().await {
                this.frames.borrow_mut().push((frame.number, frame.last));
                if frame.last {
                    break;
                }
            }
            this.parts.send_modify(|(_, taken)| *taken += 1);
            Ok(ImportResponse::default())
        })
    }

    fn await_map(&self, _: String, _: Epoch) -> Io<()> {
        unexpected_call()
    }

    fn entries(&self, _: String, _: Ino) -> Io<u64> {
        Box::pin(async { Ok(1) })
    }

    fn synchronize(&self, _: String, request: SynchronizeRequest) -> Io<SynchronizeResponse> {
        let Some(channel) = self.own_channel.borrow().clone() else { return unexpected_call() };
        Box::pin(async move { Ok(SubtreeServiceClient::new(channel).synchronize(request).await?.into_inner()) })
    }

    fn prepare(&self, _: String, request: PrepareRequest) -> Io<PrepareResponse> {
        self.prepare_requests.borrow_mut().push(request);
        unexpected_call()
    }
}
