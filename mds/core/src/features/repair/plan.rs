//! The steps that repair a tree (R114). No step deletes a content that any name leads to.
//!
//! The steps come in this order: lost directories from the top down, counts, wrong names, missing names, contents
//! without an inode, and marks. Some damage shows only after a repair, so the caller checks and plans again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::generation::vintage_of;
use pando_proto::mds::repair_request::Step;
use pando_proto::mds::{
    AddName, ChangedName, FileKind, InodeRecord, LostParts, MarkLostParts, RemoveName, ReplaceRecord, RestoreInode,
    SavedInodeRecord, SetCounts, VersionRecord,
};

use super::known::{KnownRecords, Wanted};
use super::loss::{Loss, Way};
use super::places::{Place, Places, SubtreeRoot};
use super::remnants::{self, FoundObject};
use crate::features::check::{Finding, InodeProblem, Name, body_length};
use crate::store::inode::{encode, is_dir, is_primary, unfilled};
use crate::store::pipeline::redo::decode_record;
use crate::store::records::{Key, VersionKind};

/// The result of a check, and the facts of the cluster map that a plan needs.
#[derive(Debug, Default)]
pub struct Damage {
    /// The lasting contradictions.
    pub findings: Vec<Finding>,
    /// The losses, each with its way if a walk has found it.
    pub losses: Vec<(Loss, Option<Way>)>,
    /// The objects that belong to no file, by the inode that has written them.
    pub objects: BTreeMap<Ino, Vec<FoundObject>>,
    /// The roots of the subtrees.
    pub roots: BTreeMap<Ino, SubtreeRoot>,
    /// The size of the objects of new files.
    pub object_size: u64,
    /// The sweep of the versions runs (R103).
    pub has_versions: bool,
    /// The number of the last loss of a placement group.
    pub loss_number: u64,
}

/// One change of records.
#[derive(Clone, Debug)]
pub struct PlannedStep {
    /// The inode that the step repairs. After a step that has failed, the later ones for this inode must not run.
    pub ino: Ino,
    /// The path for people.
    pub path: Vec<u8>,
    /// The effect, as one word for programs and as a text for people.
    pub effect: (&'static str, &'static str),
    /// The request to a rank.
    pub step: Step,
}

/// An ordinary rename of a temporary name, after all steps.
#[derive(Clone, Debug)]
pub struct Move {
    /// The temporary path.
    pub from: Vec<u8>,
    /// The path in `/lost+found`.
    pub to: Vec<u8>,
}

/// All that one round of a repair does.
#[derive(Debug, Default)]
pub struct Plan {
    /// The steps, in their order.
    pub steps: Vec<PlannedStep>,
    /// The renames, in their order.
    pub moves: Vec<Move>,
    /// The root subtree gets a directory whose former subtree is not known.
    pub adopts_directory: bool,
    /// The path of each finding, and then of each loss. Where the way is lost, it is the path after the repair.
    pub paths: Vec<Option<Vec<u8>>>,
}

impl Plan {
    /// Drops the steps that free earlier contents. A file that the check has missed may still share them.
    pub fn keep_earlier_contents(&mut self) {
        self.steps.retain(|step| step.effect != FREE_VERSIONS);
    }
}

const RESTORE_DIRECTORY: (&str, &str) = ("restore-directory", "recreate the lost directory, for root only");
const RESTORE_FILE: (&str, &str) = ("restore-file", "give a content without an inode a new one, for root only");
const ADD_NAME: (&str, &str) = ("add-name", "give the surviving inode this name");
const REMOVE_NAME: (&str, &str) = ("remove-name", "remove the name, which has lost its inode");
const SET_COUNTS: (&str, &str) = ("set-counts", "correct the counts of links and entries");
const MARK: (&str, &str) = ("mark", "let reads fail instead of returning zeros");
const MARK_NAMELESS: (&str, &str) =
    ("mark", "let reads of an open file without a name fail instead of returning zeros");
const KEEP_ORIGIN: (&str, &str) = ("keep-origin", "keep the objects that the file shares");
const DROP_RECORD: (&str, &str) = ("drop-record", "delete a record that is no longer needed");
const FREE_VERSIONS: (&str, &str) = ("free-versions", "free earlier contents that no snapshot or clone can read");

/// Plans a repair. Returns `None` if records are missing: add the wanted ones to `known`, and call again.
pub fn plan(damage: &Damage, known: &mut KnownRecords) -> Option<Plan> {
    let places = Places::new(known, &damage.roots);
    let mut planner = Planner { damage, places, steps: Vec::new(), taken: BTreeMap::new(), links: BTreeMap::new() };
    planner.read_inodes()?;
    if !planner.break_loops() {
        planner.find_places()?;
        planner.restore_directories();
        planner.repair_names();
        planner.restore_contents();
        planner.repair_losses();
    }
    planner.finish()
}

/// The place of a step in the order of all steps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Directories,
    Counts,
    WrongNames,
    Names,
    Contents,
}

/// The source of the path of a step. Paths are known only when all places are.
enum Shown {
    Inode,
    Name(Ino, Bytes),
    Way(Way),
}

struct Planner<'a> {
    damage: &'a Damage,
    places: Places<'a>,
    steps: Vec<(Phase, Shown, PlannedStep)>,
    /// The inode that each name gets, or `None` if the name is removed.
    taken: BTreeMap<(Ino, Bytes), Option<Ino>>,
    /// The inodes whose counts are checked, each with the back links that it gets and loses.
    links: BTreeMap<Ino, [Vec<ChangedName>; 2]>,
}

fn text_of(name: &Name) -> Bytes {
    Bytes::copy_from_slice(&name.name)
}

fn replace(key: &Key, value: Option<Bytes>) -> Step {
    Step::ReplaceRecord(ReplaceRecord { shard: key.shard().0.into(), key: key.encode(), value })
}

impl Planner<'_> {
    fn push(&mut self, phase: Phase, ino: Ino, shown: Shown, effect: (&'static str, &'static str), step: Step) {
        self.steps.push((phase, shown, PlannedStep { ino, path: Vec::new(), effect, step }));
    }

    fn read_inodes(&mut self) -> Option<()> {
        for finding in &self.damage.findings {
            let is_lost = finding.ino().is_some_and(|ino| self.places.known.is_lost(ino));
            if let Finding::Name(name, true) = finding
                && is_lost
            {
                self.places.dangling.entry(name.ino).or_insert_with(|| name.clone());
            }
        }
        self.places.known.complete()
    }

    /// Takes one directory of each loop to the root. No subtree owns the others until then, so all else has to wait.
    fn break_loops(&mut self) -> bool {
        for finding in &self.damage.findings {
            let Finding::Loop(ino) = *finding else { continue };
            let Some(inode) = self.places.known.inode(ino) else { continue };
            self.move_aside(Ino::ROOT, ino, &inode);
            let removal = RemoveName { dir: inode.parent, name: inode.name, ino: ino.0 };
            self.push(Phase::Contents, ino, Shown::Inode, REMOVE_NAME, Step::RemoveName(removal));
        }
        !self.steps.is_empty()
    }

    /// Finds the lost directories that anything refers to.
    fn find_places(&mut self) -> Option<()> {
        // These come first, because the way up from a subtree shows to which subtree a directory has belonged.
        for root in self.damage.roots.keys().filter(|_| !self.damage.findings.is_empty()) {
            self.places.anchor(*root, Ino::ROOT);
        }
        for (loss, _) in &self.damage.losses {
            if let Loss::SubtreeRoot(root) = loss {
                self.places.anchor(*root, Ino::ROOT);
            }
        }
        for finding in &self.damage.findings {
            match finding {
                Finding::Name(name, has_dentry) if *has_dentry || !self.places.known.is_lost(name.ino) => {
                    self.places.anchor(name.dir, Ino::ROOT);
                }
                Finding::Inode(ino, InodeProblem::Missing) if self.places.known.counts_of(*ino).0 > 0 => {
                    self.places.anchor(*ino, Ino::ROOT);
                }
                _ => {}
            }
        }
        self.places.known.complete()
    }

    fn restore_directories(&mut self) {
        for ino in self.places.lost_dirs.clone() {
            let (entries, nlink) = self.places.known.counts_of(ino);
            let Place { dir, name, .. } = self.places.planned[&ino].clone();
            let inode = InodeRecord { parent: dir.0, name, ..remnants::directory(entries, nlink) };
            let step = Step::RestoreInode(RestoreInode { ino: ino.0, inode: Some(inode) });
            self.push(Phase::Directories, ino, Shown::Inode, RESTORE_DIRECTORY, step);
        }
    }

    fn repair_names(&mut self) {
        let findings = &self.damage.findings;
        // Wrong names go first, so that surviving inodes can have them.
        for finding in findings {
            match finding {
                Finding::Name(name, true) => self.repair_dentry(name),
                Finding::Inode(ino, problem) => self.repair_inode(*ino, problem),
                _ => {}
            }
        }
        for (ino, inode) in self.restored_directories() {
            self.name_inode(&Name::new(Ino(inode.parent), &inode.name, ino), &inode);
        }
        for finding in findings {
            if let Finding::Name(name, false) = finding
                && let Some(inode) = self.places.known.inode(name.ino)
            {
                self.name_inode(name, &inode);
            }
        }
        for (ino, changed_links) in std::mem::take(&mut self.links) {
            self.set_counts(ino, changed_links);
        }
    }

    fn restored_directories(&self) -> Vec<(Ino, InodeRecord)> {
        let restored = |(.., planned): &(Phase, Shown, PlannedStep)| match &planned.step {
            Step::RestoreInode(restore) => Some((planned.ino, restore.inode.clone()?)),
            _ => None,
        };
        self.steps.iter().filter_map(restored).collect()
    }

    /// Repairs a name to which its inode does not refer.
    fn repair_dentry(&mut self, name: &Name) {
        let text = text_of(name);
        let inode = self.places.known.inode(name.ino);
        if inode.as_ref().is_some_and(|inode| !inode.dead && !is_dir(inode)) {
            self.links.entry(name.ino).or_default()[0].push(ChangedName { dir: name.dir.0, name: text });
            return;
        }
        let is_restored = self.places.planned.get(&name.ino).is_some_and(|it| it.dir == name.dir && it.name == text);
        if !is_restored {
            self.taken.insert((name.dir, text.clone()), None);
            let step = Step::RemoveName(RemoveName { dir: name.dir.0, name: text.clone(), ino: name.ino.0 });
            self.push(Phase::WrongNames, name.ino, Shown::Name(name.dir, text), REMOVE_NAME, step);
        }
    }

    fn repair_inode(&mut self, ino: Ino, problem: &InodeProblem) {
        let obsolete: Vec<Key> = match problem {
            InodeProblem::Links(_) | InodeProblem::Entries(_) | InodeProblem::Forgotten => {
                self.links.entry(ino).or_default();
                return;
            }
            // The living inode has the content.
            InodeProblem::InTrash if !self.places.known.is_lost(ino) => vec![Key::SavedInode(ino)],
            InodeProblem::Missing | InodeProblem::InTrash => {
                let mut keys = Vec::new();
                for wanted in [Wanted::BackLinks(ino), Wanted::Record(Key::Orphan(ino))] {
                    keys.extend(self.places.known.records(wanted).iter().map(|(key, _)| key.clone()));
                }
                keys
            }
            InodeProblem::Size(_) => return,
        };
        for key in obsolete {
            self.push(Phase::Counts, ino, Shown::Inode, DROP_RECORD, replace(&key, None));
        }
    }

    /// Restores a name to which an inode refers, unless another inode has it by now.
    fn name_inode(&mut self, name: &Name, inode: &InodeRecord) {
        let (dir, ino, text) = (name.dir, name.ino, text_of(name));
        let stored = self.places.known.dentry(dir, &text).map(|dentry| Ino(dentry.ino));
        let holder = self.taken.get(&(dir, text.clone())).copied().unwrap_or(stored);
        let takes_names = self.places.known.inode(dir).is_none_or(|dir| is_dir(&dir) && !dir.dead);
        match holder {
            Some(holder) if holder == ino => {}
            None if takes_names => {
                self.taken.insert((dir, text.clone()), Some(ino));
                let add = AddName { dir: dir.0, name: text.clone(), ino: ino.0, kind: inode.kind, renames_version: 0 };
                let shown = if is_primary(inode, dir, &text) { Shown::Inode } else { Shown::Name(dir, text) };
                self.push(Phase::Names, ino, shown, ADD_NAME, Step::AddName(add));
            }
            _ if is_primary(inode, dir, &text) => {
                self.move_aside(if takes_names { dir } else { Ino::ROOT }, ino, inode)
            }
            _ => self.links.entry(ino).or_default()[1].push(ChangedName { dir: dir.0, name: text }),
        }
    }

    /// Gives an inode a temporary name in a directory, on its way to `/lost+found`.
    fn move_aside(&mut self, dir: Ino, ino: Ino, inode: &InodeRecord) {
        let place = Place::temporary(dir, ino, &inode.name);
        let name = place.name.clone();
        let add = AddName { dir: dir.0, name, ino: ino.0, kind: inode.kind, renames_version: inode.version };
        self.places.planned.insert(ino, place);
        self.push(Phase::Names, ino, Shown::Inode, ADD_NAME, Step::AddName(add));
    }

    fn set_counts(&mut self, ino: Ino, [added_links, removed_links]: [Vec<ChangedName>; 2]) {
        // The inode was read before its names. So they belong together if the rank still finds this version.
        let Some(inode) = self.places.known.inode(ino).filter(|inode| unfilled(inode).is_none()) else { return };
        let (entries, nlink) = if is_dir(&inode) {
            self.places.known.counts_of(ino)
        } else {
            let stored = self.places.known.records(Wanted::BackLinks(ino)).len();
            (0, (1 + stored + added_links.len()).saturating_sub(removed_links.len()) as u32)
        };
        let counts = SetCounts { ino: ino.0, version: inode.version, nlink, entries, added_links, removed_links };
        self.push(Phase::Counts, ino, Shown::Inode, SET_COUNTS, Step::SetCounts(counts));
    }

    /// Gives the bodies and objects of lost inodes new ones, after the versions that protect what clones share.
    fn restore_contents(&mut self) {
        let shared_vintages = self.keep_origins();
        for (ino, objects) in &self.damage.objects {
            let shared = self.damage.has_versions.then(|| shared_vintages.get(ino).copied().unwrap_or(0));
            let (copies, present): (Vec<FoundObject>, Vec<_>) = objects.iter().partition(|object| object.is_copy);
            let object_size = remnants::guess_object_size(&present, self.damage.object_size);
            // The present vintage lies above those of the copies.
            let newest_copy = copies.iter().map(|copy| vintage_of(copy.generation)).max();
            let shared = shared.max(newest_copy);
            let file = |objects: &[FoundObject]| {
                remnants::file_with_objects(objects, object_size, shared, self.damage.loss_number)
            };
            if !present.is_empty() {
                self.restore_file(*ino, file(&present));
            }
            // R102: a write copies each object of an earlier vintage, until the sweep has raised it.
            let has_new_vintage = shared.is_some() && self.places.planned.contains_key(ino);
            if !copies.is_empty() || has_new_vintage {
                self.free_versions(*ino, 0, file(objects));
            }
        }
        let mut bodies = BTreeMap::<Ino, BTreeSet<(u32, Key)>>::new();
        for finding in &self.damage.findings {
            let key = match finding {
                Finding::LeakedBody(key) => key.clone(),
                Finding::Inode(ino, InodeProblem::Missing) => Key::Body(*ino),
                _ => continue,
            };
            let of_file = bodies.entry(key.file_of_body().unwrap_or_default()).or_default();
            of_file.insert((remnants::vintage_of_body(&key), key));
        }
        for (ino, keys) in bodies {
            self.restore_bodies(ino, keys);
        }
    }

    /// Restores the newest body of a lost inode. The earlier ones have belonged to versions.
    fn restore_bodies(&mut self, ino: Ino, keys: BTreeSet<(u32, Key)>) {
        let mut newest = self.places.known.inode(ino).map(|inode| inode.body_vintage);
        for (vintage, key) in keys.into_iter().rev() {
            let Some(Ok(size)) = self.places.known.value(key.clone()).as_ref().map(body_length) else { continue };
            let file = remnants::file_with_body(ino, &key, size);
            match newest {
                None => self.restore_file(ino, file),
                Some(newest) if vintage < newest => self.free_versions(ino, u64::from(vintage) + 1, file),
                Some(_) => {}
            }
            newest.get_or_insert(vintage);
        }
    }

    fn restore_file(&mut self, ino: Ino, file: InodeRecord) {
        let is_saved = self.places.known.value(Key::SavedInode(ino)).is_some();
        if !self.places.known.is_lost(ino) || is_saved || self.places.planned.contains_key(&ino) {
            return;
        }
        let former = self.places.dangling.get(&ino).map(|name| name.name.clone()).unwrap_or_default();
        let place = Place::temporary(Ino::ROOT, ino, &former);
        let inode = Some(InodeRecord { parent: Ino::ROOT.0, name: place.name.clone(), ..file });
        let kind = FileKind::File as i32;
        let add = AddName { dir: Ino::ROOT.0, name: place.name.clone(), ino: ino.0, kind, renames_version: 0 };
        self.places.planned.insert(ino, place);
        let restore = Step::RestoreInode(RestoreInode { ino: ino.0, inode });
        self.push(Phase::Contents, ino, Shown::Inode, RESTORE_FILE, restore);
        self.push(Phase::Contents, ino, Shown::Inode, ADD_NAME, Step::AddName(add));
    }

    /// Leaves an earlier content to the sweep, which spares all that a living inode or a version needs (R103).
    fn free_versions(&mut self, ino: Ino, number: u64, inode: InodeRecord) {
        // No inode reaches such a version, so the key is not that of another leftover.
        let key = Key::Version(ino, VersionKind::Leftover(u64::MAX - number));
        let value = encode(&VersionRecord { inode: Some(inode), ..VersionRecord::default() });
        self.push(Phase::Contents, ino, Shown::Inode, FREE_VERSIONS, replace(&key, Some(value)));
    }

    /// Restores a version for each content that files share. Returns the highest shared vintage of each origin.
    fn keep_origins(&mut self) -> BTreeMap<Ino, u32> {
        let mut vintages = BTreeMap::<Ino, u32>::new();
        let mut longest = BTreeMap::<Key, (u64, Ino, VersionRecord)>::new();
        for (loss, _) in &self.damage.losses {
            let Loss::Origin(record) = loss else { continue };
            let Some(sharer) = self.places.known.inode_in(record) else { continue };
            let Some(origin) = sharer.origin.as_deref() else { continue };
            let highest = vintages.entry(Ino(origin.ino)).or_default();
            *highest = origin.vintage.max(*highest);
            let (key, version) = remnants::version_of_origin(&sharer, origin);
            if longest.get(&key).is_none_or(|(size, ..)| *size < sharer.size) {
                longest.insert(key, (sharer.size, loss.ino().unwrap_or_default(), version));
            }
        }
        for (key, (_, sharer, version)) in longest {
            let Key::Version(origin, _) = key else { continue };
            let shown = Shown::Way(Way { base: sharer, path: Vec::new(), is_in_snapshot: false });
            self.push(Phase::Contents, origin, shown, KEEP_ORIGIN, replace(&key, Some(encode(&version))));
        }
        vintages
    }

    fn repair_losses(&mut self) {
        let mut marked = BTreeSet::new();
        for (loss, way) in &self.damage.losses {
            let ino = loss.ino().unwrap_or_default();
            match loss {
                Loss::Parts { record, bytes, content, is_marked: false, is_nameless, .. } if marked.insert(record) => {
                    let parts = LostParts { bytes: *bytes, loss_number: self.damage.loss_number, is_accepted: false };
                    if let Some(step) = self.mark(record, *content, parts) {
                        let effect = if *is_nameless { MARK_NAMELESS } else { MARK };
                        self.push(Phase::Contents, ino, way.clone().map_or(Shown::Inode, Shown::Way), effect, step);
                    }
                }
                Loss::RemovedName(key @ Key::RemovedName(dir, removal)) => {
                    let shown = Shown::Name(*dir, removal.name.clone());
                    self.push(Phase::WrongNames, ino, shown, REMOVE_NAME, replace(key, None));
                }
                _ => {}
            }
        }
    }

    /// Returns the step that marks a record. Saved and earlier inodes never change, so they need no check.
    fn mark(&mut self, record: &Key, (truncate_seq, inline_version): (u64, u64), parts: LostParts) -> Option<Step> {
        if let Key::Inode(ino) = record {
            let mark = MarkLostParts { ino: ino.0, truncate_seq, inline_version, parts: Some(parts) };
            return Some(Step::MarkLostParts(mark));
        }
        let stored = self.places.known.value(record.clone())?;
        let inode = Some(InodeRecord { lost_parts: Some(Box::new(parts)), ..self.places.known.inode_in(record)? });
        let value = match record {
            Key::SavedInode(_) => encode(&SavedInodeRecord { inode, ..decode_record(&stored).ok()? }),
            _ => encode(&VersionRecord { inode, ..decode_record(&stored).ok()? }),
        };
        Some(replace(record, Some(value)))
    }

    fn finish(self) -> Option<Plan> {
        let Self { damage, mut places, mut steps, .. } = self;
        let mut plan = Plan::default();
        steps.sort_by_key(|(phase, ..)| *phase);
        for (_, shown, step) in steps {
            let path = match shown {
                Shown::Inode => places.path(step.ino, true),
                Shown::Name(dir, name) => places.path_in(dir, &name),
                Shown::Way(way) => places.path_of_way(&way),
            };
            plan.steps.push(PlannedStep { path, ..step });
        }
        for (ino, place) in places.planned.clone().into_iter().filter(|(_, place)| place.found_as.is_some()) {
            plan.moves.push(Move { from: places.path(ino, false), to: places.path(ino, true) });
            let is_directory = places.lost_dirs.contains(&ino) || places.known.inode(ino).is_some_and(|it| is_dir(&it));
            plan.adopts_directory |= is_directory && place.dir == Ino::ROOT;
        }
        // A directory moves after the temporary names below it.
        plan.moves.sort_by_key(|one| std::cmp::Reverse(one.from.len()));
        for finding in &damage.findings {
            plan.paths.push(path_of_finding(&mut places, finding));
        }
        for (loss, way) in &damage.losses {
            plan.paths.push(match (loss, way) {
                (_, Some(way)) => Some(places.path_of_way(way)),
                (Loss::RemovedName(Key::RemovedName(dir, removal)), _) => Some(places.path_in(*dir, &removal.name)),
                _ => loss.ino().map(|ino| places.path(ino, true)),
            });
        }
        places.known.complete().map(|()| plan)
    }
}

fn path_of_finding(places: &mut Places<'_>, finding: &Finding) -> Option<Vec<u8>> {
    let ino = finding.ino()?;
    let name = match finding {
        // The former name of an inode that moves aside belongs to another file by now.
        Finding::Name(name, has_dentry) if *has_dentry || !places.planned.contains_key(&ino) => Some(name.clone()),
        _ => places.dangling.get(&ino).cloned(),
    };
    Some(match name {
        Some(name) => places.path_in(name.dir, &name.name),
        None => places.path(ino, true),
    })
}
