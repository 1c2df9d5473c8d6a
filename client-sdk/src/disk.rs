//! [`SessionDisk`]: the part of a disk cache that one session may use (R137).

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use pando_disk_cache::{Content, ContentStore};
use pando_mon_client::MapWatch;
use pando_proto::mds::ContentId;
use pando_rpc::waiting_for;
use sha2::{Digest as _, Sha256};

use crate::{Reason, Result};

const DISK: &str = "the cache disk";

/// See the [module](self).
pub(crate) struct SessionDisk {
    pub store: Arc<dyn ContentStore>,
    scope: [u8; 32],
    map: MapWatch,
}

impl SessionDisk {
    /// `identity` stands for the credential. So a server that only claims the id of a cluster shares nothing with it.
    pub fn new(store: Arc<dyn ContentStore>, identity: &[u8], map: MapWatch) -> Self {
        let scope = Sha256::new().chain_update(map.current().cluster_id).chain_update(identity).finalize().into();
        Self { store, scope, map }
    }

    fn content(&self, ContentId { ino, version, ctime, size }: ContentId) -> Content {
        // A loss of disks may bring back earlier records, or take bytes from a file that has not changed.
        let version = [version, ctime.cast_unsigned(), self.map.current().last_loss()];
        Content { scope: self.scope, ino, version, size }
    }

    /// Returns the small files that the disk has.
    pub async fn load_bodies(&self, ids: Vec<ContentId>) -> Vec<Option<Bytes>> {
        let wanted = ids.into_iter().map(|id| (self.content(id), 0..id.size)).collect();
        let found = waiting_for(DISK, self.store.read(wanted)).await;
        // The offer of a body cannot wait, so its fetch does.
        if found.contains(&None) {
            waiting_for(DISK, self.store.await_room(0)).await;
        }
        found
    }

    pub fn offer_body(&self, id: ContentId, body: &Bytes) {
        self.store.offer(self.content(id), 0, body.clone());
    }

    /// Reads a range from the disk, or else with `fetch`. A writer may begin during the fetch, so the disk gets the bytes
    /// only if `is_unchanged` finds the same content id afterwards.
    pub async fn read_through<F: Future<Output = Result<Bytes>>>(
        &self,
        id: ContentId,
        range: Range<u64>,
        fetch: impl Fn(Range<u64>) -> F,
        is_unchanged: impl Future<Output = bool>,
    ) -> Result<Bytes> {
        if range.is_empty() || range.end > id.size {
            return fetch(range).await;
        }
        let content = self.content(id);
        if let Some(Some(data)) = waiting_for(DISK, self.store.read(vec![(content, range.clone())])).await.pop() {
            return Ok(data);
        }
        let length = range.end - range.start;
        self.store.count_miss(length);
        if !waiting_for(DISK, self.store.await_room(length)).await {
            return fetch(range).await;
        }
        let whole = content.whole_chunks(&range);
        let data = match fetch(whole.clone()).await {
            // The damage may lie outside of the range that the caller needs.
            Err(error) if error.reason() == Reason::Corrupt && whole != range => {
                return fetch(range).await;
            }
            data => data?,
        };
        if is_unchanged.await && waiting_for(DISK, self.store.await_room(length)).await {
            self.store.offer(content, whole.start, data.clone());
        }
        Ok(data.slice((range.start - whole.start) as usize..(range.end - whole.start) as usize))
    }
}
