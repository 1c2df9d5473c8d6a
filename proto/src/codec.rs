//! Codec of streams, which unary calls share. Each message has a checksum (R180). The decoder refuses a request of a user
//! that would take too much memory (R87).
//!
//! An empty operation has two bytes on the wire, and some hundred in memory. So the size of a message alone bounds nothing.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::LazyLock;

use bytes::{Buf as _, BufMut as _};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{Message, Name};
use prost_types::FileDescriptorSet;
use prost_types::field_descriptor_proto::{Label, Type};
use smart_default::SmartDefault;
use tonic::Status;
use tonic::codec::{DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::access::Role;
use crate::checksum::{self, crc32c};
use crate::methods::rule_of;
use crate::{Error, Reason};

/// Memory that the parts of a request may take, beside its texts and bytes.
const MAX_DECODED_BYTES: usize = 32 << 20;
/// Estimated memory of an inner message, and of another element of a list.
const MESSAGE_BYTES: usize = 256;
const ELEMENT_BYTES: usize = 8;
/// A shorter request cannot exceed the limit, because an inner message has at least two bytes.
const MAX_UNCHECKED_BYTES: usize = MAX_DECODED_BYTES / MESSAGE_BYTES * 2;
/// Memory that each thread keeps for encoding, at most.
const MAX_KEPT_BYTES: usize = 2 << 20;

static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::new);

/// The way in which a field grows when it is decoded.
#[derive(Clone, Copy)]
enum Growth {
    /// An inner message has this index in the schema. A message that the schema lacks has an index beyond its end.
    Message(usize),
    List,
}

/// The fields that grow when they are decoded.
struct Schema {
    /// The fields of each message, by their numbers.
    messages: Vec<Vec<Option<Growth>>>,
    /// The indexes of the requests that clients and viewers may send. Their names begin with a dot.
    requests_of_users: BTreeMap<String, usize>,
}

impl Schema {
    fn new() -> Self {
        let files = FileDescriptorSet::decode(crate::FILE_DESCRIPTOR_SET).expect("our own descriptors are valid").file;
        let messages = || files.iter().flat_map(|file| file.message_type.iter().map(move |message| (file, message)));
        let names = messages().map(|(file, message)| format!(".{}.{}", file.package(), message.name()));
        let indexes: BTreeMap<String, usize> = names.zip(0..).collect();
        let index_of = |name: &str| indexes.get(name).copied().unwrap_or(usize::MAX);
        let mut schema = Self { messages: Vec::new(), requests_of_users: BTreeMap::new() };
        for (_, message) in messages() {
            let highest = message.field.iter().map(|field| field.number() as usize).max().unwrap_or(0);
            let mut fields = vec![None; highest + 1];
            for field in &message.field {
                fields[field.number() as usize] = match field.r#type() {
                    Type::Message => Some(Growth::Message(index_of(field.type_name()))),
                    _ => (field.label() == Label::Repeated).then_some(Growth::List),
                };
            }
            schema.messages.push(fields);
        }
        for file in &files {
            for (service, method) in file.service.iter().flat_map(|it| it.method.iter().map(move |method| (it, method)))
            {
                let rule = rule_of(&format!("/{}.{}/{}", file.package(), service.name(), method.name()));
                if rule.is_some_and(|rule| rule.roles.contains(&Role::Client) || rule.roles.contains(&Role::Viewer)) {
                    schema.requests_of_users.insert(method.input_type().to_owned(), index_of(method.input_type()));
                }
            }
        }
        schema
    }

    /// Adds the estimated memory of a message to `total`. Returns `None` at the limit, and for a malformed message. No
    /// request contains itself, so the schema bounds the depth.
    fn add_memory(&self, index: usize, mut encoded: &[u8], total: &mut usize) -> Option<()> {
        let Some(fields) = self.messages.get(index) else { return Some(()) };
        while !encoded.is_empty() && *total <= MAX_DECODED_BYTES {
            let (number, wire_type) = decode_key(&mut encoded).ok()?;
            let growth = fields.get(number as usize).copied().flatten();
            let Some(growth) = growth.filter(|_| wire_type == WireType::LengthDelimited) else {
                // A list of numbers may also come with a key for each element.
                *total += if growth.is_some() { ELEMENT_BYTES } else { 0 };
                skip_field(wire_type, number, &mut encoded, DecodeContext::default()).ok()?;
                continue;
            };
            let length = usize::try_from(decode_varint(&mut encoded).ok()?).ok()?;
            let content = encoded.split_off(..length)?;
            match growth {
                Growth::Message(inner) => {
                    *total += MESSAGE_BYTES;
                    self.add_memory(inner, content, total)?;
                }
                Growth::List => *total += content.len() * ELEMENT_BYTES,
            }
        }
        (*total <= MAX_DECODED_BYTES).then_some(())
    }
}

fn check(package: &str, name: &str, encoded: &[u8]) -> Result<(), Error> {
    if encoded.len() <= MAX_UNCHECKED_BYTES {
        return Ok(());
    }
    let name = format!(".{package}.{name}");
    let mut total = 0;
    // The decoder has the better error for a malformed message, and stops at the same place.
    if let Some(index) = SCHEMA.requests_of_users.get(&name)
        && SCHEMA.add_memory(*index, encoded, &mut total).is_none()
        && total > MAX_DECODED_BYTES
    {
        return Err(Error::new(Reason::TooLarge, "the request has too many parts: send them in several requests"));
    }
    Ok(())
}

/// Writes the checksum of a message, and then the message. `write` appends that to a list of bytes.
pub(crate) fn encode(buffer: &mut EncodeBuf<'_>, write: &dyn Fn(&mut Vec<u8>)) {
    thread_local! {
        // tonic's buffer cannot be read.
        static ENCODED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    }
    ENCODED.with_borrow_mut(|encoded| {
        encoded.clear();
        write(encoded);
        buffer.reserve(checksum::FIELD_BYTES + encoded.len());
        buffer.put_slice(&checksum::field(crc32c(encoded)));
        buffer.put_slice(encoded);
        if encoded.capacity() > MAX_KEPT_BYTES {
            *encoded = Vec::new();
        }
    });
}

/// Decodes a message, which the buffer has in one piece.
pub(crate) fn decode<M: Message + Name + Default>(buffer: &mut DecodeBuf<'_>) -> Result<M, Status> {
    checksum::verify(std::iter::once(buffer.chunk()))?;
    check(M::PACKAGE, M::NAME, buffer.chunk())?;
    // Each number is cheaper to read from `Bytes`, which shares the memory of the buffer.
    M::decode(buffer.copy_to_bytes(buffer.remaining())).map_err(|error| Status::internal(error.to_string()))
}

/// The codec of a stream that sends `T` and receives `U`. It is its own encoder and decoder.
#[derive(SmartDefault)]
pub(crate) struct Codec<T, U>(PhantomData<(T, U)>);

impl<T: Message + 'static, U: Message + Name + Default + 'static> tonic::codec::Codec for Codec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<T: Message, U> Encoder for Codec<T, U> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        encode(buffer, &|encoded| message.encode_raw(encoded));
        Ok(())
    }
}

impl<T, U: Message + Name + Default> Decoder for Codec<T, U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        decode(buffer).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mds::operation::Op;
    use crate::mds::{BatchRequest, BatchResponse, Caller, Operation, StatRequest, WriteFileRequest};

    fn passes<M: Message + Name>(message: &M) -> bool {
        check(M::PACKAGE, M::NAME, &message.encode_to_vec()).is_ok()
    }

    #[test]
    fn r87_a_request_is_refused_by_the_memory_of_its_parts() {
        let batch = |count, op| BatchRequest { operations: vec![Operation { op }; count] };
        assert!(!passes(&batch(200_000, None)));
        let caller = Some(Caller { groups: vec![1; 5_000_000], ..Caller::default() });
        assert!(!passes(&batch(1, Some(Op::Stat(StatRequest { caller, ..StatRequest::default() })))));
        // The content of a file may look like messages.
        let write = WriteFileRequest { data: b"\x0a\x00".repeat(2000).into(), ..WriteFileRequest::default() };
        assert!(passes(&batch(4096, Some(Op::WriteFile(write)))));
        assert!(passes(&BatchResponse { results: vec![Default::default(); 200_000] }), "answers come from daemons");
    }
}
