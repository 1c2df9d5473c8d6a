//! Slots: the parts of an upload at their final offsets in one *shared file*, which then becomes the object (R150).
//!
//! 1. Part 1 creates the shared file. Its length is the size of all slots, so part N begins at (N - 1) times that size.
//! 2. A request *claims* its slot by creating `NNNNN.slot`. Only that request ever writes there.
//! 3. After its last write, it replaces the claim by a *record* with the digest of the part.
//!
//! Each other part gets a file of its own: a second attempt, a longer part, or one far ahead of the others.

use std::time::Duration;

use pando_client::{AttributeChanges, Condition, Digest, Errno, OpenOptions, PutOptions};
use pando_proto::mds::{Attr, MovedFile};
use tokio::time::sleep;

use super::{Bucket, Draft, Key, Object, Upload};
use crate::error::{Code, Error, Result};
use crate::headers::{Headers, XATTR};

/// The name of the shared file, and the one that it gets before its removal.
pub(super) const SHARED_FILE: &str = "data";
pub(super) const ENDED_FILE: &str = "ended";
pub(super) const SLOT_SUFFIX: &str = ".slot";
/// The header of the shared file with the size of a slot, and those of a record: the inode of that file, and the range.
const SLOT_SIZE_HEADER: &str = "slot-size";
const RECORD_HEADERS: [&str; 3] = ["slot-file", "slot-offset", "slot-length"];
/// An upload whose first part is shorter has no other one.
const MIN_SLOT_BYTES: u64 = 5 << 20;
/// A quota counts the gap before a slot, so a slot lies at most so many behind the end of the shared file.
const MAX_GAP_SLOTS: u64 = 8;
/// Clients send so many parts at the same time. Each of these looks so often for those before it.
const PARALLEL_PARTS: u32 = 64;
const LOOKS: u32 = 20;
/// So often a completion waits for the rank to note the close of the last writer.
const MOVE_ATTEMPTS: u32 = 100;
const PAUSE: Duration = Duration::from_millis(5);

/// The place of a part in a shared file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    /// The inode of that file. A rollback or a mirror gives the file another one, and perhaps older bytes.
    file: u64,
    pub(super) offset: u64,
    pub(super) length: u64,
}

impl Slot {
    /// Returns the slot that the headers of a record name. A claim has none.
    pub(super) fn in_record(headers: &Headers) -> Option<Self> {
        let [file, offset, length] = RECORD_HEADERS.map(|name| headers.get(name)?.parse::<u64>().ok());
        offset?.checked_add(length?)?;
        Some(Self { file: file?, offset: offset?, length: length? })
    }
}

/// The shared file of an upload, as it was a moment ago.
#[derive(Clone, Copy)]
pub(crate) struct SharedFile {
    attr: Attr,
    slot_bytes: u64,
}

impl SharedFile {
    /// Returns the slot for a part, unless the part is too long.
    pub fn slot_for(&self, number: u32, length: u64) -> Option<Slot> {
        let offset = self.slot_bytes.checked_mul(u64::from(number) - 1)?;
        (length <= self.slot_bytes).then_some(Slot { file: self.attr.ino, offset, length })
    }

    /// Returns the slot for a part that arrives, unless that would leave a wide gap, or one that no part will fill.
    fn near_slot_for(&self, number: u32, length: u64) -> Option<Slot> {
        let gap = if length == self.slot_bytes { self.slot_bytes.saturating_mul(MAX_GAP_SLOTS) } else { 0 };
        self.slot_for(number, length).filter(|slot| slot.offset <= self.attr.size.saturating_add(gap))
    }

    /// Returns true if these parts, each with its number and length, fill the slots from the first one on without a gap.
    pub fn has_room_for(&self, parts: impl Iterator<Item = (u32, u64)>) -> bool {
        let mut end = 0;
        for (number, length) in parts {
            if self.slot_for(number, length).is_none_or(|slot| slot.offset != end) {
                return false;
            }
            end += length;
        }
        self.attr.size <= end
    }
}

/// A part on its way into a claimed slot. After a drop, the slot becomes free for the next attempt.
pub(crate) struct SlotDraft {
    bucket: Bucket,
    claim: String,
    claim_tag: Digest,
    slot: Slot,
    pub(super) draft: Draft,
    /// The claim stays after a drop, because it may be a record by now.
    is_kept: bool,
}

impl SlotDraft {
    /// Waits for the writes, and stores the record.
    pub(super) async fn finish(mut self, digest: Digest, headers: &Headers) -> Result<Attr> {
        self.draft.await_writes(0).await?;
        self.is_kept = true;
        // The close leaves before the record.
        drop(std::mem::take(&mut self.draft));
        let mut headers = headers.clone();
        let Slot { file, offset, length } = self.slot;
        for (name, value) in RECORD_HEADERS.into_iter().zip([file, offset, length]) {
            headers.set(name, value.to_string());
        }
        let options = headers.to_options(digest).condition(Condition::tagged(self.claim_tag));
        match self.bucket.client.put(self.bucket.path(&self.claim), <_>::default(), &options).await {
            Ok(record) => Ok(*record.as_proto()),
            Err(error) if matches!(error.errno(), Errno::ENOENT | Errno::ECANCELED) => {
                Err(self.bucket.missing(Code::NoSuchUpload).await)
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl Drop for SlotDraft {
    fn drop(&mut self) {
        let (Ok(runtime), false) = (tokio::runtime::Handle::try_current(), self.is_kept) else { return };
        let draft = std::mem::take(&mut self.draft);
        let client = self.bucket.for_cleanup().client;
        let claim = self.bucket.path(&self.claim);
        let condition = Condition::tagged(self.claim_tag);
        pando_rpc::spawn_on(&runtime, async move {
            // A write that may still arrive would land among the bytes of the next attempt.
            if draft.close().await {
                let _ = client.remove_file_if(claim, condition).await;
            }
        });
    }
}

impl Upload {
    pub(super) fn shared_key(&self) -> String {
        format!("{}/{SHARED_FILE}", self.dir)
    }

    pub async fn shared_file(&self) -> Result<Option<SharedFile>> {
        if !self.has_slots {
            return Ok(None);
        }
        let Object { attr, headers, .. } = match self.bucket.find(Key(&self.shared_key())).await {
            Err(error) if error.code == Code::NoSuchKey => return Ok(None),
            found => found?,
        };
        let slot_bytes = headers.get(SLOT_SIZE_HEADER).and_then(|it| it.parse().ok());
        Ok(slot_bytes.map(|slot_bytes| SharedFile { attr, slot_bytes }))
    }

    /// Returns the shared file for a part that arrives, and creates it for the first one.
    pub(super) async fn shared_file_for(&self, number: u32, length: u64) -> Result<Option<SharedFile>> {
        if !self.has_slots {
            return Ok(None);
        }
        if number == 1 && length >= MIN_SLOT_BYTES {
            let options = PutOptions::default().xattr(XATTR, format!("{SLOT_SIZE_HEADER}: {length}\n"));
            let path = self.bucket.path(&self.shared_key());
            // The part needs no slot, and will meet any lasting error itself.
            if let Ok(made) = self.bucket.client.put(path, <_>::default(), &options.condition(Condition::ABSENT)).await
            {
                return Ok(Some(SharedFile { attr: *made.as_proto(), slot_bytes: length }));
            }
        }
        for _ in 0..if (2..=PARALLEL_PARTS).contains(&number) { LOOKS } else { 0 } {
            let found = self.shared_file().await?;
            if found.is_some_and(|it| it.near_slot_for(number, length).is_some() || length > it.slot_bytes) {
                return Ok(found);
            }
            sleep(PAUSE).await;
        }
        self.shared_file().await
    }

    /// Claims the slot for a part that arrives, unless it lies far ahead.
    pub(super) async fn claim_near(&self, shared: &SharedFile, number: u32, length: u64) -> Result<Option<SlotDraft>> {
        match shared.near_slot_for(number, length) {
            Some(slot) => self.claim(number, slot).await,
            None => Ok(None),
        }
    }

    /// Claims a slot, and reserves its bytes. Returns `None` if it is taken, or cannot be used.
    pub(super) async fn claim(&self, number: u32, slot: Slot) -> Result<Option<SlotDraft>> {
        let Self { bucket, .. } = self;
        let unusable = |error: pando_client::Error| match error.errno() {
            Errno::EEXIST | Errno::ENOENT | Errno::EDQUOT | Errno::EFBIG => Ok(None),
            _ => Err(Error::from(error)),
        };
        let claim = format!("{}{SLOT_SUFFIX}", self.key_of(number));
        let options = PutOptions::default().condition(Condition::ABSENT);
        let claim_tag = match bucket.client.put(bucket.path(&claim), <_>::default(), &options).await {
            Ok(made) => made.tag(),
            Err(error) => return unusable(error),
        };
        let mut claimed =
            SlotDraft { bucket: bucket.clone(), claim, claim_tag, slot, draft: Draft::default(), is_kept: false };

        // With its size first, the file never has a grant beyond its end. Another writer would void that (R23).
        let end = slot.offset.saturating_add(slot.length);
        let opening = async {
            let path = bucket.path(&self.shared_key());
            let file = OpenOptions::new().write(true).size_hint(end).open(&bucket.client, path).await?;
            if file.ino() != slot.file {
                return Ok(None);
            }
            let extension = AttributeChanges { min_size: Some(end), ..AttributeChanges::default() };
            file.set_attributes(extension).await.map(|_| Some(file))
        };
        match opening.await {
            Ok(Some(file)) => claimed.draft = Draft::in_range(file, slot.offset),
            Ok(None) => return Ok(None),
            Err(error) => return unusable(error),
        }
        Ok(Some(claimed))
    }

    /// Makes the shared file the object of a key, if it has exactly this size. The caller has seen that the records of its
    /// parts cover that. Returns `None` if the parts have to be copied instead.
    pub async fn put_shared_file(
        &self,
        key: Key<'_>,
        (shared, size): (&SharedFile, u64),
        object: (Digest, &Headers),
        condition: Option<Condition>,
    ) -> Result<Option<Attr>> {
        let Some(dir) = self.bucket.stat(&self.dir).await? else { return Ok(None) };
        for _ in 0..MOVE_ATTEMPTS {
            let found = self.bucket.stat(&self.shared_key()).await?;
            let Some(file) = found.filter(|it| it.ino == shared.attr.ino && it.size == size) else { break };
            let source = MovedFile { dir: dir.ino, name: SHARED_FILE.into(), tag: Some(file.tag()) };
            match self.bucket.put_moved(key, &source, object, condition).await? {
                Ok(made) => return Ok(Some(made)),
                Err(error) if error.errno() == Errno::EBUSY => sleep(PAUSE).await,
                // The key, or its present file, belongs to another subtree. Or the upload has just ended.
                Err(error) if matches!(error.errno(), Errno::EXDEV | Errno::EMLINK | Errno::ESTALE) => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }
}
