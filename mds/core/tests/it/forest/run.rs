//! Runs an operation in one subtree, and does what each outcome asks of the shell.

use std::sync::Arc;

use pando_mds_core::Namespace;
use pando_mds_core::api::{Change, Context, Done, Fetch, Outcome, Task};
use pando_mds_core::expiry::complete_answer;
use pando_mds_core::records::Key;
use pando_mds_core::snapshots::PathRead;
use pando_mds_core::usage::file_of_refused_report;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{self, Operation, Target};
use pando_proto::{ClientId, Epoch, Error, Ino, Reason, SubtreeId};

use super::transaction::TransactionOutcome;
use super::{Answer, CLIENTS, Forest, Served, commit};

impl Forest {
    /// Runs a change that no client has asked for.
    pub(super) fn run_own(&mut self, subtree: SubtreeId, change: impl Fn(&mut Namespace, &Context) -> Outcome) {
        let context = self.context(subtree, 0);
        let served = self.at(subtree);
        served.waiters += 1;
        let waiter = served.waiters;
        loop {
            match change(&mut self.at(subtree).ns, &context) {
                Outcome::Missing(fetches) => self.fetch(subtree, &fetches, Some(waiter)),
                Outcome::NeedInos(shard) => self.add_inos(subtree, shard),
                Outcome::Wait(ino) => self.unblock(subtree, ino),
                Outcome::Done(done) => {
                    self.at(subtree).ns.unpin(waiter);
                    done.result.unwrap();
                    if let Some(change) = done.change {
                        commit(self.at(subtree), change);
                    }
                    return;
                }
                other => panic!("{other:?}"),
            }
        }
    }

    /// Ends the purge that blocks an inode.
    pub(super) fn unblock(&mut self, subtree: SubtreeId, ino: Ino) {
        assert!(self.at(subtree).ns.is_blocked(ino), "Wait names a blocked inode");
        self.flush(subtree);
    }

    pub(super) fn fetch(&mut self, subtree: SubtreeId, fetches: &[Fetch], waiter: Option<u64>) {
        assert!(!fetches.is_empty());
        for fetch in fetches {
            if let Fetch::Fill(dir) = fetch {
                self.fill(subtree, *dir);
                continue;
            }
            let served = self.served.get_mut(&subtree).unwrap();
            let token = served.ns.begin_fetch(fetch);
            if let Some(waiter) = waiter {
                served.ns.pin(waiter, fetch);
            }
            let fetched = self.read_fetched(subtree, fetch);
            let served = self.at(subtree);
            served.ns.install(token, fetched).unwrap();
            served.ns.evict(20);
        }
    }

    /// Looks up an inode by its number in this subtree, and stops after the first records were fetched.
    pub fn look_at(&mut self, subtree: SubtreeId, ino: Ino) {
        let target = Some(Target { base: ino.0, path: Default::default() });
        let stat = mds::StatRequest { caller: None, target, follow: true };
        let operation = Operation { op: Some(Op::Stat(stat)) };
        let context = self.context(subtree, 1);
        for _ in 0..2 {
            if let Outcome::Missing(fetches) = self.at(subtree).ns.apply(&operation, &context) {
                self.fetch(subtree, &fetches, None);
            }
        }
    }

    /// Runs an operation in one subtree until it has an answer.
    pub fn run_at(&mut self, subtree: SubtreeId, client: u64, operation: &Operation) -> Answer {
        let mut context = self.context(subtree, client);
        if matches!(operation.op, Some(Op::Rename(_) | Op::Link(_) | Op::Unlink(_) | Op::Rmdir(_))) {
            // The caller knows that earlier operations are done. So their changes to inodes of other subtrees are in
            // the pool.
            let others: Vec<_> = self.served.keys().copied().filter(|other| *other != subtree).collect();
            others.into_iter().for_each(|other| self.flush(other));
        }
        let served = self.at(subtree);
        served.waiters += 1;
        let waiter = served.waiters;
        let op = operation.op.as_ref().unwrap();
        match self.read_source(subtree, client, op) {
            Ok(source) => context.source = source,
            Err(error) => return Answer::Done(Err(error)),
        }
        for _ in 0..5000 {
            let served = self.at(subtree);
            let outcome = served.ns.apply(operation, &context);
            if let Err(error) = served.ns.check_quotas(&served.map, ClientId(client), op, &outcome, std::iter::empty())
            {
                if let Some(ino) = file_of_refused_report(op, &outcome) {
                    let truncation = served.ns.drop_unreported(ino, &context).unwrap();
                    commit(served, truncation);
                }
                served.ns.unpin(waiter);
                return Answer::Done(Err(error));
            }
            match outcome {
                Outcome::Wait(ino) => self.unblock(subtree, ino),
                Outcome::NeedSpill(ino) => self.spill(subtree, ino, waiter),
                Outcome::TruncateFirst(_, change) => {
                    commit(served, change);
                    self.flush(subtree);
                }
                Outcome::Missing(fetches) => self.fetch(subtree, &fetches, Some(waiter)),
                Outcome::NeedInos(shard) => self.add_inos(subtree, shard),
                Outcome::NeedRoutes(children) => {
                    assert!(!children.is_empty());
                    for child in children {
                        assert!(!context.routes.contains(&child), "R16: {child} is asked for once");
                        if child == subtree {
                            assert!(self.at(subtree).ns.coverage().shows_snapshots, "R107: the root has snapshots");
                        } else {
                            assert_eq!(self.map[&child].parent.unwrap().0, subtree, "R16: a child");
                        }
                        context.routes.push(child);
                        self.raise(child);
                    }
                }
                Outcome::NeedMerge(child) => {
                    self.at(subtree).ns.unpin(waiter);
                    return match self.merge_if_empty(child) {
                        Ok(()) => self.run_at(subtree, client, operation),
                        Err(error) => Answer::Done(Err(error)),
                    };
                }
                Outcome::Cross { crossings, reads } => {
                    let last = reads.iter().max().copied();
                    let pending = |served: &Served| served.pending.front().map(|(batch, ..)| *batch);
                    while last.is_some_and(|last| pending(&self.served[&subtree]).is_some_and(|batch| batch <= last)) {
                        self.durable(subtree);
                    }
                    self.at(subtree).ns.unpin(waiter);
                    return Answer::Cross(crossings.into_vec());
                }
                Outcome::CrossSubtree(across, _) => {
                    match self.transact(subtree, *across) {
                        TransactionOutcome::Done(result) => {
                            self.at(subtree).ns.unpin(waiter);
                            return Answer::Done(result);
                        }
                        TransactionOutcome::Cross(crossing) => {
                            self.at(subtree).ns.unpin(waiter);
                            return Answer::Cross(vec![crossing]);
                        }
                        TransactionOutcome::Retry => {}
                    }
                    context.awaited = self.context(subtree, client).awaited;
                }
                Outcome::Done(Done { result: Err(error), .. }) if error.reason == Reason::Unavailable => {
                    // R19: all handles of an inode must be known before it is given away.
                    let is_transfer = error.message.contains("this file open");
                    assert!(served.ns.take_refused_transfer() || !is_transfer, "R59: nobody learns of this wait");
                    assert!(!served.unknown.is_empty() || !is_transfer, "R19: only a failover makes a file wait");
                    CLIENTS.iter().for_each(|client| self.come_back(*client, true));
                    context.awaited = self.context(subtree, client).awaited;
                }
                Outcome::Done(done) => {
                    served.ns.unpin(waiter);
                    if let Some(change) = done.change {
                        self.check_old_records(subtree, &change);
                        commit(self.at(subtree), change);
                    }
                    return Answer::Done(done.result.map(|result| result.result.unwrap()));
                }
                Outcome::Continue(task, _) => {
                    served.ns.unpin(waiter);
                    return Answer::Done(self.continue_with(subtree, *task));
                }
                other => panic!("{operation:?}: {other:?}"),
            }
        }
        panic!("no progress: {operation:?}");
    }

    fn continue_with(&mut self, subtree: SubtreeId, task: Task) -> Result<Reply, Error> {
        let served = &self.served[&subtree];
        match task {
            Task::ReadSnapshot(path) | Task::ListChanges(path) | Task::ListTree(path, _) => {
                self.answer_from_snapshot(subtree, PathRead::new(path, Arc::clone(&served.map)))
            }
            Task::ListSnapshots => Ok(Reply::ListSnapshots(Default::default())),
            Task::GetExpiry(dir) => {
                // The mark has to change with each new owner, which a real epoch does.
                let epoch = Epoch(served.next_batch ^ self.cluster.epoch.0 << 32);
                Ok(Reply::GetExpiry(complete_answer(&self.cluster, &served.ns, dir, epoch, self.now)))
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns the read with which an operation continues in a snapshot, if the cache has the way there.
    pub(super) fn begin_read(&mut self, subtree: SubtreeId, op: Op) -> Option<PathRead> {
        let served = self.at(subtree);
        match served.ns.apply(&Operation { op: Some(op) }, &Context::default()) {
            Outcome::Continue(task, _) => match *task {
                Task::ReadSnapshot(path) | Task::ListChanges(path) | Task::ListTree(path, _) => {
                    Some(PathRead::new(path, Arc::clone(&served.map)))
                }
                other => panic!("{other:?}"),
            },
            _ => None,
        }
    }

    /// Checks that the stored inodes of a change are in memory, where leases and journals look for their directories.
    fn check_old_records(&self, subtree: SubtreeId, change: &Change) {
        for (ino, _) in change.inodes() {
            let is_stored = self.store.contains_key(&Key::Inode(ino).encode());
            let is_cached = self.served[&subtree].ns.cached_inode(ino).is_some();
            assert!(is_cached || !is_stored, "R68: the old record of {ino} is not in memory");
        }
    }
}
