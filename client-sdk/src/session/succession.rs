//! A process continues the session of an earlier one, from its crash records (R139).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use pando_cluster_map::ClusterMap;
use pando_crash_records::{CrashRecords, kinds};
use pando_proto::mds::{CloseRequest, OpenFlag, ReclaimedHandle};
use pando_proto::{ClientId, Error, Reason, SubtreeId};

use super::Session;
use super::handles::Readiness;
use super::read_handle::CLOSE_TIMEOUT;

const CLUSTER_ID_BYTES: usize = 16;
/// The closes leave most of the open requests to other calls.
const MAX_PARALLEL_CLOSES: usize = 128;
/// Longest pause after a rank has named a subtree that the map lacks.
const MAP_WAIT: Duration = Duration::from_millis(200);

/// The last session of the earlier processes.
pub(crate) struct EarlierSession {
    client: ClientId,
    cluster_id: Bytes,
    pub nonce: Bytes,
}

impl EarlierSession {
    pub fn find(crash_records: &CrashRecords) -> Option<Self> {
        let kinds::Session { client, identity } =
            crash_records.inherited().into_iter().max_by_key(|it: &kinds::Session| it.client)?;
        let mut nonce = Bytes::from(identity);
        Some(Self { client: ClientId(client), cluster_id: nonce.split_to(CLUSTER_ID_BYTES), nonce })
    }

    /// Returns false if the session has ended, so that the mons have registered a new one.
    ///
    /// Errors: the inodes that the kernel has would mean other files now (R47).
    pub fn is_continued_by(&self, client: ClientId, map: &ClusterMap) -> Result<bool, Error> {
        if self.cluster_id != map.cluster_id[..] {
            return Err(Error::new(Reason::WrongCluster, "the mons belong to another cluster now: mount again"));
        }
        Ok(client == self.client)
    }
}

impl Session {
    /// Begins to keep crash records, before the first request.
    pub fn keep_crash_records(&mut self, crash_records: CrashRecords, is_continued: bool) {
        let nonce = self.mon.as_ref().map(|mon| mon.session_nonce()).unwrap_or_default();
        let cluster_id: [u8; CLUSTER_ID_BYTES] = self.map.current().cluster_id;
        let identity = [&cluster_id[..], &nonce].concat();
        self.own_record = crash_records.add(&kinds::Session { client: self.client.0, identity });
        // Ranks and OSDs refuse all lower numbers once they have seen one of these (R9, R22).
        self.numbers_after = crash_records.begin_numbers();
        self.window.begin_after(self.numbers_after);
        *self.next_handle.get_mut() = self.numbers_after + 1;
        self.objects.keep_crash_records(crash_records.clone(), self.numbers_after);
        let handles = self.handles.get_mut();
        handles.crash_records = crash_records.clone();
        handles.awaits_inheritance = is_continued;
        // A further handle for each file could exceed the limit of the rank.
        for kinds::Handle { handle, ino, flags, .. } in crash_records.inherited() {
            if flags == OpenFlag::Read as u32 {
                handles.adoptable.insert(ino, handle);
            }
        }
        self.is_continued = is_continued;
        self.crash_records = crash_records;
    }

    /// Lets reclaims end, because all open files have handles now. Waits until the owners know these.
    pub async fn end_inheritance(self: &Arc<Self>) {
        {
            let mut handles = self.handles.lock();
            handles.awaits_inheritance = false;
            handles.adoptable.clear();
            handles.changed.notify_waiters();
        }
        // Each answer may name another subtree for some handles.
        while !self.shutdown.is_stopping()
            && let Some(subtree) = self.subtree_with_unknown_handles()
        {
            if self.wait_until_reclaimed(subtree).await.is_err() {
                self.wait_for_newer_map(MAP_WAIT).await;
            }
        }
    }

    fn subtree_with_unknown_handles(self: &Arc<Self>) -> Option<SubtreeId> {
        let map = self.map.current();
        let mut handles = self.handles.lock();
        handles.follow_merges(&map);
        for subtree in handles.subtrees_with_handles() {
            match handles.readiness(&map, subtree) {
                Readiness::Ready => continue,
                Readiness::Wait { start: true, .. } => self.start_reclaim(subtree),
                Readiness::Wait { .. } | Readiness::Unknown => {}
            }
            return Some(subtree);
        }
        None
    }

    /// Closes the handles of the earlier processes, in the background.
    pub fn close_inherited_handles(self: &Arc<Self>) {
        let mut found = self.crash_records.inherited::<kinds::Handle>();
        // A record with the inode is later than one without it about the same handle.
        found.sort_unstable();
        let mut closes = BTreeMap::new();
        let mut handles = self.handles.lock();
        found.retain(|found| !handles.contains(found.handle));
        for kinds::Handle { handle, ino, subtree, .. } in found {
            handles.insert(ReclaimedHandle { handle, ino, flags: 0 }, SubtreeId(subtree));
            handles.start_closing(handle);
            closes.insert(handle, CloseRequest { handle, ino, ..CloseRequest::default() });
        }
        let session = Arc::clone(self);
        pando_rpc::spawn(async move {
            let close = |request| session.close_handle(request, CLOSE_TIMEOUT);
            futures_util::stream::iter(closes.into_values()).for_each_concurrent(MAX_PARALLEL_CLOSES, close).await;
        });
    }
}
