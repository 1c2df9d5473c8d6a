//! Search for names that do not lead to all their bytes, in the living tree, in trashes and in snapshots (R113).
//!
//! The search reads all inodes a second time, and walks each snapshot. So it runs only after the loss of a placement
//! group, or if the check has found other damage.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_cluster_map::ClusterMap;
use pando_mds_core::check::inode_in;
use pando_mds_core::clones::after_clearing;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_mds_core::repair::{Loss, Way, is_accepted_since, is_origin_kept, lost_bytes};
use pando_mds_core::trash::retentions_of;
use pando_metadata_pool::Pages;
use pando_proto::generation::vintage_of;
use pando_proto::mds::{DataHome, FileKind, InodeRecord, RemovedNameRecord, Retention, SavedInodeRecord};
use pando_proto::{Ino, Result, ShardId};

use crate::contents::{Content, Identity, lost_in_body};
use crate::records::{get, get_inode, get_owner, get_versions, scan_all};
use crate::walk::{self, Listing};
use crate::{Options, PARALLEL_READS, Pools};

/// Looks at a file that changes each time. Then the file counts as undecided.
const MAX_LOOKS: usize = 8;
/// Passes over all records. Then the losses that have vanished in the last one count as undecided.
const MAX_PASSES: usize = 4;
/// Contents whose result is kept, because many snapshots have the same ones.
const MAX_REMEMBERED: usize = 1 << 20;

/// Losses, each with its way if a walk has found it.
pub(crate) type Losses = Vec<(Loss, Option<Way>)>;

/// The state of a search.
pub(crate) struct Search<'a> {
    pub pools: &'a Pools,
    /// The map from the begin of the check.
    pub map: &'a ClusterMap,
    options: Options,
    /// The inodes whose bodies the check has found wrong, and those whose objects belong to no file.
    suspects: BTreeSet<Ino>,
    remembered: RefCell<HashMap<Identity, u64>>,
    found: RefCell<Losses>,
    undecided: Cell<usize>,
    /// Records that had a loss, and then were removed or had none.
    vanished: Cell<usize>,
}

/// Returns the losses, and the number of files that have changed at each look.
///
/// Damaged content can move to a record that the search has passed: a clone is filled, or a file is copied or restored,
/// and its source is removed. So the search is repeated if it has seen a loss vanish, and once if it has found nothing.
pub(crate) async fn search(
    pools: &Pools,
    map: &ClusterMap,
    options: Options,
    suspects: BTreeSet<Ino>,
) -> Result<(Losses, usize)> {
    let (remembered, found, undecided, vanished) = Default::default();
    let search = Search { pools, map, options, suspects, remembered, found, undecided, vanished };
    let mut passes = 0;
    loop {
        pass(&search).await?;
        passes += 1;
        let (mut found, undecided, vanished) = (search.found.take(), search.undecided.take(), search.vanished.take());
        let is_confirmed = passes > 1 || !found.is_empty() || !map.has_unchecked_loss();
        if vanished == 0 && is_confirmed || passes == MAX_PASSES {
            found.sort();
            return Ok((found, undecided + vanished));
        }
    }
}

/// Returns true for an inode with a name. An open file without one needs its mark, and is no damage of the tree then.
fn needs_look(inode: &InodeRecord) -> bool {
    !inode.dead || inode.kind() == FileKind::File && lost_bytes(inode).is_none()
}

/// Looks at each record and at each snapshot once.
async fn pass(search: &Search<'_>) -> Result<()> {
    let (pools, map) = (search.pools, search.map);
    let shards = stream::iter(pools.map.current().used_shards()).map(Ok);
    shards.try_for_each_concurrent(PARALLEL_READS, |shard| search.examine_shard(shard)).await?;
    for root in map.subtrees.values().map(|subtree| subtree.root).filter(|root| *root != Ino::ROOT) {
        if search.has_lost(root.shard()) && get(&pools.records, Key::Inode(root)).await?.is_none() {
            search.found.borrow_mut().push((Loss::SubtreeRoot(root), None));
        }
    }
    let newest = pools.map.current();
    for snapshot in newest.all_snapshots().filter(|snapshot| newest.is_open(snapshot) && !snapshot.name.is_empty()) {
        let losses = walk::snapshot(search, snapshot).await?;
        // R108: the sweep frees the records of a snapshot only long after its removal.
        if pools.map.current().open_snapshot(snapshot.number).is_some() {
            search.found.borrow_mut().extend(losses);
        } else if !losses.is_empty() {
            search.vanished.update(|count| count + 1);
        }
    }
    Ok(())
}

impl Search<'_> {
    fn has_lost(&self, shard: ShardId) -> bool {
        self.map.has_lost_data(self.map.pg_of_shard(shard))
    }

    fn is_in_trash(&self, retention: &Retention) -> bool {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as i64);
        self.pools.map.current().trash_keeps(retention, now)
    }

    /// Examines the saved inodes, the removed names, and the living inodes of a shard.
    async fn examine_shard(&self, shard: ShardId) -> Result<()> {
        let mut pages = Pages::new(Key::trash().0, |from| self.pools.records.scan(shard, from, Key::pins().0, 0));
        while let Some(page) = pages.next().await? {
            let records = page.into_iter().filter_map(|(key, value)| Some(Ok((Key::decode(shard, &key)?, value))));
            stream::iter(records)
                .try_for_each_concurrent(PARALLEL_READS, |(key, value)| self.examine(key, value))
                .await?;
        }
        Ok(())
    }

    /// Examines a record, until it is the same before and after a look that has found a loss.
    async fn examine(&self, key: Key, mut value: Bytes) -> Result<()> {
        for look in 0..MAX_LOOKS {
            let losses = self.look_at(&key, &value).await?;
            if losses.is_empty() {
                self.vanished.update(|count| count + usize::from(look > 0));
                return Ok(());
            }
            let Some(again) = get(&self.pools.records, key.clone()).await? else {
                self.vanished.update(|count| count + 1);
                return Ok(());
            };
            if again == value {
                self.found.borrow_mut().extend(losses);
                return Ok(());
            }
            value = again;
        }
        self.undecided.set(self.undecided.get() + 1);
        Ok(())
    }

    /// Returns the losses of a record. The check has reported one that cannot be read.
    async fn look_at(&self, key: &Key, value: &Bytes) -> Result<Losses> {
        let (ino, inode) = match key {
            Key::Inode(ino) => (*ino, inode_in(key, value).ok().flatten().filter(needs_look).map(after_clearing)),
            Key::SavedInode(ino) => {
                let saved = decode_record::<SavedInodeRecord>(value).ok().filter(|saved| !saved.is_doomed);
                let inode = saved.and_then(|saved| saved.inode);
                (*ino, inode.filter(|it| retentions_of(it).any(|it| self.is_in_trash(it))))
            }
            Key::RemovedName(_, removal) if self.has_lost(removal.ino.shard()) => {
                let retention = decode_record::<RemovedNameRecord>(value).ok().and_then(|name| name.retention);
                let is_lost = retention.is_some_and(|it| self.is_in_trash(&it))
                    && get_owner(&self.pools.records, removal.ino).await?.is_none();
                return Ok(if is_lost { vec![(Loss::RemovedName(key.clone()), None)] } else { Vec::new() });
            }
            _ => return Ok(Vec::new()),
        };
        let Some(inode) = inode else { return Ok(Vec::new()) };
        if inode.kind() == FileKind::Directory
            && let Some(origin) = inode.origin.as_deref()
        {
            let way = Way { base: ino, path: Vec::new(), is_in_snapshot: false };
            return walk::tree(self, Listing::of_clone(origin, inode.entries, way)).await;
        }
        let losses = self.examine_file(key, ino, &inode, false).await?;
        let mut ways = vec![None];
        if !losses.is_empty() && inode.nlink > 1 {
            for (link, _) in scan_all(&self.pools.records, ino.shard(), Key::back_links_after(ino, b"")).await? {
                if let Key::BackLink(_, dir, name) = link {
                    ways.push(Some(Way { base: dir, path: Vec::new(), is_in_snapshot: false }.join(name)));
                }
            }
        }
        Ok(losses.iter().flat_map(|loss| ways.iter().map(|way| (loss.clone(), way.clone()))).collect())
    }

    /// Returns the losses of the inode in a record. A snapshot reads the objects in the vintage of that inode.
    pub async fn examine_file(
        &self,
        record: &Key,
        ino: Ino,
        inode: &InodeRecord,
        is_in_snapshot: bool,
    ) -> Result<Vec<Loss>> {
        let mut losses = Vec::new();
        if inode.kind() != FileKind::File {
            return Ok(losses);
        }
        let is_in_objects = inode.home() == DataHome::Objects;
        let marked = lost_bytes(inode);
        let bytes = match marked {
            Some(bytes) => bytes,
            None if is_in_objects => {
                let vintage = is_in_snapshot.then(|| vintage_of(inode.generation));
                self.lost_in_objects(ino, inode, vintage).await?
            }
            // The check has compared all bodies with their inodes.
            None if inode.size > 0 && self.suspects.contains(&ino) => lost_in_body(self.pools, ino, inode).await?,
            None => 0,
        };
        if bytes > 0 {
            let content = (inode.truncate_seq, inode.inline_version);
            losses.push(Loss::Parts {
                record: record.clone(),
                bytes,
                content,
                is_in_objects,
                is_marked: marked.is_some(),
                is_nameless: matches!(record, Key::Inode(_)) && inode.dead,
            });
        }
        if let Some(origin) = inode.origin.as_deref().filter(|_| is_in_objects) {
            let source = Ino(origin.ino);
            if self.has_lost(source.shard()) || self.suspects.contains(&source) {
                // A living inode becomes a version at one moment, so it is read first.
                let living = get_inode(&self.pools.records, source).await?;
                let versions = get_versions(&self.pools.records, source).await?;
                let earlier = versions.iter().filter_map(|(_, version)| version.inode.as_ref());
                if !is_origin_kept(origin, living.iter().chain(earlier)) {
                    losses.push(Loss::Origin(record.clone()));
                }
            }
        }
        Ok(losses)
    }

    async fn lost_in_objects(&self, ino: Ino, inode: &InodeRecord, vintage: Option<u32>) -> Result<u64> {
        if self.options.allows_holes || is_accepted_since(inode, self.map.loss_number()) {
            return Ok(0);
        }
        let content = Content::new(self.pools, self.map, ino, inode, vintage);
        let identity = content.identity();
        if let Some(bytes) = self.remembered.borrow().get(&identity) {
            return Ok(*bytes);
        }
        let bytes = content.lost_bytes().await?;
        let mut remembered = self.remembered.borrow_mut();
        // Only a content with a vintage never changes.
        if identity.1.is_some() && remembered.len() < MAX_REMEMBERED {
            remembered.insert(identity, bytes);
        }
        Ok(bytes)
    }
}
