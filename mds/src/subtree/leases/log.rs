//! Logs of the sessions that have exclusive leases (R36, R38, R42).

use pando_mds_core::api::{BatchId, Change, Context, Done, FollowUp, Outcome, Reads, Write};
use pando_mds_core::leases::{MAX_EXCLUSIVE_LEASES, log_record};
use pando_mds_core::records::Key;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{LogDurable, LogEntry};
use pando_proto::{ClientId, Error, Ino, ShardId};
use tokio::sync::OwnedSemaphorePermit;

use crate::memory::Kind;
use crate::subtree::actor::Subtree;
use crate::subtree::commits::OnDurable;
use crate::subtree::job::{Job, ReplyTo, Work};

/// Inode numbers that a log gets at once.
const INOS_PER_RANGE: u64 = 8192;
/// Entries of one log that run in a row, before other jobs get their turn.
const ENTRIES_IN_A_ROW: u64 = 64;

impl Subtree {
    /// Writes the first `w/` record of a log. Returns its batch, or `None` if the log is open already.
    pub(super) fn open_log(&mut self, client: ClientId, shard: ShardId) -> Option<BatchId> {
        self.leases.holders.get(&client).filter(|holder| holder.log.shards.is_empty())?;
        self.admit_with_position(client, shard, Vec::new(), &[])
    }

    /// Closes the log of a session that has no exclusive lease any more.
    pub(super) fn close_log_if_unused(&mut self, client: ClientId) {
        if self.leases.table.exclusive_count(client) == 0 {
            self.close_log(client);
        }
    }

    /// Deletes the `w/` records of a log.
    pub(super) fn close_log(&mut self, client: ClientId) {
        let Some(log) = self.leases.holders.get_mut(&client).map(|holder| &mut holder.log) else { return };
        let shards = std::mem::take(&mut log.shards);
        log.may_write_objects = false;
        let delete = |shard: &ShardId| Write { key: Key::Log(*shard, self.own.subtree, client), value: None };
        let writes: Vec<Write> = shards.keys().map(delete).collect();
        if !writes.is_empty() {
            log.last_batch = Some(self.pipeline.admit_after(log.last_batch, &writes, &[]));
            self.commits.set_due();
        }
    }

    /// Queues entries that a client has sent.
    pub(super) fn queue_entries(
        &mut self,
        client: ClientId,
        entries: Vec<LogEntry>,
        memory: Option<OwnedSemaphorePermit>,
    ) {
        let Some(holder) = self.leases.holders.get_mut(&client).filter(|_| !entries.is_empty()) else { return };
        holder.log.queue.extend(entries.into_iter().map(|entry| (entry, None)));
        if let Some(last) = holder.log.queue.back_mut() {
            last.1 = memory;
        }
        self.leases.active.insert(client);
        self.start_log_job(client);
    }

    /// Queues the job for the next entry of a log, unless the entry has to wait.
    pub(super) fn start_log_job(&mut self, client: ClientId) {
        let Some(log) = self.leases.holders.get_mut(&client).map(|holder| &mut holder.log) else { return };
        let has_room = self.share.has_room(Kind::PendingBytes, self.pipeline.pending_bytes());
        if log.has_job || log.is_paused || log.queue.is_empty() || !has_room {
            return;
        }
        log.has_job = true;
        let yields = log.position.is_multiple_of(ENTRIES_IN_A_ROW);
        let job = self.new_job(Work::RunLog, client, 0, ReplyTo::Nobody);
        if yields { self.jobs.push(job) } else { self.jobs.push_front(job) }
    }

    /// Runs the next entry of a log. Returns the job if it has to wait.
    pub(in crate::subtree) fn run_log(&mut self, job: Job) -> Option<(Job, Outcome)> {
        let client = job.client;
        let log = self.leases.holders.get(&client).map(|holder| &holder.log);
        let Some((log, (entry, _))) = log.and_then(|log| Some((log, log.queue.front()?))) else {
            self.end_log_job(&job);
            return None;
        };
        let context = Context { routes: job.raised_routes.clone(), ..Context::of_entry(client, entry) };
        let outcome = self.namespace.apply_entry(entry, &context);
        let (table, new_ino) = (&self.leases.table, entry.new_ino);
        let has_ino = new_ino == 0 || log.shards.get(&Ino(new_ino).shard()).is_some_and(|inos| inos.contains(&new_ino));
        let has_leases = self.namespace.access(&outcome).changed.iter().all(|dir| table.has(client, *dir, true))
            && (!log.shards.is_empty() || matches!(entry.action, Some(Action::GetPlacement(_))));
        let refusal = match outcome {
            _ if !has_ino => "the log uses an inode number outside its range".to_owned(),
            _ if !has_leases => "the log changes a directory without an exclusive lease".to_owned(),
            _ if table.exclusive_count(client) > MAX_EXCLUSIVE_LEASES => "the client has too many leases".to_owned(),
            Outcome::Cross { .. } | Outcome::CrossSubtree(..) | Outcome::NeedMerge(_) => {
                "the log changes another subtree".to_owned()
            }
            Outcome::NeedInos(_) if !matches!(entry.action, Some(Action::TakeInos(_))) => {
                "the log creates an inode without a number".to_owned()
            }
            Outcome::Done(Done { result: Err(error), .. }) => format!("an entry of the log has failed: {error}"),
            Outcome::Done(Done { change: Some(ref change), .. }) if !self.claim_space_for_log(change) => {
                "the cluster is full: delete something, or add an OSD".to_owned()
            }
            Outcome::Done(Done { result: Ok(result), reads, change }) => {
                self.end_log_job(&job);
                self.commit_entry(client, result.result, reads, change);
                self.start_log_job(client);
                return None;
            }
            // A new shard would stay in the map and in the shard list for good. So the log gets no numbers.
            Outcome::NeedInos(shard)
                if u32::from(shard.0) >= self.map.spread_shards()
                    && table.dirs_of(client).all(|dir| dir.shard() != shard) =>
            {
                self.end_log_job(&job);
                self.commit_entry(client, None, Reads::new(), None);
                return None;
            }
            waiting => return Some((job, waiting)),
        };
        self.end_log_job(&job);
        self.revoke(client, &refusal);
        None
    }

    fn end_log_job(&mut self, job: &Job) {
        self.release_job(job);
        self.close_job(job);
        self.leases.holders.entry(job.client).and_modify(|holder| holder.log.has_job = false);
    }

    /// Ends the job of an entry that could not run. The entry is tried again if that can help (R42).
    pub(in crate::subtree) fn fail_log_job(&mut self, job: &Job, error: &Error) {
        self.end_log_job(job);
        if error.is_retryable() {
            self.leases.holders.entry(job.client).and_modify(|holder| holder.log.is_paused = true);
        } else {
            self.revoke(job.client, &format!("an entry of the log has failed: {error}"));
        }
    }

    /// Commits the first entry of a log, and queues its acknowledgement.
    fn commit_entry(
        &mut self,
        client: ClientId,
        reply: Option<Reply>,
        reads: Reads,
        change: Option<Change>,
    ) -> Option<()> {
        let log = &mut self.leases.holders.get_mut(&client)?.log;
        let (entry, _) = log.queue.pop_front()?;
        log.position += 1;
        log.may_write_objects |= matches!(entry.action, Some(Action::ReserveObjects(_)));
        let mut ack = LogDurable { position: log.position, ..LogDurable::default() };
        let new_ino = Some(Ino(entry.new_ino)).filter(|ino| ino.0 != 0);
        if let Some(ino) = new_ino {
            log.shards.entry(ino.shard()).and_modify(|inos| inos.start = ino.0 + 1);
        }
        match (entry.action, reply, change) {
            (Some(Action::TakeInos(shard)), Some(_), _) => {
                let shard = ShardId(shard as u16);
                let inos = self.namespace.take_inos(shard, INOS_PER_RANGE);
                (ack.first_ino, ack.end_ino) = (inos.start, inos.end);
                log.shards.insert(shard, inos);
                self.admit_with_position(client, shard, Vec::new(), &[]);
                self.refill_inos(shard);
            }
            (Some(Action::GetPlacement(_)), Some(Reply::Stat(found)), _) => ack.placement = found.placement,
            (_, _, Some(change)) => self.commit_logged_change(client, change, &reads, new_ino),
            _ => {}
        }
        let log = &mut self.leases.holders.get_mut(&client)?.log;
        // A placement may stem from a truncate, whose batch is not part of the log.
        let reads: Reads =
            log.last_batch.into_iter().chain(reads.into_iter().filter(|_| ack.placement.is_some())).collect();
        if log
            .acks
            .back()
            .is_some_and(|(batches, last)| *batches == reads && last.placement.is_none() && last.end_ino == 0)
        {
            log.acks.pop_back();
        }
        log.acks.push_back((reads, ack));
        Some(())
    }

    fn commit_logged_change(&mut self, client: ClientId, mut change: Change, reads: &[BatchId], new_ino: Option<Ino>) {
        let Some(first) = change.writes.first() else { return self.namespace.commit_memory(change) };
        let shard = new_ino.map_or(first.key.shard(), Ino::shard);
        let Some(batch) = self.admit_with_position(client, shard, std::mem::take(&mut change.writes), reads) else {
            return;
        };
        for FollowUp::Purge(ino, record) in std::mem::take(&mut change.follow_up) {
            self.commits.when_durable(batch, OnDurable::Purge(ino, record));
        }
        if let Some(dir) = change.new_dir() {
            self.leases.table.insert_new(client, dir);
        }
        self.namespace.commit(change, batch);
    }

    /// Adds writes of a log to a batch, together with the log's `w/` record in a shard.
    fn admit_with_position(
        &mut self,
        client: ClientId,
        shard: ShardId,
        mut writes: Vec<Write>,
        reads: &[BatchId],
    ) -> Option<BatchId> {
        let log = &mut self.leases.holders.get_mut(&client)?.log;
        let value = Some(log_record(log.position, log.shards.entry(shard).or_default()));
        writes.push(Write { key: Key::Log(shard, self.own.subtree, client), value });
        let batch = self.pipeline.admit_after(log.last_batch, &writes, reads);
        log.last_batch = Some(batch);
        if self.log_needs_reserve(&writes) {
            self.pipeline.allow_reserve(batch);
        }
        self.commits.set_due();
        Some(batch)
    }
}
