//! Steps of the state without a runtime. Each test plays the rank and the shell, and compares all effects of a step.

mod amend;
mod claims;
mod losses;
mod recall;
mod seal;
mod window;

use std::sync::atomic::{AtomicU64, Ordering};

use pando_cluster_map::ClusterMap;
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::{
    DataHome, DirectoryLease, FileKind, Grant, LeasedInode, LogDurable, LogEntries, LogEntry, ObjectsWritten, Recall,
    Renewed, ReserveObjects, StoreBody,
};
use pando_proto::{Epoch, Errno};

use super::*;
use crate::cache::state::parts::buffers::SealedBuffer;
use crate::cache::state::parts::effects::Effect::{
    AbortWriter, BeginWait, Disconnect, EndWait, ForgetWriter, StartWriter, WakeStream,
};

const SUBTREE: SubtreeId = ROOT_SUBTREE;
const DIR: Ino = Ino(10);
const FILE: Ino = Ino(11);
const MARKER: Ino = Ino(12);
const OTHER_DIR: Ino = Ino(20);
/// The content of a file that stays inline, and of one that goes to objects.
const SMALL: &[u8] = b"abc";
const LARGE: &[u8] = &[7; 32];
const INLINE_LIMIT: u64 = 16;
const WALL_NANOS: i64 = 1234;
const TOKEN_EPOCH: u64 = 9;
/// The time for which the cache uses its shared leases after a renewal.
const SHARED_TIME: Duration = Duration::from_millis(1800);

/// A clock that only the test moves. The number is the boottime in nanoseconds.
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn boottime(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }

    fn wall_nanos(&self) -> i64 {
        WALL_NANOS
    }
}

struct Fixture {
    state: CacheState,
    clock: Arc<ManualClock>,
}

impl Fixture {
    /// Returns a cache with a lease on `DIR`, which has the empty files `FILE` and `MARKER`.
    fn with_lease(exclusive: bool) -> Self {
        let clock = Arc::new(ManualClock(AtomicU64::new(100_000_000_000)));
        let (map, _) = MapWatch::fixed(Arc::default());
        let state = CacheState::new(ClientId(1), clock.clone(), map, CacheOptions::default());
        let mut cache = Self { state, clock };
        assert_eq!(cache.state.request_lease(DIR, &mut acquire(DIR, exclusive)), Ok(SUBTREE));
        assert_eq!(cache.effects(), [Effect::StartStream(SUBTREE)]);
        cache.attach(0);
        cache.renew();
        cache.grant(DIR, exclusive, &[FILE, MARKER]);
        cache
    }

    fn effects(&mut self) -> Vec<Effect> {
        self.state.take_effects().collect()
    }

    /// Runs a step, and returns its effects.
    fn step(&mut self, step: impl FnOnce(&mut CacheState)) -> Vec<Effect> {
        assert_eq!(self.effects(), [], "the test has not looked at the effects of an earlier step");
        step(&mut self.state);
        self.effects()
    }

    fn advance(&self, time: Duration) {
        self.clock.0.fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }

    fn receive(&mut self, event: Event) -> Vec<Effect> {
        self.step(|state| state.receive(SUBTREE, state.last_stream, event).unwrap())
    }

    /// Begins a stream, which the rank accepts with this durable position.
    fn attach(&mut self, position: u64) -> Vec<Effect> {
        self.state.begin_stream(SUBTREE, Epoch(1), &ClusterMap::default()).unwrap();
        self.receive(Event::Attached(position))
    }

    fn renew(&mut self) {
        let sent = self.state.now().as_nanos() as u64;
        let renewed = Renewed { sent, remaining: 2_000_000_000, token_epoch: TOKEN_EPOCH, ..Renewed::default() };
        assert_eq!(self.receive(Event::Renewed(renewed)), []);
    }

    /// Asks for the lease on a directory, and answers with the inodes of the directory and of these empty files.
    fn grant(&mut self, dir: Ino, exclusive: bool, files: &[Ino]) {
        let mut request = acquire(dir, exclusive);
        self.state.request_lease(dir, &mut request).unwrap();
        self.effects();
        let mut inodes = vec![leased_inode(dir, FileKind::Directory, Ino::ROOT)];
        inodes.extend(files.iter().map(|file| leased_inode(*file, FileKind::File, dir)));
        let lease = DirectoryLease { dir: dir.0, exclusive, inline_limit: INLINE_LIMIT, ..Default::default() };
        let grant = Grant { request: Some(request), lease: Some(lease), inodes, ..Grant::default() };
        assert_eq!(self.receive(Event::Grant(grant)), []);
    }

    fn acknowledge(&mut self, position: u64) -> Vec<Effect> {
        let placement = Placement { generation: 5, object_size: 1 << 20, ..Placement::default() };
        self.receive(Event::Durable(LogDurable { position, placement: Some(placement), ..LogDurable::default() }))
    }

    /// Appends to the buffer of a file, which has no effects.
    fn write(&mut self, ino: Ino, data: &[u8]) {
        assert_eq!(self.step(|state| state.buffer_write(ino, None, &data.to_vec().into()).unwrap()), []);
    }

    fn first_sealed(&self) -> Arc<SealedBuffer> {
        Arc::clone(self.state.buffers.first_sealed(FILE).unwrap())
    }

    /// Writes `LARGE` to `FILE`, closes the file, and makes the first two entries durable, so that the writer may begin.
    fn close_large_file(&mut self) -> Arc<SealedBuffer> {
        self.write(FILE, LARGE);
        self.step(|state| state.seal_at_close(FILE));
        assert_eq!(self.step(|state| state.send_log(SUBTREE)), [send_log([reserve(32, false), get_placement()])]);
        assert_eq!(self.acknowledge(2), [EndWait(SUBTREE)]);
        self.first_sealed()
    }
}

fn acquire(dir: Ino, exclusive: bool) -> Acquire {
    Acquire { ino: dir.0, exclusive, ..Acquire::default() }
}

fn leased_inode(ino: Ino, kind: FileKind, parent: Ino) -> LeasedInode {
    let inode = InodeRecord {
        kind: kind.into(),
        mode: 0o755,
        nlink: 1,
        parent: parent.0,
        name: ino.0.to_string().into(),
        home: DataHome::Inline.into(),
        ..InodeRecord::default()
    };
    let mut record = vec![pando_mds_core::records::FORMAT];
    record.extend(prost::Message::encode_to_vec(&inode));
    LeasedInode { ino: ino.0, record: record.into() }
}

fn send(request: Request) -> Effect {
    Effect::Send(SUBTREE, request)
}

fn send_log<const N: usize>(entries: [LogEntry; N]) -> Effect {
    send(Request::Log(LogEntries { entries: entries.into() }))
}

fn give_back(dir: Ino, keeps_shared: bool) -> Effect {
    send(Request::GiveBack(Recall { dirs: vec![dir.0], keeps_shared, ..Recall::default() }))
}

fn entry(now: i64, action: Action) -> LogEntry {
    LogEntry { now, action: Some(action), ..LogEntry::default() }
}

fn store_body(ino: Ino, data: &'static [u8]) -> LogEntry {
    entry(WALL_NANOS, Action::StoreBody(StoreBody { ino: ino.0, data: data.into() }))
}

fn reserve(size: u64, continues: bool) -> LogEntry {
    entry(WALL_NANOS, Action::ReserveObjects(ReserveObjects { ino: FILE.0, size, continues }))
}

fn get_placement() -> LogEntry {
    entry(0, Action::GetPlacement(FILE.0))
}

fn report(size: u64) -> LogEntry {
    let written = LARGE.len() as u64;
    entry(
        0,
        Action::ObjectsWritten(ObjectsWritten {
            ino: FILE.0,
            size,
            written,
            ranges: vec![size - written, size],
            raises_version: true,
        }),
    )
}
