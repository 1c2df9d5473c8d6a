//! Load of several mounts and a plain client on a few trees (docs/internals/protocol.md).
//!
//! The calls on one tree follow each other, so that its model is exact. The clients take turns without a sync. All
//! trees are used at the same time, and so share logs and lease streams.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use pando_client::{CacheOptions, Caller, Client, Errno, FileKind, Ino};
use pando_cluster_map::settings::OBJECT_SIZE;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, sleep, timeout};

use crate::faults::{self, Fault};
use crate::load::{INLINE, Tally};
use crate::mount::{Mount, PlainClient, Syscall};
use crate::shared_state::SharedState;
use crate::tree::{Tree, is_within};

/// The roots of the trees, each with the probability that another client makes the next calls.
const TREES: [(&str, f64); 4] = [("/private", 0.0), ("/calm", 0.1), ("/shared", 0.3), ("/contended", 0.8)];
const DIR_NAMES: [&str; 2] = ["d", "e"];
const FILE_NAMES: [&str; 3] = ["f", "g", "h"];
const MAX_DIRS: usize = 6;
/// File descriptors of each client in each tree.
const FDS_PER_CLIENT: usize = 2;
const MAX_CALLS_IN_A_ROW: u32 = 60;
/// A row of calls also ends after this time, so that most calls are made under leases.
const MAX_ROW_TIME: Duration = Duration::from_millis(400);
/// Longest time from the start of a row to a fault or a read that disturbs the row.
const MAX_DISTURBANCE_DELAY: Duration = Duration::from_millis(150);
const MAX_PAUSE: Duration = Duration::from_millis(600);
/// A call that takes so long is stuck.
const CALL_TIMEOUT: Duration = Duration::from_secs(110);
/// Length of a freeze after which a mount may have lost its exclusive leases (R40).
const LONG_FREEZE: Duration = Duration::from_secs(13);
/// Size of objects: the smallest one, so that some files have several objects.
const OBJECT_BYTES: usize = 64 << 10;
/// Budget of a cache that evicts records and gives back leases all the time.
const TINY_CACHE_BYTES: u64 = 16 << 10;
/// Name under which calls are counted that did not wait for the cluster.
pub const LOCAL_CALLS: &str = "mount: local";
/// Name under which the calls of mounts are counted that had a lease on a single file.
pub const CALLS_WITH_FILE_LEASES: &str = "mount: file lease";
/// Name under which reported losses of changes are counted.
pub const LOSSES: &str = "mount: losses";

/// Returns the directories that the administrator may make subtrees.
pub(crate) fn dirs() -> impl Iterator<Item = String> {
    TREES.into_iter().flat_map(|(root, _)| ["", "/d", "/e"].map(|below| format!("{root}{below}")))
}

/// The clients of the load, by number. The plain client follows after the mounts.
pub(crate) struct MountLoad<'a> {
    shared: &'a SharedState,
    mounts: Vec<(String, RefCell<Rc<Mount>>)>,
    plain: PlainClient,
    /// The number of times that a mount has reported lost changes.
    losses: Cell<u64>,
    /// The number of long freezes that are still to come.
    long_freezes: Cell<u64>,
    tally: RefCell<Tally>,
}

impl<'a> MountLoad<'a> {
    /// Runs `steps` rows of calls on each tree, and reads all trees through all clients after the faults.
    pub async fn run(
        shared: &'a SharedState,
        client: Client,
        hosts: Vec<String>,
        seed: u64,
        steps: u64,
    ) -> Result<Tally, String> {
        let (mut dice, mut mounts) = (ChaCha8Rng::seed_from_u64(seed ^ 0x1ea5e), Vec::new());
        let admin = client.mon().ok_or("no mon")?.admin();
        admin.set_setting(OBJECT_SIZE, &OBJECT_BYTES.to_string()).await.map_err(|error| error.to_string())?;
        for host in hosts {
            let bytes = if dice.random_bool(0.25) { TINY_CACHE_BYTES } else { CacheOptions::default().bytes };
            let options = CacheOptions { bytes, writes_back: dice.random_bool(0.9) };
            let disk = seed.is_multiple_of(2).then(|| Arc::clone(&shared.cache_disk));
            let mount = Mount::with_disk(shared.machine(&host), options, disk).await?;
            mounts.push((host, RefCell::new(Rc::new(mount))));
        }
        let (plain, long_freezes) = (PlainClient::new(client), Cell::new(u64::from(seed.is_multiple_of(3))));
        let load = Self { shared, mounts, plain, losses: Cell::new(0), long_freezes, tally: RefCell::default() };
        let mut workers: Vec<_> = (0..TREES.len()).map(|number| Worker::new(&load, number, dice.random())).collect();
        try_join_all(workers.iter_mut().map(|worker| worker.run(steps))).await?;
        shared.worker_done();
        shared.wait_until_healed().await;
        try_join_all(workers.iter_mut().map(Worker::read_all)).await?;
        for mount in (0..load.mounts.len()).filter_map(|client| load.mount(client)) {
            mount.unmount().await.map_err(|error| format!("unmount: {error}"))?;
        }
        Ok(load.tally.take())
    }

    fn mount(&self, client: usize) -> Option<Rc<Mount>> {
        self.mounts.get(client).map(|(_, mount)| Rc::clone(&mount.borrow()))
    }

    async fn call(&self, client: usize, call: Syscall<'_>) -> Result<pando_client::Result<String>, String> {
        let began = Instant::now();
        let answer = match self.mount(client) {
            Some(mount) => timeout(CALL_TIMEOUT, mount.call(call)).await,
            None => timeout(CALL_TIMEOUT, Box::pin(self.plain.call(call))).await,
        };
        self.tally.borrow_mut().count(if began.elapsed().is_zero() { LOCAL_CALLS } else { "mount: waited" });
        if self.mount(client).is_some_and(|mount| mount.cache.contents().file_leases > 0) {
            self.tally.borrow_mut().count(CALLS_WITH_FILE_LEASES);
        }
        answer.map_err(|_| format!("client {client}: {:.100} does not end", format!("{call:?}")))
    }

    /// Sometimes breaks the connections of a mount, crashes a rank, or lets a mount read a tree. The answers are not
    /// checked: the reads cause grants and downgrades during other calls, and are dropped at any moment.
    async fn disturb(&self, client: usize, root: &str, mut dice: ChaCha8Rng) {
        let delay = dice.random_range(Duration::ZERO..MAX_DISTURBANCE_DELAY);
        let Some((host, _)) = self.mounts.get(client) else { return };
        if dice.random_bool(0.1) {
            self.shared.schedule_fault(delay, (Fault::Reset(host.clone()), None));
        } else if dice.random_bool(0.015) {
            let Some(rank) = self.plain.client.map().root_subtree().map(|root| root.owner.0) else { return };
            self.shared.schedule_fault(delay, faults::crash(format!("mds-{rank}"), MAX_PAUSE));
        }
        let reader = if dice.random_bool(0.4) { client } else { dice.random_range(0..4 * self.mounts.len()) };
        let Some(mount) = self.mount(reader) else { return };
        let inode = |ino| mount.cache.inode(ino, Caller::default());
        let reading = mount.machine.run(async {
            sleep(delay).await;
            let found = inode(Ino::ROOT.0).find(&root.as_bytes()[1..]).await.ok().and_then(|found| found.value);
            let mut dirs = Vec::from_iter(found.map(|root| root.ino()));
            while let Some(dir) = dirs.pop() {
                let Ok(listing) = inode(dir).read_dir(b"").await else { return };
                for entry in listing.0 {
                    if entry.kind() == FileKind::Directory {
                        dirs.push(entry.ino());
                    } else if let Ok(file) = inode(entry.ino()).open(false, 0).await {
                        let _ = file.read_at(0, INLINE).await;
                    }
                }
            }
        });
        reading.await;
    }

    /// Syncs all mounts, and counts the losses that they report. A mount whose session has ended gets a new one.
    async fn sync(&self) -> Result<(), String> {
        for (client, (host, mount)) in self.mounts.iter().enumerate() {
            let has_ended = || mount.borrow().cache.client().is_ended();
            if self.call(client, Syscall::Sync).await?.is_err() || has_ended() {
                self.shared.check_loss_is_allowed(host)?;
                self.losses.update(|losses| losses + 1);
                self.tally.borrow_mut().count(LOSSES);
            }
            if has_ended() {
                let next = Mount::start(self.shared.machine(host), CacheOptions::default()).await?;
                if has_ended() { drop(mount.replace(Rc::new(next))) } else { drop(next.unmount().await) }
            }
        }
        Ok(())
    }
}

/// The calls on one tree.
struct Worker<'a> {
    load: &'a MountLoad<'a>,
    /// The index in [`TREES`].
    number: usize,
    root: &'static str,
    /// The client that makes the next call.
    client: usize,
    model: Tree,
    /// The files that no call has touched since the last sync. No loss may change them.
    synced: BTreeMap<String, String>,
    /// The client that has removed the last name of each open file.
    removers: BTreeMap<usize, usize>,
    /// The number of losses before the tree was created.
    losses: u64,
    dice: ChaCha8Rng,
}

impl<'a> Worker<'a> {
    fn new(load: &'a MountLoad<'a>, number: usize, seed: u64) -> Self {
        let (root, client, losses) = (TREES[number].0, number % load.mounts.len(), load.losses.get());
        let (model, dice) = (Tree::new(root), ChaCha8Rng::seed_from_u64(seed));
        Self { load, number, root, client, model, synced: BTreeMap::new(), removers: BTreeMap::new(), losses, dice }
    }

    async fn run(&mut self, steps: u64) -> Result<(), String> {
        let load = self.load;
        load.plain.client.create_dir(self.root).await.map_err(|error| error.to_string())?;
        for _ in 0..steps {
            let disturbing = load.disturb(self.client, self.root, ChaCha8Rng::from_rng(&mut self.dice));
            tokio::select! {
                biased;
                () = disturbing.then(|()| std::future::pending()) => {}
                row = self.run_row() => row?,
            }
            if let Some((host, _)) = load.mounts.get(self.client)
                && self.dice.random_bool(0.05)
                && load.long_freezes.take() > 0
            {
                load.shared.schedule_fault(Duration::ZERO, faults::freeze(host.clone(), LONG_FREEZE));
            }
            if self.dice.random_bool(TREES[self.number].1) {
                self.client = self.dice.random_range(0..=load.mounts.len());
            }
            match self.dice.random_range(0..12) {
                0 => drop(self.sync().await?),
                1..=6 => sleep(self.dice.random_range(Duration::ZERO..MAX_PAUSE)).await,
                _ => {}
            }
        }
        Ok(())
    }

    async fn run_row(&mut self) -> Result<(), String> {
        // Each row leaves out other kinds of calls. Rows without ordinary requests build long logs.
        let (began, kinds) = (Instant::now(), self.dice.random::<u64>() | 1 << 7);
        for _ in 0..2 * self.dice.random_range(1..=MAX_CALLS_IN_A_ROW) {
            let kind = self.dice.random_range(0..u64::BITS);
            if kinds >> kind & 1 == 1 && began.elapsed() < MAX_ROW_TIME {
                self.random_call(kind).await?;
            }
        }
        Ok(())
    }

    /// Returns the file descriptors of a client in this tree.
    fn fds(&self, client: usize) -> std::ops::Range<usize> {
        let first = (self.number * (self.load.mounts.len() + 1) + client) * FDS_PER_CLIENT;
        first..first + FDS_PER_CLIENT
    }

    /// Draws a path that probably exists, and any path.
    fn draw_paths(&mut self, of_dirs: bool) -> (String, String) {
        let (dirs, names) = (self.model.paths(true), if of_dirs { &DIR_NAMES[..] } else { &FILE_NAMES[..] });
        let dice = &mut self.dice;
        let [one, other] = [(); 2].map(|()| format!("{}/{}", dirs.choose(dice).unwrap(), names.choose(dice).unwrap()));
        let existing = self.model.paths(of_dirs).choose(dice).filter(|path| *path != self.root).cloned();
        (existing.filter(|_| dice.random_bool(0.9)).unwrap_or(one), other)
    }

    fn draw_size(&mut self) -> usize {
        let limit = *[1, 100, 1000, INLINE, 4 * INLINE].choose(&mut self.dice).unwrap();
        let limit = if self.dice.random_bool(0.02) { 2 * OBJECT_BYTES } else { limit };
        self.dice.random_range(0..limit)
    }

    async fn random_call(&mut self, kind: u32) -> Result<(), String> {
        let ((file, new_file), (dir, new_dir)) = (self.draw_paths(false), self.draw_paths(true));
        let data = format!("{:04x}|", self.dice.random::<u16>()).repeat(1 + self.draw_size() / 5);
        let (fd, size) = (self.dice.random_range(self.fds(self.client)), self.draw_size() as u64);
        let call = match kind {
            0..=2 if self.model.paths(true).len() < MAX_DIRS => Syscall::Mkdir(&new_dir),
            0..=3 => Syscall::Rmdir(&dir),
            4..=5 => Syscall::Rename(&dir, &new_dir),
            6 => Syscall::Exchange(&dir, &new_dir),
            7..=14 => Syscall::Put(&new_file, &data),
            15..=18 => Syscall::Unlink(&file),
            19..=22 => Syscall::Rename(&file, &new_file),
            23 => Syscall::Exchange(&file, &new_file),
            24..=26 => Syscall::Link(&file, &new_file),
            27..=29 => Syscall::Truncate(&file, size),
            30..=35 => Syscall::Get(&file),
            36..=38 => Syscall::Stat(&file),
            39..=40 => Syscall::Stat(&new_file),
            41 => Syscall::Stat(&dir),
            42 => Syscall::List(&dir),
            43 => Syscall::List(self.root),
            _ if self.model.links_of_open(fd).is_none() => Syscall::Open(fd, &file),
            44..=47 => Syscall::Write(fd, Some(size), &data),
            48..=51 => Syscall::Write(fd, None, &data),
            52..=55 => Syscall::Read(fd),
            56..=57 => Syscall::Fstat(fd),
            58 => Syscall::Fsync(fd),
            _ => Syscall::Close(fd),
        };
        self.check(call).await
    }

    /// Runs a call, and compares the answer with that of the model.
    async fn check(&mut self, call: Syscall<'_>) -> Result<(), String> {
        let (client, expected) = (self.client, self.model.call(call));
        self.note_effects(call);
        let answer = self.load.call(client, call).await?;
        let seen = answer.clone().map_err(|error| error.errno());
        // R33: a mount whose lease has ended by time could not register its open files.
        if let Syscall::Read(fd) | Syscall::Write(fd, ..) | Syscall::Fstat(fd) = call
            && seen == Err(Errno::ESTALE)
            && self.load.mount(client).is_some()
            && self.removers.get(&fd).is_some_and(|remover| *remover != client)
        {
            self.load.tally.borrow_mut().count("mount: stale");
            return Box::pin(self.check(Syscall::Close(fd))).await;
        }
        if seen == expected || !self.sync().await? {
            return Ok(());
        }
        let difference = match (&answer, &expected) {
            (Ok(seen), Ok(expected)) => {
                let at = seen.bytes().zip(expected.bytes()).take_while(|(one, other)| one == other).count();
                let show = |text: &str| format!("{:.40} of {} bytes", format!("{:?}", &text[at..]), text.len());
                format!("at {at}: {} instead of {}", show(seen), show(expected))
            }
            _ => format!("{:.300} instead of {:.40}", format!("{answer:?}"), format!("{expected:?}")),
        };
        Err(format!("I5: client {client} in {}: {:.80} gives {difference}", self.root, format!("{call:?}")))
    }

    fn note_effects(&mut self, call: Syscall<'_>) {
        self.synced.retain(|path, content| match call {
            // After a loss, a rename may succeed that fails in the model.
            Syscall::Rename(one, other) | Syscall::Exchange(one, other) => {
                !is_within(path, one) && !is_within(path, other)
            }
            _ => self.model.unshared_content(path) == Some(content),
        });
        for fd in self.fds(0).start..self.fds(self.load.mounts.len()).end {
            match self.model.links_of_open(fd) {
                Some(0) => drop(self.removers.entry(fd).or_insert(self.client)),
                _ => drop(self.removers.remove(&fd)),
            }
        }
    }

    /// Makes all changes durable. After a loss, checks the synced files, begins an empty tree, and returns false.
    async fn sync(&mut self) -> Result<bool, String> {
        let (load, plain) = (self.load, &self.load.plain.client);
        load.sync().await?;
        if self.losses == load.losses.get() {
            let with_content = |path: String| self.model.unshared_content(&path).map(|content| (path, content.clone()));
            self.synced = self.model.paths(false).into_iter().filter_map(with_content).collect();
            return Ok(true);
        }
        for (path, content) in &self.synced {
            if !plain.read(path).await.is_ok_and(|data| data == *content) {
                return Err(format!("R41: {path} was synced, and has changed with a loss"));
            }
        }
        for (client, fd) in (0..=load.mounts.len()).flat_map(|client| self.fds(client).map(move |fd| (client, fd))) {
            let _ = load.call(client, Syscall::Close(fd)).await?;
        }
        let emptied = plain.remove_dir_all(self.root).await.and(plain.create_dir(self.root).await);
        *self = Self::new(load, self.number, self.dice.random());
        emptied.map(|()| false).map_err(|error| error.to_string())
    }

    /// Reads the whole tree through each client, and passes the files to the verifier.
    async fn read_all(&mut self) -> Result<(), String> {
        self.sync().await?;
        for client in 0..=self.load.mounts.len() {
            self.client = client;
            let (dirs, files) = (self.model.paths(true), self.model.paths(false));
            let listings = dirs.iter().flat_map(|dir| [Syscall::Stat(dir), Syscall::List(dir)]);
            for call in listings.chain(files.iter().flat_map(|file| [Syscall::Stat(file), Syscall::Get(file)])) {
                self.check(call).await?;
            }
        }
        self.load
            .shared
            .files
            .lock()
            .extend(self.synced.iter().map(|(path, data)| (path.clone(), data.clone().into())));
        Ok(())
    }
}
