//! The calls for single objects.

use std::collections::BTreeMap;
use std::ops;
use std::sync::LazyLock;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use pando_client::Condition;
use pando_rpc::RateLimitedLog;
use parking_lot::Mutex;
use s3s::Body;
use s3s::dto::{self, *};

use super::calls::Call;
use super::checksums::{self, ALGORITHM_HEADER, Algorithm, COMPOSITE, FULL_OBJECT, TYPE_HEADER, fields};
use super::conditions::{self, etag_of, time_of};
use super::guard::{self, unsupported};
use super::hashes;
use super::multipart::part_of;
use super::payload::{self, Payload};
use crate::error::{Code, Error, Result};
use crate::headers::{Headers, is_of_client};
use crate::store::{Bucket, Content, Key, Object};

const READ_PIECE_BYTES: u64 = 1 << 20;
const MAX_DELETED_KEYS: usize = 1000;
const PARALLEL_DELETES: usize = 32;

pub(super) async fn put_object(call: &mut Call, input: PutObjectInput) -> Result<PutObjectOutput> {
    let bucket = call.buckets.get(&input.bucket)?;
    let key = Key::to_write(&input.key)?;
    let condition = conditions::of_change(call, &bucket, key).await?;
    let mut headers = call.object_headers()?;
    let payload = Payload::new(call, input.body)?;
    headers.note_size(payload.length);
    let mut draft = bucket.draft(key, payload.length).await?;
    let digest = payload.receive(&mut draft, &bucket.store.memory, &mut headers).await?;
    let made = bucket.put(key, draft, (digest, &headers), condition).await?;
    let mut output = PutObjectOutput { e_tag: etag_of(&made), ..Default::default() };
    checksums::fill(fields!(output), &headers);
    Ok(output)
}

/// Returns the bytes that a request wants of an object, unless they lie beyond its end.
fn chosen(range: Option<Range>, size: u64) -> Option<ops::Range<u64>> {
    range.map_or(Some(0..size), |range| range.check(size).ok().filter(|range| !range.is_empty()))
}

/// Returns the type that its name gives to a file from a mount, unless it has a stored one.
fn type_by_name(key: &str, object: &Object) -> Option<&'static str> {
    let lacks_type = object.attr.digest.is_none() && object.headers.get("content-type").is_none();
    if lacks_type { mime_guess::from_path(key).first_raw() } else { None }
}

/// Checks the conditions of a GET or HEAD, and gives the answer the headers of the object.
fn describe(call: &mut Call, key: &str, object: &Object, range: Option<Range>, part: Option<i32>) -> Result<()> {
    let size = object.attr.size;
    if !conditions::is_modified(call, "", object)? {
        call.answer_headers
            .extend(etag_of(&object.attr).and_then(|it| Some((http::header::ETAG, it.to_http_header().ok()?))));
        // RFC 9110, 15.4.5: a cache renews its copy with these.
        for (name, value) in object.headers.iter().filter(|(name, _)| matches!(*name, "cache-control" | "expires")) {
            call.answer_with(name, value);
        }
        return Err(Code::NotModified.because("Not Modified"));
    }
    if part.is_some() && call.header("range").is_some() {
        return Err(Code::InvalidRequest.because("a request has either `partNumber` or a range"));
    }
    let (of_part, part_count) = part.map(|number| part_of(object, number)).transpose()?.unwrap_or((range, None));
    if of_part != range {
        return Err(Error::changing());
    }
    if let Some(count) = part_count {
        call.answer_with("x-amz-mp-parts-count", &count.to_string());
    }
    let Some(ops::Range { start, end }) = chosen(range, size) else {
        call.answer_with("content-range", &format!("bytes */{size}"));
        return Err(Code::InvalidRange.because(format!("the object has {size} bytes")));
    };
    call.answer_with("accept-ranges", "bytes");
    call.answer_with("content-length", &(end - start).to_string());
    call.answer_with("content-type", type_by_name(key, object).unwrap_or("application/octet-stream"));
    if range.is_some() {
        call.answer_with("content-range", &format!("bytes {start}-{}/{size}", end - 1));
    } else if call.header("x-amz-checksum-mode").is_some()
        && let Some(name) = Algorithm::stored_in(&object.headers).map(Algorithm::header)
    {
        let sum = object.headers.get(name).unwrap_or_default();
        call.answer_with(name, sum);
        call.answer_with(TYPE_HEADER, if sum.contains('-') { COMPOSITE } else { FULL_OBJECT });
    }
    for (name, value) in object.headers.iter().filter(|(name, _)| is_of_client(name)) {
        call.answer_with(name, value);
    }
    for (name, value) in guard::parameters(&call.uri.clone()) {
        if let Some(name) = name.strip_prefix("response-").filter(|name| is_of_client(name)) {
            call.answer_with(name, &value);
        }
    }
    Ok(())
}

pub(super) async fn head_object(call: &mut Call, input: HeadObjectInput) -> Result<HeadObjectOutput> {
    let bucket = call.buckets.get(&input.bucket)?;
    let key = Key::to_read(&input.key)?;
    let mut object = bucket.find(key).await?;
    if hashes::is_wanted(&object, call.header("user-agent")) {
        object = Box::pin(hashes::add_hash(&bucket, key, object)).await?;
    }
    let range = match input.part_number {
        Some(number) => part_of(&object, number)?.0,
        None => input.range,
    };
    describe(call, &input.key, &object, range, input.part_number)?;
    Ok(HeadObjectOutput { e_tag: etag_of(&object.attr), last_modified: time_of(object.modified), ..Default::default() })
}

pub(super) async fn get_object(call: &mut Call, input: GetObjectInput) -> Result<GetObjectOutput> {
    let bucket = call.buckets.get(&input.bucket)?;
    let key = Key::to_read(&input.key)?;
    let mut range = match input.part_number {
        Some(number) => part_of(&Box::pin(bucket.find(key)).await?, number)?.0,
        None => input.range,
    };
    let (object, content) = loop {
        let found = hashes::get_with_encoding(&bucket, key, &|size| chosen(range, size).unwrap_or_default()).await?;
        // A browser that resumes a download gets the whole object, if that is another one now.
        let is_other = call.header("if-range").is_some_and(|etag| conditions::parse_etag(etag) != found.0.attr.tag());
        if range.take_if(|_| is_other && input.part_number.is_none()).is_none() {
            break found;
        }
    };
    describe(call, &input.key, &object, range, input.part_number)?;
    let body = match content {
        Content::Whole(data) => Body::from(data),
        open => {
            // An error in the first piece can still be an answer. A later one ends the connection.
            let mut pieces = open.pieces(READ_PIECE_BYTES);
            let first = pieces.try_next().await.inspect_err(|_| call.answer_headers.clear())?;
            let path = call.uri.path().to_owned();
            let rest = pieces.inspect_err(move |error| log_broken_download(&path, error));
            Body::http_body_unsync(StreamBody::new(stream::iter(first.map(Ok)).chain(rest).map_ok(Frame::data)))
        }
    };
    Ok(GetObjectOutput {
        body: Some(body.into()),
        e_tag: etag_of(&object.attr),
        last_modified: time_of(object.modified),
        ..Default::default()
    })
}

fn log_broken_download(path: &str, error: &Error) {
    static LOG: LazyLock<Mutex<RateLimitedLog>> = LazyLock::new(|| RateLimitedLog::per_minute(1).into());
    if let Some(times) = LOG.lock().count() {
        tracing::warn!(path, times, "a download was interrupted: {error}");
    }
}

/// Answers that an object has no tags. The AWS CLI asks before a copy in parts.
pub(super) async fn get_object_tagging(
    call: &mut Call,
    input: GetObjectTaggingInput,
) -> Result<GetObjectTaggingOutput> {
    call.buckets.get(&input.bucket)?.find(Key::to_read(&input.key)?).await.map(|_| Default::default())
}

fn check_version(version: Option<&str>) -> Result<()> {
    if version.is_none_or(|it| it == "null") { Ok(()) } else { Err(unsupported("versionId")) }
}

/// Opens the source of a copy, and checks its conditions.
pub(super) async fn open_source(call: &Call, source: &CopySource, range: Option<Range>) -> Result<(Object, Content)> {
    let CopySource::Bucket { bucket, key: name, version_id } = source else {
        return Err(unsupported("an ARN as the source"));
    };
    check_version(version_id.as_deref())?;
    let bucket = call.buckets.get(bucket)?;
    let key = Key::to_read(name)?;
    let mut found = hashes::get_with_encoding(&bucket, key, &|size| chosen(range, size).unwrap_or_default()).await?;
    if let Some(by_name) = type_by_name(name, &found.0) {
        found.0.headers.set("content-type", by_name);
    }
    if conditions::is_modified(call, "x-amz-copy-source-", &found.0)? {
        Ok(found)
    } else {
        Err(Error::failed_condition())
    }
}

pub(super) async fn copy_object(call: &mut Call, input: CopyObjectInput) -> Result<CopyObjectOutput> {
    let bucket = call.buckets.get(&input.bucket)?;
    let key = Key::to_write(&input.key)?;
    let mut condition = conditions::of_change(call, &bucket, key).await?;
    let (source, content) = open_source(call, &input.copy_source, None).await?;
    let is_own_source = matches!(&input.copy_source, CopySource::Bucket { bucket, key, .. } if **bucket == input.bucket && **key == input.key);
    let mut headers = match call.header("x-amz-metadata-directive") {
        Some("REPLACE") => call.object_headers()?,
        None | Some("COPY") if !is_own_source => Headers::of_client(source.headers.iter())?,
        _ => {
            return Err(Code::InvalidRequest
                .because("the metadata directive is COPY or REPLACE, and a copy to itself needs REPLACE"));
        }
    };
    let has_one_name = source.attr.nlink == 1;
    if is_own_source && has_one_name && call.header(ALGORITHM_HEADER).is_none() && bucket.may_write(key).await? {
        return bucket.replace_headers(key, source, headers, condition).await.map(copied);
    }
    if condition.is_some() {
        bucket.state_before_copy(key, condition).await?;
    }
    // New metadata must not bring old bytes back. A client without such a condition just tries again.
    let is_own_condition = is_own_source && condition.is_none_or(|it| it == Condition::PRESENT);
    if is_own_condition {
        condition = Some(Condition::tagged(source.attr.tag()));
    }
    let algorithm =
        call.header(ALGORITHM_HEADER).map(Algorithm::parse).transpose()?.or(Algorithm::stored_in(&source.headers));
    headers.note_size(source.attr.size);
    let mut draft = bucket.draft(key, source.attr.size).await?;
    call.begin_copy();
    let digest = payload::copy(content, &mut draft, algorithm, &mut headers).await?;
    match bucket.put(key, draft, (digest, &headers), condition).await {
        Err(error) if is_own_condition && error.code == Code::PreconditionFailed => Err(Error::changing()),
        made => Ok(copied(Object::written(made?, headers))),
    }
}

fn copied(Object { attr, headers, modified, .. }: Object) -> CopyObjectOutput {
    let mut result = CopyObjectResult { e_tag: etag_of(&attr), last_modified: time_of(modified), ..Default::default() };
    checksums::fill(fields!(result), &headers);
    CopyObjectOutput { copy_object_result: Some(result), ..Default::default() }
}

pub(super) async fn delete_object(call: &mut Call, input: DeleteObjectInput) -> Result<DeleteObjectOutput> {
    let bucket = call.buckets.get(&input.bucket)?;
    let key = Key::to_write(&input.key)?;
    bucket.delete(key, conditions::of_change(call, &bucket, key).await?).await.map(|()| Default::default())
}

async fn delete_listed(bucket: &Bucket, object: &ObjectIdentifier) -> Result<()> {
    check_version(object.version_id.as_deref())?;
    if object.size.is_some() || object.last_modified_time.is_some() {
        return Err(unsupported("a condition on the size or the time"));
    }
    bucket.delete(Key::to_write(&object.key)?, object.e_tag.as_ref().map(|it| conditions::matching(it.value()))).await
}

pub(super) async fn delete_objects(call: &mut Call, input: DeleteObjectsInput) -> Result<DeleteObjectsOutput> {
    let bucket = &call.buckets.get(&input.bucket)?;
    if input.delete.objects.len() > MAX_DELETED_KEYS {
        return Err(Code::MalformedXML.because("one request deletes up to 1,000 keys"));
    }
    let delete = |object| async move { (delete_listed(bucket, &object).await, object) };
    // Only an empty directory can go. So the files come first, and then the directories from the bottom up.
    let mut stages = BTreeMap::<usize, Vec<ObjectIdentifier>>::new();
    for object in input.delete.objects {
        let depth = if object.key.ends_with('/') { object.key.matches('/').count() } else { usize::MAX };
        stages.entry(depth).or_default().push(object);
    }
    let delete_stage = |objects| stream::iter(objects).map(delete).buffered(PARALLEL_DELETES);
    let mut outcomes = stream::iter(stages.into_values().rev()).flat_map(delete_stage);
    let mut output = DeleteObjectsOutput::default();
    while let Some((outcome, ObjectIdentifier { key, version_id, .. })) = outcomes.next().await {
        let key = Some(key);
        match outcome {
            Ok(()) if input.delete.quiet == Some(true) => {}
            Ok(()) => {
                output.deleted.get_or_insert_default().push(DeletedObject { key, version_id, ..Default::default() })
            }
            // Each further key would wait as long.
            Err(error) if matches!(error.code, Code::NoSuchBucket | Code::ServiceUnavailable) => return Err(error),
            Err(Error { code, message }) => {
                output.errors.get_or_insert_default().push(dto::Error {
                    code: Some(format!("{code:?}")),
                    key,
                    message: Some(message),
                    version_id,
                });
            }
        }
    }
    Ok(output)
}
