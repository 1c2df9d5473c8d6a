//! Measurement of the storage engine alone, with the records of durable creates.

use std::sync::Arc;
use std::time::Instant;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use loadgen_harness::runtime::Runtime;
use pando_osd::engine::commit::Limits;
use pando_osd::engine::read_pool::ReadCounter;
use pando_osd::engine::{self, Change, Engine, EngineOptions, GroupCommit, Transaction};
use pando_proto::PgId;
use pando_proto::ids::METADATA_POOL;

use super::{Figure, Options, SIZE, Turn};
use crate::content::generated;
use crate::leftovers::Scratch;

/// Sizes of the other values of a create: inodes of file and directory, dentry, completed request, fence.
const INODE: usize = 120;
const DENTRY: usize = 14;
const COMPLETED: usize = 140;
const FENCE: usize = 16;

/// Storage engine in a temporary directory.
pub(super) struct Store {
    engine: Arc<dyn Engine>,
    directory: engine::Directory,
    _scratch: Scratch,
}

impl Store {
    pub(super) fn open(options: &Options) -> anyhow::Result<Self> {
        // The directory is beside the cluster's data, and so on the same disk.
        let scratch = Scratch::new(options.cluster.data.as_deref())?;
        let (engine, directory) =
            engine::open(options.cluster.engine, &scratch.path().join("engine"), &EngineOptions::default())?;
        Ok(Self { engine, directory, _scratch: scratch })
    }

    pub(super) fn close(self) {
        drop(self.engine);
        drop(self.directory);
    }

    /// Measures one committer with `size` creates in each synced commit.
    pub(super) fn measure_batches(
        &self,
        options: &Options,
        turn: u32,
        size: u64,
        figure: &mut Figure,
    ) -> anyhow::Result<()> {
        let (limit, start) = (Turn::new(options).limit, Instant::now());
        let mut file = u64::from(turn) << 40 | 1 << 39;
        while start.elapsed() < limit {
            let batch: Vec<Transaction> = (file..file + size).map(|file| create(file % 16, file)).collect();
            file += size;
            let began = Instant::now();
            self.engine.commit(&batch)?;
            figure.latencies.ended("synced_commit", began);
            figure.operations += size;
        }
        figure.seconds += start.elapsed().as_secs_f64();
        Ok(())
    }

    /// Measures as many submitters as clients, each with one create in flight.
    pub(super) fn measure_grouped(&self, options: &Options, number: u32, figure: &mut Figure) -> anyhow::Result<()> {
        let turn = Turn::new(options);
        Runtime::new()?.block_on(async {
            let commit = &GroupCommit::threaded(Arc::clone(&self.engine), Limits::default(), ReadCounter::default())?;
            let submit = |client| {
                turn.repeat(async move |file, recorder| {
                    let transaction = create(client, u64::from(number) << 40 | file);
                    let began = Instant::now();
                    commit.submit(transaction).await?;
                    recorder.ended("grouped_commit", began);
                    Ok(())
                })
            };
            let submitters: FuturesUnordered<_> = (0..options.clients as u64).map(submit).collect();
            figure.add(submitters.collect().await)?;
            commit.close().await;
            Ok(())
        })
    }
}

/// Returns the changes that the creation of a file of 1 KiB writes.
fn create(client: u64, file: u64) -> Transaction {
    let ino = client << 44 | file;
    let put = |kind: u8, numbers: &[u64], name: &str, length: usize| Change::Put {
        key: key(kind, numbers, name),
        value: generated(ino, 0, length).into(),
    };
    let changes = vec![
        put(b'i', &[ino], "", INODE),
        put(b'i', &[client], "", INODE),
        put(b'd', &[client], &file.to_string(), DENTRY),
        put(b'b', &[ino], "", SIZE),
        put(b'q', &[1, 1, ino], "", COMPLETED),
        put(b'f', &[1], "", FENCE),
        // Position of the placement group in its log.
        put(b'z', &[client], "", FENCE),
    ];
    Transaction { pg: PgId { pool: METADATA_POOL, index: (client % 16) as u32 }, changes }
}

fn key(kind: u8, numbers: &[u64], name: &str) -> Bytes {
    let mut key = BytesMut::with_capacity(1 + 8 * numbers.len() + name.len());
    key.put_u8(kind);
    for number in numbers {
        key.put_u64(*number);
    }
    key.put_slice(name.as_bytes());
    key.freeze()
}
