//! Transactions on names and inodes of several subtrees, in the steps of a shell (R15, R17, R18).

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_mds_core::api::{Crossing, Outcome};
use pando_mds_core::cross_subtree::{
    CheckStage, CrossSubtreeOp, Directory, Holders, InsertMode, PrepareOp, PrepareOutcome, PreparedChange, Refusal,
    RemoteLinkChange, RemoteName,
};
use pando_mds_core::records::Key;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{
    InodeRecord, LinkChange, NameInsertion, Operation, Reparenting, StatRequest, Target, TransactionRecord,
    operation::Op,
};
use pando_proto::{Errno, Error, Ino, Reason, SubtreeId};
use prost::Message as _;

use super::{CLIENTS, Forest, commit};
use crate::model::Id;

/// Waiter id that pins the records fetched for a transaction.
const WAITER: u64 = u64::MAX - 1;

/// Outcome of a transaction.
#[allow(clippy::large_enum_variant)]
pub enum TransactionOutcome {
    /// The operation has this result.
    Done(Result<Reply, Error>),
    /// The operation has to run again.
    Retry,
    /// The client continues with the second target in another subtree.
    Cross(Crossing),
}

/// Reason for which a transaction does not happen.
enum NotPrepared {
    /// The operation has this result.
    Finished(Result<(), Error>),
    /// The operation has to run again.
    Retry,
    /// The operation continues in the subtree that the participant names.
    Cross(Crossing),
    /// Sessions have to reclaim their handles. Then the operation runs again.
    NeedReclaim,
    /// This subtree has to run another transaction first. Then the operation runs again.
    RunFirst(SubtreeId, Box<CrossSubtreeOp>),
}

/// Records of a transaction for all its subtrees.
struct Sides {
    own: TransactionRecord,
    others: BTreeMap<SubtreeId, TransactionRecord>,
    /// Handles that move to the other subtree, and handles that come from there.
    holders: [Holders; 2],
}

impl Forest {
    pub fn transact(&mut self, from: SubtreeId, across: CrossSubtreeOp) -> TransactionOutcome {
        let circle = across.remote_name.as_ref().is_some_and(|to| self.is_below(from, across.directory, to.subtree));
        let circle = circle.then_some(Refusal { errno: Errno::EINVAL, after: CheckStage::Permission });
        let refusal = across.refusal.or(circle);
        let probes = refusal.is_some() || matches!(across.directory, Directory::Plain(_));
        let own = self.new_record(from, &across);
        let given = across.removals.iter().find(|removal| removal.moves_inode).map(|removal| Ino(removal.ino));
        let holders = given.map(|ino| self.at(from).ns.holders(ino)).unwrap_or_default();
        let mut sides = Sides { own, others: BTreeMap::new(), holders: [holders, Holders::default()] };
        if !probes {
            self.at(from).ns.lock(&sides.own);
        }
        let prepared = self.prepare_all(from, &across, refusal, probes, &mut sides);
        if !probes && prepared.is_err() {
            self.at(from).ns.unlock(&sides.own, false);
        }
        match (prepared, across.directory) {
            (Err(NotPrepared::Finished(result)), _) => {
                return TransactionOutcome::Done(result.map(|()| across.reply.expect("nobody refuses a step")));
            }
            (Err(NotPrepared::Retry), _) => return TransactionOutcome::Retry,
            (Err(NotPrepared::Cross(crossing)), _) => {
                return TransactionOutcome::Cross(Crossing { target: 1, consumed: 0, ..crossing });
            }
            (Err(NotPrepared::NeedReclaim), _) => {
                CLIENTS.iter().for_each(|client| self.come_back(*client, true));
                return TransactionOutcome::Retry;
            }
            (Err(NotPrepared::RunFirst(subtree, across)), _) => {
                assert!(across.reply.is_none());
                assert!(matches!(self.transact(subtree, *across), TransactionOutcome::Retry));
                return TransactionOutcome::Retry;
            }
            (Ok(()), _) if refusal.is_some() => {
                return TransactionOutcome::Done(Err(Error::posix(refusal.unwrap().errno)));
            }
            (Ok(()), Directory::Plain(ino)) => {
                self.split_off(from, ino, Ino(across.removals[0].dir));
                return TransactionOutcome::Retry;
            }
            (Ok(()), _) => {}
        }
        self.commit_transaction(from, &across, sides);
        across.reply.map_or(TransactionOutcome::Retry, |reply| TransactionOutcome::Done(Ok(reply)))
    }

    fn new_record(&self, from: SubtreeId, across: &CrossSubtreeOp) -> TransactionRecord {
        let (mut removal, mut insertion) = (across.removals.iter().cloned(), across.insertions.iter().cloned());
        TransactionRecord {
            coordinator: from.0,
            epoch: 1,
            number: self.now as u64,
            removal: removal.next(),
            more_removals: removal.collect(),
            insertion: insertion.next(),
            more_insertions: insertion.collect(),
            links: across.links.to_vec(),
            more_reparenting: across.reparenting.to_vec(),
            ..TransactionRecord::default()
        }
    }

    fn split_off(&mut self, subtree: SubtreeId, ino: Ino, dir: Ino) {
        let id = self.id_in_model(subtree, ino);
        self.split_at(subtree, ino, dir, id, true);
    }

    /// Prepares the transaction in all other subtrees.
    fn prepare_all(
        &mut self,
        from: SubtreeId,
        across: &CrossSubtreeOp,
        refusal: Option<Refusal>,
        probes: bool,
        sides: &mut Sides,
    ) -> Result<(), NotPrepared> {
        let mut wanted = across.remote_links.to_vec();
        if let Some(there) = &across.remote_name {
            let ready = self.prepare_remote_name(from, across, there, refusal)?;
            if probes {
                return Ok(());
            }
            wanted.extend(self.add_prepared_change(from, across, there, ready, sides)?);
        }
        let mut homes: BTreeMap<SubtreeId, Vec<LinkChange>> = BTreeMap::new();
        for RemoteLinkChange { subtree, change } in wanted {
            homes.entry(subtree).or_default().push(change);
        }
        for (home, links) in homes {
            assert!(across.remote_name.as_ref().is_none_or(|there| there.subtree != home), "it knows that itself");
            let request = PrepareOp {
                insertion: None,
                mode: InsertMode::Replace,
                from: (Ino(0), Bytes::new()),
                links,
                caller: None,
                slash: false,
                refusal: None,
            };
            let ready = self.prepare(home, &request)?;
            if home == from {
                sides.own.links.extend(ready.links);
                self.at(from).ns.lock(&sides.own);
            } else {
                let record = TransactionRecord { links: ready.links, ..empty_record(&sides.own) };
                sides.others.insert(home, record);
            }
        }
        Ok(())
    }

    fn prepare_remote_name(
        &mut self,
        from: SubtreeId,
        across: &CrossSubtreeOp,
        there: &RemoteName,
        refusal: Option<Refusal>,
    ) -> Result<PreparedChange, NotPrepared> {
        let of =
            across.removals.first().map_or((Ino(0), Bytes::new()), |removal| (Ino(removal.dir), removal.name.clone()));
        let request = PrepareOp {
            insertion: Some(there.insertion.clone()),
            mode: there.mode,
            from: of,
            links: there.links.to_vec(),
            caller: across.caller.clone(),
            slash: there.slash,
            refusal,
        };
        let ready = self.prepare(there.subtree, &request)?;
        if let Some(refusal) = refusal {
            // An error of a check that comes before the refusal would have been returned instead.
            assert!(refusal.after >= CheckStage::Permission && refusal.errno == Errno::EINVAL);
        }
        if self.is_below(there.subtree, ready.directory, from) {
            return Err(NotPrepared::Finished(Err(Error::posix(Errno::EINVAL))));
        }
        Ok(ready)
    }

    /// Adds the prepared change of the other subtree. Returns the changes that third subtrees have to make for it.
    fn add_prepared_change(
        &mut self,
        from: SubtreeId,
        across: &CrossSubtreeOp,
        there: &RemoteName,
        ready: PreparedChange,
        sides: &mut Sides,
    ) -> Result<Vec<RemoteLinkChange>, NotPrepared> {
        if let Some(removal) = &ready.removal {
            let own = &across.removals[0];
            match ready.directory {
                Directory::Plain(ino) => {
                    self.at(from).ns.unlock(&sides.own, false);
                    self.split_off(there.subtree, ino, Ino(removal.dir));
                    return Err(NotPrepared::Retry);
                }
                Directory::Root(child) => sides.own.more_reparenting.push(Reparenting {
                    child: child.0,
                    route: 0,
                    from: there.subtree.0,
                    parent: from.0,
                    parent_dir: own.dir,
                    name: own.name.clone(),
                }),
                Directory::None => {}
            }
            if !ready.inode.is_empty() {
                sides.holders[1] = self.at(there.subtree).ns.holders(Ino(removal.ino));
            }
            let inode = ready.inode.clone();
            let (dir, name) = (own.dir, own.name.clone());
            let back =
                NameInsertion { dir, name, ino: removal.ino, kind: removal.kind, inode, ..NameInsertion::default() };
            sides.own.more_insertions.push(back);
            self.at(from).ns.lock(&sides.own);
        }
        let record = TransactionRecord {
            insertion: ready.insertion,
            removal: ready.removal,
            links: ready.links,
            ..empty_record(&sides.own)
        };
        sides.others.insert(there.subtree, record);
        Ok(ready.remote_links.to_vec())
    }

    /// Commits a transaction that all subtrees have prepared.
    fn commit_transaction(&mut self, from: SubtreeId, across: &CrossSubtreeOp, sides: Sides) {
        let Sides { own, others, holders } = sides;
        let all: Vec<SubtreeId> = others.keys().copied().chain([from]).collect();
        all.iter().for_each(|subtree| self.flush(*subtree));
        for (subtree, record) in others.iter().chain([(&from, &own)]) {
            let served = self.at(*subtree);
            served.ns.lock(record);
            let change = served.ns.store_transaction(record);
            commit(served, change);
        }
        if let Some(removal) = across.removals.first() {
            self.check_locked(from, Ino(removal.dir), &removal.name);
        }
        for change in others.values().flat_map(|record| &record.links) {
            let home = others.iter().find(|(_, record)| record.links.contains(change)).unwrap().0;
            self.check_locked(*home, Ino(change.ino), &Bytes::new());
        }
        self.reparent_in_map(&own, &all);
        for moved in &own.more_reparenting {
            let child = SubtreeId(moved.child);
            self.map.get_mut(&child).unwrap().parent = Some((SubtreeId(moved.parent), Ino(moved.parent_dir)));
        }
        for moved in &own.more_reparenting {
            self.raise(SubtreeId(moved.child));
            self.map_changed();
            self.name_root(SubtreeId(moved.child), Ino(moved.parent_dir), &moved.name);
        }
        for (subtree, record) in &others {
            // The coordinator reads from the pool what the participant has written.
            self.apply_decision(*subtree, record, &holders[0]);
            self.flush(*subtree);
            self.at(*subtree).ns.finish_transfer(record);
        }
        self.apply_decision(from, &own, &holders[1]);
        self.flush(from);
    }

    /// Checks that an operation on the locked name waits.
    fn check_locked(&mut self, subtree: SubtreeId, base: Ino, name: &Bytes) {
        let target = Some(Target { base: base.0, path: name.clone() });
        let op = Some(Op::Stat(StatRequest { target, ..StatRequest::default() }));
        let context = self.context(subtree, 0);
        let met = self.at(subtree).ns.apply(&Operation { op }, &context);
        assert!(matches!(met, Outcome::Wait(_) | Outcome::Missing(_)), "R18: {met:?}");
    }

    fn prepare(&mut self, subtree: SubtreeId, request: &PrepareOp) -> Result<PreparedChange, NotPrepared> {
        let context = self.context(subtree, 0);
        let outcome = loop {
            match self.at(subtree).ns.prepare(request, &context) {
                PrepareOutcome::Missing(fetches) => self.fetch(subtree, &fetches, Some(WAITER)),
                // A purge blocks an inode.
                PrepareOutcome::Busy if !self.at(subtree).ns.is_unblocked() => self.flush(subtree),
                other => break other,
            }
        };
        self.at(subtree).ns.unpin(WAITER);
        match outcome {
            PrepareOutcome::Ready(ready) => Ok(*ready),
            PrepareOutcome::Unchanged(_) => Err(NotPrepared::Finished(Ok(()))),
            PrepareOutcome::Refused(error, _) if error.reason == Reason::Unavailable => {
                assert!(self.at(subtree).ns.take_refused_transfer(), "R59: nobody learns of this wait: {error}");
                Err(NotPrepared::NeedReclaim)
            }
            PrepareOutcome::Refused(error, _) => Err(NotPrepared::Finished(Err(error))),
            PrepareOutcome::NeedMerge(child) => match self.merge_if_empty(child) {
                Ok(()) => Err(NotPrepared::Retry),
                Err(error) => Err(NotPrepared::Finished(Err(error))),
            },
            PrepareOutcome::Cross(mut crossings)
                if request.insertion.is_some() && request.mode != InsertMode::Adopt =>
            {
                Err(NotPrepared::Cross(crossings.remove(0)))
            }
            PrepareOutcome::RunFirst(across) => Err(NotPrepared::RunFirst(subtree, across)),
            other => panic!("{request:?}: {other:?}"),
        }
    }

    fn apply_decision(&mut self, subtree: SubtreeId, record: &TransactionRecord, holders: &Holders) {
        // The record is read back, as after a restart.
        let record = &TransactionRecord::decode(record.encode_to_vec().as_slice()).unwrap();
        let context = self.context(subtree, 0);
        let done = loop {
            match self.at(subtree).ns.apply_decision(record, true, holders, &context) {
                Outcome::Missing(fetches) => self.fetch(subtree, &fetches, Some(WAITER)),
                Outcome::Done(done) => break done,
                other => panic!("{record:?}: {other:?}"),
            }
        };
        done.result.unwrap();
        let served = self.at(subtree);
        commit(served, done.change.unwrap());
        served.ns.unlock(record, true);
        served.ns.unpin(WAITER);
    }

    /// Stores the current name of a subtree's root directory in its inode (R15).
    pub fn rename_root(&mut self, subtree: SubtreeId) {
        let entry = self.map[&subtree].clone();
        let Some((_, dir)) = entry.parent else { return };
        let above = self.model.node(self.model.node(entry.id).parent);
        let name = above.names.iter().find(|(_, id)| **id == entry.id).map(|(name, _)| name.clone());
        let name = Bytes::copy_from_slice(name.expect("a root has a name").as_bytes());
        self.name_root(subtree, dir, &name);
    }

    fn name_root(&mut self, subtree: SubtreeId, dir: Ino, name: &Bytes) {
        self.run_own(subtree, |ns, context| ns.rename_root(dir, name, context));
    }

    /// Checks R17 as the map does: true if the subtree `to` is below this directory of `from`.
    fn is_below(&mut self, from: SubtreeId, directory: Directory, to: SubtreeId) -> bool {
        let mut at = to;
        match directory {
            Directory::None => false,
            Directory::Root(root) => loop {
                if at == root {
                    return true;
                }
                match self.map[&at].parent {
                    Some((parent, _)) => at = parent,
                    None => return false,
                }
            },
            Directory::Plain(ino) => {
                while let Some((parent, _)) = self.map[&at].parent.filter(|(parent, _)| *parent != from) {
                    at = parent;
                }
                let below = loop {
                    match self.at(from).ns.children_below(ino) {
                        Ok(children) => break children,
                        Err(fetches) => self.fetch(from, &fetches, Some(WAITER)),
                    }
                };
                self.at(from).ns.unpin(WAITER);
                below.contains(&at)
            }
        }
    }

    /// Finds a directory of this subtree in the model.
    fn id_in_model(&mut self, subtree: SubtreeId, ino: Ino) -> Id {
        self.flush(subtree);
        let (mut at, mut names) = (ino, Vec::new());
        let mut id = loop {
            if let Some(entry) = self.map.values().find(|entry| entry.root == at) {
                break entry.id;
            }
            let record = InodeRecord::decode(&self.store[&Key::Inode(at).encode()][1..]).unwrap();
            names.push(String::from_utf8(record.name.to_vec()).unwrap());
            at = Ino(record.parent);
        };
        for name in names.iter().rev() {
            id = self.model.node(id).names[name.as_str()];
        }
        id
    }
}

/// A record of the same transaction for another participant, without changes.
fn empty_record(record: &TransactionRecord) -> TransactionRecord {
    TransactionRecord {
        coordinator: record.coordinator,
        epoch: record.epoch,
        number: record.number,
        ..TransactionRecord::default()
    }
}
