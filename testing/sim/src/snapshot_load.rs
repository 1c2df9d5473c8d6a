//! Snapshots and clones under faults (R102 to R108).
//!
//! One client changes a tree over several subtrees, with links and renames that leave it. It notes each state. Another
//! client makes snapshots meanwhile. Each one has to be a state from the time of its call, and may never change. That
//! client also clones, changes the clones, makes snapshots of them, and removes all of these in any order.
//! It reads the snapshots through all ranks, none of which may show one after its removal (R107).

mod changes;

use std::cell::RefCell;
use std::time::Duration;

use pando_client::internal::reads_at_other_ranks;
use pando_client::{Client, DifferenceKind, Errno, Error};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use self::changes::ChangingTree;
pub(crate) use self::changes::OBJECT_BYTES;
use crate::load::Tally;
use crate::mount::{Mount, PlainClient, Syscall};
use crate::tree::View;

/// The name under which a run counts the snapshots that it has compared with the states of the writer.
pub const CHECKED: &str = "checked snapshot";
/// The name under which a run counts the reads that another rank than the owner has answered.
pub const READ_AT_OTHER_RANK: &str = "read at another rank";
const ALL: &str = "/snap";
const TOP: &str = "/snap/in";
/// The directories of the writer, which the administrator splits and moves.
pub(crate) const DIRS: [&str; 6] = [TOP, "/snap/in/a", "/snap/in/a/b", "/snap/in/c", "/snap/out", "/snap/out/d"];
/// The longest pauses of both clients.
const WRITER_PAUSE: Duration = Duration::from_millis(120);
const KEEPER_PAUSE: Duration = Duration::from_millis(600);
/// The paths of a removed snapshot that the keeper looks for.
const PROBES_AFTER_REMOVAL: usize = 2;

/// The states of the tree. The last one may be under way.
#[derive(Default)]
pub(crate) struct History {
    states: Vec<View>,
    /// The position of the last state whose change has returned.
    completed: usize,
    is_over: bool,
    /// A mount has reported lost changes, so the states are wrong (R42).
    has_losses: bool,
}

/// The client that changes the tree.
pub(crate) enum Writer {
    Plain(PlainClient),
    Mount(Mount),
}

impl Writer {
    async fn call(&self, call: Syscall<'_>) -> Result<String, Error> {
        match self {
            Self::Plain(client) => client.call(call).await,
            Self::Mount(mount) => mount.call(call).await,
        }
    }

    pub async fn run(&self, client: &Client, history: &RefCell<History>, seed: u64, steps: u64) -> Result<(), String> {
        let mut dice = ChaCha8Rng::seed_from_u64(seed ^ 0x5a9);
        for dir in DIRS {
            client.create_dir_all(dir).await.map_err(text)?;
        }
        let mut tree = ChangingTree::with_dirs(DIRS.map(str::to_owned).into());
        history.borrow_mut().states.push(tree.view(TOP));
        let writing = async {
            for step in 1..=steps as usize {
                let change = tree.change(&mut dice, 0);
                history.borrow_mut().states.push(tree.view(TOP));
                self.call(change.as_call()).await.map_err(|error| format!("{change:?}: {error}"))?;
                history.borrow_mut().completed = step;
                tokio::time::sleep(dice.random_range(Duration::ZERO..WRITER_PAUSE)).await;
            }
            Ok::<_, String>(())
        };
        let written = writing.await;
        for close in tree.close_all() {
            let _ = self.call(close.as_call()).await;
        }
        let has_losses = match self {
            Self::Mount(mount) => mount.unmount().await.is_err(),
            Self::Plain(_) => false,
        };
        history.borrow_mut().has_losses = has_losses;
        history.borrow_mut().is_over = true;
        if has_losses {
            return Ok(());
        }
        written?;
        expect(client, ALL, &tree.view(ALL)).await
    }
}

fn text(error: Error) -> String {
    error.to_string()
}

async fn expect(client: &Client, top: &str, expected: &View) -> Result<(), String> {
    let seen = changes::read(client, top).await.map_err(text)?;
    if seen == *expected { Ok(()) } else { Err(format!("R104: in {top}, {}", changes::difference(&seen, expected))) }
}

/// A snapshot that the keeper has.
struct Kept {
    dir: String,
    name: String,
    view: View,
}

impl Kept {
    fn path(&self) -> String {
        format!("{}/.snapshots/{}", self.dir, self.name)
    }
}

/// The client that makes snapshots and clones.
pub(crate) struct Keeper<'h> {
    plain: PlainClient,
    history: &'h RefCell<History>,
    dice: ChaCha8Rng,
    snapshots: Vec<Kept>,
    clones: Vec<(String, ChangingTree)>,
    /// The trees of cuts that were no state of the writer. That is an error unless the writer has lost changes.
    mismatches: Vec<String>,
    step: u64,
    pub tally: Tally,
}

impl<'h> Keeper<'h> {
    pub fn new(client: Client, history: &'h RefCell<History>, seed: u64) -> Self {
        Self {
            plain: PlainClient::new(client),
            history,
            dice: ChaCha8Rng::seed_from_u64(seed ^ 0xc10e),
            snapshots: Vec::new(),
            clones: Vec::new(),
            mismatches: Vec::new(),
            step: 0,
            tally: Tally::default(),
        }
    }

    /// Works until the writer has ended.
    pub async fn run(&mut self) -> Result<(), String> {
        while !self.history.borrow().is_over {
            tokio::time::sleep(self.dice.random_range(Duration::ZERO..KEEPER_PAUSE)).await;
            if !self.history.borrow().states.is_empty() {
                self.step += 1;
                self.take_step().await?;
            }
        }
        self.mismatches.pop().filter(|_| !self.history.borrow().has_losses).map_or(Ok(()), Err)
    }

    /// Returns `None` if the cluster could not make a cut now.
    fn unless_busy<T>(&mut self, outcome: Result<T, Error>) -> Result<Option<T>, String> {
        match outcome {
            Err(error) if error.errno() == Errno::EBUSY => {
                self.tally.count("busy");
                Ok(None)
            }
            outcome => outcome.map(Some).map_err(text),
        }
    }

    /// Reads a tree that was cut after the state `first`, and compares it with the states of that time.
    async fn read_cut(&mut self, path: &str, below: &str, first: usize) -> Result<View, String> {
        let part = |state: &View| -> View {
            let inside = state.iter().filter_map(|(path, it)| Some((path.strip_prefix(below)?.to_owned(), it.clone())));
            inside.filter(|(path, _)| path.starts_with('/')).collect()
        };
        let states: Vec<View> = self.history.borrow().states[first..].iter().map(part).collect();
        let view = changes::read(&self.plain.client, path).await.map_err(text)?;
        if !states.contains(&view) {
            let differences: Vec<_> = states.iter().map(|state| changes::difference(&view, state)).collect();
            self.mismatches.push(format!("R105: {path} is no state from {first} on: {differences:#?}"));
        }
        self.tally.count(CHECKED);
        Ok(view)
    }

    async fn take_step(&mut self) -> Result<(), String> {
        let client = self.plain.client.clone();
        let name = format!("s{}", self.step);
        let new_clone = format!("{ALL}-{}", self.step);
        let first = self.history.borrow().completed;
        let snapshot = (!self.snapshots.is_empty()).then(|| self.dice.random_range(0..self.snapshots.len()));
        let clone = (!self.clones.is_empty()).then(|| self.dice.random_range(0..self.clones.len()));
        match (self.dice.random_range(0..16), snapshot, clone) {
            (0 | 1, Some(at), _) => expect(&client, &self.snapshots[at].path(), &self.snapshots[at].view).await?,
            (2 | 3, Some(at), _) => self.remove_snapshot(at).await?,
            (4 | 5, Some(at), _) => {
                let source = self.snapshots[at].path();
                client.clone_tree(&source, &new_clone).await.map_err(text)?;
                let tree = ChangingTree::of_clone(&client, &source, &new_clone, &self.snapshots[at].view).await;
                self.clones.push((new_clone, tree.map_err(text)?));
            }
            (6, ..) => {
                if self.unless_busy(client.clone_tree(TOP, &new_clone).await)?.is_some() {
                    let view = self.read_cut(&new_clone, "", first).await?;
                    // The hidden snapshot is gone, so only the clone shows the links.
                    let tree = ChangingTree::of_clone(&client, &new_clone, &new_clone, &view).await;
                    self.clones.push((new_clone, tree.map_err(text)?));
                }
            }
            (7 | 8, _, Some(at)) => self.change_clone(at).await?,
            (9, _, Some(at)) => {
                let (dir, tree) = &self.clones[at];
                let kept = Kept { dir: dir.clone(), name, view: tree.view(dir) };
                if self.unless_busy(client.create_snapshot(&kept.dir, &kept.name).await)?.is_some() {
                    self.keep(kept).await?;
                }
            }
            (10, _, Some(at)) if self.dice.random_bool(0.3) => {
                client.finish_clone(&self.clones[at].0, || {}).await.map_err(text)?;
            }
            (10, _, Some(at)) => self.remove_clone(at).await?,
            (roll, ..) => {
                let below = if roll == 11 { "/a" } else { "" };
                let mut kept = Kept { dir: format!("{TOP}{below}"), name, view: View::new() };
                if self.unless_busy(client.create_snapshot(&kept.dir, &kept.name).await)?.is_some() {
                    kept.view = self.read_cut(&kept.path(), below, first).await?;
                    self.keep(kept).await?;
                }
            }
        }
        Ok(())
    }

    /// Adds a snapshot. Its quick diff against the one before has to name each path at which their walks differ (R145).
    async fn keep(&mut self, new: Kept) -> Result<(), String> {
        if let Some(old) = self.snapshots.iter().rfind(|old| old.dir == new.dir) {
            let listed = self.plain.client.diff(old.path(), new.path()).await.map_err(text)?;
            for path in old.view.keys().chain(new.view.keys()).filter(|path| !path.is_empty()) {
                let kind = listed.iter().find(|it| it.path.as_os_str() == &path[1..]).map(|it| it.kind);
                let is_right = match (old.view.get(path), new.view.get(path)) {
                    (None, _) => kind == Some(DifferenceKind::Added),
                    (_, None) => kind == Some(DifferenceKind::Removed),
                    // A view has no times.
                    (before, after) => kind.map_or(before == after, |kind| kind == DifferenceKind::Changed),
                };
                if !is_right {
                    return Err(format!("R145: the diff of {} and {} shows {path} as {kind:?}", old.path(), new.name));
                }
            }
        }
        self.snapshots.push(new);
        Ok(())
    }

    async fn change_clone(&mut self, at: usize) -> Result<(), String> {
        let tree = &mut self.clones[at].1;
        let mut changes: Vec<_> = (0..8).map(|_| tree.change(&mut self.dice, self.step)).collect();
        changes.extend(tree.close_all());
        for change in changes {
            self.plain.call(change.as_call()).await.map_err(|error| format!("{change:?}: {error}"))?;
        }
        Ok(())
    }

    async fn remove_snapshot(&mut self, at: usize) -> Result<(), String> {
        let kept = self.snapshots.swap_remove(at);
        expect(&self.plain.client, &kept.path(), &kept.view).await?;
        let client = &self.plain.client;
        client.remove_snapshot(&kept.dir, &kept.name).await.map_err(text)?;
        for path in kept.view.keys().take(PROBES_AFTER_REMOVAL).map(|path| format!("{}{path}", kept.path())) {
            if client.try_exists(&path).await.map_err(text)? {
                return Err(format!("R107: {path} outlasts its snapshot"));
            }
        }
        Ok(())
    }

    /// Removes a clone with its snapshots. Some clones are not read before, and so go without a fill.
    async fn remove_clone(&mut self, at: usize) -> Result<(), String> {
        let (dir, tree) = self.clones.swap_remove(at);
        if self.dice.random_bool(0.8) {
            expect(&self.plain.client, &dir, &tree.view(&dir)).await?;
        }
        while let Some(at) = self.snapshots.iter().position(|kept| kept.dir == dir) {
            self.remove_snapshot(at).await?;
        }
        self.plain.client.remove_dir_all(dir).await.map_err(text)
    }

    /// Checks and removes all snapshots and clones, and often their source, in any order. Pauses let the sweep work.
    pub async fn remove_all(&mut self) -> Result<(), String> {
        let mut has_source = self.dice.random_bool(0.7);
        while has_source || !self.snapshots.is_empty() || !self.clones.is_empty() {
            match self.dice.random_range(0..8) {
                0 if std::mem::take(&mut has_source) => {
                    let client = &self.plain.client;
                    let files =
                        changes::read(client, ALL).await.map_err(text)?.into_iter().filter(|(_, it)| it.is_some());
                    for (path, _) in files {
                        client.remove_file(format!("{ALL}{path}")).await.map_err(text)?;
                    }
                }
                1 => tokio::time::sleep(Duration::from_secs(4)).await,
                2..=5 if !self.snapshots.is_empty() => self.remove_snapshot(0).await?,
                6 | 7 if !self.clones.is_empty() => self.remove_clone(0).await?,
                _ => {}
            }
        }
        self.tally.done.insert(READ_AT_OTHER_RANK.to_owned(), reads_at_other_ranks(&self.plain.client));
        Ok(())
    }
}
