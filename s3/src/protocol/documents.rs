//! The XML documents of requests and answers: their memory, and the mistakes that the library makes with them.

use std::time::Duration;

use base64_simd::STANDARD as BASE64;
use bytes::Bytes;
use http::{HeaderMap, header};
use s3s::crypto::{Checksum as _, Md5};
use s3s::xml::{Serialize, Serializer};
use tokio::time::Instant;

use super::calls::Call;
use super::checksums::Summer;
use super::guard::text;
use super::payload::{announced_algorithm, length_of};
use super::request_body::has_chunks;
use crate::error::{Code, Result};
use crate::headers::Headers;
use crate::memory::{Memory, Reserved};

/// The least memory for all documents. It is apart from that for bodies, because a completion needs both.
pub(super) const BUDGET_BYTES: usize = 64 << 20;
pub(super) const MAX_BYTES: u64 = 4 << 20;
/// A parsed document takes up to so many times its size.
const EXPANSION: u64 = 8;
/// The keys of a page.
const LISTING_BYTES: u64 = 1 << 20;
const RECEIVE_LIMIT: Duration = Duration::from_secs(30);

/// The operations whose requests have a document.
const WITH_DOCUMENT: [&str; 4] =
    ["CreateBucket", "DeleteObjects", "CompleteMultipartUpload", "PutBucketLifecycleConfiguration"];

/// The document of one request.
#[derive(Default)]
pub(super) struct Document {
    reserved: Reserved,
    /// A copy of the body, with its deadline, until the handler begins.
    received: Option<(Vec<u8>, Instant)>,
    /// The document of the answer, if the gateway has written it.
    pub written: Option<Bytes>,
}

impl Document {
    /// Waits for the memory that an operation needs for its documents.
    pub async fn admit(operation: &str, headers: &HeaderMap, memory: &Memory) -> Result<Self> {
        if !WITH_DOCUMENT.contains(&operation) {
            let bytes = if operation.starts_with("List") { LISTING_BYTES } else { 0 };
            return Ok(Self { reserved: memory.reserve(bytes).await?, ..Self::default() });
        }
        let length = length_of(headers).unwrap_or(0);
        if headers.contains_key(header::TRANSFER_ENCODING) || has_chunks(headers) || length > MAX_BYTES {
            return Err(Code::MalformedXML.because("an XML body has no chunks, and up to 4 MiB"));
        }
        let reserved = memory.reserve(length * EXPANSION).await?;
        Ok(Self { reserved, received: Some((Vec::new(), Instant::now() + RECEIVE_LIMIT)), written: None })
    }

    pub fn is_unchecked(&self) -> bool {
        self.received.is_some()
    }

    /// Returns an unparsed body with characters in the place of the references that the library does not know, if it has any.
    pub fn without_references(&self) -> Option<Bytes> {
        let text = str::from_utf8(&self.received.as_ref()?.0).ok()?;
        let resolved = resolve_references(text);
        (resolved != text).then(|| resolved.into())
    }

    /// Notes the next bytes of a body.
    pub fn receive(&mut self, data: &[u8]) -> Result<()> {
        let Some((copy, deadline)) = &mut self.received else { return Ok(()) };
        copy.extend_from_slice(data);
        let is_in_time = Instant::now() < *deadline;
        is_in_time.ok_or_else(|| Code::RequestTimeout.because("an XML body must arrive within 30 s"))
    }

    /// Checks a body that the library has parsed.
    pub fn check(&mut self, call: &Call, operation: &str) -> Result<()> {
        let Some((body, _)) = self.received.take() else { return Ok(()) };
        // The library drops such a section, and would delete another key.
        if String::from_utf8_lossy(&body).contains("<![CDATA[") {
            return Err(Code::MalformedXML.because("the gateway reads no CDATA: escape the text"));
        }
        if operation == "PutBucketLifecycleConfiguration" && has_stray_text(&String::from_utf8_lossy(&body)) {
            return Err(Code::MalformedXML.because("a filter has text outside of its elements: put it into <Prefix>"));
        }
        if operation == "PutBucketLifecycleConfiguration" && has_odd_days(&String::from_utf8_lossy(&body)) {
            return Err(Code::MalformedXML.because("days are a plain number, such as 1000"));
        }
        if text(&call.headers, "content-md5").is_some_and(|it| it != BASE64.encode_to_string(Md5::checksum(&body))) {
            return Err(Code::BadDigest.because("`Content-MD5` does not match the document"));
        }
        // The checksum of a completion is that of its object.
        let algorithm = announced_algorithm(call)?
            .filter(|_| operation != "CompleteMultipartUpload" && operation != "CreateBucket");
        let mut summer = Summer::new(algorithm);
        summer.update(&body);
        summer.finish(algorithm.and_then(|it| call.header(it.header())), None, &mut Headers::default())
    }

    /// Writes the document of an answer. The library would fail at a key with a control character.
    pub fn write(&mut self, output: &impl Serialize) -> Result<()> {
        let mut document = Vec::new();
        let mut serializer = Serializer::new(&mut document);
        let written = serializer.decl().and_then(|()| output.serialize(&mut serializer));
        written.map_err(|error| Code::InternalError.because(error.to_string()))?;
        self.written = Some(document.into());
        Ok(())
    }

    /// Prepares an answer. It keeps its memory until the client has read it.
    pub fn answer(self, mut document: Bytes, memory: &Memory) -> Result<Bytes> {
        // A parser would turn a carriage return into a line feed.
        if document.iter().any(|byte| *byte < b' ') {
            let mut escaped = Vec::with_capacity(document.len());
            for byte in document {
                if byte < b' ' { escaped.extend(format!("&#{byte};").bytes()) } else { escaped.push(byte) }
            }
            document = escaped.into();
        }
        let reserved = if self.reserved.covers(document.len()) {
            self.reserved
        } else {
            memory.try_reserve(document.len() as u64)?
        };
        Ok(reserved.attach(document))
    }
}

/// Returns true if lifecycle rules have text that is no value. The library would skip it, and so widen a filter.
fn has_stray_text(document: &str) -> bool {
    document.split('<').filter_map(|piece| piece.split_once('>')).any(|(tag, text)| {
        let name = tag.split_whitespace().next().unwrap_or_default();
        let has_no_value = tag.starts_with(['/', '!', '?']) || tag.ends_with('/');
        (has_no_value || ["Rule", "Filter", "And"].contains(&name)) && !text.trim().is_empty()
    })
}

/// Returns true if lifecycle rules have days that are not just digits. The library would read `1,000` as 1.
fn has_odd_days(document: &str) -> bool {
    let pieces = Vec::from_iter(document.split('<').filter_map(|piece| piece.split_once('>')));
    pieces.array_windows().any(|[(tag, text), (next_tag, _)]| {
        let is_plain = text.trim().bytes().all(|byte| byte.is_ascii_digit()) && next_tag.starts_with('/');
        tag.starts_with("Days") && !tag.ends_with('/') && !is_plain
    })
}

/// Replaces the references to characters beyond U+FFFF, such as `&#128512;`, and to control characters, which listings use.
fn resolve_references(text: &str) -> String {
    let mut pieces = text.split("&#");
    let mut resolved = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let found = piece.split_once(';').and_then(|(number, rest)| {
            let code = number.strip_prefix('x').map_or_else(|| number.parse(), |hex| u32::from_str_radix(hex, 16));
            Some((char::from_u32(code.ok()?)?, rest))
        });
        match found {
            Some((it @ ('\x01'..='\x08' | '\x0b' | '\x0c' | '\x0e'..='\x1f' | '\u{fffe}'..), rest)) => {
                resolved.push(it);
                resolved.push_str(rest);
            }
            _ => resolved.extend(["&#", piece]),
        }
    }
    resolved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_references_that_the_library_refuses_are_resolved() {
        assert_eq!(resolve_references("a&#128512;&#x1F600;b&#27;"), "a\u{1f600}\u{1f600}b\x1b");
        for kept in ["&#38;#128512;", "&amp;#128512;", "&#13;&#60;&#233;", "&#0;&#xD800;&#x110000;", "&#;&#128512"] {
            assert_eq!(resolve_references(kept), kept);
        }
    }
}
