//! Prepare requests of other subtrees, and their validation (R18).

use bytes::Bytes;
use pando_mds_core::cross_subtree::{CheckStage, Holders, InsertMode, PrepareOp, Refusal};
use pando_proto::mds::{
    self, LinkChange, NameInsertion, PrepareRequest, PrepareResponse, TransactionRecord, TransactionState,
};
use pando_proto::{Errno, Error, Ino, Reason, SubtreeId, is_file_name};
use tokio::sync::oneshot;

use super::handles::holders_of;

/// Open handles that are transferred with one inode.
const MAX_HANDLES: usize = 16 * 1024;
/// Subtrees that one transaction changes.
const MAX_PARTICIPANTS: usize = 4;
/// Inodes of this subtree whose names change: one that is moved, and one that is replaced.
const MAX_LINKS: usize = 2;

/// The answer to the coordinator.
pub(crate) type PrepareReply = oneshot::Sender<Result<PrepareResponse, Error>>;

/// A request to prepare a transaction.
pub(crate) struct Prepare {
    pub request: PrepareRequest,
    pub reply: PrepareReply,
}

/// A prepare request whose content is valid.
#[derive(Debug)]
pub(crate) struct ValidatedPrepare {
    /// The record of the transaction, without changes.
    pub(super) record: TransactionRecord,
    /// The changes that this subtree has to prepare.
    pub op: PrepareOp,
    /// Open handles of the inode that is transferred to this subtree.
    pub(super) holders: Holders,
    /// The coordinator only asks whether the operation would be refused. Nothing is locked.
    pub is_probe: bool,
    /// Version of the route that the client used, and the subtree to which the route leads (R16). Version 0 means that
    /// the client used no route.
    pub route: (u64, SubtreeId),
    /// This subtree is itself the coordinator, and also owns one of the inodes.
    pub(super) is_own: bool,
}

impl ValidatedPrepare {
    /// Checks a request that was sent to the subtree `own`.
    pub fn validate(request: PrepareRequest, own: SubtreeId) -> Result<Self, Error> {
        let record = request.record.ok_or_else(|| invalid("it names no transaction"))?;
        let has_valid_count = (1..=MAX_PARTICIPANTS).contains(&record.participants.len());
        let parties = [own.0, record.coordinator];
        if !has_valid_count || !parties.iter().all(|party| record.participants.contains(party)) {
            return Err(invalid("its list of participants is not valid"));
        }
        if request.handles.len() > MAX_HANDLES {
            return Err(invalid("it contains too many open handles"));
        }
        let insertion = record.insertion.clone().map(|insertion| NameInsertion {
            replaces: 0,
            replaced_is_remote: false,
            ..insertion
        });
        let is_own = record.coordinator == own.0;
        match &insertion {
            Some(insertion) => check_insertion(insertion)?,
            None if record.links.is_empty() => return Err(invalid("it contains no change")),
            None => {}
        }
        if is_own && insertion.is_some() {
            return Err(invalid("the coordinator cannot insert a name into its own subtree"));
        }
        check_links(&record.links)?;
        let is_adoption = insertion.as_ref().is_some_and(|insertion| insertion.name_exists);
        let mode = match mds::InsertMode::try_from(request.mode) {
            _ if is_adoption => InsertMode::Adopt,
            Ok(mds::InsertMode::Exchange) => InsertMode::Exchange,
            Ok(mds::InsertMode::Link) => InsertMode::Link,
            Ok(mds::InsertMode::Replace) if request.no_replace => InsertMode::NoReplace,
            Ok(mds::InsertMode::Replace) => InsertMode::Replace,
            Err(_) => return Err(invalid("its mode is unknown")),
        };
        if mode == InsertMode::Exchange && !(is_file_name(&request.from_name) && Ino(request.from_dir).is_valid()) {
            return Err(invalid("an exchange needs the directory and name of the other inode"));
        }
        let after = CheckStage::ALL.into_iter().find(|after| *after as u32 == request.refused_after);
        let after = after.ok_or_else(|| invalid("it names an unknown check"))?;
        let refusal = (request.refused_errno != 0).then_some(Refusal { errno: Errno(request.refused_errno), after });
        let op = PrepareOp {
            insertion,
            mode,
            from: (Ino(request.from_dir), request.from_name),
            links: record.links.clone(),
            caller: request.caller,
            slash: request.slash,
            refusal,
        };
        let record = TransactionRecord {
            coordinator: record.coordinator,
            participants: record.participants,
            state: TransactionState::Prepared.into(),
            epoch: record.epoch,
            number: record.number,
            now: record.now,
            ..TransactionRecord::default()
        };
        let holders =
            holders_of(request.handles, (request.append_end, request.appends_known), &request.silent_sessions);
        Ok(Self {
            record,
            op,
            holders,
            is_probe: request.probe,
            route: (request.route, SubtreeId(request.route_subtree)),
            is_own,
        })
    }

    /// Returns the subtree that coordinates the transaction.
    pub fn coordinator(&self) -> SubtreeId {
        SubtreeId(self.record.coordinator)
    }

    /// True if the request belongs to a transaction that this subtree coordinates. Such a request runs also while the
    /// subtree drains.
    pub fn is_own(&self) -> bool {
        self.is_own
    }
}

fn invalid(reason: &str) -> Error {
    Error::new(Reason::InvalidRequest, format!("a request to prepare a transaction is not valid: {reason}"))
}

fn check_insertion(insertion: &NameInsertion) -> Result<(), Error> {
    if !is_file_name(&insertion.name) {
        return Err(invalid("the new name is not a file name"));
    }
    if !Ino(insertion.ino).is_valid()
        || !Ino(insertion.dir).is_valid()
        || insertion.name_exists && insertion.inode.is_empty()
    {
        return Err(invalid("an inode is missing, or its number is not valid"));
    }
    Ok(())
}

fn check_links(links: &[LinkChange]) -> Result<(), Error> {
    let is_name = |dir: u64, name: &Bytes| dir == 0 || Ino(dir).is_valid() && is_file_name(name);
    let is_valid = |change: &LinkChange| {
        let has_name = change.old_dir != 0 || change.new_dir != 0;
        let has_valid_names = is_name(change.old_dir, &change.old_name) && is_name(change.new_dir, &change.new_name);
        Ino(change.ino).is_valid() && has_name && has_valid_names
    };
    if links.len() > MAX_LINKS || !links.iter().all(is_valid) {
        return Err(invalid("its changes of links are not valid"));
    }
    Ok(())
}
