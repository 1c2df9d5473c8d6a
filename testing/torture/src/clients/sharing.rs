//! Steps in which clients rely on each other: journals with followers (R60), and jobs that end with a marker (R41).

use std::time::{Duration, Instant};

use loadgen_harness::random::Random;
use loadgen_harness::target::{Body, OpenFlags, Outcome, Session};
use pando_proto::Errno;

use super::files::{self, RANKS};
use super::ledger::MarkedJob;
use super::worker::Worker;
use crate::history::Violation;
use crate::journal;
use crate::messages::{CLIENTS, MOUNTS};

const MAX_RECORDS_PER_STEP: u64 = 8;
/// Shortest and longest time after which an SDK client gives an append up, in milliseconds.
const GIVE_UP_MILLIS: (u64, u64) = (0, 8);
/// Reads of a follower in one step, and the pause between them.
const FOLLOWER_READS: usize = 20;
const FOLLOWER_PAUSE: Duration = Duration::from_millis(3);
/// A follower begins so many bytes before the end of the last read, so that it reads a cached page that has grown.
const FOLLOWER_OVERLAP_BYTES: u64 = 8 << 10;
/// Number of the outputs of a job, and their largest size.
const JOB_OUTPUTS: usize = 3;
const MAX_OUTPUT_BYTES: u64 = 2 << 20;
/// Shortest and longest time between the marker of a job and its sync, in milliseconds.
const UNSYNCED_MILLIS: (u64, u64) = (0, 500);

/// Appends records to a journal, and syncs them. An SDK client sometimes gives up a last one.
pub async fn append_to_journal<S: Session>(worker: &mut Worker<'_, S>, random: &mut Random) -> Outcome<()> {
    let rank = random.below(RANKS.into()) as u32;
    let ledger = worker.ledger();
    let next_number = || {
        ledger.journal(rank, |records| {
            records.begun += 1;
            records.begun
        })
    };
    let mut file = worker.open(&files::journal(rank), OpenFlags::WRITE | OpenFlags::APPEND | OpenFlags::CREATE).await?;
    let mut numbers = Vec::new();
    for _ in 0..=random.below(MAX_RECORDS_PER_STEP) {
        let number = next_number();
        worker.append_bytes(&mut file, &journal::record(number), None).await?;
        numbers.push(number);
    }
    worker.sync(&mut file).await?;
    ledger.journal(rank, |records| records.synced.extend(numbers));
    if worker.id().client >= MOUNTS && random.below(8) == 0 {
        worker.append_bytes(&mut file, &journal::record(next_number()), Some(random.millis(GIVE_UP_MILLIS))).await?;
    }
    worker.close(file).await
}

/// Reads the end of a journal again and again, as `tail -f` does.
pub async fn follow_journal<S: Session>(worker: &mut Worker<'_, S>, random: &mut Random) -> Outcome<()> {
    let rank = random.below(RANKS.into()) as u32;
    let (exists, end) = worker.ledger().journal(rank, |records| (!records.synced.is_empty(), records.followed_to));
    if !exists {
        return Ok(());
    }
    let path = files::journal(rank);
    let mut file = worker.open(&path, OpenFlags::READ).await?;
    let mut offset = end.saturating_sub(FOLLOWER_OVERLAP_BYTES);
    for _ in 0..FOLLOWER_READS {
        let start = Instant::now();
        let piece = worker.read_at(&mut file, offset).await?;
        if let Err(violation) = journal::check_piece(offset, &piece) {
            worker.report_violation(&path, start, &violation);
        }
        offset += piece.len() as u64;
        tokio::time::sleep(FOLLOWER_PAUSE).await;
    }
    worker.ledger().journal(rank, |records| records.followed_to = offset);
    worker.close(file).await
}

/// Reads and checks all journals, after the last append.
pub async fn verify_journals<S: Session>(worker: &mut Worker<'_, S>) -> Outcome<()> {
    for rank in 0..RANKS {
        let path = files::journal(rank);
        let start = Instant::now();
        let bytes = read_if_present(worker, &path).await?.unwrap_or_default();
        let synced = worker.ledger().journal(rank, |records| records.synced.clone());
        if let Err(violation) = journal::check_whole(&bytes, &synced) {
            worker.report_violation(&path, start, &violation);
        }
    }
    Ok(())
}

fn marker(client: usize) -> String {
    format!("{}/done", files::own_dir(0, client))
}

fn output(client: usize, index: usize) -> String {
    format!("{}/output-{index}", files::own_dir(0, client))
}

/// Writes and closes some files, and creates a marker. Nothing is synced for a while.
pub async fn run_job<S: Session>(worker: &mut Worker<'_, S>, random: &mut Random) -> Outcome<()> {
    let client = worker.id().client;
    let dir = files::own_dir(0, client);
    let ledger = worker.ledger();
    let begin_step =
        |outputs| ledger.job(client, |job| *job = MarkedJob { step: job.step + 1, outputs, incomplete: None });
    begin_step(Vec::new());
    worker.unlink(&marker(client)).await?;
    worker.sync_directory(&dir).await?;

    let mut outputs = Vec::new();
    for index in 0..JOB_OUTPUTS {
        let body = Body { seed: super::files::choose_seed(random), size: random.below(MAX_OUTPUT_BYTES) };
        let mut file = worker.create(&output(client, index)).await?;
        worker.write(&mut file, 0, body).await?;
        worker.close(file).await?;
        outputs.push(body);
    }
    begin_step(outputs);
    let file = worker.create(&marker(client)).await?;
    worker.close(file).await?;
    tokio::time::sleep(random.millis(UNSYNCED_MILLIS)).await;

    // A mount that has lost an output before the marker was created reports that here. Otherwise no reader may have
    // missed one.
    worker.sync_directory(&dir).await?;
    if let Some(path) = ledger.job(client, |job| job.incomplete.take()) {
        let violation = Violation::Lost("another client has seen the marker, and this file incomplete".into());
        worker.report_violation(&path, Instant::now(), &violation);
    }
    Ok(())
}

/// Reads the outputs of another client's job, if its marker exists.
pub async fn read_job<S: Session>(worker: &mut Worker<'_, S>, random: &mut Random) -> Outcome<()> {
    let client = random.below(CLIENTS as u64) as usize;
    let seen = worker.ledger().job(client, |job| job.clone());
    if seen.outputs.is_empty() || read_if_present(worker, &marker(client)).await?.is_none() {
        return Ok(());
    }
    for (index, body) in seen.outputs.iter().enumerate() {
        let path = output(client, index);
        if read_if_present(worker, &path).await?.is_none_or(|bytes| bytes != body.piece(0, body.size)) {
            worker.ledger().job(client, |job| {
                // A later job overwrites the outputs.
                if job.step == seen.step {
                    job.incomplete = Some(path);
                }
            });
        }
    }
    Ok(())
}

async fn read_if_present<S: Session>(worker: &mut Worker<'_, S>, path: &str) -> Outcome<Option<Vec<u8>>> {
    match worker.read_whole(path).await {
        Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) && !failure.has_lost_session => Ok(None),
        outcome => outcome.map(Some),
    }
}
