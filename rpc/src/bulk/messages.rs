//! Messages that are decoded from the frames of HTTP/2 in which they arrive.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use pando_proto::{MAX_MESSAGE_BYTES, checksum};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use super::PREFIX_BYTES;
use crate::buffer::{Buffer, LARGE_BYTES};

/// Smaller frames are joined. The peer chooses their size, and each one takes memory of its own.
const MIN_KEPT_BYTES: usize = 8 << 10;

/// Bytes in several frames, of which none is empty.
#[derive(Default)]
struct Frames {
    frames: VecDeque<Bytes>,
    bytes: usize,
    /// A large field is copied into an aligned buffer, also if it lies in one frame.
    aligns: bool,
}

impl Frames {
    fn push(&mut self, frame: Bytes) {
        self.bytes += frame.len();
        self.frames.extend((!frame.is_empty()).then_some(frame));
    }

    fn split_to(&mut self, length: usize) -> Self {
        let mut first = Self { aligns: self.aligns, ..Self::default() };
        while first.bytes < length {
            let part = self.frames[0].slice(..self.chunk().len().min(length - first.bytes));
            self.advance(part.len());
            first.push(part);
        }
        first
    }
}

impl Buf for Frames {
    fn remaining(&self) -> usize {
        self.bytes
    }

    fn chunk(&self) -> &[u8] {
        self.frames.front().map_or(&[], |frame| frame)
    }

    fn advance(&mut self, mut count: usize) {
        self.bytes -= count;
        while let Some(frame) = self.frames.pop_front_if(|frame| frame.len() <= count) {
            count -= frame.len();
        }
        if count > 0 {
            self.frames[0].advance(count);
        }
    }

    fn copy_to_bytes(&mut self, length: usize) -> Bytes {
        if (1..=self.chunk().len()).contains(&length) && !(self.aligns && length >= LARGE_BYTES) {
            let shared = self.frames[0].slice(..length);
            self.advance(length);
            return shared;
        }
        let mut buffer = Buffer::new(length);
        self.copy_to_slice(&mut buffer);
        buffer.freeze()
    }
}

/// Returns the error for a message without its end. If it lacked only its last field, it would be valid, and mean a hole (I10).
fn incomplete() -> Status {
    Status::unavailable("the call has ended within a message")
}

/// The messages of a request or an answer.
pub struct Messages {
    body: Body,
    received: Frames,
    /// The small frames that follow `received`.
    joined: BytesMut,
    /// The length of the next message, once its prefix has arrived.
    next_length: Option<usize>,
    /// The status with which an answer has ended.
    pub(super) status: Option<Status>,
}

impl Messages {
    /// With `aligns`, large fields are ready for direct I/O. Else they share the memory of their frames, if they can.
    pub(super) fn new(body: Body, aligns: bool) -> Self {
        Self {
            body,
            received: Frames { aligns, ..Frames::default() },
            joined: BytesMut::new(),
            next_length: None,
            status: None,
        }
    }

    /// Waits until so many bytes have arrived. Returns false if the body has ended before.
    async fn receive(&mut self, bytes: usize) -> Result<bool, Status> {
        while self.received.bytes + self.joined.len() < bytes {
            let Some(frame) = self.body.frame().await else { break };
            match frame?.into_data() {
                Ok(data) if data.len() < MIN_KEPT_BYTES => self.joined.extend_from_slice(&data),
                Ok(data) => {
                    self.received.push(self.joined.split().freeze());
                    self.received.push(data);
                }
                Err(frame) => self.status = frame.trailers_ref().and_then(Status::from_header_map),
            }
        }
        self.received.push(self.joined.split().freeze());
        Ok(self.received.bytes >= bytes)
    }

    /// Returns the next message, or `None` after the last one. A dropped call loses nothing.
    ///
    /// Errors: the connection has failed, or the message is incomplete, damaged or too large.
    pub async fn next<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        if self.next_length.is_none() {
            self.next_length = self.receive_prefix().await?;
        }
        let Some(length) = self.next_length else { return Ok(None) };
        self.receive(length).await?.ok_or_else(incomplete)?;
        self.next_length = None;
        let message = self.received.split_to(length);
        checksum::verify(message.frames.iter().map(|frame| &frame[..]))?;
        M::decode(message).map(Some).map_err(|error| Status::internal(error.to_string()))
    }

    /// Returns the length of the next message, or `None` after the last one.
    async fn receive_prefix(&mut self) -> Result<Option<usize>, Status> {
        if !self.receive(PREFIX_BYTES).await? {
            return if self.received.bytes == 0 { Ok(None) } else { Err(incomplete()) };
        }
        let (flag, length) = (self.received.get_u8(), self.received.get_u32() as usize);
        if flag != 0 {
            return Err(Status::unimplemented("the message is compressed: send it without compression"));
        }
        if length > MAX_MESSAGE_BYTES {
            return Err(Status::out_of_range(format!("a message has at most {MAX_MESSAGE_BYTES} bytes, not {length}")));
        }
        Ok(Some(length))
    }

    /// Returns the message of a unary call, after the end of the body.
    ///
    /// Errors: as [`next`](Self::next); there is no message, or a further one.
    pub async fn only<M: Message + Default>(&mut self) -> Result<M, Status> {
        let message = self.next().await?;
        let has_ended = !self.receive(1).await?;
        message.filter(|_message| has_ended).ok_or_else(|| Status::unavailable("the call has not exactly one message"))
    }
}
