//! The parts of an upload. Each is in its slot, or in a file of its own, `NNNNN` (R150).

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use pando_client::{Condition, Digest};
use pando_proto::mds::Attr;

use super::slots::{SLOT_SUFFIX, Slot, SlotDraft};
use super::uploads::empty_part;
use super::{Content, Draft, Key, Object, SharedFile, Upload};
use crate::error::{Code, Error, Result, if_present};
use crate::headers::Headers;

pub(crate) const MAX_PARTS: u32 = 10_000;

/// A stored part. The attributes of one in a slot are those of its record, with the size of the part.
pub(crate) struct Part {
    pub number: u32,
    pub object: Object,
    slot: Option<Slot>,
}

impl Part {
    fn of_entry((name, mut object): (String, Object)) -> Option<Self> {
        let Some(number) = name.strip_suffix(SLOT_SUFFIX) else {
            return Some(Self { number: name.parse().ok()?, object, slot: None });
        };
        let slot = Slot::in_record(&object.headers)?;
        object.attr.size = slot.length;
        Some(Self { number: number.parse().ok()?, object, slot: Some(slot) })
    }

    /// Returns the part that counts, of one with its own file and the one in its slot.
    fn or_slot(self, in_slot: Self) -> Self {
        let is_same = self.object.attr.digest == in_slot.object.attr.digest;
        if is_same || in_slot.object.modified > self.object.modified { in_slot } else { self }
    }

    /// Returns true if the bytes are at their place in this shared file.
    pub fn is_in(&self, shared: &SharedFile) -> bool {
        self.slot.is_some() && self.slot == shared.slot_for(self.number, self.object.attr.size)
    }
}

/// The stored copies of parts in the order of their names, and the one that was read ahead.
type Copies<'a> = (stream::Fuse<BoxStream<'a, Result<Part>>>, Option<Part>);

/// Returns the next part. The name of a slot follows that of the part's own file.
async fn next_part((mut copies, mut held): Copies<'_>) -> Result<Option<(Part, Copies<'_>)>> {
    loop {
        match (held, copies.try_next().await?) {
            (Some(own), Some(next)) if own.number == next.number => held = Some(own.or_slot(next)),
            (Some(part), next) => return Ok(Some((part, (copies, next)))),
            (None, None) => return Ok(None),
            (None, first) => held = first,
        }
    }
}

/// A part that is being written.
pub(crate) enum PartDraft {
    InSlot(Box<SlotDraft>),
    Own(Draft),
}

impl PartDraft {
    pub fn content(&mut self) -> &mut Draft {
        match self {
            Self::InSlot(claimed) => &mut claimed.draft,
            Self::Own(draft) => draft,
        }
    }
}

impl Upload {
    pub(super) fn key_of(&self, number: u32) -> String {
        format!("{}/{number:05}", self.dir)
    }

    /// Begins a part that a client sends.
    pub async fn draft(&self, number: u32, length: u64) -> Result<PartDraft> {
        if let Some(shared) = self.shared_file_for(number, length).await?
            && let Some(claimed) = self.claim_near(&shared, number, length).await?
        {
            return Ok(PartDraft::InSlot(claimed.into()));
        }
        self.bucket.draft_in_first(&[&self.dir], length).await.map(PartDraft::Own)
    }

    /// Begins the copy of a part from its own file into its slot, if that is free.
    pub async fn draft_in_slot(&self, shared: &SharedFile, number: u32, length: u64) -> Result<Option<PartDraft>> {
        let Some(slot) = shared.slot_for(number, length) else { return Ok(None) };
        Ok(self.claim(number, slot).await?.map(|claimed| PartDraft::InSlot(claimed.into())))
    }

    /// Stores a part. It replaces an earlier copy only now.
    pub async fn put_part(&self, number: u32, draft: PartDraft, (digest, headers): (Digest, &Headers)) -> Result<Attr> {
        let mut draft = match draft {
            PartDraft::InSlot(claimed) => return claimed.finish(digest, headers).await,
            PartDraft::Own(draft) => draft,
        };
        draft.await_writes(0).await?;
        let path = self.bucket.path(&self.key_of(number));
        match if_present(draft.put(&self.bucket.client, &path, &headers.to_options(digest)).await)? {
            Some(made) => Ok(*made.as_proto()),
            None => Err(self.bucket.missing(Code::NoSuchUpload).await),
        }
    }

    /// Removes the own file of a part that is in its slot now, so that a quota does not count it twice.
    pub async fn remove_own_file(&self, number: u32, digest: Digest) -> Result<()> {
        let bucket = self.bucket.for_cleanup();
        let Some(dir) = if_present(bucket.client.open_dir(bucket.path(&self.dir)).await)? else { return Ok(()) };
        // No listing shows the file under this name, so none shows it empty.
        let aside = format!("{number:05}.moved");
        if bucket.stat(&self.key_of(number)).await?.is_none_or(|found| found.digest != Some(digest)) {
            return Ok(());
        }
        if_present(dir.rename(format!("{number:05}"), &dir, &aside).await)?;
        let key = format!("{}/{aside}", self.dir);
        if let Some(found) = bucket.stat(&key).await? {
            empty_part(&dir, &aside, &found).await;
            if_present(bucket.client.remove_file_if(bucket.path(&key), Condition::PRESENT).await)?;
        }
        Ok(())
    }

    /// Returns the parts after a number, in order.
    pub fn parts(&self, after: u32) -> BoxStream<'_, Result<Part>> {
        let entries = self.bucket.entries(&self.dir, &format!("{:05}{SLOT_SUFFIX}", after.min(MAX_PARTS)));
        let copies = entries.try_filter_map(|entry| std::future::ready(Ok(Part::of_entry(entry)))).boxed().fuse();
        stream::try_unfold((copies, None), next_part).boxed()
    }

    /// Opens a part that still has this digest. Returns true too if only the MD5 of its bytes can prove that.
    pub async fn open_part(&self, number: u32, digest: Digest) -> Result<(Content, bool)> {
        let unless_missing = |error: Error| if error.code == Code::NoSuchKey { Ok(()) } else { Err(error) };
        let key = self.key_of(number);
        match self.bucket.open(Key(&key), &|size| 0..size).await {
            Ok((object, content)) if object.attr.digest == Some(digest) => return Ok((content, false)),
            Ok(_) => {}
            Err(error) => unless_missing(error)?,
        }
        let in_slot = async {
            let record = self.bucket.find(Key(&format!("{key}{SLOT_SUFFIX}"))).await?;
            let (Some(slot), true) = (Slot::in_record(&record.headers), record.attr.digest == Some(digest)) else {
                return Ok(None);
            };
            let range = |size: u64| slot.offset.min(size)..size.min(slot.offset + slot.length);
            Ok(Some(self.bucket.open(Key(&self.shared_key()), &range).await?.1))
        };
        match in_slot.await.or_else(|error| unless_missing(error).map(|()| None))? {
            Some(content) => Ok((content, true)),
            None => Err(changed_part(number)),
        }
    }
}

pub(crate) fn changed_part(number: u32) -> Error {
    Code::InvalidPart.because(format!("the part {number} has changed since its upload: send it again"))
}
