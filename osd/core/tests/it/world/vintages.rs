//! A file whose vintages are cut, read, dropped and thinned while it changes, with late copies of all requests (R102, R103).
//!
//! The model is a copy of the file's bytes for each vintage that is still read.

use pando_osd_core::{ObjectHeader, Thinning, VintageChange, VintageStep, check_read_generation, find_kept};
use pando_proto::generation::{vintage_of, with_vintage};
use pando_proto::osd::{ObjectId, ThinRequest};

use super::*;

const OBJECTS: usize = 3;
/// Objects in a page of headers.
const PAGE: usize = 2;
const MAX_CALLS: usize = 5;
/// Number of answered requests that may arrive again.
const MAX_LATE: usize = 16;

/// The bytes of each object. A missing object has none.
type Contents = [Vec<u8>; OBJECTS];

/// A call of the OSD's shell. The call is repeated, at any OSD, until it has an answer.
#[derive(Clone)]
enum Call {
    /// A mutation of the file. A purge if the flag is set.
    Change(Mutation, bool),
    /// A write from before the last trim of its object, which no copy or `Thin` may let through (R22).
    StaleWrite(Mutation),
    /// The read of an object that a change with this vintage has to keep first.
    ReadForCopy {
        object: ObjectKey,
        seen: u64,
        vintage: u32,
    },
    Keep(VintageChange),
    Read {
        object: ObjectKey,
        vintage: u32,
    },
    /// A `Thin` that makes the last of these steps, or else lists its next page.
    Thin(ThinRequest, Thinning, Vec<VintageChange>),
}

/// Counts of the events that a run has to reach.
#[derive(Clone, Copy, Debug, Default)]
pub struct VintageCounts {
    /// Reads that a copy has answered.
    pub copies_read: u64,
    pub thins: u64,
    /// Files that have ended, and have left nothing.
    pub freed_files: u64,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Life {
    #[default]
    Living,
    /// The file is deleted, and only late writes change it.
    Ended,
    /// A `Thin` has freed all of the file.
    Freed,
}

#[derive(Default)]
pub(super) struct KeptFile {
    /// Number of the files before this one.
    number: u64,
    life: Life,
    generation: u64,
    sequence: u64,
    present: Contents,
    /// The generation of the last trim of each object, or 0.
    trimmed: [u64; OBJECTS],
    /// The vintages that are still read.
    read: BTreeMap<u32, Contents>,
    calls: BTreeMap<u64, Call>,
    last_call: u64,
    late: VecDeque<Request>,
    pub counts: VintageCounts,
}

impl Call {
    fn request(&self) -> Request {
        let step = |change: &VintageChange| Request::Vintage(Box::new(change.clone()));
        match self {
            Self::Change(mutation, true) => Request::Purge(Box::new(Purge::new(mutation.clone()))),
            Self::Change(mutation, false) | Self::StaleWrite(mutation) => Request::Mutate(mutation.clone()),
            Self::ReadForCopy { object, .. } | Self::Read { object, .. } => Request::Read(Reads::Object(*object)),
            Self::Keep(change) => step(change),
            Self::Thin(_, _, steps) => steps.last().map_or(Request::Read(Reads::Objects), step),
        }
    }
}

/// Returns the bytes of an object in a vintage, and the key under which they are stored.
fn read_kept(disk: &Disk, object: ObjectKey, vintage: u32) -> (Vec<u8>, Option<ObjectKey>) {
    let header = disk.objects.get(&object).map(|(header, _)| *header);
    let next_after = |after| {
        let next = disk.objects.iter().find(|(key, _)| **key > after);
        Ok::<_, std::convert::Infallible>(next.map(|(key, (header, _))| (*key, *header)))
    };
    let Ok(found) = find_kept(object, header, vintage, next_after);
    assert!(found.is_none_or(|(_, header)| !header.deleted), "a tombstone is a hole");
    found.map_or((Vec::new(), None), |(key, _)| (disk.objects[&key].1.clone(), Some(key)))
}

/// Checks that each stored content of the file serves a vintage that the request names, or does not know.
fn check_thinned(disk: &Disk, request: &ThinRequest) {
    let ino = Ino(request.object.unwrap().ino);
    let present = vintage_of(request.generation);
    for (key, (header, _)) in disk.objects.iter().filter(|(_, (header, _))| !header.deleted) {
        let (object, until) = key.original().unwrap_or((*key, u32::MAX));
        let covered = vintage_of(header.generation)..until;
        let is_read = request.read_vintages.iter().any(|vintage| covered.contains(vintage));
        let is_needed = match request.has_ended {
            // A late write may raise an object that was read. The next request frees that object.
            true => is_read || *key == object && !request.read_vintages.is_empty(),
            // An object with an earlier vintage would leave a copy at its next change.
            false => is_read || covered.start >= present || *key != object && until > present,
        };
        assert!(object.ino != ino || is_needed, "R103: {object} stays for {covered:?} after {request:?}");
    }
}

impl KeptFile {
    pub fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }

    fn is_changing(&self) -> bool {
        self.calls.values().any(|call| matches!(call, Call::Change(..) | Call::StaleWrite(_)))
    }

    fn object(&self, index: usize) -> ObjectKey {
        ObjectKey { ino: Ino(400 + self.number), index: index as u64 }
    }

    fn add(&mut self, call: Call) {
        self.last_call += 1;
        self.calls.insert(self.last_call, call);
    }

    fn begin_something(&mut self, dice: &mut Dice) {
        let is_changing = self.is_changing();
        let any_read = self.read.keys().copied().nth(dice.below(self.read.len().max(1)));
        match (dice.below(16), any_read) {
            (0..=5, _) if !is_changing => self.begin_change(dice),
            // A cut fences the writers, so no change is under way.
            (6..=9, _) if !is_changing && self.life == Life::Living => {
                let vintage = vintage_of(self.generation);
                self.read.insert(vintage, self.present.clone());
                self.generation = with_vintage(self.generation, vintage + 1 + dice.below(2) as u32);
            }
            (10..=12, Some(vintage)) => self.add(Call::Read { object: self.object(dice.below(OBJECTS)), vintage }),
            (13, Some(vintage)) if self.read.len() > 2 || self.life == Life::Ended || dice.one_in(4) => {
                self.read.remove(&vintage);
            }
            (14, _) if dice.one_in(3) => self.begin_thin(),
            (14, _) if !is_changing && self.life == Life::Living => self.begin_stale_write(dice.below(OBJECTS)),
            (15, _) if self.life == Life::Living && dice.one_in(20) => self.life = Life::Ended,
            _ => {}
        }
    }

    fn mutation(&mut self, index: usize, generation: u64, kind: MutationKind) -> Mutation {
        self.sequence += 1;
        Mutation {
            session: ClientId(SESSIONS),
            sequence: self.sequence,
            low_water: self.sequence,
            generation,
            token: Default::default(),
            object: self.object(index),
            kind,
        }
    }

    fn begin_stale_write(&mut self, index: usize) {
        if let Some(before_trim) = self.trimmed[index].checked_sub(1) {
            let mutation = self.mutation(
                index,
                before_trim,
                MutationKind::Write { offset: 0, data: number(1), checksums: Default::default() },
            );
            self.add(Call::StaleWrite(mutation));
        }
    }

    fn begin_change(&mut self, dice: &mut Dice) {
        let offset = dice.below(12) as u64;
        let choice = if self.life == Life::Living { dice.below(10) } else { 9 };
        let kind = match choice {
            0 | 1 => MutationKind::Delete,
            2 => MutationKind::Truncate { size: offset },
            3 => MutationKind::Zero { offset: offset / 4, length: 20 },
            _ => MutationKind::Write { offset, data: number(dice.next()), checksums: Default::default() },
        };
        // Nobody writes with the generation of a truncation or of a purge (R22).
        let trims = u64::from(choice <= 2);
        let mutation = self.mutation(dice.below(OBJECTS), self.generation + trims, kind);
        self.generation += 2 * trims;
        self.add(Call::Change(mutation, choice == 0));
        if self.life == Life::Freed {
            // The write above comes too late, and has to fail. The next file begins.
            self.number += 1;
            self.life = Life::Living;
            self.generation = 0;
            self.present = Contents::default();
            self.trimmed = [0; OBJECTS];
        }
    }

    pub fn begin_thin(&mut self) {
        let has_ended = self.life != Life::Living;
        let request = ThinRequest {
            object: Some(ObjectId { ino: self.object(0).ino.0, ..ObjectId::default() }),
            read_vintages: self.read.keys().copied().collect(),
            generation: self.generation + u64::from(has_ended),
            has_ended,
            map_epoch: 0,
        };
        let (thinning, floor) = Thinning::begin(&request);
        self.add(Call::Thin(request, thinning, Vec::from_iter(floor)));
    }

    /// Goes on with a `Thin`, or checks its result.
    fn continue_thin(&mut self, disk: &Disk, request: ThinRequest, thinning: Thinning, steps: Vec<VintageChange>) {
        if !steps.is_empty() || thinning.next_page().is_some() {
            return self.add(Call::Thin(request, thinning, steps));
        }
        check_thinned(disk, &request);
        self.counts.thins += 1;
        let is_of_this_file = request.object.is_some_and(|object| object.ino == self.object(0).ino.0);
        if is_of_this_file && request.has_ended && request.read_vintages.is_empty() && !self.is_changing() {
            self.life = Life::Freed;
        }
    }

    /// Applies an acknowledged change to the model.
    fn apply(&mut self, mutation: &Mutation, is_purge: bool) {
        assert_eq!(mutation.object.ino, self.object(0).ino, "R103: a late write has brought a freed file back");
        let index = mutation.object.index as usize;
        if matches!(mutation.kind, MutationKind::Truncate { .. } | MutationKind::Delete) {
            self.trimmed[index] = mutation.generation;
        }
        let bytes = &mut self.present[index];
        match &mutation.kind {
            MutationKind::Write { offset, data, .. } => {
                let range = *offset as usize..*offset as usize + data.len();
                bytes.resize(bytes.len().max(range.end), 0);
                bytes[range].copy_from_slice(data);
            }
            MutationKind::Zero { offset, length } => {
                for byte in bytes.iter_mut().skip(*offset as usize).take(*length as usize) {
                    *byte = 0;
                }
            }
            MutationKind::Truncate { size } => bytes.truncate(*size as usize),
            MutationKind::Delete if is_purge => self.present[index..].fill(Vec::new()),
            MutationKind::Delete => bytes.clear(),
        }
    }

    /// Takes the answer to a write. `disk` belongs to the OSD that has answered.
    pub fn replied(&mut self, id: u64, disk: &Disk, result: Result<Reply, Error>) {
        let Some(call) = self.calls.get(&id).cloned() else { return };
        match (&call, result) {
            (_, Err(error)) if PASSING.contains(&error.reason) => return,
            (Call::Change(mutation, _), Ok(Reply::KeepFirst(object, seen))) => {
                if !self.calls.values().any(|call| matches!(call, Call::ReadForCopy { .. } | Call::Keep(_))) {
                    self.add(Call::ReadForCopy { object, seen, vintage: vintage_of(mutation.generation) });
                }
                return;
            }
            (Call::Change(mutation, is_purge), Ok(_)) => self.apply(mutation, *is_purge),
            (Call::Change(mutation, _), Err(error)) if error.reason == Reason::StaleGeneration => {
                let is_freed = mutation.object.ino != self.object(0).ino;
                assert!(is_freed || self.life != Life::Living, "{mutation:?}: {error:?}");
                self.counts.freed_files += u64::from(is_freed);
            }
            (Call::StaleWrite(_), Err(error)) if error.reason == Reason::StaleGeneration => {}
            (Call::Keep(_), Ok(Reply::Trimmed)) => {}
            (Call::Thin(request, thinning, steps), Ok(Reply::Trimmed)) => {
                self.continue_thin(disk, request.clone(), thinning.clone(), steps[..steps.len() - 1].to_vec());
            }
            (_, result) => panic!("{result:?} to {:?}", call.request()),
        }
        self.calls.remove(&id);
        self.late.push_front(call.request());
        self.late.truncate(MAX_LATE);
    }

    /// Evaluates a read on the disk of the primary.
    pub fn fetched(&mut self, id: u64, disk: &Disk) {
        match self.calls.remove(&id) {
            Some(Call::ReadForCopy { object, seen, vintage }) => {
                let (bytes, _) = read_kept(disk, object, vintage_of(seen));
                let step = VintageStep::Keep(vintage, bytes.into());
                self.add(Call::Keep(VintageChange { object, generation: seen, step }));
            }
            Some(Call::Read { object, vintage }) if object.ino == self.object(0).ino => {
                let Some(contents) = self.read.get(&vintage) else { return };
                let (bytes, key) = read_kept(disk, object, vintage);
                assert_eq!(bytes, contents[object.index as usize], "R102: vintage {vintage} of {object}");
                self.counts.copies_read += u64::from(key.is_some_and(|key| key != object));
            }
            Some(Call::Thin(request, mut thinning, _)) => {
                let first = thinning.next_page().unwrap();
                let of_file = disk.objects.range(first..ObjectKey::floor(first.ino));
                let mut page: Vec<(_, ObjectHeader)> = of_file.map(|(key, (header, _))| (*key, *header)).collect();
                let rest = page.get(PAGE).map(|(key, _)| *key);
                page.truncate(PAGE);
                page.retain(|(_, header)| !header.deleted);
                let steps = thinning.plan_page(&page, rest);
                self.continue_thin(disk, request, thinning, steps);
            }
            _ => {}
        }
    }

    /// Checks that a disk has the living file, and each vintage that is still read.
    pub fn check(&self, disk: &Disk) {
        // A reader of the living file need not know of the cuts.
        for (header, _) in (0..OBJECTS).filter_map(|index| disk.objects.get(&self.object(index))) {
            assert_eq!(check_read_generation(Some(*header), with_vintage(self.generation, 0)), Ok(()));
        }
        let present = (self.life == Life::Living).then_some((vintage_of(self.generation), &self.present));
        for (vintage, contents) in self.read.iter().map(|(vintage, contents)| (*vintage, contents)).chain(present) {
            for (index, expected) in contents.iter().enumerate() {
                let object = self.object(index);
                assert_eq!(read_kept(disk, object, vintage).0, *expected, "R102: vintage {vintage} of {object}");
            }
        }
    }
}

impl World {
    /// Begins a call for the file, or sends a request of one.
    pub(super) fn use_vintages(&mut self) {
        let file = &mut self.kept_file;
        if !self.ending && file.calls.len() < MAX_CALLS {
            file.begin_something(&mut self.dice);
        }
        let at = if self.dice.one_in(10) { self.dice.below(NODES) } else { self.map.members[0].0 as usize };
        let node = &mut self.nodes[at];
        if !node.alive || !node.lease {
            return;
        }
        let (id, request) = if !self.ending && !file.late.is_empty() && self.dice.one_in(20) {
            // Nobody waits for the answer.
            (0, file.late[self.dice.below(file.late.len())].clone())
        } else {
            let Some((id, call)) = file.calls.iter().nth(self.dice.below(file.calls.len().max(1))) else { return };
            let is_open = node.open.values().any(|open| open.operation == Operation::Vintage(*id));
            if is_open && !self.dice.one_in(20) {
                return;
            }
            (*id, call.request())
        };
        node.next_token += 1;
        node.open.insert(node.next_token, Open { client: 0, operation: Operation::Vintage(id), floor: 0 });
        node.pg.request(node.next_token, request);
        self.act(at);
    }
}
