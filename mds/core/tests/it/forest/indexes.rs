//! The shell of the indexes: the walks that write them round by round, the derived records, and losses (R126, R127).

use std::sync::Arc;

use bytes::Bytes;
use pando_mds_core::api::{Fetch, Fetched};
use pando_mds_core::records::Key;
use pando_mds_core::snapshots::{IndexCache, IndexedDir, Indexer, derive_inodes, origin_of_top};
use pando_mds_core::sweep::{IndexSweep, Step};
use pando_proto::mon::WantedIndex;
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::{Ino, SubtreeId};

use super::snapshots::change_of;
use super::{CLIENTS, Forest};
use crate::rig::{read_page, read_store, stored_key};

pub struct Indexes {
    /// The entries in a page. All walks of a history have the same number.
    pub page_entries: usize,
    pub cache: IndexCache,
    walk: Option<Indexer>,
}

impl Default for Indexes {
    fn default() -> Self {
        Self { page_entries: 2, cache: IndexCache::new(2000), walk: None }
    }
}

impl Forest {
    /// Asks for the index of a whole snapshot.
    pub fn want_index(&mut self, number: u32) {
        let map = Arc::clone(&self.cluster);
        let Some(snapshot) = map.all_snapshots().find(|snapshot| snapshot.number == number) else { return };
        if let Some(origin) = self.read_pool(&map, |context| origin_of_top(context.excerpt, snapshot)).unwrap() {
            self.command(&change_of(Change::Index(WantedIndex { snapshot: origin.snapshot, dir: origin.ino })));
        }
    }

    /// Makes one round for the oldest request. With `fails`, only its first batch is committed.
    pub fn index_once(&mut self, fails: bool) {
        let map = Arc::clone(&self.cluster);
        let Some(&wanted) = map.wanted_indexes().first() else { return };
        let top = IndexedDir { snapshot: wanted.snapshot, loss_number: map.last_loss(), dir: Ino(wanted.dir) };
        let walk = self.indexes.walk.take().filter(|walk| walk.top() == top);
        let mut walk = walk.unwrap_or_else(|| Indexer::new(top, self.indexes.page_entries));
        let batches = self.read_pool(&map, |context| walk.run_round(context.excerpt, &map)).unwrap();
        for batch in batches.into_iter().take(if fails { 1 } else { usize::MAX }) {
            for record in &batch.puts {
                let stored = self.store.get(&record.key);
                assert!(stored.is_none_or(|stored| *stored == record.value), "R126: two walks write the same records");
            }
            self.run_step(Step::Commit(batch));
        }
        if fails {
            return;
        }
        if walk.is_done() {
            self.command(&change_of(Change::Indexed(wanted)));
        } else {
            self.indexes.walk = Some(walk);
        }
    }

    pub fn index_fully(&mut self) {
        for _ in 0..2000 {
            if self.cluster.wanted_indexes().is_empty() {
                return;
            }
            self.index_once(false);
        }
        panic!("R126: an index does not end");
    }

    /// Deletes the indexes that have ended.
    pub fn sweep_indexes(&mut self) {
        for shard in self.cluster.used_shards() {
            let mut pass = IndexSweep::new(shard);
            while let Some(scan) = pass.next_scan() {
                let (page, next) =
                    read_page(&self.store, shard, scan.start, scan.end, self.page.min(scan.limit as usize));
                if let Some(deletes) = pass.take(&self.cluster, page, next) {
                    self.run_step(Step::Commit(deletes));
                }
            }
        }
    }

    /// Voids all indexes and ranges, as the loss of a placement group does. No record is lost here.
    pub fn void_indexes(&mut self) {
        // Derived files that are open would get ESTALE.
        CLIENTS.iter().for_each(|client| self.close_all(*client));
        let pg = Arc::make_mut(&mut self.cluster).pgs.values_mut().next().unwrap();
        pg.loss_number += 1;
        self.deliver_map();
    }

    /// Runs a reader that uses the cache of the indexes.
    pub(super) fn read_index<T>(
        &mut self,
        mut read: impl FnMut(
            &mut pando_mds_core::excerpt::Excerpt,
            &mut IndexCache,
        ) -> Result<Option<T>, pando_proto::Error>,
    ) -> T {
        let mut cache = std::mem::replace(&mut self.indexes.cache, IndexCache::new(0));
        let found = self.read_pool(&Arc::clone(&self.cluster), |context| read(context.excerpt, &mut cache));
        self.indexes.cache = cache;
        found.unwrap()
    }

    /// Answers a fetch from the pool, or from an index.
    pub(super) fn read_fetched(&mut self, subtree: SubtreeId, fetch: &Fetch) -> Fetched {
        match fetch {
            Fetch::Derived(names) => {
                let read = self.at(subtree).ns.read_of_derived(names);
                if !self.at(subtree).ns.is_settled(names.dir_of_names().unwrap()) {
                    self.flush(subtree);
                }
                self.read_index(|excerpt, cache| read.run(excerpt, cache))
            }
            Fetch::Record(key @ Key::Inode(ino)) if !self.store.contains_key(&stored_key(key)) => {
                let loss_number = self.cluster.last_loss();
                let mut found = self.read_index(|excerpt, cache| derive_inodes(excerpt, cache, &[*ino], loss_number));
                Fetched::Record(key.clone(), found.remove(ino))
            }
            _ => read_store(&self.store, self.page, fetch),
        }
    }

    /// Checks that the pool has one record `t/1` for each stored directory with a range, and no other.
    pub fn check_range_records(&self) {
        let inodes = self.store.range(Bytes::from_static(b"i")..Bytes::from_static(b"j"));
        let ranges = inodes.filter_map(|(_, value)| {
            pando_mds_core::pipeline::redo::decode_record::<pando_proto::mds::InodeRecord>(value).unwrap().origin?.range
        });
        let mut expected = Vec::from_iter(ranges.map(|range| Key::Range(range.last()).encode()));
        expected.sort();
        let (start, end) = Key::ranges_from(Ino(0));
        assert_eq!(Vec::from_iter(self.store.range(start..end).map(|(key, _)| key.clone())), expected, "R127");
    }
}
