//! The folders of a plan. An S3 prefix leaves a directory in the trash each time its last key is deleted (R149), so one path
//! can have several *versions*. The last one leads, and those before it join it for as long as their permissions are equal.
//!
//! - No new reader: an entry comes back only through directories with the permissions that it had above it.
//! - No wrong byte: no version joins behind one that does not, so each name gets its last content.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{Attr, Digest};

use super::RestoreChoice::{Existing, Forbidden, OtherPermissions, Separate, TooDeep};
use super::history::is_public;
use super::selection::Selection;
use super::{DirId, Entry, Facts, Folder, History, LeftOut, Plan, Reads, Request, RestoreChoice};

/// The directories with one path.
#[derive(Default)]
pub(super) struct Versions {
    pub living: Option<DirId>,
    /// The removed ones with their entries, in the order of time.
    pub removed: Vec<(DirId, Entry)>,
}

/// A plan in the making.
pub(super) struct Join<'a> {
    history: &'a History,
    request: &'a Request,
    selection: Selection,
    /// The time from which all entries were wanted.
    start: i64,
    /// For each living directory: those in it that lead to an entry of the deletion.
    living_children: BTreeMap<DirId, BTreeSet<DirId>>,
    plan: Plan,
    /// The folders that lack their entries, each with the versions that it stands for.
    waiting: VecDeque<(usize, Vec<DirId>)>,
    missing_facts: BTreeSet<DirId>,
}

impl<'a> Join<'a> {
    pub fn new(history: &'a History, request: &'a Request, selection: Selection, start: i64) -> Self {
        let mut join = Self {
            history,
            request,
            selection,
            start,
            living_children: BTreeMap::new(),
            plan: Plan::default(),
            waiting: VecDeque::new(),
            missing_facts: BTreeSet::new(),
        };
        for dir in Vec::from_iter(join.selection.keys().copied().filter(|dir| history[*dir].removal.is_none())) {
            join.note_left_out(dir);
            let mut child = dir;
            while !join.selection[&dir].entries.is_empty()
                && let Some(parent) = history.parent_of(child)
                && join.living_children.entry(parent).or_default().insert(child)
            {
                child = parent;
            }
        }
        join
    }

    /// Plans the restore of one entry of `dir` that is no directory.
    pub fn of_file(mut self, dir: DirId, file: Entry) -> Plan {
        let folder = self.add_way_to(dir);
        self.plan.folders[folder].files.push((dir, file));
        self.plan
    }

    /// Plans the restore of the versions of a path. `top` is the last one.
    pub fn of_directory(mut self, top: DirId, versions: Versions) -> Result<Plan, Reads> {
        let is_in_place = versions.living.is_some() && !self.request.is_elsewhere;
        let parent = if is_in_place { None } else { Some(self.add_way_to(self.history.parent_of(top).unwrap_or(top))) };
        self.add_directory(parent, versions, true);
        while let Some((folder, joined)) = self.waiting.pop_front() {
            self.fill(folder, &joined);
        }
        if self.missing_facts.is_empty() {
            return Ok(self.plan);
        }
        Err(Reads { facts: self.missing_facts.into_iter().collect(), ..Reads::default() })
    }

    fn name_of(&self, dir: DirId) -> Bytes {
        Bytes::copy_from_slice(self.history[dir].path.file_name().unwrap_or_default().as_bytes())
    }

    /// Adds the folders that lead into a directory, from the nearest living one on. Returns the last one.
    fn add_way_to(&mut self, dir: DirId) -> usize {
        let mut way = vec![dir];
        while let Some((parent, _)) = way.last().and_then(|last| self.history[*last].removal.as_ref())
            && !self.request.is_elsewhere
        {
            way.push(*parent);
        }
        for model in way.into_iter().rev() {
            let parent = self.plan.folders.len().checked_sub(1).map(|above| (above, self.name_of(model)));
            let removal = self.history[model].removal.as_ref().map(|(_, entry)| Arc::clone(entry));
            let attr = removal.as_ref().map(|entry| entry.attr).unwrap_or_default();
            self.plan.folders.push(Folder { parent, model, attr, removal, may_exist: true, files: Vec::new() });
        }
        self.plan.folders.len() - 1
    }

    /// Returns the facts of a directory. If they are missing, the plan is void, and goes on only to find more that is.
    fn facts(&mut self, dir: DirId) -> Option<&'a Facts> {
        let facts = self.history[dir].facts.as_ref();
        if facts.is_none() {
            self.missing_facts.insert(dir);
        }
        facts
    }

    /// Returns true if two directories let the same users in. The user cannot read the ACL of a forbidden one.
    fn are_equal(&mut self, one: DirId, other: DirId) -> bool {
        if !self.history[one].is_readable() || !self.history[other].is_readable() {
            return false;
        }
        self.facts(one).zip(self.facts(other)).is_none_or(|(one, other)| one.has_same_permissions(other))
    }

    /// Returns the highest directory above an earlier version of the top that has kept users out, and that the restore does not replace
    /// by an equal one.
    fn lost_protection(&mut self, version: DirId, leader: DirId) -> Option<DirId> {
        let history = self.history;
        let own_parents = history.above(version).zip(history.above(leader)).take_while(|(own, other)| own != other);
        let is_lost = |(own, of_leader): &(DirId, DirId)| {
            let attr = history[*own].entry().map(|entry| entry.attr).or_else(|| Some(self.facts(*own)?.attr));
            // A restore uses a living parent, and copies a removed one only without that.
            let successor = history.living_at(&history[*own].path).unwrap_or(*of_leader);
            let is_replaced = !self.request.is_elsewhere && (successor == *own || self.are_equal(*own, successor));
            !is_replaced && attr.is_some_and(|attr| !is_public(&attr))
        };
        own_parents.filter(is_lost).last().map(|(own, _)| own)
    }

    fn leave_out(&mut self, dir: DirId, entry: Entry, why: RestoreChoice) {
        self.plan.left_out.push(LeftOut { path: self.history[dir].path_of(&entry.key.name), entry, why });
    }

    /// Leaves a removed directory out. One that cannot be read has that reason.
    fn leave_out_directory(&mut self, dir: DirId, why: RestoreChoice) {
        let Some((parent, entry)) = &self.history[dir].removal else { return };
        let why = match self.history[dir].is_readable() {
            true => why,
            false if entry.is_forbidden => Forbidden,
            false => TooDeep,
        };
        self.leave_out(*parent, Entry::clone(entry), why);
    }

    fn note_left_out(&mut self, dir: DirId) {
        let notes = self.selection.get_mut(&dir).map(|chosen| std::mem::take(&mut chosen.left_out));
        for (entry, why) in notes.unwrap_or_default() {
            self.leave_out(dir, entry, why);
        }
    }

    /// Returns the removed versions that join the leader, the last one first, and leaves the others out.
    fn joining(&mut self, leader: DirId, removed: Vec<(DirId, Entry)>, is_top: bool) -> Vec<(DirId, Entry)> {
        let takes_all = self.history[leader].removal.is_none() && self.request.merges && !self.request.is_elsewhere;
        let mut joined = Vec::new();
        let mut listed = BTreeSet::new();
        for (version, entry) in removed.into_iter().rev() {
            let is_readable = self.history[version].is_readable();
            let is_free = version == leader || takes_all;
            let lost = if is_top && !is_free { self.lost_protection(version, leader) } else { None };
            if listed.is_empty() && is_readable && lost.is_none() && (is_free || self.are_equal(version, leader)) {
                joined.push((version, entry));
                continue;
            }
            // The command for a version in a private directory has to bring that directory along.
            let named = lost.filter(|above| self.history[*above].removal.is_some()).unwrap_or(version);
            if listed.insert(named) {
                self.leave_out_directory(named, OtherPermissions);
            }
        }
        joined
    }

    /// Adds the folder for the versions of a path.
    fn add_directory(&mut self, parent: Option<usize>, Versions { living, removed }: Versions, is_top: bool) {
        let Some(leader) = living.or(removed.last().map(|(last, _)| *last)) else { return };
        let joined = self.joining(leader, removed, is_top);
        if living.is_none() && joined.is_empty() {
            return;
        }
        // A living directory in its place keeps its attributes. Otherwise those of a key or a plain directory go first.
        let is_in_place = living.is_some() && !self.request.is_elsewhere;
        let copied = if is_in_place { None } else { living };
        let copied = copied.map(|dir| (dir, self.facts(dir).map(|it| it.attr).unwrap_or_default()));
        let models = copied.into_iter().chain(joined.iter().map(|(dir, entry)| (*dir, entry.attr)));
        let model =
            if parent.is_some() { models.min_by_key(|(_, it)| it.digest == Some(Digest::IMPLICIT)) } else { None };
        let (model, mut attr) = model.unwrap_or((leader, Attr::default()));
        for (dir, entry) in &joined {
            let mtime = self.selection.get(dir).and_then(|chosen| chosen.mtime).unwrap_or(entry.attr.mtime);
            // The change before the first entry that is left may have been a removal whose entry has ended.
            let complete_since = self.history[*dir].entries.as_ref().map_or(0, |entries| entries.complete_since);
            self.plan.may_be_incomplete |= (self.start..=complete_since).contains(&mtime);
            if *dir == model {
                attr.mtime = mtime;
            }
        }
        self.plan.folders.push(Folder {
            parent: parent.map(|parent| (parent, self.name_of(leader))),
            model,
            attr,
            removal: joined.first().map(|(_, entry)| Arc::new(entry.clone())),
            may_exist: is_in_place || living.is_some() && !is_top,
            files: Vec::new(),
        });
        let versions = living.into_iter().chain(joined.into_iter().map(|(dir, _)| dir)).collect();
        self.waiting.push_back((self.plan.folders.len() - 1, versions));
    }

    /// Gives a folder the entries of its versions.
    fn fill(&mut self, folder: usize, versions: &[DirId]) {
        let mut by_name = BTreeMap::<Bytes, (Versions, Vec<(DirId, Entry)>)>::new();
        for &version in versions {
            self.note_left_out(version);
            for child in self.living_children.remove(&version).unwrap_or_default() {
                by_name.entry(self.name_of(child)).or_default().0.living = Some(child);
            }
            for entry in self.selection.remove(&version).unwrap_or_default().entries {
                let (dirs, files) = by_name.entry(entry.key.name.clone()).or_default();
                match self.history.dir_of(&entry) {
                    Some(dir) => dirs.removed.push((dir, entry)),
                    None => files.push((version, entry)),
                }
            }
        }
        for (mut dirs, files) in by_name.into_values() {
            dirs.removed.sort_by_key(|(_, entry)| entry.order());
            if let Some((source, file)) = files.into_iter().max_by_key(|(_, entry)| entry.order()) {
                self.add_file(folder, (source, file), &mut dirs);
            }
            self.add_directory(Some(folder), dirs, false);
        }
    }

    /// Adds the last file with a name, unless a directory gets that name. The later one of both does.
    fn add_file(&mut self, folder: usize, (source, file): (DirId, Entry), dirs: &mut Versions) {
        match dirs.removed.last() {
            Some((_, dir)) if dir.order() >= file.order() => return self.leave_out(source, file, Separate),
            Some((dir, _)) if dirs.living.is_none() => {
                self.leave_out_directory(*dir, Separate);
                dirs.removed.clear();
            }
            _ => {}
        }
        if file.is_forbidden {
            self.leave_out(source, file, Forbidden);
        } else if dirs.living.is_some() && self.request.is_elsewhere {
            // In the old place, the caller finds that the name is taken.
            self.leave_out(source, file, Existing);
        } else {
            self.plan.folders[folder].files.push((source, file));
        }
    }
}
