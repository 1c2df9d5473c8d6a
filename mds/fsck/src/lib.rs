//! Check of the whole tree and of all objects while the cluster works.
//!
//! The check reads all records from their store, then lists all objects, and compares them
//! ([`TreeCheck`]). It changes nothing, and needs no metadata server.
//!
//! Files change meanwhile, so each contradiction is only a suspicion. `recheck` reads the records in question again,
//! and only suspicions that last count as damage.
//!
//! Memory for each million files: about 10 MB for the names of the directories if every tenth inode is one, and 60 MB
//! if the data of all files are in objects. In addition, the check needs about 300 bytes for each inode of the
//! 32 shards that it reads at the same time, and 2 MB for a page of each. A directory and its files are
//! in one shard.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod recheck;
pub mod records;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
pub use pando_mds_core::check::Finding;
use pando_mds_core::check::TreeCheck;
use pando_mds_core::records::Key;
use pando_metadata_pool::RecordStore;
use pando_mon_client::MapWatch;
use pando_osd_client::ObjectClient;
use pando_proto::ids::METADATA_POOL;
use pando_proto::osd::ObjectId;
use pando_proto::{ClientId, Error, Ino, PgId, Reason, ShardId};
use pando_rpc::{Net, Shutdown};

pub use recheck::Outcome;

/// Number of shards that are read at the same time. Most shards are small, so one frame to an OSD asks for many.
const PARALLEL_SHARDS: usize = 32;
/// Number of other reads at the same time.
const PARALLEL_READS: usize = 8;
/// First byte after the kinds of records that the check needs: the later ones belong to requests and batches.
const END_OF_TREE: &[u8] = b"q";

/// Something that is probably wrong.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Suspicion {
    /// Records or objects contradict each other.
    Finding(Finding),
    /// Some of the first objects of a file do not exist. The recheck drops files with known holes.
    MissingObject(Ino),
    /// A record cannot be read.
    Record(ShardId, Bytes, String),
}

/// Connections to the stores of both pools.
pub struct Pools {
    map: MapWatch,
    records: RecordStore,
    objects: ObjectClient,
    /// Time limit for an answer about objects. Records have their own.
    timeout: Duration,
}

impl Pools {
    /// Connects to the stores that the map names.
    pub async fn connect(
        net: Arc<dyn Net>,
        map: &MapWatch,
        shutdown: &Shutdown,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let records = records::connect(Arc::clone(&net), map, shutdown).await?;
        // Only mutations need a session.
        let objects = ObjectClient::new(net, map.clone(), ClientId(0), shutdown.clone());
        Ok(Self { map: map.clone(), records, objects, timeout })
    }

    async fn within<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let late = |_| Err(Error::new(Reason::Timeout, "a placement group of the data pool does not answer"));
        tokio::time::timeout(self.timeout, call).await.unwrap_or_else(late)
    }
}

/// Receiver of the progress of a check.
pub trait Progress {
    /// Gets the number of parts: shards and placement groups.
    fn begin(&self, parts: u64);
    /// Gets the number of parts that were just finished, and a summary for people.
    fn advance(&self, parts: u64, summary: String);
}

/// Checks everything. With `allows_holes`, a missing object counts as a hole.
pub async fn check(pools: &Pools, allows_holes: bool, progress: &impl Progress) -> Result<Report, Error> {
    let tree = RefCell::new(TreeCheck::default());
    let groups: Vec<PgId> = pools.map.current().pgs.keys().copied().filter(|pg| pg.pool != METADATA_POOL).collect();
    // A shard may get its first inode during the check. Its name is then a suspicion, which the recheck drops.
    let shards = pools.map.current().used_shards();
    progress.begin((shards.len() + groups.len()) as u64);
    let suspicions = RefCell::new(Vec::new());
    let shards = stream::iter(shards).map(Ok::<_, Error>);
    let read_shard = async |shard: ShardId| {
        check_shard(pools, shard, &tree, &suspicions).await?;
        progress.advance(1, format!("{} files and directories", tree.borrow().inode_count));
        Ok(())
    };
    shards.try_for_each_concurrent(PARALLEL_SHARDS, read_shard).await?;
    suspicions.borrow_mut().extend(tree.borrow_mut().end_records().into_iter().map(Suspicion::Finding));

    let object_count = Cell::new(0);
    let list_group = async |pg: PgId| {
        check_objects(pools, pg, &tree, &suspicions, &object_count).await?;
        progress.advance(1, format!("{} objects", object_count.get()));
        Ok(())
    };
    stream::iter(groups).map(Ok::<_, Error>).try_for_each_concurrent(PARALLEL_READS, list_group).await?;
    let tree = tree.into_inner();
    let inodes = tree.inode_count;
    let orphans = tree.orphan_count;
    let mut suspicions = suspicions.into_inner();
    if !allows_holes {
        suspicions.extend(tree.end_objects().into_iter().map(|(ino, _)| Suspicion::MissingObject(ino)));
    }
    suspicions.sort();
    progress.advance(0, format!("{} suspicions are checked again", suspicions.len()));
    let outcome = recheck::recheck(pools, suspicions).await?;
    Ok(Report { outcome, inodes, orphans, objects: object_count.get() })
}

/// Reads the records of a shard page by page.
async fn check_shard(
    pools: &Pools,
    shard: ShardId,
    tree: &RefCell<TreeCheck>,
    suspicions: &RefCell<Vec<Suspicion>>,
) -> Result<(), Error> {
    let mut start = Some(Bytes::new());
    while let Some(from) = start {
        let (records, next) = pools.records.scan(shard, from, Bytes::from_static(END_OF_TREE), 0).await?;
        for (key, value) in records {
            // Other records are fences of the OSDs.
            let Some(decoded) = Key::decode(shard, &key) else { continue };
            if let Err(error) = tree.borrow_mut().add(&decoded, &value) {
                let key = Bytes::copy_from_slice(&key);
                suspicions.borrow_mut().push(Suspicion::Record(shard, key, error.message));
            }
        }
        start = next;
    }
    suspicions.borrow_mut().extend(tree.borrow_mut().end_shard(shard).into_iter().map(Suspicion::Finding));
    Ok(())
}

/// Lists the objects of a placement group page by page.
async fn check_objects(
    pools: &Pools,
    pg: PgId,
    tree: &RefCell<TreeCheck>,
    suspicions: &RefCell<Vec<Suspicion>>,
    count: &Cell<u64>,
) -> Result<(), Error> {
    let mut after: Option<ObjectId> = None;
    loop {
        let (objects, more) = pools.within(pools.objects.list(pg, after, 0)).await?;
        count.set(count.get() + objects.len() as u64);
        for object in &objects {
            if !tree.borrow_mut().add_object(Ino(object.ino), object.index) {
                let finding = Finding::LeakedObject(Ino(object.ino), object.index);
                suspicions.borrow_mut().push(Suspicion::Finding(finding));
            }
        }
        after = objects.last().copied();
        if !more || after.is_none() {
            return Ok(());
        }
    }
}

/// Result of the whole check.
pub struct Report {
    /// The damage.
    pub outcome: Outcome,
    /// The number of inodes.
    pub inodes: u64,
    /// The number of inodes that are open without a name.
    pub orphans: u64,
    /// The number of objects.
    pub objects: u64,
}

impl Suspicion {
    /// Returns the inode that the suspicion concerns.
    pub fn ino(&self) -> Option<Ino> {
        match self {
            Self::Finding(Finding::Inode(ino, _) | Finding::Loop(ino) | Finding::LeakedObject(ino, _)) => Some(*ino),
            Self::Finding(Finding::LeakedBody(ino, _)) => Some(*ino),
            Self::Finding(Finding::Name(name, _)) => Some(name.ino),
            Self::MissingObject(ino) => Some(*ino),
            Self::Record(..) => None,
        }
    }
}
