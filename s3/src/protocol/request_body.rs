//! [`RequestBody`]: a body on its way to the library, with limits for its pauses and its chunks.
//!
//! The library holds each chunk of `aws-chunked` in memory, whatever its size. So a signed chunk has a limit, and counts
//! for a budget. An unsigned one is cut into the pieces in which it arrives.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http::{HeaderMap, header};
use http_body::{Body, Frame};
use hyper::body::Incoming;

use super::guard::{CONTENT_HASH, text};
use super::{Exchange, Stall};
use crate::error::{Code, Error, Result};
use crate::memory::{Memory, Reserved};

/// The least memory for the signed chunks of all requests.
pub(super) const BUDGET_BYTES: usize = 32 << 20;
const MAX_SIGNED_CHUNK_BYTES: usize = 16 << 20;
const MAX_LINE_BYTES: usize = 128;
const LINE_END: &[u8] = b"\r\n";

pub(super) fn has_chunks(headers: &HeaderMap) -> bool {
    text(headers, CONTENT_HASH).is_some_and(|it| it.starts_with("STREAMING-"))
}

/// The part of a body that comes next.
enum Expected {
    /// A body without chunks, or the trailer. The library limits the latter.
    Rest,
    SizeLine,
    /// So many further bytes of a chunk.
    Data {
        left: usize,
        is_signed: bool,
    },
    /// The end of the line after the data.
    EmptyLine,
}

/// The parser of the chunks.
struct Chunks {
    expected: Expected,
    /// The line or the signed chunk so far.
    held: BytesMut,
}

fn malformed() -> Error {
    Code::IncompleteBody.because("the body is not valid as `aws-chunked`")
}

impl Chunks {
    /// Takes the start of the input, and returns the bytes for the library.
    fn take(&mut self, input: &mut Bytes) -> Result<Bytes> {
        match &mut self.expected {
            Expected::Rest => Ok(std::mem::take(input)),
            Expected::Data { left, is_signed } => {
                let data = input.split_to(input.len().min(*left));
                *left -= data.len();
                let mut output = Bytes::new();
                if !*is_signed {
                    output = [format!("{:x}\r\n", data.len()).as_bytes(), &data, LINE_END].concat().into();
                } else {
                    self.held.reserve(data.len() + *left + LINE_END.len());
                    self.held.extend_from_slice(&data);
                }
                if *left == 0 {
                    if *is_signed {
                        self.held.extend_from_slice(LINE_END);
                        output = std::mem::take(&mut self.held).freeze();
                    }
                    self.expected = Expected::EmptyLine;
                }
                Ok(output)
            }
            Expected::SizeLine | Expected::EmptyLine => {
                let end = input.iter().position(|byte| *byte == b'\n');
                self.held.extend_from_slice(&input.split_to(end.map_or(input.len(), |at| at + 1)));
                match end {
                    _ if self.held.len() > MAX_LINE_BYTES => Err(malformed()),
                    None => Ok(Bytes::new()),
                    Some(_) => self.end_line(),
                }
            }
        }
    }

    fn end_line(&mut self) -> Result<Bytes> {
        let line = std::mem::take(&mut self.held).freeze();
        let content = line.strip_suffix(LINE_END).and_then(|it| str::from_utf8(it).ok()).ok_or_else(malformed)?;
        if matches!(self.expected, Expected::EmptyLine) {
            self.expected = Expected::SizeLine;
            return if content.is_empty() { Ok(Bytes::new()) } else { Err(malformed()) };
        }
        let (digits, signature) = content.split_at(content.find(';').unwrap_or(content.len()));
        let size = usize::from_str_radix(digits, 16).map_err(|_| malformed())?;
        // The library reads only eight digits, so it gets the size as it was understood here.
        let line = Bytes::from(format!("{size:x}{signature}\r\n"));
        self.expected = match size {
            0 => Expected::Rest,
            _ if signature.is_empty() => {
                self.expected = Expected::Data { left: size, is_signed: false };
                return Ok(Bytes::new());
            }
            1..=MAX_SIGNED_CHUNK_BYTES => Expected::Data { left: size, is_signed: true },
            _ => return Err(Code::EntityTooLarge.because("a signed chunk has up to 16 MiB: send smaller ones")),
        };
        Ok(line)
    }
}

/// See the [module](self).
pub(super) struct RequestBody {
    /// The body, until it has ended or failed.
    incoming: Option<Incoming>,
    input: Bytes,
    chunks: Chunks,
    stall: Stall,
    memory: Memory,
    /// The share for the largest signed chunk so far, and the wait for that of the first.
    reserved: Reserved,
    reserving: Option<BoxFuture<'static, Result<Reserved>>>,
    has_passed_chunk: bool,
    /// The client is sending. Otherwise it waits for `100 Continue`, which the first poll sends.
    is_under_way: bool,
    exchange: Arc<Exchange>,
}

impl RequestBody {
    pub fn new(incoming: Incoming, headers: &HeaderMap, memory: &Memory, exchange: &Arc<Exchange>) -> Self {
        let expected = if has_chunks(headers) { Expected::SizeLine } else { Expected::Rest };
        Self {
            incoming: Some(incoming),
            input: Bytes::new(),
            chunks: Chunks { expected, held: BytesMut::new() },
            memory: memory.clone(),
            reserved: Reserved::default(),
            reserving: None,
            has_passed_chunk: false,
            stall: Stall::default(),
            is_under_way: !headers.contains_key(header::EXPECT),
            exchange: Arc::clone(exchange),
        }
    }

    fn poll_share(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if let Expected::Data { left, is_signed: true } = self.chunks.expected
            && !self.reserved.covers(left)
        {
            self.reserved = Reserved::default();
            // The handler has memory by now, for which others may wait.
            if self.has_passed_chunk {
                self.reserved = self.memory.try_reserve(left as u64)?;
                return Poll::Ready(Ok(()));
            }
            let memory = self.memory.clone();
            let reserving =
                self.reserving.get_or_insert_with(|| Box::pin(async move { memory.reserve(left as u64).await }));
            let outcome = ready!(reserving.as_mut().poll(cx));
            self.reserving = None;
            self.reserved = outcome?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>>> {
        self.is_under_way = true;
        loop {
            while !self.input.is_empty() {
                ready!(self.poll_share(cx))?;
                let output = self.chunks.take(&mut self.input)?;
                self.has_passed_chunk |= matches!(self.chunks.expected, Expected::EmptyLine);
                if !output.is_empty() {
                    return Poll::Ready(Ok(Some(output)));
                }
            }
            let Some(incoming) = &mut self.incoming else { return Poll::Ready(Ok(None)) };
            let poll = Pin::new(incoming).poll_frame(cx);
            let end = match ready!(self.stall.limit(cx, poll)) {
                Some(Some(Ok(frame))) => {
                    self.input = frame.into_data().unwrap_or_default();
                    self.exchange.document.lock().receive(&self.input)?;
                    continue;
                }
                // The library would accept a body without its last chunk.
                Some(None) if matches!(self.chunks.expected, Expected::Rest) => Ok(None),
                Some(_) => Err(Code::IncompleteBody.because("the body has ended too early")),
                None => Err(Code::RequestTimeout.because("no byte of the body has come for 30 s")),
            };
            self.incoming = None;
            return Poll::Ready(end);
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>>>> {
        self.poll_data(cx).map(Result::transpose).map_ok(Frame::data).map_err(|error| self.exchange.note(error))
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        *self.exchange.unread.lock() = self.incoming.take().filter(|_| self.is_under_way);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(body: &'static str, step: usize) -> Result<String, Code> {
        let mut chunks = Chunks { expected: Expected::SizeLine, held: BytesMut::new() };
        let mut output = Vec::new();
        for mut input in body.as_bytes().chunks(step).map(Bytes::from) {
            while !input.is_empty() {
                output.extend(chunks.take(&mut input).map_err(|error| error.code)?);
            }
        }
        Ok(String::from_utf8(output).unwrap())
    }

    #[test]
    fn signed_chunks_pass_unchanged_and_unsigned_ones_are_cut() {
        let signed = "3;s=1\r\na\nc\r\n1;s=2\r\nd\r\n0;s=3\r\nname:value\r\n\r\n";
        assert!((1..=signed.len()).all(|step| pass(signed, step).unwrap() == signed));
        assert_eq!(pass("3\r\nabc\r\n0\r\n\r\n", 4).unwrap(), "1\r\na\r\n2\r\nbc\r\n0\r\n\r\n");
    }

    #[test]
    fn no_chunk_takes_more_than_its_share() {
        assert_eq!(pass("1000001;s\r\n", 9), Err(Code::EntityTooLarge));
        for bad in ["1x\r\n", "1\r\nab\r\n", "\r\n", "0".repeat(200).leak()] {
            assert_eq!(pass(bad, 9), Err(Code::IncompleteBody));
        }
    }
}
