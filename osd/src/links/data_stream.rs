//! The second stream of a link, which carries the messages of the data pools on a thread for data (R134).

use futures_util::StreamExt as _;
use pando_proto::osd::replica_message::Body;
use pando_proto::osd::stored_change::Change;
use pando_proto::osd::{ReplicaEntry, ReplicaFrame, ReplicaMessage};
use pando_rpc::bulk::{self, DATA_CONNECTION_HEADER, Encoder, Messages};
use pando_rpc::{Keepalive, Seat};
use prost::Message as _;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor as _;
use tonic::{Request, Status};

use super::{LINK_HEADER, Links, Queue, REPLICATE, frames};

/// The numbers of the fields that lead from a frame to the data of a write.
const FRAME_MESSAGES: u32 = 1;
const MESSAGE_APPEND: u32 = 7;
const ENTRY_CHANGES: u32 = 3;
const CHANGE_WRITE: u32 = 4;
const EXTENT_DATA: u32 = 3;

/// An open stream.
pub(super) struct DataStream {
    answers: Messages,
    _seat: Option<Seat>,
}

impl DataStream {
    /// Opens the stream of a link, which the other OSD has named.
    pub async fn open(links: &Links, address: &str, link: MetadataValue<Ascii>) -> Result<(Queue, Self), Status> {
        let seat = links.threads.seat();
        let channel = {
            // A channel connects on the runtime that has created it.
            let _runtime = seat.as_ref().map(|seat| seat.runtime.enter());
            pando_rpc::channel_with(&links.net, address, Keepalive::BULK)?
        };
        let (queue, frames) = frames();
        let mut request = links.stamp.clone().call(Request::new(()))?.map(|()| frames.map(encode));
        request.metadata_mut().insert(LINK_HEADER, link);
        request.metadata_mut().insert(DATA_CONNECTION_HEADER, MetadataValue::from_static("1"));
        Ok((queue, Self { answers: bulk::open(channel, REPLICATE, request).await?.into_inner(), _seat: seat }))
    }

    /// Waits for the end of the stream. The answers to its messages come on the first stream.
    pub async fn ended(&mut self) -> Result<(), Status> {
        self.answers.next::<()>().await.map(drop)
    }
}

/// Encodes a frame without a copy of the large writes that have checksums.
pub fn encode(frame: ReplicaFrame) -> Encoder {
    let mut encoder = Encoder::default();
    for message in frame.messages {
        encoder.open(FRAME_MESSAGES, message.encoded_len());
        if let Some(Body::Append(entry)) = message.body {
            encoder.fields(&ReplicaMessage { body: None, ..message });
            encoder.open(MESSAGE_APPEND, entry.encoded_len());
            encode_entry(&mut encoder, entry);
        } else {
            encoder.fields(&message);
        }
    }
    encoder
}

fn encode_entry(encoder: &mut Encoder, mut entry: ReplicaEntry) {
    let changes = std::mem::take(&mut entry.changes);
    encoder.fields(&entry);
    for change in changes {
        encoder.open(ENTRY_CHANGES, change.encoded_len());
        match change.change {
            Some(Change::Write(write)) => {
                encoder.with_data(CHANGE_WRITE, write, EXTENT_DATA, |it| (&mut it.data, &it.checksums));
            }
            _ => encoder.fields(&change),
        }
    }
}
