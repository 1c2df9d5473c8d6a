//! Steps of the load: short sequences of calls, as programs make them.

use loadgen_harness::random::Random;
use loadgen_harness::target::{Body, OpenFlags, Outcome, Session};

use super::files::{self, MAX_FILE_BYTES, RANKS, SHARED_FILE_BYTES, choose_size};
use super::sharing;
use super::worker::Worker;
use crate::messages::MOUNTS;

/// Names in a directory that get their files by renames.
const SLOTS: u64 = 4;
/// Names in a directory for the files of bursts.
const BURST_FILES: u64 = 24;
const MAX_BURST_FILE_BYTES: u64 = 96 << 10;
/// A log begins again when it has this size.
const MAX_LOG_BYTES: u64 = 256 << 10;
const MAX_RECORD_BYTES: u64 = 8 << 10;
const MAX_RECORDS_PER_STEP: u64 = 8;
/// Sizes of the overwrites of a tick.
const TICK_BYTES: [u64; 2] = [4 << 20, 4 << 10];
/// Number and size of the files that the clients overwrite in turns. The files are too large to be inline.
const TURN_FILES: u64 = 4;
const TURN_FILE_BYTES: u64 = 100 << 10;
/// Bytes at the start of these files that each turn overwrites.
const TURN_WRITE_BYTES: u64 = 1000;

/// Makes one random change.
pub async fn change<S: Session>(worker: &mut Worker<'_, S>, random: &mut Random) -> Outcome<()> {
    let dir = choose_own_dir(worker, random);
    match random.below(22) {
        0..3 => replace(worker, random, &dir).await,
        3..5 => rename(worker, random, &dir).await,
        5 => delete(worker, random, &dir).await,
        6..9 => append_records(worker, random, &dir).await,
        9..12 => overwrite(worker, random, &format!("{dir}/table"), MAX_FILE_BYTES).await,
        12..16 => sharing::append_to_journal(worker, random).await,
        16..18 => sharing::run_job(worker, random).await,
        _ => {
            let index = random.below(SHARED_FILE_BYTES.len() as u64) as usize;
            let path = format!("{}/table-{index}", files::shared_dir(choose_rank(random)));
            overwrite(worker, random, &path, SHARED_FILE_BYTES[index]).await
        }
    }
}

/// Writes and removes many small files with one sync, and makes one more change.
pub async fn burst<S: Session>(worker: &mut Worker<'_, S>, random: &mut Random) -> Outcome<()> {
    let dir = choose_own_dir(worker, random);
    for number in 0..BURST_FILES {
        let path = format!("{dir}/small-{number}");
        if random.below(3) == 0 {
            worker.unlink(&path).await?;
        } else {
            let mut file = worker.create(&path).await?;
            let max_bytes = random.below(MAX_BURST_FILE_BYTES);
            worker.write(&mut file, 0, choose_body(random, max_bytes)).await?;
            worker.close(file).await?;
        }
    }
    worker.sync_directory(&dir).await?;
    change(worker, random).await
}

/// Overwrites the start of a file twice, each time with a sync: first much, then little.
pub async fn tick<S: Session>(worker: &mut Worker<'_, S>, random: &mut Random) -> Outcome<()> {
    let path = format!("{}/tick", files::own_dir(0, worker.id().client));
    create_if_missing(worker, &path).await?;
    let mut file = worker.open(&path, OpenFlags::WRITE).await?;
    for size in TICK_BYTES {
        worker.write(&mut file, 0, Body { seed: super::files::choose_seed(random), size }).await?;
        worker.sync(&mut file).await?;
    }
    worker.close(file).await
}

/// Checks and overwrites the start of some shared files, mostly without a sync. If this client is cut off meanwhile, its
/// writes are on their way while the next client syncs newer ones.
pub async fn take_turn<S: Session>(worker: &mut Worker<'_, S>, random: &mut Random) -> Outcome<()> {
    let syncs = random.below(4) == 0;
    for number in 0..TURN_FILES {
        let path = format!("{}/turn-{number}", files::shared_dir(0));
        create_if_missing(worker, &path).await?;
        worker.verify(&path).await?;
        let is_short = worker.ledger().view(&path).min_size() < TURN_FILE_BYTES;
        let size = if is_short { TURN_FILE_BYTES } else { TURN_WRITE_BYTES };
        let mut file = worker.open(&path, OpenFlags::WRITE).await?;
        worker.write(&mut file, 0, Body { seed: super::files::choose_seed(random), size }).await?;
        // Each call of the SDK is durable.
        if syncs || is_short || worker.id().client >= MOUNTS {
            worker.sync(&mut file).await?;
        } else {
            worker.skip_sync();
        }
        worker.close(file).await?;
    }
    Ok(())
}

/// Reads and checks a random file, which another client may be changing.
pub async fn read<S: Session>(worker: &mut Worker<'_, S>, random: &mut Random) -> Outcome<()> {
    match random.below(6) {
        0 => return sharing::follow_journal(worker, random).await,
        1 => return sharing::read_job(worker, random).await,
        _ => {}
    }
    let mut paths = worker.ledger().paths();
    // Most names belong to bursts, and change least often.
    if random.below(4) != 0 {
        paths.retain(|path| !path.contains("/small-"));
    }
    match random.pick(&paths) {
        Some(path) => worker.verify(path).await,
        None => Ok(()),
    }
}

/// Reads and checks all directories and files.
pub async fn verify_all<S: Session>(worker: &mut Worker<'_, S>) -> Outcome<()> {
    for dir in files::directories() {
        worker.verify_listing(&dir).await?;
    }
    for path in worker.ledger().paths() {
        worker.verify(&path).await?;
    }
    sharing::verify_journals(worker).await
}

fn choose_rank(random: &mut Random) -> u32 {
    random.below(RANKS.into()) as u32
}

fn choose_own_dir<S: Session>(worker: &Worker<'_, S>, random: &mut Random) -> String {
    files::own_dir(choose_rank(random), worker.id().client)
}

fn choose_slot(random: &mut Random, dir: &str) -> String {
    format!("{dir}/file-{}", random.below(SLOTS))
}

fn choose_body(random: &mut Random, max_bytes: u64) -> Body {
    Body { seed: super::files::choose_seed(random), size: choose_size(random, max_bytes) }
}

async fn create_if_missing<S: Session>(worker: &mut Worker<'_, S>, path: &str) -> Outcome<()> {
    if !worker.ledger().view(path).may_be_absent() {
        return Ok(());
    }
    let mut file = worker.create(path).await?;
    worker.sync(&mut file).await?;
    worker.close(file).await
}

/// Writes a new file, and renames it over an old one.
async fn replace<S: Session>(worker: &mut Worker<'_, S>, random: &mut Random, dir: &str) -> Outcome<()> {
    let temporary = format!("{dir}/new");
    let body = choose_body(random, MAX_FILE_BYTES);
    let mut file = worker.create(&temporary).await?;
    worker.write(&mut file, 0, body).await?;
    // A file that has replaced another one is complete also without this sync (R41).
    if random.below(2) == 0 {
        worker.sync(&mut file).await?;
    }
    worker.close(file).await?;
    let path = choose_slot(random, dir);
    worker.rename(&temporary, &path, body).await?;
    worker.sync_directory(dir).await?;
    worker.verify(&path).await
}

/// Renames a file within its directory, or into the subtree of the other rank.
async fn rename<S: Session>(worker: &mut Worker<'_, S>, random: &mut Random, dir: &str) -> Outcome<()> {
    let old = choose_slot(random, dir);
    let new_dir = choose_own_dir(worker, random);
    let new = choose_slot(random, &new_dir);
    match worker.ledger().view(&old).certain_body() {
        Some(body) if old != new => worker.rename(&old, &new, body).await?,
        _ => return replace(worker, random, dir).await,
    }
    worker.sync_directory(&new_dir).await
}

async fn delete<S: Session>(worker: &mut Worker<'_, S>, random: &mut Random, dir: &str) -> Outcome<()> {
    worker.unlink(&choose_slot(random, dir)).await?;
    worker.sync_directory(dir).await
}

/// Appends records to the log of a directory, and syncs each one.
async fn append_records<S: Session>(worker: &mut Worker<'_, S>, random: &mut Random, dir: &str) -> Outcome<()> {
    let path = format!("{dir}/log");
    create_if_missing(worker, &path).await?;
    let mut file = worker.open(&path, OpenFlags::WRITE | OpenFlags::APPEND).await?;
    let view = worker.ledger().view(&path);
    let mut size = if view.min_size() < MAX_LOG_BYTES { view.min_size() } else { 0 };
    // After a failure, the end of the log is unknown. A database cuts the log off at its last synced record then.
    if size != view.max_size() {
        worker.truncate(&mut file, size).await?;
        worker.sync(&mut file).await?;
    }
    for _ in 0..=random.below(MAX_RECORDS_PER_STEP) {
        let record = Body { seed: super::files::choose_seed(random), size: 1 + random.below(MAX_RECORD_BYTES) };
        worker.append(&mut file, size, record).await?;
        worker.sync(&mut file).await?;
        size += record.size;
    }
    worker.close(file).await
}

/// Overwrites parts of a file in place, and sometimes changes its size.
async fn overwrite<S: Session>(
    worker: &mut Worker<'_, S>,
    random: &mut Random,
    path: &str,
    max_bytes: u64,
) -> Outcome<()> {
    create_if_missing(worker, path).await?;
    let mut file = worker.open(path, OpenFlags::WRITE).await?;
    if random.below(6) == 0 {
        worker.truncate(&mut file, choose_size(random, max_bytes)).await?;
    }
    for _ in 0..=random.below(3) {
        let body = choose_body(random, max_bytes);
        let offset = choose_size(random, max_bytes - body.size);
        worker.write(&mut file, offset, body).await?;
    }
    if random.below(4) == 0 {
        worker.skip_sync();
    } else {
        worker.sync(&mut file).await?;
    }
    worker.close(file).await
}
