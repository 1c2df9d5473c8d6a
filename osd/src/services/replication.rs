//! `pando.osd.v1.ReplicationService`: streams that other OSDs open.

use std::sync::Arc;

use futures_util::{FutureExt as _, StreamExt as _};
use pando_proto::OsdId;
use pando_proto::osd::replication_service_server::ReplicationService;
use pando_proto::osd::{Fullness, ReplicaFrame};
use pando_rpc::Peer;
use pando_rpc::bulk::{self, Messages};
use tonic::{Request, Response, Status, Streaming};

use super::Replies;
use crate::links::{self, IncomingLink, LINK_HEADER, LinkName};
use crate::pgs::Osd;
use crate::wire;

pub(crate) struct Replication(pub Arc<Osd>);

#[tonic::async_trait]
impl ReplicationService for Replication {
    type ReplicateStream = Replies<ReplicaFrame>;

    async fn replicate(
        &self,
        mut request: Request<Streaming<ReplicaFrame>>,
    ) -> Result<Response<Self::ReplicateStream>, Status> {
        let osd = Arc::clone(&self.0);
        let name = LinkName::of(request.metadata());
        if name.is_some_and(|name| name.to != osd.me) {
            return Err(misdirected(&osd));
        }
        if let Some(messages) = bulk::diverted(&mut request) {
            let link = name.and_then(|name| osd.links.find(name)).ok_or_else(|| Status::unavailable("no such link"))?;
            let runtime = Peer::of(&request).data_runtime().await;
            let serving = pando_rpc::spawn_on(&runtime, serve_data(osd, link, messages));
            let no_answers = serving.into_stream().filter_map(async |_| None::<Result<ReplicaFrame, Status>>);
            return Ok(Response::new(Box::pin(no_answers)));
        }
        let (queue, frames) = links::frames();
        let link = match name {
            Some(name) => Link::Open(osd.links.opened(name.from, queue).await),
            None => Link::Unnamed(queue),
        };
        let header = link.open().map(|link| LinkName { from: link.from, to: osd.me, number: link.number }.header());
        pando_rpc::spawn(serve_first_stream(Arc::clone(&osd), link, request.into_inner()));
        let with_room = move |frame| {
            let (fullness, room) = osd.space.state_with(&osd.disk.commits);
            Ok(ReplicaFrame { room: Some(if fullness == Fullness::NotFull { room.until_full } else { 0 }), ..frame })
        };
        let mut response = Response::new(Box::pin(frames.map(with_room)) as Self::ReplicateStream);
        if let Some(header) = header {
            response.metadata_mut().insert(LINK_HEADER, header);
        }
        Ok(response)
    }
}

enum Link {
    /// An OSD of release 0.6 names itself only in its messages. The queue is that of the answers.
    Unnamed(links::Queue),
    Open(IncomingLink),
}

impl Link {
    fn open(&self) -> Option<&IncomingLink> {
        match self {
            Self::Unnamed(_) => None,
            Self::Open(link) => Some(link),
        }
    }
}

async fn serve_first_stream(osd: Arc<Osd>, mut link: Link, mut incoming: Streaming<ReplicaFrame>) {
    let serving = async {
        while let Some(frame) = incoming.message().await? {
            if let Link::Unnamed(queue) = &link
                && let Some(first) = frame.messages.first()
            {
                (OsdId(first.to) == osd.me).ok_or_else(|| misdirected(&osd))?;
                link = Link::Open(osd.links.opened(OsdId(first.from), queue.clone()).await);
            }
            if let Some(link) = link.open() {
                deliver(&osd, link, frame).await?;
            }
        }
        Ok(())
    };
    let outcome = osd.shutdown.run_until_stopped(serving).await;
    if let Some(link) = link.open() {
        end(&osd, link, outcome).await;
    }
}

async fn serve_data(osd: Arc<Osd>, link: IncomingLink, mut incoming: Messages) {
    let serving = async {
        while let Some(frame) = incoming.next().await? {
            deliver(&osd, &link, frame).await?;
        }
        Ok(())
    };
    let outcome = osd.shutdown.run_until_stopped(serving).await;
    end(&osd, &link, outcome).await;
}

/// Ends a link after one of its streams. The other OSD opens it again.
async fn end(osd: &Osd, link: &IncomingLink, outcome: Option<Result<(), Status>>) {
    if let Some(Err(status)) = outcome {
        tracing::debug!(from = %link.from, cause = status.message(), "the link from another OSD broke");
    }
    osd.links.ended(link).await;
}

fn misdirected(osd: &Osd) -> Status {
    Status::unavailable(format!("this address belongs to {} now", osd.me))
}

/// Gives the messages of a frame to their placement groups. An error ends the link.
async fn deliver(osd: &Arc<Osd>, link: &IncomingLink, frame: ReplicaFrame) -> Result<(), Status> {
    for message in frame.messages {
        let warn = |error: &_| tracing::warn!(%error, "closing a link, because another OSD sent an invalid message");
        let envelope = wire::from_proto(message).inspect_err(warn)?;
        if (envelope.from, envelope.to) != (link.from, osd.me) || !envelope.message.body.is_from_primary() {
            return Err(misdirected(osd));
        }
        let _turn = link.lock_if_newest().await.ok_or_else(|| Status::aborted("a newer link has replaced it"))?;
        osd.deliver(envelope.pg, envelope.from, envelope.message).await;
    }
    Ok(())
}
