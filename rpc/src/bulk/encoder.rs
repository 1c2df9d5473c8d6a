//! A message as a list of parts, of which the large ones share the memory of their fields.

use bytes::{BufMut as _, Bytes};
use pando_proto::checksum::{self, crc32c, crc32c_append};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::PREFIX_BYTES;

/// Smaller data are copied, which costs less than a frame of HTTP/2.
const MIN_SHARED_BYTES: usize = 32 << 10;

/// Writes one message of gRPC. The fields of a message may come in any order.
#[derive(Debug, Default)]
pub struct Encoder {
    /// Each large content, with the bytes before it.
    done: Vec<(Vec<u8>, Bytes)>,
    head: Vec<u8>,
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

    /// Adds a field of bytes without a copy. The checksum of the message leaves it out, so other fields need to have
    /// the checksums of its pages (R180).
    pub fn large(&mut self, number: u32, content: Bytes) {
        self.open(number, content.len());
        self.done.push((std::mem::take(&mut self.head), content));
    }

    /// Adds a field whose message has bytes of an object in its field `data_number`. `data_of` returns them, and the
    /// checksums of their pages. The bytes become a [large](Self::large) field, if that pays and they have checksums.
    pub fn with_data<M: Message>(
        &mut self,
        number: u32,
        mut message: M,
        data_number: u32,
        data_of: fn(&mut M) -> (&mut Bytes, &Bytes),
    ) {
        self.open(number, message.encoded_len());
        let (data, page_checksums) = data_of(&mut message);
        let is_large = data.len() >= MIN_SHARED_BYTES && !page_checksums.is_empty();
        let content = std::mem::take(data);
        self.fields(&message);
        if is_large {
            self.large(data_number, content);
        } else if !content.is_empty() {
            self.open(data_number, content.len());
            self.head.extend_from_slice(&content);
        }
    }

    /// Returns the parts. None is empty.
    pub fn finish(mut self) -> Vec<Bytes> {
        let mut lead = vec![0; PREFIX_BYTES + checksum::FIELD_BYTES];
        let mut length = checksum::FIELD_BYTES + self.done.len() * checksum::GAP_BYTES;
        for (head, content) in &self.done {
            length += head.len() + content.len();
            lead.extend_from_slice(&checksum::gap_field(length - content.len()..length));
        }
        length += self.head.len();
        self.done.push((self.head, Bytes::new()));
        lead.append(&mut self.done[0].0);
        let later = self.done.iter().map(|(head, _)| head);
        let sum =
            later.fold(crc32c(&lead[PREFIX_BYTES + checksum::FIELD_BYTES..]), |sum, head| crc32c_append(sum, head));
        let mut blank = &mut lead[1..];
        blank.put_u32(length as u32);
        blank.put_slice(&checksum::field(sum));
        self.done[0].0 = lead;
        let parts = self.done.into_iter().flat_map(|(head, content)| [head.into(), content]);
        parts.filter(|part: &Bytes| !part.is_empty()).collect()
    }
}
