//! Inputs of a placement group's task, and the way of the answers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, Feature, Pg};
use pando_osd_core::{Configuration, Message, ObjectHeader, ObjectKey, PageQuery, Request, ScrubOutcome, Sessions};
use pando_proto::osd::{
    CommitResponse, GetResponse, ListResponse, RaiseFenceResponse, ReadResponse, RecordReply, ScanResponse,
    StatResponse, TrimResponse, WriteResponse, record_reply,
};
use pando_proto::{Epoch, OsdId, PgId, Result};
use pando_rpc::queue;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::fetch::Fetch;

/// An input of a placement group.
pub enum Input {
    /// Requests of clients, in the order of their arrival.
    Requests(Vec<Client>),
    /// A message of another OSD.
    Message(OsdId, Message),
    /// The stream to another OSD was opened (true) or has broken (false).
    Peer(OsdId, bool),
    /// This member has to leave the configuration with this number, because other processes cannot reach it.
    Remove(OsdId, u64),
    /// This primary has to make this member the primary of the configuration after the one with this number.
    HandOver(OsdId, u64),
    /// A step of a scrub, and the receiver of its result.
    Scrub(PageQuery, oneshot::Sender<ScrubOutcome>),
    /// The key and the encoded result or checkpoint of a scrub, which the members have to store.
    StoreScrubRecord(Bytes, Bytes),
    /// A newer map.
    Map(Arc<MapView>),
}

/// The limit of a group's journal is this part of a disk, and at least so many bytes.
const DISK_BYTES_PER_JOURNAL_BYTE: u64 = 2048;
const MIN_JOURNAL_LIMIT: u64 = 1 << 20;

/// A map, with the parts that the cores need.
pub struct MapView {
    pub(crate) map: Arc<ClusterMap>,
    pub(crate) sessions: Arc<Sessions>,
    /// For each OSD that sends or receives a sync: the members of the group that has the fewest.
    fewest_members: BTreeMap<OsdId, usize>,
}

impl MapView {
    pub fn new(map: Arc<ClusterMap>) -> Arc<Self> {
        let fenced = map.sessions.iter().filter(|(_, session)| session.fenced_at > Epoch(0));
        let sessions = Sessions {
            epoch: map.epoch,
            live: map.sessions.keys().copied().collect(),
            next_client_id: map.next_client_id,
            fences: fenced.map(|(client, session)| (*client, session.fenced_at)).collect(),
            oldest_token: map.oldest_token(),
            covered_tombstones: map.covered_tombstones(),
        };
        let mut fewest_members = BTreeMap::new();
        for (id, pg) in map.pgs.iter().filter(|(_, pg)| !pg.joining.is_empty() && !pg.is_shared) {
            let Some((primary, _)) = map.primary(*id) else { continue };
            for osd in pg.joining.iter().copied().chain([primary]) {
                let fewest = fewest_members.entry(osd).or_insert(usize::MAX);
                *fewest = pg.members.len().min(*fewest);
            }
        }
        Arc::new(Self { map, sessions: Arc::new(sessions), fewest_members })
    }

    /// Returns true if one of the OSDs takes part in the sync of a group with fewer copies than this one.
    pub(crate) fn has_more_urgent(&self, pg: PgId, osds: [OsdId; 2]) -> bool {
        let members = self.map.pgs.get(&pg).map_or(0, |pg| pg.members.len());
        osds.iter().filter_map(|osd| self.fewest_members.get(osd)).any(|fewest| *fewest < members)
    }

    /// Returns true if a group has all its copies, so that its sync only moves one.
    pub(crate) fn is_move(&self, pg: PgId) -> bool {
        self.map.pgs.get(&pg).is_some_and(|found| found.members.len() >= self.map.pg_size(pg))
    }

    /// Returns the limit of a group's journal, which follows the size of its smallest disk (R78).
    fn max_journal_bytes(&self, pg: &Pg) -> u64 {
        if pg.is_shared {
            return 0;
        }
        let disks = pg.members.iter().filter_map(|osd| self.map.osds.get(osd)).map(|osd| osd.total_bytes);
        (disks.min().unwrap_or(0) / DISK_BYTES_PER_JOURNAL_BYTE).max(MIN_JOURNAL_LIMIT)
    }

    pub(crate) fn configuration(&self, pg: PgId) -> Configuration {
        let min_size = self.map.pools.get(&pg.pool).map_or(1, |pool| pool.min_size.max(1)) as usize;
        match self.map.pgs.get(&pg) {
            Some(found) => Configuration {
                number: found.config,
                members: found.members.clone(),
                joining: found.joining.clone(),
                min_size: if found.is_shared { 1 } else { min_size },
                has_absent: !found.absent.is_empty(),
                max_journal_bytes: self.max_journal_bytes(found),
                loss_accepted_at: found.forgiven,
                has_lost_pages: self.map.supports(Feature::LostPages),
            },
            None => Configuration { min_size, ..Configuration::default() },
        }
    }
}

/// A request of a client.
pub struct Client {
    /// The sender's map epoch (R14).
    pub(crate) map_epoch: Epoch,
    pub(crate) call: Call,
    pub(crate) responder: Responder,
    /// The memory that the request takes until it is answered.
    pub(crate) request_memory: MemoryPermit,
}

/// A share of the memory for requests. The small requests of a frame have one share together.
pub(crate) type MemoryPermit = Arc<OwnedSemaphorePermit>;

/// A request whose form is valid.
#[derive(Clone)]
pub(crate) enum Call {
    /// A write, which the core puts into its order.
    Write(Request),
    /// A read, which is evaluated when the core says so.
    Read(Fetch),
}

impl Call {
    /// Returns the name of the call in metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Write(Request::Commit(_)) => "commit",
            Self::Write(Request::RaiseFence { .. }) => "raise_fence",
            Self::Write(Request::Purge(_)) => "purge",
            Self::Write(_) => "write",
            Self::Read(Fetch::Get { .. }) => "get",
            Self::Read(Fetch::Scan { .. }) => "scan",
            Self::Read(Fetch::Read { .. } | Fetch::ReadKept { .. }) => "read",
            Self::Read(Fetch::Stat { .. } | Fetch::TryWrite { .. }) => "stat",
            Self::Read(Fetch::List { .. } | Fetch::Headers { .. }) => "list",
        }
    }
}

/// Answer to a call.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    Commit(CommitResponse),
    RaiseFence(RaiseFenceResponse),
    Get(GetResponse),
    Scan(ScanResponse),
    Write(WriteResponse),
    Trim(TrimResponse),
    Read(ReadResponse),
    Stat(StatResponse),
    List(ListResponse),
    /// The object has to be kept before the call can change it. The number is its generation (R102).
    KeepFirst(ObjectKey, u64),
    /// Objects with their headers, and whether more may follow.
    Headers(Vec<(ObjectKey, ObjectHeader)>, bool),
}

/// The receiver of an answer.
pub(crate) enum Responder {
    /// A stream of records; the number is the id of the request.
    Stream(queue::Sender<RecordReply>, u64),
    /// A unary call.
    Unary(oneshot::Sender<Result<Answer>>),
}

impl Responder {
    pub fn answer(self, result: Result<Answer>) {
        match self {
            Self::Stream(replies, id) => {
                let result = match result {
                    Ok(Answer::Commit(response)) => record_reply::Result::Commit(response),
                    Ok(Answer::RaiseFence(response)) => record_reply::Result::RaiseFence(response),
                    Ok(Answer::Get(response)) => record_reply::Result::Get(response),
                    Ok(Answer::Scan(response)) => record_reply::Result::Scan(response),
                    Ok(_) => return,
                    Err(error) => record_reply::Result::Error(error.to_rpc_status()),
                };
                // The queue is full, or the client is gone. The client repeats the request.
                let _ = replies.push(RecordReply { id, result: Some(result) });
            }
            Self::Unary(sender) => {
                let _ = sender.send(result);
            }
        }
    }
}
