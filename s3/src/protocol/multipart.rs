//! The calls for uploads in parts, apart from the completion (R150).

use futures_util::{StreamExt as _, TryStreamExt as _};
use s3s::dto::{self, *};

use super::calls::Call;
use super::checksums::{self, ALGORITHM_HEADER, Algorithm, COMPOSITE, FULL_OBJECT, TYPE_HEADER, fields};
use super::conditions::{etag_of, time_of};
use super::lists::{cut, page_size};
use super::objects::open_source;
use super::payload::{self, Payload};
use crate::error::{Code, Result};
use crate::headers::Headers;
use crate::store::{Key, MAX_PARTS, Object, Part, Upload};

/// The header of an object whose parts have one size, apart from the last.
pub(super) const PART_SIZE_HEADER: &str = "part-size";

pub(super) fn part_number(given: i32) -> Result<u32> {
    let number = u32::try_from(given).ok().filter(|number| (1..=MAX_PARTS).contains(number));
    number.ok_or_else(|| Code::InvalidArgument.because("parts have the numbers 1 to 10,000: use larger parts"))
}

pub(super) fn algorithm_of(upload: &Upload) -> Result<Option<Algorithm>> {
    upload.headers.get(ALGORITHM_HEADER).map(Algorithm::parse).transpose()
}

pub(super) async fn create_multipart_upload(
    call: &mut Call,
    input: CreateMultipartUploadInput,
) -> Result<CreateMultipartUploadOutput> {
    let mut headers = call.object_headers()?;
    if let Some(name) = call.header(ALGORITHM_HEADER) {
        let is_full = Algorithm::parse(name)? == Algorithm::Crc64Nvme || call.header(TYPE_HEADER) == Some(FULL_OBJECT);
        headers.set(ALGORITHM_HEADER, name);
        headers.set(TYPE_HEADER, if is_full { FULL_OBJECT } else { COMPOSITE });
    }
    Ok(CreateMultipartUploadOutput {
        checksum_type: headers.get(TYPE_HEADER).map(|it| it.to_owned().into()),
        checksum_algorithm: input.checksum_algorithm,
        upload_id: Some(call.buckets.get(&input.bucket)?.begin_upload(Key::to_write(&input.key)?, headers).await?),
        bucket: Some(input.bucket),
        key: Some(input.key),
        ..Default::default()
    })
}

pub(super) async fn upload_part(call: &mut Call, input: UploadPartInput) -> Result<UploadPartOutput> {
    let number = part_number(input.part_number)?;
    let bucket = call.buckets.get(&input.bucket)?;
    let upload = bucket.upload(Key::to_write(&input.key)?, &input.upload_id).await?;
    let mut payload = Payload::new(call, input.body)?;
    payload.algorithm = payload.algorithm.or(algorithm_of(&upload)?);
    let mut draft = upload.draft(number, payload.length).await?;
    let mut headers = Headers::default();
    let digest = payload.receive(draft.content(), &bucket.store.memory, &mut headers).await?;
    let made = upload.put_part(number, draft, (digest, &headers)).await?;
    let mut output = UploadPartOutput { e_tag: etag_of(&made), ..Default::default() };
    checksums::fill(fields!(output), &headers);
    Ok(output)
}

pub(super) async fn upload_part_copy(call: &mut Call, input: UploadPartCopyInput) -> Result<UploadPartCopyOutput> {
    let number = part_number(input.part_number)?;
    let bucket = call.buckets.get(&input.bucket)?;
    let upload = bucket.upload(Key::to_write(&input.key)?, &input.upload_id).await?;
    let bounds = match input.copy_source_range.as_deref().map(Range::parse) {
        None => None,
        Some(Ok(Range::Int { first, last: Some(last) })) if first <= last => Some((first, last)),
        _ => return Err(Code::InvalidArgument.because("the range of a copy has the form `bytes=FIRST-LAST`")),
    };
    let (source, content) =
        open_source(call, &input.copy_source, bounds.map(|(first, last)| Range::Int { first, last: Some(last) }))
            .await?;
    if bounds.is_some_and(|(_, last)| last >= source.attr.size) {
        return Err(Code::InvalidRange.because(format!("the source has {} bytes", source.attr.size)));
    }
    let mut draft = upload.draft(number, bounds.map_or(source.attr.size, |(first, last)| last - first + 1)).await?;
    let mut headers = Headers::default();
    call.begin_copy();
    let digest = payload::copy(content, draft.content(), algorithm_of(&upload)?, &mut headers).await?;
    let made = upload.put_part(number, draft, (digest, &headers)).await?;
    let mut result = CopyPartResult { e_tag: etag_of(&made), last_modified: time_of(made.mtime), ..Default::default() };
    checksums::fill(fields!(result), &headers);
    Ok(UploadPartCopyOutput { copy_part_result: Some(result), ..Default::default() })
}

pub(super) async fn list_parts(call: &mut Call, input: ListPartsInput) -> Result<ListPartsOutput> {
    let size = page_size(input.max_parts)?;
    let bucket = call.buckets.get(&input.bucket)?;
    let upload = bucket.managed_upload(Key::to_write(&input.key)?, &input.upload_id).await?;
    let shown = |Part { number, object: Object { attr, headers, .. }, .. }| {
        let mut part = dto::Part {
            part_number: Some(number.cast_signed()),
            e_tag: etag_of(&attr),
            last_modified: time_of(attr.mtime),
            size: Some(attr.size.cast_signed()),
            ..Default::default()
        };
        checksums::fill(fields!(part), &headers);
        part
    };
    let after = input.part_number_marker.unwrap_or(0).max(0);
    let mut parts: Vec<_> =
        upload.parts(after.cast_unsigned()).take(size as usize + 1).map_ok(shown).boxed().try_collect().await?;
    Ok(ListPartsOutput {
        is_truncated: Some(cut(&mut parts, size)),
        next_part_number_marker: parts.last().and_then(|last| last.part_number),
        part_number_marker: Some(after),
        max_parts: Some(size),
        parts: Some(parts),
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id: Some(input.upload_id),
        ..Default::default()
    })
}

pub(super) async fn abort_multipart_upload(
    call: &mut Call,
    input: AbortMultipartUploadInput,
) -> Result<AbortMultipartUploadOutput> {
    let bucket = call.buckets.get(&input.bucket)?;
    let upload = bucket.managed_upload(Key::to_write(&input.key)?, &input.upload_id).await?;
    upload.remove().await.map(|()| Default::default())
}

/// Returns the range of a part in a complete object, and the number of its parts. If their sizes are not known, it has one.
pub(super) fn part_of(object: &Object, number: i32) -> Result<(Option<Range>, Option<u32>)> {
    let size = object.headers.get(PART_SIZE_HEADER).and_then(|it| it.parse::<u64>().ok());
    let (size, count) = size.zip(object.attr.digest.map(|it| it.parts).filter(|parts| *parts > 0)).unzip();
    let number = part_number(number)?;
    if number > count.unwrap_or(1) {
        return Err(Code::InvalidPart.because("the object has fewer parts"));
    }
    let end_of = |number: u32| size.unwrap_or(0).saturating_mul(number.into());
    let last = (Some(number) < count).then(|| end_of(number).saturating_sub(1));
    Ok(((object.attr.size > 0).then_some(Range::Int { first: end_of(number - 1), last }), count))
}
