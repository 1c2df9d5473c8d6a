//! Simulation of three OSDs, a mon and clients in one thread. Everything that may happen in another order does.

mod clients;
mod faults;
mod lost_pages;
mod mon;
mod nodes;
mod purges;
mod scrubs;
mod vintages;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use pando_osd_core::{
    Action, Batch, Body, Change, Configuration, Cursor, FailureScope, Load, Loaded, Message, Mutation, MutationKind,
    ObjectKey, PageQuery, PageRange, Patch, Pg, Position, Purge, Reads, Reply, Request, Sessions, Span, Token, Verdict,
    keys,
};
use pando_proto::ids::METADATA_POOL;
use pando_proto::osd::Fullness;
use pando_proto::{ClientId, Epoch, Error, Ino, OsdId, PgId, Reason, ShardId, SubtreeId};

use crate::disk::Disk;

pub const NODES: usize = 3;
const PG: PgId = PgId { pool: METADATA_POOL, index: 0 };
/// Number of clients. Each has its own shard and its own object.
const CLIENTS: usize = 4;
/// Number of sessions: two for each client, and one for the file with vintages.
const SESSIONS: u64 = 2 * CLIENTS as u64 + 1;
/// Errors that do not depend on generations.
const PASSING: [Reason; 5] = [Reason::NotOwner, Reason::Unavailable, Reason::Storage, Reason::Corrupt, Reason::NoSpace];
/// Earlier states of a disk that a fault may bring back.
const HISTORY: usize = 64;

/// Random numbers from a seed (splitmix64).
pub struct Dice(pub u64);

impl Dice {
    pub fn next(&mut self) -> u64 {
        pando_proto::random::splitmix(&mut self.0)
    }

    pub fn below(&mut self, n: usize) -> usize {
        (self.next() % n as u64) as usize
    }

    pub fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }
}

/// State of the mon.
#[derive(Clone)]
struct Map {
    epoch: u64,
    config: u64,
    members: Vec<OsdId>,
    joining: Vec<OsdId>,
}

struct Node {
    alive: bool,
    /// The lease is valid, so the OSD may serve.
    lease: bool,
    pg: Pg,
    disk: Disk,
    /// Earlier states of the disk, oldest first.
    history: VecDeque<Disk>,
    /// Commits that are not durable yet.
    unsynced: VecDeque<Vec<Change>>,
    /// Reads of the own state that are under way.
    jobs: Vec<Job>,
    open: BTreeMap<Token, Open>,
    next_token: Token,
    map_epoch: u64,
}

enum Job {
    Fetch(Token),
    Load(u64, Load),
    Sessions(u64),
    Tombstones(u64, Option<ObjectKey>),
    Objects(u64, Option<ObjectKey>),
    Names(u64, PageRange),
    Page(u64, PageQuery),
    Patch(u64, Vec<Span>),
    Pause(u64),
}

#[derive(Clone, Copy)]
struct Open {
    client: usize,
    operation: Operation,
    /// The newest write that the client had an acknowledgement for when it sent the request.
    floor: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Operation {
    Commit(u64),
    Write(u64),
    ReadRecord,
    ReadObject,
    Fill {
        generation: u64,
        index: u64,
    },
    Purge {
        generation: u64,
    },
    Scribble,
    /// A request of this call for the file with vintages.
    Vintage(u64),
}

#[derive(Default, Clone)]
struct Client {
    sent: u64,
    acked: u64,
    written: u64,
    write_acked: u64,
    waiting_commit: bool,
    waiting_write: bool,
    file: purges::File,
}

/// Counts of the messages that show how copies were synced.
#[derive(Clone, Copy, Debug, Default)]
pub struct Syncs {
    pub patches: u64,
    /// Questions for the rows of undecided writes.
    pub undone: u64,
    /// Syncs that went on in the middle of a comparison.
    pub resumed: u64,
    /// Parts that were sent with a lost page.
    pub copied_losses: u64,
}

pub struct World {
    pub dice: Dice,
    nodes: Vec<Node>,
    map: Map,
    /// The messages under way, in order, by (sender, receiver, owner of the stream).
    streams: BTreeMap<(usize, usize, bool), VecDeque<Message>>,
    /// Open streams, by (side of the primary, other side).
    open: BTreeMap<(usize, usize), bool>,
    isolated: Vec<bool>,
    clients: Vec<Client>,
    kept_file: vintages::KeptFile,
    scrub: scrubs::Scrub,
    /// Only the file with vintages is used, so that a short run takes that file further.
    pub has_only_vintages: bool,
    pub faults: bool,
    /// A disk has lost acknowledged writes, and the other copies have not repaired it yet. Only one such fault happens
    /// at a time.
    lost: bool,
    /// Number of such faults.
    pub losses: u64,
    /// Clients begin no new operations.
    ending: bool,
    pub acknowledged: u64,
    /// Number of finished purges.
    pub purged: u64,
    /// The limit of the journal; 0 means that there is none.
    max_journal_bytes: u64,
    /// The content of each position that a complete copy has had.
    contents: BTreeMap<Position, Disk>,
    pub syncs: Syncs,
}

fn id(node: usize) -> OsdId {
    OsdId(node as u32)
}

fn object(client: usize) -> ObjectKey {
    ObjectKey { ino: Ino(100 + client as u64), index: 0 }
}

fn shard(client: usize) -> ShardId {
    ShardId(client as u16)
}

fn number(value: u64) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

impl World {
    pub fn new(seed: u64) -> Self {
        let node = |number| Node {
            alive: true,
            lease: true,
            pg: Pg::new(PG, id(number), Default::default(), 2),
            disk: Disk::default(),
            history: VecDeque::new(),
            unsynced: VecDeque::new(),
            jobs: Vec::new(),
            open: BTreeMap::new(),
            next_token: 0,
            map_epoch: 0,
        };
        Self {
            dice: Dice(seed),
            nodes: (0..NODES).map(node).collect(),
            map: Map { epoch: 1, config: 1, members: (0..NODES).map(id).collect(), joining: Vec::new() },
            streams: BTreeMap::new(),
            open: BTreeMap::new(),
            isolated: vec![false; NODES],
            clients: vec![Client::default(); CLIENTS],
            kept_file: Default::default(),
            scrub: Default::default(),
            has_only_vintages: false,
            faults: true,
            lost: false,
            losses: 0,
            ending: false,
            acknowledged: 0,
            purged: 0,
            max_journal_bytes: [0, 1000, 1 << 20, 1 << 20][seed as usize % 4],
            contents: BTreeMap::new(),
            syncs: Syncs::default(),
        }
    }

    /// Makes one random event happen.
    pub fn step(&mut self) {
        let primary = self.nodes[self.map.members[0].0 as usize].pg.status();
        self.lost &= !(primary.active && primary.config == self.map.config);
        match self.dice.below(13) {
            0..=2 => self.deliver(),
            3..=4 => self.sync(),
            5..=6 => self.job(),
            7 => self.learn(),
            8 => self.connect(),
            9..=10 => self.client(),
            11 if !self.ending && self.dice.one_in(6) => self.scrub(),
            11 => self.use_vintages(),
            _ if self.faults && self.dice.one_in(12) => self.fault(),
            _ if self.dice.one_in(4) => self.mon(),
            _ => {
                let node = self.dice.below(NODES);
                if self.nodes[node].alive && self.dice.one_in(8) {
                    self.nodes[node].pg.tick();
                    self.act(node);
                }
            }
        }
    }

    /// Ends all faults, and runs until all requests are acknowledged and all three OSDs are members.
    pub fn settle(&mut self) {
        self.faults = false;
        self.ending = true;
        for node in 0..NODES {
            self.heal(node);
            self.nodes[node].pg.set_fullness(Fullness::NotFull);
            self.act(node);
        }
        for round in 0.. {
            assert!(round < 200_000, "it does not settle: {}", self.describe());
            self.step();
            let all_in = self.map.members.len() == NODES;
            let waits = |client: &Client| client.waiting_commit || client.waiting_write || client.file.purging;
            let answered = !self.clients.iter().any(waits) && self.kept_file.is_idle();
            if all_in && answered && self.is_quiet() {
                return;
            }
        }
    }

    /// Runs a `Thin` for the file with vintages in a settled world.
    pub fn thin(&mut self) {
        self.kept_file.begin_thin();
        self.settle();
    }

    pub fn vintage_counts(&self) -> vintages::VintageCounts {
        self.kept_file.counts
    }

    fn is_quiet(&self) -> bool {
        let active = self.nodes.iter().filter(|node| node.pg.status().active).count() == 1;
        let done = self.nodes.iter().all(|node| node.unsynced.is_empty() && node.map_epoch == self.map.epoch);
        let primary = &self.nodes[self.map.members[0].0 as usize];
        active
            && done
            && self.streams.values().all(VecDeque::is_empty)
            && primary.open.is_empty()
            && primary.jobs.is_empty()
    }

    fn describe(&self) -> String {
        let nodes: Vec<_> =
            self.nodes.iter().map(|node| (node.pg.status(), node.unsynced.len(), node.jobs.len())).collect();
        let queues: Vec<_> = self.streams.iter().map(|(key, queue)| (key, queue.len())).collect();
        let open: Vec<_> = self.nodes.iter().map(|node| node.open.len()).collect();
        let waiting: Vec<_> = self.clients.iter().map(|client| (client.waiting_commit, client.waiting_write)).collect();
        format!(
            "open {open:?} waiting {waiting:?} members {:?} joining {:?}; {nodes:?}; {queues:?}",
            self.map.members, self.map.joining
        )
    }

    /// Checks that all copies are equal and contain all acknowledged writes.
    pub fn check(&self) {
        let first = &self.nodes[0].disk;
        for node in &self.nodes {
            assert_eq!(node.disk.replicated(), first.replicated());
            assert_eq!(node.disk.stored().position, first.stored().position);
            assert!(!node.disk.stored().incomplete);
        }
        self.check_files(first);
        self.kept_file.check(first);
        for (number, client) in self.clients.iter().enumerate() {
            let value = |bytes: &[u8]| u64::from_be_bytes(bytes[..8].try_into().unwrap());
            let record = first.records.get(&keys::record(shard(number), b"k")).map_or(0, |bytes| value(bytes));
            assert!(record >= client.acked, "I1: batch {} of client {number} is lost: {record}", client.acked);
            for batch in 1..=client.acked {
                let key = keys::record(shard(number), &batch.to_be_bytes());
                let there = first.records.contains_key(&key);
                assert_eq!(there, batch + 2 > record, "batch {batch} of client {number} of {record}");
            }
            let bytes = first.objects.get(&object(number)).map_or(0, |(_, bytes)| value(bytes));
            assert!(bytes >= client.write_acked, "I1: write {} is lost: {bytes}", client.write_acked);
        }
    }
}
