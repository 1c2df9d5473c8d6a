//! The calls for uploads in parts (R150).

use futures_util::{StreamExt as _, TryStreamExt as _};
use pando_client::Digest;
use s3s::crypto::{Checksum as _, Md5};
use s3s::dto::{self, *};

use super::calls::Call;
use super::checksums::{self, ALGORITHM_HEADER, Algorithm, COMPOSITE, FULL_OBJECT, Summer, TYPE_HEADER, fields};
use super::conditions::{self, etag_of, parse_etag, time_of};
use super::lists::{cut, page_size};
use super::objects::open_source;
use super::payload::{self, Payload};
use crate::error::{Code, Result};
use crate::headers::Headers;
use crate::store::{Bucket, Key, MAX_PARTS, Object, Part, Upload};

/// The header of an object whose parts have one size, apart from the last.
const PART_SIZE_HEADER: &str = "part-size";
const MIN_PART_BYTES: u64 = 5 << 20;

fn part_number(given: i32) -> Result<u32> {
    let number = u32::try_from(given).ok().filter(|number| (1..=MAX_PARTS).contains(number));
    number.ok_or_else(|| Code::InvalidArgument.because("parts have the numbers 1 to 10,000: use larger parts"))
}

fn algorithm_of(upload: &Upload) -> Result<Option<Algorithm>> {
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
    let mut draft = upload.draft(payload.length).await?;
    let mut headers = Headers::default();
    let digest = payload.receive(&mut draft, &bucket.memory, &mut headers).await?;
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
    let mut draft = upload.draft(bounds.map_or(source.attr.size, |(first, last)| last - first + 1)).await?;
    let mut headers = Headers::default();
    call.begin_copy();
    let digest = payload::copy(content, &mut draft, algorithm_of(&upload)?, &mut headers).await?;
    let made = upload.put_part(number, draft, (digest, &headers)).await?;
    let mut result = CopyPartResult { e_tag: etag_of(&made), last_modified: time_of(made.mtime), ..Default::default() };
    checksums::fill(fields!(result), &headers);
    Ok(UploadPartCopyOutput { copy_part_result: Some(result), ..Default::default() })
}

pub(super) async fn list_parts(call: &mut Call, input: ListPartsInput) -> Result<ListPartsOutput> {
    let size = page_size(input.max_parts)?;
    let bucket = call.buckets.get(&input.bucket)?;
    let upload = bucket.managed_upload(Key::to_write(&input.key)?, &input.upload_id).await?;
    let shown = |Part { number, object: Object { attr, headers, .. } }| {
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
    bucket
        .managed_upload(Key::to_write(&input.key)?, &input.upload_id)
        .await?
        .remove()
        .await
        .map(|()| Default::default())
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

/// A part as the client names it in a completion.
struct Chosen {
    number: u32,
    digest: Digest,
    checksum: Option<(Algorithm, String)>,
}

/// Checks the list of a completion. Returns the parts, and the digest of the object.
fn choose(listed: Vec<CompletedPart>) -> Result<(Vec<Chosen>, Digest)> {
    let mut chosen = Vec::<Chosen>::new();
    let mut md5 = Md5::new();
    for mut part in listed {
        let number = part_number(part.part_number.unwrap_or(0))?;
        if chosen.last().is_some_and(|last| last.number >= number) {
            return Err(Code::InvalidPartOrder.because("the numbers of the parts must rise"));
        }
        let digest = parse_etag(part.e_tag.as_ref().map_or("", ETag::value));
        md5.update(&digest.bits().to_be_bytes());
        let checksum = Algorithm::ALL
            .into_iter()
            .zip(fields!(part))
            .find_map(|(algorithm, sum)| Some((algorithm, sum.take().filter(|it| !it.is_empty())?)));
        chosen.push(Chosen { number, digest, checksum });
    }
    let digest = payload::to_digest(md5, chosen.len() as u32);
    if chosen.is_empty() {
        Err(Code::MalformedXML.because("a completion names at least one part"))
    } else {
        Ok((chosen, digest))
    }
}

/// Compares the chosen parts with the stored ones, and returns their sizes.
async fn measure(upload: &Upload, chosen: &[Chosen], composite: &mut Summer) -> Result<Vec<u64>> {
    let mut stored = upload.parts(0);
    let mut sizes = Vec::new();
    for (index, Chosen { number, digest, checksum }) in chosen.iter().enumerate() {
        let mut found = stored.try_next().await?;
        while found.as_ref().is_some_and(|it| it.number < *number) {
            found = stored.try_next().await?;
        }
        let has_checksum = |it: &Part| {
            checksum.as_ref().is_none_or(|(algorithm, sum)| it.object.headers.get(algorithm.header()) == Some(sum))
        };
        let Some(Part { object, .. }) =
            found.filter(|it| it.number == *number && it.object.attr.digest == Some(*digest) && has_checksum(it))
        else {
            return Err(
                Code::InvalidPart.because(format!("the part {number} is missing, or has another ETag or checksum"))
            );
        };
        if object.attr.size < MIN_PART_BYTES && index + 1 < chosen.len() {
            return Err(Code::EntityTooSmall.because("each part but the last one has at least 5 MiB"));
        }
        composite.add_part(&object.headers)?;
        sizes.push(object.attr.size);
    }
    Ok(sizes)
}

/// Copies the parts into the object.
async fn assemble(
    call: &Call,
    (bucket, key): (&Bucket, Key<'_>),
    upload: &Upload,
    chosen: &[Chosen],
    digest: Digest,
) -> Result<Object> {
    let condition = conditions::of_change(call, bucket, key).await?;
    let algorithm = payload::announced_algorithm(call)?.or(algorithm_of(upload)?);
    let expected = algorithm.and_then(|it| call.header(it.header()));
    let mut headers = upload.headers.clone();
    let is_composite = headers.get(TYPE_HEADER) == Some(COMPOSITE) || expected.is_some_and(|it| it.contains('-'));
    let mut composite = Summer::new(algorithm.filter(|_| is_composite));
    let sizes = measure(upload, chosen, &mut composite).await?;
    let size: u64 = sizes.iter().sum();
    if let [earlier @ .., (1..)] = &sizes[..]
        && earlier.iter().all(|it| *it == sizes[0])
    {
        headers.set(PART_SIZE_HEADER, sizes[0].to_string());
    }
    composite.finish(expected, Some(digest.parts), &mut headers)?;
    if call.header("x-amz-mp-object-size").is_some_and(|it| it != size.to_string()) {
        return Err(Code::InvalidRequest.because(format!("the parts have {size} bytes, and not the announced size")));
    }

    bucket.precheck(key, condition).await?;
    let unchanged = bucket.present_state(key).await;
    let mut draft = bucket.draft(key, size).await?;
    let mut full = Summer::new(algorithm.filter(|_| !is_composite));
    call.begin_copy();
    call.outlive_connection();
    for part in chosen {
        payload::append(upload.open_part(part.number, part.digest).await?, &mut draft, &mut |data| full.update(data))
            .await?;
    }
    full.finish(expected, None, &mut headers)?;
    draft.await_writes(0).await?;
    // A client that has given up may have put a newer object since.
    let condition = if call.is_abandoned() { condition.or(unchanged) } else { condition };
    Ok(Object::written(bucket.put(key, draft, (digest, &headers), condition).await?, headers))
}

pub(super) async fn complete_multipart_upload(
    call: &mut Call,
    input: CompleteMultipartUploadInput,
) -> Result<CompleteMultipartUploadOutput> {
    let bucket = &call.buckets.get(&input.bucket)?;
    let key = Key::to_write(&input.key)?;
    let (chosen, digest) = choose(input.multipart_upload.and_then(|it| it.parts).unwrap_or_default())?;
    let upload = bucket.upload(key, &input.upload_id).await;
    // A repetition waits for the first request, and then finds the parts gone.
    let lock = upload.as_ref().map(Upload::completion_lock).unwrap_or_default();
    if lock.try_lock().is_err() {
        call.begin_copy();
    }
    let _turn = lock.lock().await;
    let assembled = match &upload {
        Ok(upload) => assemble(call, (bucket, key), upload, &chosen, digest).await,
        Err(error) => Err(error.clone()),
    };
    // The client may repeat a completion that has succeeded, or that still runs at another gateway.
    let object = match assembled {
        Ok(object) => object,
        Err(error) => {
            let completed = bucket.completed_by(key, &input.upload_id).await?;
            completed.filter(|it| it.attr.digest == Some(digest)).ok_or(error)?
        }
    };
    if let Ok(upload) = upload
        && let Err(error) = upload.remove().await
    {
        tracing::warn!(path = call.uri.path(), "the parts stay until they expire: {error}");
    }
    let mut output = CompleteMultipartUploadOutput {
        e_tag: etag_of(&object.attr),
        checksum_type: object.headers.get(TYPE_HEADER).map(|it| it.to_owned().into()),
        location: Some(call.uri.path().to_owned()),
        bucket: Some(input.bucket),
        key: Some(input.key),
        ..Default::default()
    };
    checksums::fill(fields!(output), &object.headers);
    Ok(output)
}
