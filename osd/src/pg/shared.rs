//! A shared placement group: the OSD that the map names opens its database in the bucket (R52).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::Pg as MapPg;
use pando_osd_core::{MutationKind, PageRange, Pg, Request, Stored, Token, keys};
use pando_proto::{Error, PgId, Reason, Result};
use pando_rpc::Shutdown;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::fetch::engine_error;
use super::task::Task;
use super::{Call, Input};
use crate::bucket::Bucket;
use crate::engine::Engine;
use crate::engine_io::EngineIo;
use crate::pgs::Osd;

/// Reads of one database at the same time. Each may wait tens of milliseconds for the bucket.
const READ_THREADS: usize = 8;
/// Time between two checks of lease and bucket, and between two requests to the mon.
pub(super) const WAIT_INTERVAL: Duration = Duration::from_millis(100);
/// Pause before a database is opened again after an error.
const REOPEN_DELAY: Duration = Duration::from_secs(1);
/// Time for which a request waits for a bucket that takes no writes. Its client has repeated it by then, and each copy
/// holds memory.
const STUCK_REQUEST_TIME: Duration = Duration::from_secs(5);

/// Returns true if a request adds bytes to an object.
pub(super) fn writes_data(request: &Request) -> bool {
    matches!(request, Request::Mutate(mutation) if matches!(mutation.kind, MutationKind::Write { .. }))
}

/// Returns the answer to a write of data while the bucket is full.
pub(super) fn bucket_is_full() -> Error {
    Error { message: "the bucket is full: raise its quota".to_owned(), ..Error::no_space() }
}

/// The open database of a placement group. Its waiting calls fail when this value is dropped.
pub(super) struct Database {
    pub io: EngineIo,
    /// The configuration in which this OSD may write to the database.
    pub config: u64,
    /// The bucket that has the database.
    pub bucket: Arc<dyn Bucket>,
    engine: Arc<dyn Engine>,
    /// The database compresses its new tables. SlateDB reads this option only when it opens a database.
    compresses: bool,
    closed: Shutdown,
    /// The newest request at a time since which the bucket takes no writes.
    waiting_since: Option<(Instant, Token)>,
}

impl Drop for Database {
    fn drop(&mut self) {
        self.closed.stop();
    }
}

impl Database {
    /// Opens the database as soon as the OSD has a lease and the bucket works. Returns it with its state record.
    pub async fn open(osd: &Osd, id: PgId, config: u64) -> Result<(Self, Stored)> {
        let bucket = loop {
            let state = osd.bucket.borrow().clone();
            match state {
                Ok(bucket) if osd.lease.is_valid() => break bucket,
                _ => sleep(WAIT_INTERVAL).await,
            }
        };
        let closed = Shutdown::default();
        let must_exist = osd.view().map.pgs.get(&id).is_some_and(|pg| pg.has_database);
        let compresses = osd.view().map.compresses();
        let engine = Arc::clone(&bucket).open(id, must_exist, compresses, closed.clone()).await?;
        let io = EngineIo::start(&engine, &osd.config, READ_THREADS).map_err(engine_error)?;
        io.commits.measure_in(&osd.activity.commit_times);
        let database = Self { io, config, bucket, engine, compresses, closed, waiting_since: None };
        let stored = super::damage::stored(&database.io, id).await?;
        // The last OSD to open a database wins, also if it is a late one. So the stored configuration decides (R25).
        if stored.promised > config {
            let message = format!("the bucket has configuration {}, the map only {config}", stored.promised);
            return Err(Error::new(Reason::StaleEpoch, message));
        }
        Ok((database, stored))
    }

    /// Returns the problem of a bucket that takes no writes.
    fn write_problem(&self, osd: &Osd) -> Option<Error> {
        let failed_check = osd.bucket.borrow().as_ref().err().map(|error| error.message.clone());
        let message = failed_check.or_else(|| self.bucket.is_full().then(|| "the bucket is full".to_owned()))?;
        Some(Error::new(Reason::Unavailable, message))
    }

    /// Returns the answer to a new write that the bucket would not take.
    pub fn refusal(&self, osd: &Osd, call: &Call) -> Option<Error> {
        let Call::Write(request) = call else { return None };
        if self.bucket.is_full() {
            // Only the fence can tell a new batch from one that is done (R7), and deletes may make room.
            return writes_data(request).then(bucket_is_full);
        }
        self.write_problem(osd)
    }

    /// Returns the newest request that has waited too long for the bucket, with the answer to it and all earlier ones.
    pub fn overdue_requests(&mut self, osd: &Osd, newest: Token) -> Option<(Token, Error)> {
        let Some(problem) = self.write_problem(osd) else {
            self.waiting_since = None;
            return None;
        };
        self.waiting_since.get_or_insert((Instant::now(), newest));
        let (_, last) = self.waiting_since.take_if(|(since, _)| since.elapsed() >= STUCK_REQUEST_TIME)?;
        Some((last, problem))
    }

    /// Reports the size of the database. Returns false if the database has to be closed. That is also the case during
    /// an outage, in which repeated requests would otherwise use up the memory of the OSD.
    pub fn check(&self, osd: &Osd, id: PgId) -> bool {
        osd.bucket_bytes.insert(id, self.engine.held_bytes().unwrap_or_default());
        if self.engine.needs_reopening() {
            tracing::warn!(pg = %id, "the database was fenced or has failed; RUST_LOG=slatedb=info shows the cause");
            return false;
        }
        // A bucket that takes no writes could not open the database again, and so would not answer reads either.
        let has_old_setting = self.compresses != osd.view().map.compresses() && self.write_problem(osd).is_none();
        !has_old_setting && !osd.has_bucket_outage.load(Relaxed)
    }
}

/// Serves a shared placement group whenever the map names this OSD. Never returns.
pub(super) async fn run(osd: &Arc<Osd>, id: PgId, inputs: &mut mpsc::Receiver<Input>) {
    let disk = osd.disk.clone();
    pando_rpc::spawn(async move {
        if let Err(error) = delete_copy(&disk, id).await {
            tracing::warn!(pg = %id, %error, "the former copy on the disk stays until the next start");
        }
    });
    let mut delay = Duration::ZERO;
    loop {
        osd.bucket_bytes.remove(&id);
        let entry = osd.view().map.pgs.get(&id).cloned().unwrap_or_default();
        let opened = tokio::select! {
            biased;
            () = refuse_requests(osd, id, &entry, inputs) => None,
            opened = open_if_primary(osd, id, &entry, std::mem::take(&mut delay)) => Some(opened),
        };
        osd.bucket_problems.remove(&id);
        let served = match opened {
            Some(Ok((database, stored))) => {
                let pg = Pg::new(id, osd.me, stored, osd.config.header_cache);
                Task::new(osd, id, pg, osd.view(), Some(database)).serve(inputs).await
            }
            Some(Err(error)) => Err(error),
            None => Ok(()),
        };
        if let Err(error) = served {
            tracing::warn!(pg = %id, %error, "the database is closed; it is opened again if the map still names this OSD");
            osd.bucket_problems.insert(id, error.message);
            delay = REOPEN_DELAY;
        }
    }
}

/// Opens the database if this OSD has to serve it. Otherwise the future never ends.
async fn open_if_primary(osd: &Osd, id: PgId, entry: &MapPg, delay: Duration) -> Result<(Database, Stored)> {
    sleep(delay).await;
    if entry.is_shared && entry.primary() == Some(osd.me) {
        let Some(next) = entry.joining.first() else {
            let opened = Database::open(osd, id, entry.config).await?;
            if !entry.has_database {
                osd.mon.confirm_upload(id, entry.config, osd.me).await?;
            }
            return Ok(opened);
        };
        // This OSD serves nothing any more in this configuration, so the next one need not wait for the lease.
        while osd.mon.confirm_member(id, entry.config, *next).await.is_err() {
            sleep(WAIT_INTERVAL).await;
        }
    }
    osd.bucket_problems.remove(&id);
    std::future::pending().await
}

/// Refuses all requests until the placement group has another configuration, or begins to move.
async fn refuse_requests(osd: &Osd, id: PgId, entry: &MapPg, inputs: &mut mpsc::Receiver<Input>) {
    let is_same = |pg: &MapPg| pg.config == entry.config && pg.joining == entry.joining;
    while let Some(input) = inputs.recv().await {
        match input {
            Input::Map(_) if !osd.view().map.pgs.get(&id).is_some_and(is_same) => return,
            Input::Requests(requests) if entry.primary() == Some(osd.me) => {
                let problem = osd.bucket.borrow().as_ref().err().map(|error| error.message.clone());
                let message = problem.unwrap_or_else(|| format!("placement group {id} is being opened: try again"));
                for request in requests {
                    let error = match &request.call {
                        // A full bucket also refuses the writes that open a database.
                        Call::Write(write) if writes_data(write) && osd.is_bucket_full.load(Relaxed) => {
                            bucket_is_full()
                        }
                        _ => Error::new(Reason::Unavailable, message.clone()),
                    };
                    request.responder.answer(Err(error));
                }
            }
            Input::Requests(requests) => osd.refuse(id, requests),
            _ => {}
        }
    }
}

/// Deletes the copy on the own disk from before the upload. The state record is the last to go.
async fn delete_copy(disk: &EngineIo, id: PgId) -> Result<()> {
    if matches!(disk.reads.run(move |engine| engine.get(id, &keys::POSITION)).await, Ok(None)) {
        return Ok(());
    }
    disk.wait_for_commits(id).await?;
    disk.forget_objects(id).await?;
    disk.delete(id, PageRange::Records { start: keys::REPLICATED, end: Bytes::new() }).await?;
    disk.delete(id, PageRange::Records { start: Bytes::new(), end: keys::REPLICATED }).await
}
