//! [`Effect`]: the work that a step of the state leaves to the shell.

use std::sync::Arc;

use pando_proto::mds::lease_request::Request;
use pando_proto::mds::{LockRequest, Recall};
use pando_proto::{Ino, SubtreeId};

use super::authors::LostChanges;
use super::buffers::SealedBuffer;
use super::running_recall::RunningRecall;
use crate::cache::types::BodyLoad;

/// Work that needs a connection or a task. The shell carries out the effects of a step in their order, before it
/// releases the lock. So requests leave in the order of their decisions, also if several threads use the cache (R38).
#[derive(Debug, PartialEq)]
pub(in crate::cache) enum Effect {
    /// Spawns the task that keeps a stream to the owner of a subtree.
    StartStream(SubtreeId),
    /// Sends a request on the present stream to a subtree.
    Send(SubtreeId, Request),
    /// Wakes the task of a stream, which sends the new entries of the log after a delay.
    WakeStream(SubtreeId),
    /// Stops using the present stream to a subtree, and wakes its task.
    Disconnect(SubtreeId),
    /// Frees the shell's data about a subtree whose task has ended.
    ForgetStream(SubtreeId),
    /// Frees all streams and connections, because the session has ended.
    ForgetConnections,
    /// Begins the wait for an acknowledgement, which the mons learn of (R59). An earlier wait for the subtree ends.
    BeginWait(SubtreeId),
    /// Ends the wait for an acknowledgement.
    EndWait(SubtreeId),
    /// Spawns the task that writes the sealed buffers of a file to objects, beginning with this one.
    StartWriter(Ino, Arc<SealedBuffer>),
    /// Aborts the writer of a file, because its data are discarded.
    AbortWriter(Ino),
    /// Forgets the writer of a file, which has written its last buffer.
    ForgetWriter(Ino),
    /// Spawns the task that looks for bodies in the disk cache (R137).
    LoadBodies(BodyLoad),
    /// Spawns the task that takes a recall through its steps.
    RunRecall(RunningRecall),
    /// Spawns the task that gives wanted leases back when they are idle (R67).
    YieldTurn { subtree: SubtreeId, stream: u64, wish: Recall },
    /// Sends an unlock of a lost log as an ordinary request (R49).
    RepeatUnlock(Ino, LockRequest),
    /// Closes the handle that was registered for an open file (R33).
    CloseHandle(Ino),
    /// Keep the writes to an open file in memory (R94).
    BeginScratch(Ino),
    /// Drop that memory, and the handle for the stored data.
    EndScratch(Ino),
    /// Closes the handle that was registered for a running program (R89).
    EndProgram(Ino),
    /// Tells the outer cache about lost changes (R167).
    ReportLoss(LostChanges),
    /// Spawns the task that releases the lock of a claim (R168).
    ReleaseClaim(Ino),
}
