//! One copy of a placement group.
//!
//! A write is *decided* when all members hold it durably. The primary acknowledges only decided writes.
//!
//! | file | content |
//! |---|---|
//! | `configure` | change of the configuration: becoming primary or member, start of serving |
//! | `peering` | a new primary finds the newest content and brings all members to the same log |
//! | `peers` | the primary's view of the other copies: probes, acknowledgements, joiners |
//! | `requests` | requests of clients at the primary: order, fences, session windows, reads |
//! | `load` | state that the primary reads from its engine: fences, headers, session windows |
//! | `replicate` | the log at the primary: submitting writes, and deciding them |
//! | `purge` | deletion of all objects of a file |
//! | `vintages` | copies of objects with their earlier contents |
//! | `gc` | deletion of windows of ended sessions, and of tombstones |
//! | `sync` | copying of the primary's content to another copy: what it has missed, or everything |
//! | `inspect` | one step of a scrub: all members read a page, and a good copy replaces the others |
//! | `unreadable` | own content that the primary cannot read: retries, then stepping down |
//! | `member` | a copy that follows a primary |
//! | `discard` | deletion of a copy that other OSDs have taken over |

mod configure;
mod discard;
mod gc;
mod inspect;
mod load;
mod member;
mod peering;
mod peers;
mod purge;
mod replicate;
mod requests;
mod sync;
mod unreadable;
mod vintages;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::osd::Fullness;
use pando_proto::{ClientId, Error, OsdId, PgId, Reason, ShardId, SubtreeId};
use rustc_hash::FxHashMap;
use smart_default::SmartDefault;

use crate::cache::Cache;
use crate::fence::Fence;
use crate::journal::Journal;
use crate::log::Log;
use crate::position::{Position, Stored};
use crate::request::{Action, Configuration, Load, Purge, Reads, Reply, Request, Token};
use crate::session::Window;
use crate::tombstones::Tombstones;
use crate::{ObjectHeader, ObjectKey, Sessions};

use discard::Discard;
use inspect::Inspection;
use member::Member;
pub use member::install_changes;
use peers::Peer;
use purge::Listing;
use unreadable::{Repair, RetryState};

/// Writes that may be undecided at the same time; further requests are queued.
const MAX_IN_FLIGHT: u64 = 4096;
/// Bytes of the log from which on further writes are queued. The log holds undecided writes and a few older ones.
const MAX_LOG_BYTES: usize = 64 << 20;
/// Requests in the queue; further requests are refused.
const MAX_QUEUED_REQUESTS: usize = 8192;
/// Fences kept in memory per PG.
const MAX_CACHED_FENCES: usize = 16 << 10;

/// Role of this copy in the current configuration.
enum Role {
    /// The copy is not in the configuration, or knows no configuration yet.
    NonMember,
    /// The copy is not in the configuration, and its content is being deleted.
    Discarding(Discard),
    /// The copy is a member or a joiner, and follows a primary.
    Member(Box<Member>),
    /// The copy orders writes and answers reads.
    Primary(Box<Primary>),
}

/// Progress of a primary from its configuration to serving, or the reason why it serves nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The primary stores the number of its configuration. When that commit is durable, all earlier ones are.
    #[default]
    Promising,
    /// The primary brings all members to one log (R25).
    Peering,
    /// The primary reads the windows of the sessions from its engine.
    Loading,
    /// The primary serves clients.
    Active,
    /// Another member holds content that this copy lacks. The mon was asked to make another member primary.
    SteppingDown,
    /// No member has complete content, or this copy has lost acknowledged writes, or its session windows are damaged.
    /// An administrator has to decide.
    NoCompleteCopy,
}

/// State of a copy that is the primary of its placement group.
#[derive(SmartDefault)]
struct Primary {
    /// The progress towards serving.
    stage: Stage,
    /// The mon was asked to make another member primary, because some ranks or OSDs cannot reach this OSD. The next
    /// configuration may exist already, so no read is answered.
    is_stepping_down: bool,
    /// The other members and the joiners of the configuration.
    peers: BTreeMap<OsdId, Peer>,
    /// The member that was asked for log entries which this copy lacks, with the ticket of the question.
    pending_pull: Option<(OsdId, u64)>,
    /// Members that are ahead of this copy, and whose log does not reach back to the end of this copy's log.
    cannot_pull: Vec<OsdId>,
    /// The OSD that knows of a decided write which this copy has lost.
    loss_known_by: Option<OsdId>,
    /// All writes up to this number are decided.
    decided: u64,
    /// All writes up to this number were removed from `undecided_records` and `undecided_objects`.
    cleared_through: u64,
    /// Replies, reads and purges that wait until a write is decided, by the number of the write.
    waiting: BTreeMap<u64, Vec<Waiter>>,
    /// Requests that cannot run yet, oldest first: the primary does not serve yet, or writes are blocked.
    queued: VecDeque<(Token, Request)>,
    /// Requests that wait for state from the engine, by the state that they need.
    loading: FxHashMap<Load, (RetryState, Vec<(Token, Request)>)>,
    /// The read of the sessions' windows from the engine.
    session_load: RetryState,
    /// Reads of clients that are not answered yet.
    reads: BTreeMap<Token, Read>,
    /// The reads that the shell evaluates at the moment.
    executing: Vec<Token>,
    /// Number of reads and syncs that block new writes because writes have overtaken them too often, and of repairs.
    write_blockers: usize,
    /// The number of the last undecided write of each record.
    undecided_records: BTreeMap<Bytes, u64>,
    /// The number of the last undecided write of each object.
    undecided_objects: FxHashMap<ObjectKey, u64>,
    /// The fences of subtrees, as after all submitted writes.
    #[default(Cache::new(MAX_CACHED_FENCES))]
    fences: Cache<(ShardId, SubtreeId), Fence>,
    /// The headers of objects, as after all submitted writes. `None` means that the object does not exist.
    #[default(Cache::new(0))]
    headers: Cache<ObjectKey, Option<ObjectHeader>>,
    /// The window of each session, with the number of the last write that changed it. `None` until the windows are loaded.
    windows: Option<BTreeMap<ClientId, (Window, u64)>>,
    /// The state of the journal. It is loaded with the windows.
    journal: Journal,
    /// The tombstones that are deleted next.
    #[default(Tombstones::new())]
    tombstones: Tombstones,
    /// Purges whose objects the shell lists at the moment, by ticket.
    purges: BTreeMap<u64, Listing>,
    /// The step of a scrub that is under way.
    inspection: Option<Inspection>,
}

/// An action that follows when a write is decided.
enum Waiter {
    /// The primary sends this reply.
    Reply(Token, Reply),
    /// The primary tries the read again.
    Read(Token),
    /// The primary continues the purge.
    Purge(Token, Box<Purge>),
}

/// A read of a client that is not answered yet.
struct Read {
    /// The records or objects that the read looks at.
    reads: Reads,
    /// How often a write has overtaken the read.
    times_overtaken: u8,
    /// A write has changed the content since the evaluation began, so the result is not valid.
    is_overtaken: bool,
    /// New writes wait until the read is answered.
    blocks_writes: bool,
    /// The retries after errors of the engine.
    reading: RetryState,
    /// The repair of the damage that the read has met.
    repair: Repair,
}

/// The action that follows when a commit is durable.
enum OnDurable {
    /// A write of this primary is durable here.
    Written(Position),
    /// The configuration number of this primary is stored.
    PrimaryPromised,
    /// A log entry that this primary has got from a member is durable here.
    Adopted(Position),
    /// The message is sent to the primary. It describes the state at the time of the commit, because later commits are
    /// not durable yet.
    Send(OsdId, crate::Message),
    /// A log entry of the primary is durable on this member.
    Applied(OsdId, Position),
    /// A range of content from the primary is durable here; the number is the ticket of the range.
    Installed(OsdId, u64),
    /// Nothing follows.
    Nothing,
}

/// One copy of a placement group. The [crate documentation](crate) explains inputs and outputs.
pub struct Pg {
    /// The placement group.
    id: PgId,
    /// The OSD that holds this copy.
    me: OsdId,
    /// Number of object headers that a primary keeps in memory.
    headers_capacity: usize,
    /// The newest configuration from the map.
    configuration: Configuration,
    /// The sessions of the newest map.
    sessions: Arc<Sessions>,
    /// The state record of this copy, as after all submitted commits.
    stored: Stored,
    /// Number of the last write that is durable here.
    durable: u64,
    /// The action that follows each commit which is not durable yet, oldest commit first.
    pending: VecDeque<OnDurable>,
    /// The undecided writes, and a few older ones.
    log: Log,
    /// The role in the current configuration.
    role: Role,
    /// The fullness of the own disk.
    own_fullness: Fullness,
    /// The bytes that this primary may accept until the shell looks at the disk again.
    room: crate::Room,
    /// Known damage of the own content.
    damage: Damage,
    /// The configuration in which the damage was found. Up to that one, this copy serves nothing as primary.
    damaged_in_config: u64,
    /// This copy has stepped down because a stored value has an unknown format. If the value has an unknown format again
    /// after all content was replaced, the other members have the same value, and stepping down again does not help.
    stepped_down_for_format: bool,
    /// The last ticket that was given to a question. Answers name the ticket, so that late ones are recognized.
    last_ticket: u64,
    /// Actions for the shell that it has not taken yet.
    actions: Vec<Action>,
}

/// Known damage of the own content. A write that builds on damaged content is lost (I10).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    /// No damage is known.
    None,
    /// A part is unreadable, and the primary may still count on this copy.
    Unreported,
    /// A part is unreadable, and the primary knows that it has to replace all content.
    Reported,
}

/// The part of the system that is affected when a commit is refused, because the own content that it builds on is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureScope {
    /// Only this copy is affected. Its primary replaces all content.
    Copy,
    /// Only the request of this token is affected, if any. No other copy has received the refused writes.
    Request(Option<Token>),
    /// The placement group is affected: other members hold writes that this primary has lost.
    Group,
}

/// Summary of a copy's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The copy is the primary and serves clients.
    pub active: bool,
    /// The number of the newest known configuration.
    pub config: u64,
    /// The position of the last submitted write.
    pub position: Position,
    /// The content is damaged, or partly overwritten by another copy.
    pub incomplete: bool,
}

impl Pg {
    /// Creates a copy with the durable state `stored`. A primary caches up to `headers` object headers.
    pub fn new(id: PgId, me: OsdId, stored: Stored, headers: usize) -> Self {
        Self {
            id,
            me,
            headers_capacity: headers,
            configuration: Configuration::default(),
            sessions: Arc::default(),
            durable: stored.position.seq,
            stored,
            pending: VecDeque::new(),
            log: Log::default(),
            role: Role::NonMember,
            own_fullness: Fullness::NotFull,
            room: crate::Room::UNLIMITED,
            damage: Damage::None,
            damaged_in_config: 0,
            stepped_down_for_format: false,
            last_ticket: 1,
            actions: Vec::new(),
        }
    }

    /// Creates a copy with the durable state `stored`, of which a part is unreadable.
    ///
    /// As a member, the copy gets all content again from its primary. As primary, the copy serves nothing up to
    /// configuration `config`, in which the damage was found, because other members may hold writes that this copy has
    /// lost. In a later configuration the copy serves as after a crash.
    pub fn damaged(id: PgId, me: OsdId, stored: Stored, headers: usize, config: u64) -> Self {
        Self { damage: Damage::Unreported, damaged_in_config: config, ..Self::new(id, me, stored, headers) }
    }

    /// Returns who is affected when the oldest commit is refused, because the own content that it builds on is damaged.
    /// All later commits are refused too. The caller replaces this `Pg` by one that begins with the durable state.
    pub fn failure_scope(&self) -> FailureScope {
        let Role::Primary(primary) = &self.role else { return FailureScope::Copy };
        if !primary.peers.is_empty() {
            return FailureScope::Group;
        }
        let seq = match self.pending.front() {
            Some(OnDurable::Written(position)) => position.seq,
            _ => return FailureScope::Request(None),
        };
        FailureScope::Request(primary.waiting.get(&seq).and_then(|waiting| {
            waiting.iter().find_map(|waiter| match waiter {
                Waiter::Reply(token, _) | Waiter::Purge(token, _) => Some(*token),
                Waiter::Read(_) => None,
            })
        }))
    }

    /// Returns the actions since the last call. The shell executes them in this order.
    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Sets the bytes that the own disk has left. One input can start many writes, which together must not exceed them.
    pub fn set_room(&mut self, room: crate::Room) {
        self.room = room;
    }

    /// Sets the fullness of the own disk. The fullest copy that receives writes decides which requests are refused (I9).
    pub fn set_fullness(&mut self, fullness: Fullness) {
        if std::mem::replace(&mut self.own_fullness, fullness) != fullness {
            self.report_space();
        }
    }

    /// Returns a summary of the state.
    pub fn status(&self) -> Status {
        let active = matches!(&self.role, Role::Primary(primary) if primary.stage == Stage::Active);
        Status {
            active,
            config: self.configuration.number,
            position: self.stored.position,
            incomplete: self.stored.incomplete || self.damage != Damage::None,
        }
    }

    /// Reports that the oldest `count` commits are durable.
    pub fn committed(&mut self, count: usize) {
        let mut applied = None;
        for _ in 0..count {
            match self.pending.pop_front() {
                Some(OnDurable::Written(position) | OnDurable::Adopted(position)) => self.durable = position.seq,
                Some(OnDurable::Applied(from, position)) => {
                    self.durable = position.seq;
                    applied = Some((from, position));
                }
                Some(OnDurable::PrimaryPromised) => self.on_promise_durable(),
                Some(OnDurable::Send(to, mut message)) => {
                    if let crate::Body::Position { status, .. } = &mut message.body {
                        // The disk may have become full, or free, since the commit.
                        status.fullness = self.own_fullness;
                    }
                    self.actions.push(Action::Send(to, message));
                }
                Some(OnDurable::Installed(from, ticket)) => {
                    self.answer(from, crate::Body::Synced { ticket, equal: true })
                }
                Some(OnDurable::Nothing) | None => {}
            }
        }
        if let Some((from, position)) = applied {
            // One acknowledgement covers all earlier entries.
            let fullness = self.own_fullness;
            self.answer(from, crate::Body::Ack { position, fullness });
        }
        self.resume_blocked();
        self.resume_discard();
        self.advance();
    }

    /// Submits a commit; `then` follows when the commit is durable.
    fn commit(&mut self, changes: Vec<crate::Change>, then: OnDurable) {
        self.pending.push_back(then);
        self.actions.push(Action::Commit(changes));
    }

    fn reply(&mut self, token: Token, result: Result<Reply, Error>) {
        self.actions.push(Action::Reply(token, result));
    }

    /// Returns a new ticket for a question to the shell or to another OSD.
    fn ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    fn primary(&mut self) -> Option<&mut Primary> {
        match &mut self.role {
            Role::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    fn not_owner(&self) -> Error {
        let message = format!("this OSD is not the primary of placement group {}", self.id);
        Error::new(Reason::NotOwner, message).with_epoch(self.sessions.epoch.0)
    }
}

impl Primary {
    fn new(headers: usize) -> Self {
        Self { headers: Cache::new(headers), ..Self::default() }
    }
}
