//! The completion of an upload in parts (R150).

use futures_util::TryStreamExt as _;
use pando_client::{Condition, Digest};
use pando_proto::mds::Attr;
use s3s::crypto::{Checksum as _, Md5};
use s3s::dto::*;

use super::calls::Call;
use super::checksums::{self, Algorithm, COMPOSITE, Combiner, Summer, TYPE_HEADER, fields};
use super::conditions::{self, etag_of, parse_etag};
use super::multipart::{PART_SIZE_HEADER, algorithm_of, part_number};
use super::payload;
use crate::error::{Code, Result};
use crate::headers::Headers;
use crate::store::{Bucket, Draft, Key, Object, Part, SharedFile, Upload, changed_part};

const MIN_PART_BYTES: u64 = 5 << 20;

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
        let mut sums = Algorithm::ALL.into_iter().zip(fields!(part));
        let checksum = sums.find_map(|(algorithm, sum)| Some((algorithm, sum.take().filter(|it| !it.is_empty())?)));
        chosen.push(Chosen { number, digest, checksum });
    }
    let digest = payload::to_digest(md5, chosen.len() as u32);
    if chosen.is_empty() {
        Err(Code::MalformedXML.because("a completion names at least one part"))
    } else {
        Ok((chosen, digest))
    }
}

/// A chosen part as it is stored.
struct Measured {
    number: u32,
    digest: Digest,
    size: u64,
    /// The headers of a part that is not in its slot.
    headers_outside: Option<Headers>,
}

/// Compares the chosen parts with the stored ones, and shows each of these to `inspect`.
async fn measure(
    upload: &Upload,
    chosen: &[Chosen],
    shared: Option<&SharedFile>,
    mut inspect: impl FnMut(&Object) -> Result<()>,
) -> Result<Vec<Measured>> {
    let mut stored = upload.parts(0);
    let mut measured = Vec::new();
    for (index, Chosen { number, digest, checksum }) in chosen.iter().enumerate() {
        let mut found = stored.try_next().await?;
        while found.as_ref().is_some_and(|it| it.number < *number) {
            found = stored.try_next().await?;
        }
        let has_checksum = |it: &Part| {
            checksum.as_ref().is_none_or(|(algorithm, sum)| it.object.headers.get(algorithm.header()) == Some(sum))
        };
        let Some(part) =
            found.filter(|it| it.number == *number && it.object.attr.digest == Some(*digest) && has_checksum(it))
        else {
            return Err(
                Code::InvalidPart.because(format!("the part {number} is missing, or has another ETag or checksum"))
            );
        };
        let size = part.object.attr.size;
        if size < MIN_PART_BYTES && index + 1 < chosen.len() {
            return Err(Code::EntityTooSmall.because("each part but the last one has at least 5 MiB"));
        }
        inspect(&part.object)?;
        let is_outside = shared.is_some_and(|shared| !part.is_in(shared));
        let headers_outside = is_outside.then_some(part.object.headers);
        measured.push(Measured { number: *number, digest: *digest, size, headers_outside });
    }
    Ok(measured)
}

/// A completion whose parts have passed their checks.
struct Completion<'a> {
    call: &'a Call,
    upload: &'a Upload,
    key: Key<'a>,
    parts: Vec<Measured>,
    size: u64,
    digest: Digest,
    /// The condition of the client, and the one that the key is as at the start.
    condition: Option<Condition>,
    unchanged: Option<Condition>,
}

impl Completion<'_> {
    /// Returns the condition for a put at this moment. A client that has given up may have put a newer object since.
    fn condition(&self) -> Option<Condition> {
        if self.call.is_abandoned() { self.condition.or(self.unchanged) } else { self.condition }
    }

    /// Appends a part to a draft, and shows its bytes to `summer`.
    async fn copy_part(&self, part: &Measured, draft: &mut Draft, summer: &mut Summer) -> Result<()> {
        self.call.begin_copy();
        let (content, needs_proof) = self.upload.open_part(part.number, part.digest).await?;
        let mut md5 = needs_proof.then(Md5::new);
        let mut inspect = |data: &[u8]| {
            summer.update(data);
            if let Some(md5) = &mut md5 {
                md5.update(data);
            }
        };
        payload::append(content, draft, &mut inspect).await?;
        if md5.is_some_and(|md5| payload::to_digest(md5, 0) != part.digest) {
            return Err(changed_part(part.number));
        }
        Ok(())
    }

    /// Makes the shared file the object. Only the parts that have missed their slots are copied. Returns `None` if one of
    /// them cannot get there, or if the file cannot move to the key.
    async fn put_in_place(&self, shared: &SharedFile, headers: &Headers) -> Result<Option<Attr>> {
        if !shared.has_room_for(self.parts.iter().map(|part| (part.number, part.size))) {
            return Ok(None);
        }
        for part in &self.parts {
            let Some(of_part) = &part.headers_outside else { continue };
            let Some(mut draft) = self.upload.draft_in_slot(shared, part.number, part.size).await? else {
                return Ok(None);
            };
            self.copy_part(part, draft.content(), &mut Summer::new(None)).await?;
            self.upload.put_part(part.number, draft, (part.digest, of_part)).await?;
            self.upload.remove_own_file(part.number, part.digest).await?;
        }
        self.upload.put_shared_file(self.key, (shared, self.size), (self.digest, headers), self.condition()).await
    }

    /// Copies all parts into a new file. `checksum` is that of the whole object, with the value that the client expects.
    async fn put_copy(
        &self,
        bucket: &Bucket,
        checksum: (Option<Algorithm>, Option<&str>),
        headers: &mut Headers,
    ) -> Result<Attr> {
        let mut draft = bucket.draft(self.key, self.size).await?;
        let mut summer = Summer::new(checksum.0);
        for part in &self.parts {
            self.copy_part(part, &mut draft, &mut summer).await?;
        }
        summer.finish(checksum.1, None, headers)?;
        draft.await_writes(0).await?;
        bucket.put(self.key, draft, (self.digest, headers), self.condition()).await
    }
}

/// Makes the object of the parts.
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
    let (of_parts, of_object) = if is_composite { (algorithm, None) } else { (None, algorithm) };
    let mut composite = Summer::new(of_parts);
    let mut combiner = of_object.map(Combiner::new);
    let shared = upload.shared_file().await?;
    let add_checksum = |part: &Object| {
        if let Some(combiner) = &mut combiner {
            combiner.add_part(&part.headers, part.attr.size);
        }
        composite.add_part(&part.headers)
    };
    let parts = measure(upload, chosen, shared.as_ref(), add_checksum).await?;
    let size: u64 = parts.iter().map(|part| part.size).sum();
    if let [earlier @ .., Measured { size: 1.., .. }] = &parts[..]
        && earlier.iter().all(|it| it.size == parts[0].size)
    {
        headers.set(PART_SIZE_HEADER, parts[0].size.to_string());
    }
    headers.note_size(size);
    composite.finish(expected, Some(digest.parts), &mut headers)?;
    let has_checksum = combiner.map_or(Ok(true), |combiner| combiner.finish(expected, &mut headers))?;
    if call.header("x-amz-mp-object-size").is_some_and(|it| it != size.to_string()) {
        return Err(Code::InvalidRequest.because(format!("the parts have {size} bytes, and not the announced size")));
    }

    let unchanged = bucket.state_before_copy(key, condition).await?;
    let completion = Completion { call, upload, key, parts, size, digest, condition, unchanged };
    call.outlive_connection();
    if has_checksum
        && let Some(shared) = &shared
        && let Some(made) = completion.put_in_place(shared, &headers).await?
    {
        return Ok(Object::written(made, headers));
    }
    let made = completion.put_copy(bucket, (of_object, expected), &mut headers).await?;
    Ok(Object::written(made, headers))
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
