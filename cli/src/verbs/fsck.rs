//! `pando fsck`: check of the whole tree and of all objects while the cluster works.
//!
//! The command reads all records from their store, then lists all objects, and compares them
//! ([`TreeCheck`]). It changes nothing, and needs no metadata server.
//!
//! Files change meanwhile, so each contradiction is only a suspicion. [`recheck`] reads the records in question again,
//! and only suspicions that last count as damage.
//!
//! Memory for each million files: about 10 MB for the names of the directories if every tenth inode is one, and 60 MB
//! if the data of all files are in objects. In addition, the command needs about 300 bytes for each inode of the
//! [`PARALLEL_SHARDS`] shards that it reads at the same time, and 2 MB for a page of each. A directory and its files are
//! in one shard.
//!
//! JSON: each problem has `problem` (a text), `kind` (`inode`, `name`, `loop`, `leaked-object`, `missing-object`,
//! `record`), `ino` and `path` (null if there is none). The last object has `verdict` (`clean`, `damaged`, or `undecided`
//! if some files changed all the time), `problems`, `undecided`, `inodes`, `open_without_name` and `objects`.

mod recheck;

use std::cell::{Cell, RefCell};
use std::io::IsTerminal as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::{ProgressBar, ProgressStyle};
use pando_mds_core::check::{Finding, TreeCheck};
use pando_mds_core::records::Key;
use pando_metadata_pool::RecordStore;
use pando_mon_client::MapWatch;
use pando_osd_client::ObjectClient;
use pando_proto::ids::METADATA_POOL;
use pando_proto::osd::ObjectId;
use pando_proto::{ClientId, Error, Ino, PgId, Reason, ShardId};
use pando_rpc::{Shutdown, TcpNet};
use serde_json::{Map, Value, json};

use crate::args::FsckArgs;
use crate::failure::Failure;
use crate::output;
use crate::session::Session;
use recheck::Outcome;

/// Number of shards that are read at the same time. Most shards are small, so one frame to an OSD asks for many.
const PARALLEL_SHARDS: usize = 32;
/// Number of other reads at the same time.
const PARALLEL_READS: usize = 8;
/// First byte after the kinds of records that the check needs: the later ones belong to requests and batches.
const END_OF_TREE: &[u8] = b"q";

/// Something that is probably wrong.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Suspicion {
    Finding(Finding),
    /// Some of the first objects of a file do not exist. The recheck drops files with known holes.
    MissingObject(Ino),
    /// A record cannot be read.
    Record(ShardId, Bytes, String),
}

/// Connections to the OSDs.
struct Pools {
    map: MapWatch,
    records: RecordStore,
    objects: ObjectClient,
    /// Time limit for an answer about objects. Records have their own.
    timeout: Duration,
}

impl Pools {
    async fn within<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let late = |_| Err(Error::new(Reason::Timeout, "a placement group of the data pool does not answer"));
        tokio::time::timeout(self.timeout, call).await.unwrap_or_else(late)
    }
}

pub async fn run(session: &Session, args: &FsckArgs) -> Result<(), Failure> {
    let shutdown = Shutdown::default();
    let map = session.watch_map(shutdown.clone()).await?;
    let current = map.current();
    let records = crate::records::connect(&map, &shutdown).await?;
    let pools = Pools {
        records,
        // Only mutations need a session.
        objects: ObjectClient::new(Arc::new(TcpNet), map.clone(), ClientId(0), shutdown.clone()),
        map,
        timeout: session.call_limit(),
    };
    let bar = progress_bar(session.json);
    let outcome = check(&pools, args, &bar).await;
    bar.finish_and_clear();
    shutdown.stop();
    if pools.map.current().stores.metadata_in_database != current.stores.metadata_in_database {
        return Err(Failure::Local("the records were migrated during the check: run it again".to_owned()));
    }
    outcome?.print(session.json)
}

fn progress_bar(is_quiet: bool) -> ProgressBar {
    if is_quiet || !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{wide_bar} {percent} %, {msg}").unwrap_or(ProgressStyle::default_bar());
    ProgressBar::new(0).with_style(style)
}

async fn check(pools: &Pools, args: &FsckArgs, bar: &ProgressBar) -> Result<Report, Failure> {
    let tree = RefCell::new(TreeCheck::default());
    let groups: Vec<PgId> = pools.map.current().pgs.keys().copied().filter(|pg| pg.pool != METADATA_POOL).collect();
    // A shard may get its first inode during the check. Its name is then a suspicion, which the recheck drops.
    let shards = pools.map.current().used_shards();
    bar.set_length((shards.len() + groups.len()) as u64);
    let suspicions = RefCell::new(Vec::new());
    let shards = stream::iter(shards).map(Ok::<_, Error>);
    let read_shard = async |shard: ShardId| {
        check_shard(pools, shard, &tree, &suspicions).await?;
        bar.inc(1);
        bar.set_message(format!("{} files and directories", tree.borrow().inode_count));
        Ok(())
    };
    shards.try_for_each_concurrent(PARALLEL_SHARDS, read_shard).await?;
    suspicions.borrow_mut().extend(tree.borrow_mut().end_records().into_iter().map(Suspicion::Finding));

    let object_count = Cell::new(0);
    let list_group = async |pg: PgId| {
        check_objects(pools, pg, &tree, &suspicions, &object_count).await?;
        bar.inc(1);
        bar.set_message(format!("{} objects", object_count.get()));
        Ok(())
    };
    stream::iter(groups).map(Ok::<_, Error>).try_for_each_concurrent(PARALLEL_READS, list_group).await?;
    let tree = tree.into_inner();
    let (inodes, orphans) = (tree.inode_count, tree.orphan_count);
    let mut suspicions = suspicions.into_inner();
    if !args.allow_holes {
        suspicions.extend(tree.end_objects().into_iter().map(|(ino, _)| Suspicion::MissingObject(ino)));
    }
    suspicions.sort();
    bar.set_message(format!("{} suspicions are checked again", suspicions.len()));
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
struct Report {
    outcome: Outcome,
    inodes: u64,
    orphans: u64,
    objects: u64,
}

impl Report {
    fn print(&self, is_json: bool) -> Result<(), Failure> {
        let Outcome { damage, undecided } = &self.outcome;
        for (suspicion, path) in damage {
            if is_json {
                output::object(suspicion.object(path.as_deref()))?
            } else {
                output::line(suspicion.line(path.as_deref()))?
            }
        }
        let verdict = match (damage.len(), undecided) {
            (0, 0) => "clean",
            (0, _) => "undecided",
            _ => "damaged",
        };
        let Self { inodes, orphans, objects, .. } = self;
        if is_json {
            let fields = json!({
                "verdict": verdict, "problems": damage.len(), "undecided": undecided, "inodes": inodes,
                "open_without_name": orphans, "objects": objects,
            });
            output::line(fields.to_string())?;
        } else {
            let orphans = if *orphans > 0 { format!(" ({orphans} open without a name)") } else { String::new() };
            output::line(format!("{inodes} files and directories{orphans}, {objects} objects"))?;
            output::line(match (damage.len(), undecided) {
                (0, 0) => "clean".to_owned(),
                (0, _) => format!("undecided: {undecided} suspicions changed all the time; run the command again"),
                (1, _) => "damaged: 1 problem".to_owned(),
                (count, _) => format!("damaged: {count} problems"),
            })?;
        }
        if verdict == "clean" { Ok(()) } else { Err(Failure::Printed(1)) }
    }
}

impl Suspicion {
    fn ino(&self) -> Option<Ino> {
        match self {
            Self::Finding(Finding::Inode(ino, _) | Finding::Loop(ino) | Finding::LeakedObject(ino, _)) => Some(*ino),
            Self::Finding(Finding::Name(name, _)) => Some(name.ino),
            Self::MissingObject(ino) => Some(*ino),
            Self::Record(..) => None,
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Finding(Finding::Inode(..)) => "inode",
            Self::Finding(Finding::Name(..)) => "name",
            Self::Finding(Finding::Loop(_)) => "loop",
            Self::Finding(Finding::LeakedObject(..)) => "leaked-object",
            Self::MissingObject(_) => "missing-object",
            Self::Record(..) => "record",
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Finding(finding) => finding.to_string(),
            Self::MissingObject(ino) => {
                format!("missing object: a part of {ino} is lost, or is a hole (see --allow-holes)")
            }
            Self::Record(shard, key, error) => format!("record {} in {shard}: {error}", key.escape_ascii()),
        }
    }

    fn line(&self, path: Option<&[u8]>) -> String {
        path.map_or_else(|| self.text(), |path| format!("{}: {}", output::shown(path), self.text()))
    }

    fn object(&self, path: Option<&[u8]>) -> Map<String, Value> {
        let mut fields = Map::new();
        fields.insert("problem".to_owned(), self.text().into());
        fields.insert("kind".to_owned(), self.kind().into());
        fields.insert("ino".to_owned(), self.ino().map(|ino| ino.0).into());
        match path {
            Some(path) => output::put_name(&mut fields, "path", path),
            None => drop(fields.insert("path".to_owned(), Value::Null)),
        }
        fields
    }
}
