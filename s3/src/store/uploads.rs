//! Uploads in parts (R150). `.pando-s3-UID/ID/` in the bucket has the parts of one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use pando_client::internal::{Node, uid_of};
use pando_client::{Condition, Errno};
use pando_proto::UPLOADS_PREFIX;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{Attr, DirEntry, FileKind, GetXattrRequest, ReaddirRequest, SetAttrRequest};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::slots::{ENDED_FILE, SHARED_FILE};
use super::task_locks::TaskLock;
use super::{Bucket, IMPLICIT, Key, MAX_ATTEMPTS, Object, Query, next_after, now, wrong_answer};
use crate::error::{Code, Error, Result, if_present};
use crate::headers::{Headers, XATTR};

const ID_DIGITS: usize = 32;
/// The header of an upload that has its key, and that of an object which names its upload.
const KEY_HEADER: &str = "key";
const ID_HEADER: &str = "upload";
/// The header with the key of an upload whose parts may use slots. A gateway of release 0.5 would list only some of these
/// parts, so it must not find the upload.
const SLOTS_KEY_HEADER: &str = "slots-key";
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
const PARALLEL_REMOVALS: usize = 16;

/// An upload that has existed a moment ago.
pub(crate) struct Upload {
    pub(super) bucket: Bucket,
    /// The directory of all uploads of its user, and its own.
    uploads: String,
    pub(super) dir: String,
    pub(super) has_slots: bool,
    /// The headers for the object.
    pub headers: Headers,
}

fn is_id(text: &str) -> bool {
    text.len() == ID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn key_in(headers: &Headers) -> Option<String> {
    Some(
        percent_decode_str(headers.get(KEY_HEADER).or(headers.get(SLOTS_KEY_HEADER))?).decode_utf8().ok()?.into_owned(),
    )
}

fn named_object(entry: DirEntry) -> Option<(String, Object)> {
    let xattr = entry.details.iter().flat_map(|it| &it.xattrs).find(|it| it.name == XATTR);
    let object = Object::new(entry.attr.unwrap_or_default(), &xattr.map(|it| it.value.clone()).unwrap_or_default());
    Some((String::from_utf8(entry.name.into()).ok()?, object))
}

/// Truncates a listed part, because a trash would keep its bytes. A removal works without that, as on a full disk.
pub(super) async fn empty_part(upload: &pando_client::Dir, name: &str, listed: &Attr) {
    // A completion may still give the shared file to its key, so that is emptied only under its last name.
    let is_part = name == ENDED_FILE || name != SHARED_FILE && listed.digest.is_some();
    if listed.kind() != FileKind::File || listed.nlink != 1 || listed.size == 0 || !is_part {
        return;
    }
    // The request names the inode. The owner of the upload may have given the name to the file of another user by now.
    let part = Node::from(upload.clone()).child(name.as_bytes(), listed.ino);
    let (caller, target) = part.caller_and_target();
    let request = SetAttrRequest { caller, target: Some(target), size: Some(0), ..Default::default() };
    let _ = part.request(Op::SetAttr(request)).await;
}

async fn is_upload(dir: &pando_client::Dir) -> Result<bool> {
    let dir = Node::from(dir.clone());
    let (caller, target) = dir.caller_and_target();
    let request = GetXattrRequest { caller, target: Some(target), name: XATTR.into(), ..Default::default() };
    match dir.request(Op::GetXattr(request)).await {
        Ok(Answer::GetXattr(found)) => Ok(key_in(&Headers::decode(&found.value)).is_some()),
        Ok(_) => Err(wrong_answer()),
        Err(error) if matches!(error.errno(), Errno::ENODATA | Errno::ENOENT | Errno::ESTALE) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

impl Bucket {
    /// Returns the directory of this user's uploads. Only the user may enter it.
    fn own_uploads(&self) -> String {
        format!("{UPLOADS_PREFIX}-{}", uid_of(&self.client))
    }

    /// Returns the entries of a directory after a name, with their headers.
    pub(super) fn entries<'a>(&'a self, dir: &'a str, after: &str) -> BoxStream<'a, Result<(String, Object)>> {
        let pages = stream::try_unfold(Some(Bytes::from(after.to_owned())), move |after| async move {
            let Some(after) = after else { return Result::<_>::Ok(None) };
            let request = ReaddirRequest { after, limit: 128, want_details: true, ..Default::default() };
            let page = self.read_page(dir, request).await?;
            let next = next_after(&page);
            Ok(Some((stream::iter(page.entries.into_iter().filter_map(named_object).map(Ok)), next)))
        });
        // R15: the root of a subtree is listed without its attributes.
        let complete = move |(name, object): (String, Object)| async move {
            if object.attr.ino != 0 {
                return Ok(Some((name, object)));
            }
            let path = format!("{dir}/{name}");
            let xattr = self.xattr_of(&path).await?.unwrap_or_default();
            Ok(self.stat(&path).await?.map(|attr| (name, Object::new(attr, &xattr))))
        };
        pages.try_flatten().try_filter_map(complete).boxed()
    }

    /// Begins an upload, and returns its id. The ids sort by their times.
    pub async fn begin_upload(&self, key: Key<'_>, mut headers: Headers) -> Result<String> {
        let id = format!("{:016x}{:016x}", now().as_nanos(), rand::random::<u64>());
        let key_header = if key.is_directory() { KEY_HEADER } else { SLOTS_KEY_HEADER };
        headers.set(key_header, utf8_percent_encode(key.0, ESCAPED).to_string());
        let options = headers.to_options(IMPLICIT).condition(Condition::ABSENT);
        let uploads = self.path(&self.own_uploads());
        // The end of another upload may remove the directory again.
        for _ in 0..MAX_ATTEMPTS {
            match self.client.put_dir(uploads.join(&id), &options).await {
                Err(error) if error.errno() == Errno::ENOENT => {}
                outcome => {
                    // The directory has an entry now, so nobody can put another one in its place by `rmdir`.
                    let own = uid_of(&self.client);
                    if self.stat(&self.own_uploads()).await?.is_some_and(|it| it.uid != own) {
                        let _ = self.for_cleanup().client.remove_dir(uploads.join(&id)).await;
                        return Err(Code::AccessDenied
                            .because(format!("{} belongs to another user: remove it", uploads.display())));
                    }
                    return Ok(outcome.map(|_| id)?);
                }
            }
            match self.client.create_dir_with_mode(&uploads, 0o700).await {
                Err(error) if error.errno() == Errno::ENOENT => _ = self.head().await?,
                Err(error) if error.errno() == Errno::EACCES => {
                    let cure = "parts need the right to write in the bucket itself: ask for it, or use one PUT";
                    return Err(Code::AccessDenied.because(format!("{error}; {cure}")));
                }
                Err(error) if error.errno() != Errno::EEXIST => return Err(error.into()),
                _ => {}
            }
        }
        Err(Error::changing())
    }

    /// Returns an upload of this user.
    pub async fn upload(&self, key: Key<'_>, id: &str) -> Result<Upload> {
        match self.upload_in(self.own_uploads(), key, id).await? {
            Some(upload) => Ok(upload),
            None => Err(self.missing(Code::NoSuchUpload).await),
        }
    }

    async fn upload_in(&self, uploads: String, key: Key<'_>, id: &str) -> Result<Option<Upload>> {
        let dir = format!("{uploads}/{id}");
        let xattr = if is_id(id) { self.xattr_of(&dir).await? } else { None };
        let mut headers = Headers::decode(&xattr.unwrap_or_default());
        if key_in(&headers).as_deref() != Some(key.0) {
            return Ok(None);
        }
        headers.0.remove(KEY_HEADER);
        headers.set(ID_HEADER, id);
        let has_slots = headers.0.remove(SLOTS_KEY_HEADER).is_some();
        Ok(Some(Upload { bucket: self.clone(), uploads, dir, has_slots, headers }))
    }

    /// Returns the directories with the uploads that this user may list and abort, each with the bucket that can enter it.
    /// Root and the owner of the bucket have those of all users, because these count against the bucket's quota.
    async fn managed_uploads(&self) -> Result<Vec<(Self, String)>> {
        let mut managed = vec![(self.clone(), self.own_uploads())];
        if ![0, self.head().await?.uid].contains(&uid_of(&self.client)) {
            return Ok(managed);
        }
        let as_root = Self { client: self.client.as_user(0, 0, []), ..self.clone() };
        let mut entries = self.entries("", UPLOADS_PREFIX);
        while let Some((dir, _)) = entries.try_next().await?.filter(|(name, _)| name.starts_with(UPLOADS_PREFIX)) {
            // R75: a squashed credential cannot act as root.
            if dir != self.own_uploads() && as_root.may_enter(&dir).await? {
                managed.push((as_root.clone(), dir));
            }
        }
        Ok(managed)
    }

    /// Returns an upload that this user may list and abort.
    pub async fn managed_upload(&self, key: Key<'_>, id: &str) -> Result<Upload> {
        if let Some(own) = self.upload_in(self.own_uploads(), key, id).await? {
            return Ok(own);
        }
        for (bucket, uploads) in self.managed_uploads().await? {
            if let Some(upload) = bucket.upload_in(uploads, key, id).await? {
                return Ok(upload);
            }
        }
        Err(self.missing(Code::NoSuchUpload).await)
    }

    /// Returns the object of a key if this upload has made it.
    pub async fn completed_by(&self, key: Key<'_>, id: &str) -> Result<Option<Object>> {
        match self.find(key).await {
            Err(error) if error.code == Code::ServiceUnavailable => Err(error),
            found => Ok(found.ok().filter(|object| object.headers.get(ID_HEADER) == Some(id))),
        }
    }

    /// Returns the first `limit` uploads and common prefixes, by key and id. A prefix has neither id nor attributes.
    pub async fn list_uploads(
        &self,
        query: &Query<'_>,
        after_id: &str,
        limit: usize,
    ) -> Result<BTreeMap<(String, String), Option<Attr>>> {
        let managed = self.managed_uploads().await?;
        let mut found = BTreeMap::new();
        let streams = Vec::from_iter(managed.iter().map(|(bucket, dir)| bucket.entries(dir, "")));
        let mut entries = stream::iter(streams).flatten().boxed();
        while let Some((id, upload)) = entries.try_next().await? {
            let Some(key) = key_in(&upload.headers).filter(|key| key.starts_with(query.prefix)) else { continue };
            let is_later = *key > *query.after || key == query.after && !after_id.is_empty() && *id > *after_id;
            match query.group_of(&key) {
                Some(group) if group > query.after => found.insert((group.to_owned(), String::new()), None),
                None if is_later => found.insert((key, id), Some(upload.attr)),
                _ => None,
            };
            if found.len() > limit {
                found.pop_last();
            }
        }
        Ok(found)
    }

    /// Removes the uploads of all users that have got no part for some time, or that a lifecycle rule ends, as far as this
    /// user may.
    pub(super) async fn expire_uploads(&self, age: Duration) -> Result<()> {
        let unless_denied = |outcome: Result<()>| {
            outcome.or_else(|error| if error.code == Code::AccessDenied { Ok(()) } else { Err(error) })
        };
        let sweeping = async {
            let mut entries = self.entries("", UPLOADS_PREFIX);
            while let Some((dir, _)) = entries.try_next().await?.filter(|(name, _)| name.starts_with(UPLOADS_PREFIX)) {
                unless_denied(self.expire_in(&dir, age).await)?;
            }
            Ok(())
        };
        unless_denied(sweeping.await)
    }

    async fn expire_in(&self, uploads: &str, idle_age: Duration) -> Result<()> {
        let rule = self.expiry_in_force().await?;
        let map = self.client.map();
        let has_age = |start: i64, age: Duration| {
            let end = start.saturating_add(age.as_nanos().try_into().unwrap_or(i64::MAX));
            // All things have the age 0, whatever the clocks say.
            age.is_zero() || map.history.times.has_lasted(start..end, now().as_nanos() as i64)
        };
        let mut entries = self.entries(uploads, "");
        while let Some((id, upload)) = entries.try_next().await? {
            let key = key_in(&upload.headers).unwrap_or_default();
            let is_too_old = rule.upload_age(key.as_bytes()).is_some_and(|age| has_age(upload.attr.birth_time, age));
            if !is_id(&id) || !is_too_old && !has_age(upload.attr.mtime, idle_age) {
                continue;
            }
            if let Some(dir) = Key::to_write(&key).ok().and_then(|key| key.parents().first().copied()) {
                self.remove_temporaries(dir).await?;
            }
            self.remove_upload(&format!("{uploads}/{id}")).await?;
        }
        self.remove_if_empty(uploads).await.map(drop)
    }

    /// Returns true if the directory is gone.
    async fn remove_if_empty(&self, dir: &str) -> Result<bool> {
        if self.stat(dir).await?.is_some_and(|it| it.entries > 0) {
            return Ok(false);
        }
        match self.for_cleanup().client.remove_dir(self.path(dir)).await {
            Err(error) if error.errno() == Errno::ENOTEMPTY => Ok(false),
            outcome => if_present(outcome).map(|_| true),
        }
    }

    async fn remove_upload(&self, dir: &str) -> Result<()> {
        let client = &self.for_cleanup().client;
        let Some(upload) = &if_present(client.open_dir(self.path(dir)).await)? else { return Ok(()) };
        // The caller may act as root, and the path may lead elsewhere by now. So the parts are listed and removed through the handle.
        if !is_upload(upload).await? {
            return Ok(());
        }
        let _ = upload.rename(SHARED_FILE, upload, ENDED_FILE).await;
        let remove = |entry: DirEntry| async move {
            let Ok(name) = str::from_utf8(&entry.name) else { return Ok(()) };
            empty_part(upload, name, &entry.attr.unwrap_or_default()).await;
            if_present(upload.remove_file(name).await).map(drop)
        };
        let place = Node::from(upload.clone());
        // Further parts may still arrive.
        for _ in 0..MAX_ATTEMPTS {
            let mut next = Some(Bytes::new());
            while let Some(after) = next {
                let request = ReaddirRequest { after, want_attrs: true, ..Default::default() };
                let page = Self::page_of(&place, request).await?;
                next = next_after(&page);
                stream::iter(page.entries).map(Ok).try_for_each_concurrent(PARALLEL_REMOVALS, remove).await?;
            }
            if self.remove_if_empty(dir).await? {
                return Ok(());
            }
        }
        Err(Error::changing())
    }
}

impl Upload {
    pub fn completion_lock(&self) -> Arc<TaskLock> {
        self.bucket.lock_of(&self.dir)
    }

    pub async fn remove(&self) -> Result<()> {
        self.bucket.remove_upload(&self.dir).await?;
        self.bucket.remove_if_empty(&self.uploads).await.map(drop)
    }
}
