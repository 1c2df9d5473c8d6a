//! A message as a list of parts, of which the large ones share the memory of their fields.

use bytes::{BufMut as _, Bytes};
use pando_proto::checksum::{self, crc32c_append};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::PREFIX_BYTES;

/// The prefix of gRPC and the checksum.
const LEAD_BYTES: usize = PREFIX_BYTES + checksum::FIELD_BYTES;

/// Writes one message of gRPC. The fields of a message may come in any order.
#[derive(Debug)]
pub struct Encoder {
    /// Each large content, with the bytes before it.
    done: Vec<(Vec<u8>, Bytes)>,
    head: Vec<u8>,
}

impl Default for Encoder {
    fn default() -> Self {
        Self { done: Vec::new(), head: vec![0; LEAD_BYTES] }
    }
}

impl Encoder {
    /// Adds the fields of a message.
    pub fn fields(&mut self, message: &impl Message) {
        message.encode_raw(&mut self.head);
    }

    /// Begins a field whose content has this length.
    pub fn open(&mut self, number: u32, length: usize) {
        encode_key(number, WireType::LengthDelimited, &mut self.head);
        encode_varint(length as u64, &mut self.head);
    }

    /// Adds a field of bytes without a copy.
    pub fn large(&mut self, number: u32, content: Bytes) {
        self.open(number, content.len());
        self.done.push((std::mem::take(&mut self.head), content));
    }

    /// Returns the parts. None is empty.
    pub fn finish(mut self) -> Vec<Bytes> {
        self.done.push((self.head, Bytes::new()));
        let (mut length, mut sum, mut skipped) = (checksum::FIELD_BYTES, 0, LEAD_BYTES);
        for part in self.done.iter().flat_map(|(head, content)| [&head[..], content]) {
            let part = &part[std::mem::take(&mut skipped)..];
            (length, sum) = (length + part.len(), crc32c_append(sum, part));
        }
        let mut lead = &mut self.done[0].0[1..];
        lead.put_u32(length as u32);
        lead.put_slice(&checksum::field(sum));
        let parts = self.done.into_iter().flat_map(|(head, content)| [head.into(), content]);
        parts.filter(|part: &Bytes| !part.is_empty()).collect()
    }
}
