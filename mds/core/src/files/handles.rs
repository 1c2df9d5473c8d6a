//! Open handles of sessions. They are in memory only: they travel with their subtree, and clients register them again
//! after a failover (R19).

mod travel;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_proto::mds::OpenFlag;
use pando_proto::{ClientId, Ino};
use rustc_hash::FxHashMap;

use crate::files::object_writers::WriterEnd;

use crate::subtree::cross_subtree::types::{HandleState, Holders};

/// Open handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Handle {
    /// The open inode.
    pub ino: Ino,
    /// Sum of `OpenFlag`.
    pub flags: u32,
    /// The session may write objects, and may have written some that it has not reported yet (R23).
    pub granted: bool,
    /// Root opened the file. Writes keep the setuid and setgid bits.
    pub privileged: bool,
}

impl Handle {
    pub fn writes(self) -> bool {
        self.flags & OpenFlag::Write as u32 != 0
    }
}

/// Handles of one inode.
#[derive(Clone, Copy, Debug, Default)]
struct InodeHandles {
    /// Number of open handles.
    open: u32,
    /// Number of handles for writes.
    writing: u32,
    /// Number of handles that may have written objects.
    granted: u32,
    /// The inode has no name. The last close removes it.
    is_orphan: bool,
    /// End of the range that is reserved for appends to objects.
    append_end: u64,
    /// The longest time that a client has asked for, since no range was reserved (R60).
    append_millis: u32,
    /// No other ranges are reserved, also not from before a restart.
    appends_known: bool,
    /// A session has registered a handle from before a restart.
    reclaimed: bool,
}

/// Change of the handles, part of a [`CacheDelta`](crate::cache::delta::CacheDelta).
#[derive(Clone, Copy, Debug)]
pub(crate) enum HandleChange {
    Open(ClientId, u64, Handle),
    Close(ClientId, u64, WriterEnd),
    Granted(ClientId, u64),
    /// The session has named a handle that came from the previous owner.
    Confirmed(ClientId, u64),
    Orphan(Ino),
    /// An orphan has got a name (R98).
    Named(Ino),
    ReserveAppend(Ino, u64),
    /// Sets the time that the clients with reserved ranges have asked for, in milliseconds.
    AppendTime(Ino, u32),
    /// The inode belongs to another subtree from now on, with its handles.
    Transferred(Ino),
}

#[derive(Debug, Default)]
pub(crate) struct Handles {
    sessions: FxHashMap<ClientId, BTreeMap<u64, Handle>>,
    inodes: FxHashMap<Ino, InodeHandles>,
    /// The handles that may write objects.
    writers: BTreeSet<(ClientId, u64)>,
    /// The handles of programs that run (R89).
    programs: BTreeSet<(Ino, ClientId, u64)>,
    /// The handles from the previous owner that their sessions have not named yet.
    unconfirmed: BTreeSet<(ClientId, u64)>,
    total: usize,
    /// The sizes of the open files without a name, and their sum (R119).
    unnamed: FxHashMap<Ino, u64>,
    unnamed_bytes: u64,
}

/// Memory of a handle: its entry, its share of a tree node, and the entry of its inode.
pub(crate) const HANDLE_BYTES: usize = (8 + size_of::<Handle>()) * 2 + (size_of::<InodeHandles>() + 16) * 2;

impl Handles {
    pub fn get(&self, client: ClientId, handle: u64) -> Option<Handle> {
        self.sessions.get(&client)?.get(&handle).copied()
    }

    pub fn session_count(&self, client: ClientId) -> usize {
        self.sessions.get(&client).map_or(0, BTreeMap::len)
    }

    pub fn bytes(&self) -> usize {
        self.total * HANDLE_BYTES
    }

    pub fn is_open(&self, ino: Ino) -> bool {
        self.inodes.contains_key(&ino)
    }

    /// Returns true if one of the chosen inodes is open.
    pub fn is_any_open(&self, is_chosen: impl Fn(Ino) -> bool) -> bool {
        // All inodes are checked, so their order does not matter.
        #[allow(clippy::disallowed_methods)]
        self.inodes.keys().any(|ino| is_chosen(*ino) && self.is_open(*ino))
    }

    /// True if a session has a handle of the inode. The call searches all its handles.
    pub fn is_open_in(&self, client: ClientId, ino: Ino) -> bool {
        self.sessions.get(&client).is_some_and(|handles| handles.values().any(|handle| handle.ino == ino))
    }

    /// Returns the inodes that a session has open for writing.
    pub fn written_by(&self, client: ClientId) -> impl Iterator<Item = Ino> {
        let handles = self.sessions.get(&client).into_iter().flat_map(|handles| handles.values());
        handles.filter(|handle| handle.writes()).map(|handle| handle.ino)
    }

    /// Returns the number of handles for writes of an inode.
    pub fn writing(&self, ino: Ino) -> u32 {
        self.inodes.get(&ino).map_or(0, |count| count.writing)
    }

    pub fn has_writer(&self, ino: Ino) -> bool {
        self.writing(ino) > 0
    }

    /// True if the handle is the last one of an orphan.
    pub fn is_last_of_orphan(&self, handle: Handle) -> bool {
        self.inodes.get(&handle.ino).is_some_and(|count| count.open == 1 && count.is_orphan)
    }

    /// Number of handles that may have written objects beyond the file's size.
    pub fn granted(&self, ino: Ino) -> u32 {
        self.inodes.get(&ino).map_or(0, |count| count.granted)
    }

    /// Returns the inodes whose objects other sessions than `client` may write.
    pub fn granted_to_others(&self, client: ClientId) -> Vec<Ino> {
        let others = self.writers.iter().filter(|(writer, _)| *writer != client);
        others.filter_map(|(writer, number)| Some(self.get(*writer, *number)?.ino)).collect()
    }

    /// Returns the programs that other sessions than `client` run.
    pub fn run_by_others(&self, client: ClientId) -> BTreeSet<Ino> {
        self.programs.iter().filter(|(_, runner, _)| *runner != client).map(|(ino, ..)| *ino).collect()
    }

    /// Returns true if another session than `client` runs this program.
    pub fn is_run_by_other(&self, client: ClientId, ino: Ino) -> bool {
        let of_inode = self.programs.range((ino, ClientId(0), 0)..).take_while(|(program, ..)| *program == ino);
        of_inode.map(|(_, runner, _)| *runner).any(|runner| runner != client)
    }

    /// Returns the sum of the sizes of the open files without a name.
    pub fn unnamed_bytes(&self) -> u64 {
        self.unnamed_bytes
    }

    /// Notes the size of an open file without a name, or 0 for any other file.
    pub fn set_unnamed_size(&mut self, ino: Ino, size: u64) {
        let size = if size > 0 && self.is_open(ino) { size } else { 0 };
        let before = if size > 0 { self.unnamed.insert(ino, size) } else { self.unnamed.remove(&ino) };
        self.unnamed_bytes = self.unnamed_bytes.wrapping_sub(before.unwrap_or(0)).wrapping_add(size);
    }

    pub fn append_end(&self, ino: Ino) -> u64 {
        self.inodes.get(&ino).map_or(0, |count| count.append_end)
    }

    /// Returns the time that the clients with reserved ranges have asked for (R60).
    pub fn append_time(&self, ino: Ino) -> Duration {
        Duration::from_millis(self.inodes.get(&ino).map_or(0, |count| count.append_millis.into()))
    }

    /// True if ranges for appends may be reserved from before a restart, for sessions that have reclaimed their handles
    /// or still may (`grace`).
    pub fn appends_are_unknown(&self, ino: Ino, grace: bool) -> bool {
        let count = self.inodes.get(&ino).copied().unwrap_or_default();
        !count.appends_known && (count.reclaimed || grace)
    }

    pub fn apply(&mut self, change: HandleChange) {
        match change {
            HandleChange::Open(client, number, handle) => self.open(client, number, handle),
            HandleChange::Close(client, number, _) => {
                self.close(client, number);
            }
            HandleChange::Granted(client, number) => {
                let handle = self.sessions.get_mut(&client).and_then(|handles| handles.get_mut(&number));
                let Some(handle) = handle.filter(|handle| !handle.granted) else { return };
                handle.granted = true;
                self.writers.insert((client, number));
                self.inodes.entry(handle.ino).or_default().granted += 1;
            }
            HandleChange::Confirmed(client, number) => {
                self.unconfirmed.remove(&(client, number));
            }
            HandleChange::Orphan(ino) | HandleChange::Named(ino) => {
                if let Some(count) = self.inodes.get_mut(&ino) {
                    count.is_orphan = matches!(change, HandleChange::Orphan(_));
                }
            }
            HandleChange::ReserveAppend(ino, end) => {
                if let Some(count) = self.inodes.get_mut(&ino) {
                    count.append_end = end;
                    count.appends_known = true;
                }
            }
            HandleChange::AppendTime(ino, millis) => {
                if let Some(count) = self.inodes.get_mut(&ino) {
                    count.append_millis = millis;
                }
            }
            HandleChange::Transferred(ino) => {
                for one in self.holders(ino).handles {
                    self.close(one.client, one.handle);
                }
            }
        }
    }

    /// Open handles of an inode.
    pub fn holders(&self, ino: Ino) -> Holders {
        let Some(count) = self.inodes.get(&ino) else { return Holders::default() };
        let mut handles = Vec::with_capacity(count.open as usize);
        for (client, of_session) in &self.sessions {
            let here = of_session.iter().filter(|(_, handle)| handle.ino == ino);
            handles.extend(here.map(|(number, handle)| HandleState {
                client: *client,
                handle: *number,
                flags: handle.flags,
                granted: handle.granted,
                privileged: handle.privileged,
            }));
        }
        handles.sort_unstable_by_key(|one| (one.client, one.handle));
        Holders { handles, append: (count.append_end, count.appends_known), silent: Vec::new() }
    }

    /// Sessions with handles, in order.
    pub fn sessions(&self) -> Vec<ClientId> {
        let mut sessions = Vec::with_capacity(self.sessions.len());
        for (client, handles) in &self.sessions {
            if !handles.is_empty() {
                sessions.push(*client);
            }
        }
        sessions.sort_unstable();
        sessions
    }

    fn open(&mut self, client: ClientId, number: u64, handle: Handle) {
        // A number names one handle of a session. The client may have reclaimed the handle before its inode arrived
        // from another subtree.
        if self.get(client, number).is_some_and(|before| before.ino != handle.ino) {
            return;
        }
        let before = self.sessions.entry(client).or_default().insert(number, handle);
        let count = self.inodes.entry(handle.ino).or_default();
        if before.is_none() {
            self.total += 1;
            count.open += 1;
        }
        count.writing += u32::from(handle.writes());
        count.writing -= before.map_or(0, |before| u32::from(before.writes()));
        count.granted += u32::from(handle.granted);
        count.granted -= before.map_or(0, |before| u32::from(before.granted));
        // Only reclaimed handles are granted from the start.
        count.reclaimed |= handle.granted;
        if handle.granted {
            self.writers.insert((client, number));
        }
        if handle.flags & OpenFlag::Execute as u32 != 0 {
            self.programs.insert((handle.ino, client, number));
        }
    }

    /// Closes a handle. Returns the inode if this was its last handle.
    fn close(&mut self, client: ClientId, number: u64) -> Option<Ino> {
        let handles = self.sessions.get_mut(&client)?;
        let handle = handles.remove(&number)?;
        if handles.is_empty() {
            self.sessions.remove(&client);
        }
        self.total -= 1;
        self.writers.remove(&(client, number));
        self.unconfirmed.remove(&(client, number));
        self.programs.remove(&(handle.ino, client, number));
        let count = self.inodes.get_mut(&handle.ino)?;
        count.open -= 1;
        count.writing -= u32::from(handle.writes());
        count.granted -= u32::from(handle.granted);
        if count.open > 0 {
            return None;
        }
        self.set_unnamed_size(handle.ino, 0);
        self.inodes.remove(&handle.ino);
        Some(handle.ino)
    }

    /// Closes all handles of a session. Returns the inodes whose last handle was closed.
    pub fn close_session(&mut self, client: ClientId) -> Vec<Ino> {
        let numbers: Vec<u64> = self.sessions.get(&client).into_iter().flat_map(BTreeMap::keys).copied().collect();
        numbers.into_iter().filter_map(|number| self.close(client, number)).collect()
    }
}

impl crate::Namespace {
    /// Returns true if the chosen sessions together have more than so many handles.
    pub fn has_more_handles(&self, is_chosen: impl Fn(&ClientId) -> bool, count: usize) -> bool {
        let handles = &self.handles;
        let of_chosen = || handles.sessions().into_iter().filter(is_chosen).map(|it| handles.session_count(it));
        handles.total > count && of_chosen().sum::<usize>() > count
    }
}
