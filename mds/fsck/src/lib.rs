//! Check of the whole tree and of all objects while the cluster works.
//!
//! The check reads all records from their store, then lists all objects, and compares them
//! ([`TreeCheck`]). It changes nothing, and needs no metadata server. Only [`apply`] does both.
//!
//! Files change meanwhile, so each contradiction is only a suspicion. `recheck` reads the records in question again,
//! and only suspicions that last count as damage.
//!
//! After the loss of a placement group, and if there is damage, `losses` also follows each name of each snapshot, clone
//! and trash to its bytes. `repair` then finds the paths, and the plan of a repair.
//!
//! Everything that was read is sorted into `parts` of a limited size, which are compared one after the other. The search
//! for `loops` works in the same way. So the check needs memory for one part, and for the damage that it finds.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod contents;
mod loops;
mod losses;
mod parts;
mod recheck;
pub mod records;
mod repair;
mod walk;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
pub use pando_mds_core::check::Finding;
use pando_mds_core::check::{InodeProblem, TreeCheck, body_length, body_length_in_head, check_alone};
use pando_mds_core::records::Key;
use pando_mds_core::repair::Way;
pub use pando_mds_core::repair::{LOST_AND_FOUND, LOST_BYTES_XATTR, Loss, Move, Plan};
use pando_metadata_pool::{Pages, RecordStore};
use pando_mon_client::MapWatch;
use pando_osd_client::ObjectClient;
use pando_proto::ids::METADATA_POOL;
use pando_proto::osd::ObjectId;
use pando_proto::{ClientId, Error, Ino, PgId, Reason, Result, ShardId};
use pando_rpc::{Net, Shutdown};

use loops::Suspects;
use parts::{Item, Parts};
pub use repair::{Applied, apply, check_repairable};

/// Number of shards that are read at the same time. Most shards are small, so one frame to an OSD asks for many.
const PARALLEL_SHARDS: usize = 32;
/// Number of other reads at the same time.
const PARALLEL_READS: usize = 8;
/// First byte after the records of the tree. Those of requests and batches follow.
const END_OF_TREE: &[u8] = b"q";
/// The bounds of the records of indexes and clones.
const CLONE_RECORDS: [&[u8]; 2] = [b"t", b"u"];
/// The bodies are the first records of a shard, and end before this key.
const END_OF_BODIES: &[u8] = b"c";
/// Each body may need a seek of the disk (R84), and a page has to be complete before its request is repeated. So pages of
/// bodies begin small, and grow while they take less than this time.
const PAGE_TIME: Duration = Duration::from_millis(250);
const MIN_PAGE_BODIES: u32 = 32;
const MAX_PAGE_BODIES: u32 = 1024;

/// Something that is probably wrong.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Suspicion {
    /// Records or objects contradict each other.
    Finding(Finding),
    /// A record cannot be read.
    Record(ShardId, Bytes, String),
}

/// Connections to the stores of both pools.
pub struct Pools {
    net: Arc<dyn Net>,
    map: MapWatch,
    records: RecordStore,
    objects: ObjectClient,
    /// Time limit for an answer about objects. Records have their own.
    timeout: Duration,
}

impl Pools {
    /// Connects to the stores that the map names.
    pub async fn connect(net: Arc<dyn Net>, map: &MapWatch, shutdown: &Shutdown, timeout: Duration) -> Result<Self> {
        let records = records::connect(Arc::clone(&net), map, shutdown).await?;
        // Only mutations need a session.
        let objects = ObjectClient::new(Arc::clone(&net), map.clone(), ClientId(0), shutdown.clone());
        Ok(Self { net, map: map.clone(), records, objects, timeout })
    }

    async fn within<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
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

/// Options of a check.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// A missing object counts as a hole.
    pub allows_holes: bool,
    /// Only the lengths of the bodies of small files are read.
    pub is_quick: bool,
}

/// Everything that was read so far.
struct Collected {
    parts: Parts,
    suspicions: Vec<Suspicion>,
    inodes: u64,
    objects: u64,
}

/// Checks everything.
pub async fn check(pools: &Pools, options: Options, progress: &impl Progress) -> Result<Report> {
    let map = pools.map.current();
    let collected = RefCell::new(Collected { parts: Parts::new(), suspicions: Vec::new(), inodes: 0, objects: 0 });
    let groups: Vec<PgId> = pools.map.current().pgs.keys().copied().filter(|pg| pg.pool != METADATA_POOL).collect();
    // A shard may get its first inode during the check. Its name is then a suspicion, which the recheck drops.
    let shards = pools.map.current().used_shards();
    progress.begin((shards.len() + groups.len()) as u64);
    let read_shard = async |shard: ShardId| {
        collect_shard(pools, shard, options, &collected).await?;
        progress.advance(1, format!("{} files and directories", collected.borrow().inodes));
        Ok(())
    };
    stream::iter(shards).map(Ok::<_, Error>).try_for_each_concurrent(PARALLEL_SHARDS, read_shard).await?;
    let list_group = async |pg: PgId| {
        collect_objects(pools, pg, &collected).await?;
        progress.advance(1, format!("{} objects", collected.borrow().objects));
        Ok(())
    };
    stream::iter(groups).map(Ok::<_, Error>).try_for_each_concurrent(PARALLEL_READS, list_group).await?;

    let Collected { mut parts, mut suspicions, objects, .. } = collected.into_inner();
    let mut tree = TreeCheck::default();
    let mut suspects = Suspects::new();
    while let Some(mut file) = parts.take()? {
        progress.advance(0, format!("{} files and directories are compared", tree.inode_count));
        tree.begin_part(file.part);
        file.read(|item| {
            suspicions.extend(compare(&mut tree, item));
            Ok(())
        })?;
        suspects.extend(std::mem::take(&mut tree.parents))?;
        suspicions.extend(tree.end_part().into_iter().map(Suspicion::Finding));
        tree.end_objects();
        // The connections and the watch of the map run on this thread too.
        tokio::task::yield_now().await;
    }
    tree.parents = suspects.narrow_down().await?;
    suspicions.extend(tree.end_records().into_iter().map(Suspicion::Finding));
    suspicions.sort();
    suspicions.dedup();
    progress.advance(0, format!("{} suspected problems are checked again", suspicions.len()));
    let (lasting, undecided) = recheck::recheck(pools, suspicions).await?;
    let mut report = Report {
        problems: Vec::new(),
        undecided,
        plan: Plan::default(),
        loss_number: map.loss_number(),
        inodes: tree.inode_count,
        orphans: tree.orphan_count,
        in_trash: tree.saved_count,
        versions: tree.version_count,
        objects,
    };
    if !lasting.is_empty() || tree.marked_count > 0 || map.has_unchecked_loss() {
        progress.advance(0, "the names of snapshots, clones and trashes are followed to their bytes".to_owned());
        examine_damage(pools, &map, options, lasting, &mut report).await?;
    }
    if pools.map.current().loss_number() != report.loss_number {
        return Err(Error::new(Reason::InUse, "a placement group has lost data during the check: run it again"));
    }
    Ok(report)
}

/// Adds the lasting suspicions and the losses to a report, with their paths and the plan of their repair.
async fn examine_damage(
    pools: &Pools,
    map: &pando_cluster_map::ClusterMap,
    options: Options,
    lasting: Vec<Suspicion>,
    report: &mut Report,
) -> Result<()> {
    let mut findings = Vec::new();
    for suspicion in lasting {
        match suspicion {
            Suspicion::Finding(finding) => findings.push(finding),
            Suspicion::Record(shard, key, error) => {
                let cause = Cause::Record(shard, key, error);
                report.problems.push(Problem { cause, path: None, place: Place::Tree });
            }
        }
    }
    let suspects = findings.iter().filter_map(Finding::ino).collect();
    let (losses, undecided) = losses::search(pools, map, options, suspects).await?;
    report.undecided += undecided;
    // The search has found each name of a lost body. One without a name concerns nobody.
    let lacking: BTreeSet<Ino> = losses.iter().filter_map(|(loss, _)| loss.ino()).collect();
    findings.retain(|finding| match finding {
        Finding::LostContent(_) => false,
        Finding::Inode(ino, InodeProblem::Size(_)) => !lacking.contains(ino),
        _ => true,
    });
    report.plan = repair::plan(pools, findings.clone(), losses.clone(), report.loss_number).await?;
    if undecided > 0 {
        report.plan.keep_earlier_contents();
    }
    let of_findings = findings.into_iter().map(|finding| (Cause::Finding(finding), Place::Tree));
    let of_losses = losses.into_iter().map(|(loss, way)| {
        let place = Place::of(&loss, way.as_ref());
        (Cause::Loss(loss), place)
    });
    let located = of_findings.chain(of_losses).zip(std::mem::take(&mut report.plan.paths));
    report.problems.extend(located.map(|((cause, place), path)| Problem { cause, path, place }));
    report.problems.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(())
}

/// Adds an item of the current part to the check. The objects of a part come after its records.
fn compare(tree: &mut TreeCheck, item: Item) -> Option<Suspicion> {
    match item {
        Item::Record { shard, key, value } => {
            let error = tree.add(&Key::decode(shard, &key)?, &value).err()?;
            Some(Suspicion::Record(shard, key, error.message))
        }
        Item::Body { shard, ino, vintage, bytes } => {
            tree.add_body(Key::body_with_vintage(shard, ino, vintage), bytes);
            None
        }
        Item::Object { ino, index } => {
            (!tree.add_object(ino, index)).then_some(Suspicion::Finding(Finding::LeakedObject(ino, index)))
        }
        Item::Directory { .. } => None,
    }
}

/// Reads the records of a shard page by page.
async fn collect_shard(pools: &Pools, shard: ShardId, options: Options, collected: &RefCell<Collected>) -> Result<()> {
    let end = &Bytes::from_static(END_OF_TREE);
    let bodies = &Cell::new(MIN_PAGE_BODIES);
    let mut pages = Pages::new(Bytes::new(), |from: Bytes| async move {
        if options.is_quick {
            return pools.records.scan_heads(shard, from, end.clone()).await;
        }
        let began = Instant::now();
        let limit = if from[..] < *END_OF_BODIES { bodies.get() } else { 0 };
        let page = pools.records.scan(shard, from, end.clone(), limit).await;
        bodies
            .update(|count| if began.elapsed() < PAGE_TIME { MAX_PAGE_BODIES.min(2 * count) } else { MIN_PAGE_BODIES });
        page
    });
    let add_record = |(key, value)| collected.borrow_mut().add_record(shard, key, value, options);
    while let Some(page) = pages.next().await? {
        page.into_iter().try_for_each(add_record)?;
    }
    if pools.map.current().last_cut() > 0 {
        let [first, end] = CLONE_RECORDS.map(Bytes::from_static);
        let mut pages = Pages::new(first, |from: Bytes| pools.records.scan(shard, from, end.clone(), 0));
        while let Some(page) = pages.next().await? {
            page.into_iter().try_for_each(add_record)?;
        }
    }
    Ok(())
}

impl Collected {
    fn add_record(&mut self, shard: ShardId, key: Bytes, value: Bytes, options: Options) -> Result<()> {
        // Other records are fences of the OSDs.
        let Some(decoded) = Key::decode(shard, &key) else { return Ok(()) };
        if let Some(ino) = decoded.file_of_body() {
            let vintage = if let Key::KeptBody { vintage, .. } = decoded { vintage } else { 0 };
            match if options.is_quick { body_length_in_head(&value) } else { body_length(&value) } {
                Ok(bytes) => self.parts.add(&Item::Body { shard, ino, vintage, bytes })?,
                // The copy does not keep the whole page in memory.
                Err(error) => {
                    self.suspicions.push(Suspicion::Record(shard, Bytes::copy_from_slice(&key), error.message))
                }
            }
            return Ok(());
        }
        if let Err(error) = check_alone(&decoded, &value) {
            self.suspicions.push(Suspicion::Record(shard, Bytes::copy_from_slice(&key), error.message));
        }
        self.inodes += u64::from(matches!(decoded, Key::Inode(_)));
        self.parts.add(&Item::Record { shard, key, value })
    }
}

/// Lists the objects of a placement group page by page.
async fn collect_objects(pools: &Pools, pg: PgId, collected: &RefCell<Collected>) -> Result<()> {
    let mut after: Option<ObjectId> = None;
    loop {
        let (objects, more) = pools.within(pools.objects.list(pg, after, 0)).await?;
        let mut collected = collected.borrow_mut();
        collected.objects += objects.len() as u64;
        for ObjectId { ino, index, .. } in objects.iter().copied() {
            collected.parts.add(&Item::Object { ino: Ino(ino), index })?;
        }
        after = objects.last().copied();
        if !more || after.is_none() {
            return Ok(());
        }
    }
}

/// Result of the whole check.
pub struct Report {
    /// The damage, in the order of the paths.
    pub problems: Vec<Problem>,
    /// The number of suspicions whose records changed all the time.
    pub undecided: usize,
    /// The repair of the damage.
    pub plan: Plan,
    /// The loss number of the map during the check.
    pub loss_number: u64,
    /// The number of inodes.
    pub inodes: u64,
    /// The number of inodes that are open without a name.
    pub orphans: u64,
    /// The number of inodes in the trash.
    pub in_trash: u64,
    /// The number of earlier states of inodes, which snapshots and clones keep.
    pub versions: u64,
    /// The number of objects.
    pub objects: u64,
}

/// One piece of damage.
pub struct Problem {
    /// The thing that is wrong.
    pub cause: Cause,
    /// The path. Where the way to the root is lost, it is the path after a repair.
    pub path: Option<Vec<u8>>,
    /// The tree in which the path lies.
    pub place: Place,
}

/// The kinds of damage.
pub enum Cause {
    /// Records or objects contradict each other.
    Finding(Finding),
    /// A name does not lead to all its bytes.
    Loss(Loss),
    /// A record cannot be read.
    Record(ShardId, Bytes, String),
}

/// The trees that have names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Place {
    /// The living tree, with its clones.
    Tree,
    /// A snapshot.
    Snapshot,
    /// A trash. The path is the one that the file had.
    Trash,
}

impl Place {
    fn of(loss: &Loss, way: Option<&Way>) -> Self {
        match loss {
            _ if way.is_some_and(|way| way.is_in_snapshot) => Self::Snapshot,
            Loss::RemovedName(_) | Loss::Origin(Key::SavedInode(_)) => Self::Trash,
            Loss::Parts { record: Key::SavedInode(_), .. } => Self::Trash,
            _ => Self::Tree,
        }
    }
}
