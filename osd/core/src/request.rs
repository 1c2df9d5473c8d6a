//! Inputs of a PG from clients and from the map, and the actions that it wants from the shell.

use bytes::Bytes;
use pando_proto::{ClientId, Error, OsdId, ShardId, SubtreeId};

use crate::fence::Fence;
use crate::message::{Message, PageQuery};
use crate::{Change, ObjectHeader, ObjectKey, ObjectToken};

/// Identifier of a request until it is answered. Requests of the state machine itself have the token 0.
pub type Token = u64;

/// Configuration of a PG, from the map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The number of the configuration. It rises with each change of the members, and with each restart of a member.
    pub number: u64,
    /// The members; the first one is the primary.
    pub members: Vec<OsdId>,
    /// The OSDs that join, and need the content of the primary.
    pub joining: Vec<OsdId>,
    /// The number of members that writes need.
    pub min_size: usize,
    /// An OSD that has a place in the group is down, and is expected to return.
    pub has_absent: bool,
    /// The size up to which the journal grows while a copy is away or catches up (R78). 0 means that the group has no
    /// journal, and that a sync does not store its progress.
    pub max_journal_bytes: u64,
    /// An administrator has accepted the loss of writes that were acknowledged before this configuration and are not on
    /// its members (R26).
    pub loss_accepted_at: u64,
    /// All OSDs can store a page or a body as lost (R183).
    pub has_lost_pages: bool,
}

/// A request of a client, whose form is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Applies a batch of a subtree.
    Commit(Batch),
    /// Refuses batches with lower subtree epochs from now on.
    RaiseFence {
        /// The shard.
        shard: ShardId,
        /// The subtree.
        subtree: SubtreeId,
        /// The lowest epoch that is still accepted.
        epoch: u64,
    },
    /// Changes an object.
    Mutate(Mutation),
    /// Deletes an object and all later objects of its file.
    Purge(Box<Purge>),
    /// Keeps or frees an earlier content of an object.
    Vintage(Box<VintageChange>),
    /// Reads records or objects; [`Action::Fetch`] follows.
    Read(Reads),
    /// Deletes a tombstone, if the object still is one. Only the state machine itself makes this request, and nobody
    /// gets a reply.
    ForgetTombstone(ObjectKey),
}

/// An atomic batch of changes of records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The shard of all keys.
    pub shard: ShardId,
    /// The subtree that sends the batch.
    pub subtree: SubtreeId,
    /// The epoch of the subtree.
    pub epoch: u64,
    /// The number of the batch.
    pub batch: u64,
    /// The puts and deletes, with engine keys.
    pub changes: Vec<Change>,
    /// The batch may use the reserved space (I9).
    pub uses_reserve: bool,
}

/// A change of an object, with the fields that make it exactly once (R22).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mutation {
    /// The session of the client.
    pub session: ClientId,
    /// The number of the mutation within the session.
    pub sequence: u64,
    /// The client has the answers to all its mutations with lower numbers.
    pub low_water: u64,
    /// The data generation of the file.
    pub generation: u64,
    /// The permission of a rank to change the object.
    pub token: ObjectToken,
    /// The object.
    pub object: ObjectKey,
    /// The kind of change.
    pub kind: MutationKind,
}

impl Mutation {
    /// Returns true if the mutation only uses up its number, to cancel an earlier one.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self.kind, MutationKind::Zero { length: 0, .. })
    }
}

/// Kind of change of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum MutationKind {
    Write { offset: u64, data: Bytes, checksums: Bytes },
    Zero { offset: u64, length: u64 },
    Truncate { size: u64 },
    Delete,
}

/// A step that keeps or frees an earlier content of an object (R102, R103). It never changes the bytes of a living file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VintageChange {
    /// The object, or a copy of one.
    pub object: ObjectKey,
    /// The generation that the caller has seen in the header. With another one, the step does nothing.
    pub generation: u64,
    /// The step.
    pub step: VintageStep,
}

/// Kind of [`VintageChange`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VintageStep {
    /// Stores these bytes of the object as its copy, and raises the object to the vintage.
    Keep(u32, Bytes),
    /// Raises the object to the vintage, without a copy.
    Raise(u32),
    /// Deletes the object without a tombstone.
    Forget,
    /// Raises the floor of the file to the generation, whatever the object is.
    SetFloor,
}

/// A purge of objects, and its progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Purge {
    /// The mutation that deletes the first object.
    pub(crate) mutation: Mutation,
    /// The floor of the file was submitted.
    pub(crate) has_floor: bool,
    /// All objects up to this one are deleted, or newer than the purge.
    pub(crate) after: Option<ObjectKey>,
    /// The last list of objects includes all writes up to this number.
    pub(crate) listed_at: u64,
    /// The listed objects that are deleted next.
    pub(crate) listed: Option<Listed>,
}

impl Purge {
    /// Creates a purge that deletes the object of `mutation`, a [`MutationKind::Delete`], and all later objects of its
    /// file.
    pub fn new(mutation: Mutation) -> Self {
        let after = mutation.object.previous();
        Self { mutation, has_floor: false, after, listed_at: 0, listed: None }
    }
}

/// Some objects of a file, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    pub objects: Vec<(ObjectKey, ObjectHeader)>,
    /// The file may have more objects after these.
    pub more: bool,
}

/// The records or objects that a read looks at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reads {
    /// These engine keys.
    Keys(Vec<Bytes>),
    /// Engine keys from `start` to `end`.
    Range {
        /// First key.
        start: Bytes,
        /// First key after the range.
        end: Bytes,
    },
    /// An object and its header.
    Object(ObjectKey),
    /// The list of objects.
    Objects,
}

/// Reply to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Reply {
    Committed {
        fence_epoch: u64,
    },
    Fenced {
        fence_epoch: u64,
    },
    Raised(Fence),
    Written {
        size: u64,
    },
    Trimmed,
    /// Nothing was changed. The caller has to keep this object, which has this generation, and then repeats the request.
    KeepFirst(ObjectKey, u64),
}

/// State that the primary needs before it can decide on a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Load {
    /// A fence record.
    Fence(ShardId, SubtreeId),
    /// An object's header.
    Header(ObjectKey),
}

/// State that the engine has returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loaded {
    /// The value of the fence record.
    Fence(Option<Bytes>),
    /// The header.
    Header(Option<ObjectHeader>),
}

/// Action for the shell. The shell executes actions in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Make these changes durable as one transaction, in order with all others of the PG. Then call
    /// [`Pg::committed`](crate::Pg::committed).
    Commit(Vec<Change>),
    /// Send a message to another OSD. Messages may be lost, but those that arrive keep their order.
    Send(OsdId, Message),
    /// Answer a write, or refuse any request.
    Reply(Token, Result<Reply, Error>),
    /// The step of a scrub with this token has ended.
    Scrubbed(Token, crate::ScrubOutcome),
    /// A sync has met damage, which it repairs or sends as lost. The placement group needs a scrub (R183).
    RequestScrub,
    /// A sync cannot go on, because this copy cannot read a part, and no other member can take over.
    ReportStuckSync,
    /// Wait as long as more urgent work needs the disks, then call [`Pg::continue_sync`](crate::Pg::continue_sync).
    PauseSync {
        /// Ticket for the answer.
        ticket: u64,
        /// The copy that is synced.
        joiner: OsdId,
    },
    /// Call [`Patch::read`](crate::Patch::read), then [`Pg::patch_read`](crate::Pg::patch_read).
    ReadPatch {
        /// Ticket for the answer.
        ticket: u64,
        /// The spans, in order.
        spans: Vec<crate::Span>,
    },
    /// Evaluate a read, then call [`Pg::fetched`](crate::Pg::fetched).
    Fetch(Token),
    /// Read from the engine, then call [`Pg::loaded`](crate::Pg::loaded).
    Load {
        /// Ticket for the answer.
        ticket: u64,
        /// The state to read.
        load: Load,
    },
    /// Read all records from [`keys::REPLICATED`](crate::keys::REPLICATED) to
    /// [`keys::SESSIONS_END`](crate::keys::SESSIONS_END), and after them the journal's row of the last write, or else its
    /// oldest row. Then call [`Pg::sessions_loaded`](crate::Pg::sessions_loaded) with the ticket.
    LoadSessions(u64),
    /// List objects after this one, then call [`Pg::tombstones_listed`](crate::Pg::tombstones_listed).
    ListTombstones {
        /// Ticket for the answer.
        ticket: u64,
        /// `None` means from the first object on.
        after: Option<ObjectKey>,
    },
    /// List some objects after this one, then call [`Pg::objects_listed`](crate::Pg::objects_listed).
    ListObjects {
        /// Ticket for the answer.
        ticket: u64,
        /// `None` means from the first object on.
        after: Option<ObjectKey>,
    },
    /// List the first names in a range, then call [`Pg::names_listed`](crate::Pg::names_listed).
    ListNames {
        /// Ticket for the answer.
        ticket: u64,
        /// The range.
        range: crate::PageRange,
    },
    /// Read own content, then call [`Pg::page_read`](crate::Pg::page_read).
    Page {
        /// Ticket for the answer.
        ticket: u64,
        /// The part to read.
        query: PageQuery,
    },
    /// Ask the mon to make this joiner a member, until the mon has done so or the configuration has changed.
    Confirm(OsdId),
    /// Ask the mon to remove this member from the configuration and let it join again, until the mon has done so or the
    /// configuration has changed. If the member is this OSD itself, another member has content that this copy lacks or
    /// cannot read.
    Demote(OsdId),
    /// Log that this primary has lost acknowledged writes, of which the named OSD knows. The primary serves nothing.
    ReportLoss(OsdId),
}

/// Decision on the result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Send the result, if the lease is still valid (R13).
    Send,
    /// Discard the result: a write has overtaken the read, or the read was refused. An action follows, or came before.
    Drop,
}
