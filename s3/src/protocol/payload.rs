//! The way of a body, or of the source of a copy, into a draft. A wrong hash shows only after the last byte.

use std::time::Duration;

use base64_simd::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::HeaderMap;
use pando_client::Digest;
use s3s::crypto::{Checksum as _, Md5};
use s3s::dto::StreamingBlob;
use s3s::stream::aws_chunked_stream::AwsChunkedStreamError;
use s3s::stream::upload_stream::UploadStreamError;
use tokio::time::timeout;

use super::calls::Call;
use super::checksums::{Algorithm, Summer};
use super::guard::text;
use super::request_body::has_chunks;
use crate::error::{Code, Error, Result};
use crate::headers::{CHECKSUM_PREFIX, Headers};
use crate::memory::Memory;
use crate::store::{Content, Draft, WRITE_PIECE_BYTES};

const MAX_BODY_BYTES: u64 = 5 << 30;
/// The time for which a trickle of bytes may hold the memory of one piece.
const PIECE_LIMIT: Duration = Duration::from_secs(300);

/// Returns the announced length of a content.
pub(super) fn length_of(headers: &HeaderMap) -> Option<u64> {
    text(headers, if has_chunks(headers) { "x-amz-decoded-content-length" } else { "content-length" })?.parse().ok()
}

pub(super) fn to_digest(md5: Md5, parts: u32) -> Digest {
    Digest::new(u128::from_be_bytes(md5.finalize()), parts)
}

/// A body that is not read yet, with the promises of its headers.
pub(super) struct Payload<'a> {
    call: &'a Call,
    body: Option<StreamingBlob>,
    /// The bytes that have come beyond the last piece.
    surplus: Bytes,
    pub length: u64,
    md5: Option<u128>,
    pub algorithm: Option<Algorithm>,
}

pub(super) fn wrong_hash() -> Error {
    Code::XAmzContentSHA256Mismatch.because("the body does not have its signed hash")
}

fn body_error(error: &(dyn std::error::Error + 'static)) -> Error {
    match (error.downcast_ref(), error.downcast_ref()) {
        (Some(UploadStreamError::Sha256Mismatch), _) => wrong_hash(),
        (_, Some(AwsChunkedStreamError::SignatureMismatch)) => {
            Code::SignatureDoesNotMatch.because("a chunk has a wrong signature")
        }
        _ => Code::IncompleteBody.because(error.to_string()),
    }
}

fn wrong_length() -> Error {
    Code::IncompleteBody.because("the body does not have its announced length")
}

impl<'a> Payload<'a> {
    pub fn new(call: &'a Call, body: Option<StreamingBlob>) -> Result<Self> {
        let is_absent = !has_chunks(&call.headers) && call.header("transfer-encoding").is_none();
        let length = length_of(&call.headers).or(is_absent.then_some(0));
        let length = length.ok_or_else(|| Code::MissingContentLength.because("a body needs `Content-Length`"))?;
        if length > MAX_BODY_BYTES {
            return Err(Code::EntityTooLarge.because("one request carries up to 5 GiB: upload in parts"));
        }
        let parse_md5 = |text| Some(u128::from_be_bytes(BASE64.decode_to_vec(text).ok()?.try_into().ok()?));
        let md5 = call.header("content-md5").map(|text| {
            parse_md5(text).ok_or_else(|| Code::InvalidDigest.because("`Content-MD5` is 16 bytes in Base64"))
        });
        Ok(Self {
            call,
            body,
            surplus: Bytes::new(),
            length,
            md5: md5.transpose()?,
            algorithm: announced_algorithm(call)?,
        })
    }

    /// Returns the next bytes. They are empty only at the end, when the library has checked the signed hash.
    async fn next(&mut self, most: usize) -> Result<Bytes> {
        while self.surplus.is_empty()
            && let Some(body) = &mut self.body
        {
            match body.next().await {
                Some(Ok(data)) => self.surplus = data,
                Some(Err(error)) => return Err(body_error(&*error)),
                None => self.body = None,
            }
        }
        Ok(self.surplus.split_to(most.min(self.surplus.len())))
    }

    /// Reads the body to its end, and checks it. Adds its checksum to the headers.
    pub async fn receive(mut self, draft: &mut Draft, memory: &Memory, headers: &mut Headers) -> Result<Digest> {
        let mut md5 = Md5::new();
        let mut summer = Summer::new(self.algorithm);
        // The memory for signed chunks comes first, so that no two requests wait for each other.
        self.next(0).await?;
        for start in (0..self.length).step_by(WRITE_PIECE_BYTES as usize) {
            let length = WRITE_PIECE_BYTES.min(self.length - start) as usize;
            let reserved = memory.reserve(length as u64).await?;
            let mut piece = pando_rpc::buffer::Buffer::new(length);
            let filling = async {
                let mut filled = 0;
                while filled < length {
                    let data =
                        Some(self.next(length - filled).await?).filter(|it| !it.is_empty()).ok_or_else(wrong_length)?;
                    md5.update(&data);
                    summer.update(&data);
                    piece[filled..][..data.len()].copy_from_slice(&data);
                    filled += data.len();
                }
                Result::<()>::Ok(())
            };
            timeout(PIECE_LIMIT, filling)
                .await
                .map_err(|_| Code::RequestTimeout.because("the body is slower than 7 kB/s"))??;
            draft.append(reserved.attach(piece.freeze())).await?;
        }
        if !self.next(1).await?.is_empty() {
            return Err(wrong_length());
        }
        let digest = to_digest(md5, 0);
        if self.md5.is_some_and(|expected| expected != digest.bits()) {
            return Err(Code::BadDigest.because("`Content-MD5` does not match the content"));
        }
        let trailers = self.call.trailers.as_ref().and_then(|it| it.take()).unwrap_or_default();
        let name = self.algorithm.map_or("", Algorithm::header);
        let expected = self.call.header(name).or(text(&trailers, name));
        if expected.is_none() && self.call.header("x-amz-trailer").is_some() {
            return Err(Code::IncompleteBody.because("the announced trailer is missing"));
        }
        summer.finish(expected, None, headers)?;
        Ok(digest)
    }
}

/// Returns the algorithm of the checksum that a request has in a header or in its trailer.
pub(super) fn announced_algorithm(call: &Call) -> Result<Option<Algorithm>> {
    let in_headers = call.headers.keys().filter_map(|name| name.as_str().strip_prefix(CHECKSUM_PREFIX));
    let mut names =
        in_headers.filter(|name| !matches!(*name, "algorithm" | "type" | "mode")).chain(call.header("x-amz-trailer"));
    match (names.next(), names.next()) {
        (first, None) => first.map(Algorithm::parse).transpose(),
        _ => Err(Code::InvalidRequest.because("a request has one checksum at most")),
    }
}

/// Appends a content to a draft, and shows each piece to `inspect`.
pub(super) async fn append(content: Content, draft: &mut Draft, inspect: &mut (dyn FnMut(&[u8]) + Send)) -> Result<()> {
    let has_holes = content.may_have_holes();
    let mut pieces = content.pieces(WRITE_PIECE_BYTES);
    while let Some(piece) = pieces.try_next().await? {
        inspect(&piece);
        if has_holes { draft.append_with_holes(piece).await? } else { draft.append(piece).await? }
    }
    if has_holes { draft.end_holes().await } else { Ok(()) }
}

/// Copies a content to an empty draft. Adds its checksum to the headers.
pub(super) async fn copy(
    content: Content,
    draft: &mut Draft,
    algorithm: Option<Algorithm>,
    headers: &mut Headers,
) -> Result<Digest> {
    let mut md5 = Md5::new();
    let mut summer = Summer::new(algorithm);
    let mut inspect = |data: &[u8]| {
        md5.update(data);
        summer.update(data);
    };
    append(content, draft, &mut inspect).await?;
    summer.finish(None, None, headers)?;
    Ok(to_digest(md5, 0))
}
