//! [`update`]: the pass that makes the living tree of the target equal to the snapshot of the source (R147).
//!
//! 1. A renamed directory moves into a work directory if its name or its parent has to go.
//! 2. The pass goes from the top down. Each directory gets its entries, and then its attributes.
//! 3. The work directory is removed. The top, and the parents that directories have left, get their times again.
//!
//! The pass removes only what the target's snapshot has, and only if it is unchanged. It skips an entry that a quota
//! refuses, that is damaged, or that cannot be removed.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_client::internal::Node;
use pando_proto::mds::RenameMode;
use pando_proto::{Errno, Reason};
use tokio::sync::{OnceCell, Semaphore};

use crate::comparison::{Comparison, Departure, Named, PARALLEL_ROWS, Place};
use crate::entry::Entry;
use crate::error::{MirrorError, PathList, Result};
use crate::links::has_links;
use crate::listing::{Listings, walk};
use crate::living::{self, Copying};
use crate::origins::Origins;
use crate::own_names::{OwnNames, Proof};
use crate::request::{request, stat};
use crate::row::Row;
use crate::survey::{Findings, Survey};
use crate::transfer::{NAME_BYTES, Transfer, count};

/// The trees that are removed at the same time, and the changes of one list.
const PARALLEL_TREES: usize = 32;
const PARALLEL_CHANGES: usize = 128;
/// The entries of new directories that are in memory with their bodies.
const LISTED_BODIES: usize = 4096;
/// The time in which a quota notices that room has become free (R96, R97).
const COUNTING_TIME: Duration = Duration::from_secs(3);

/// The entries that a pass has left as they were, because of a quota, damage, or a directory that cannot be removed.
#[derive(Default)]
pub(crate) struct Skipped {
    pub list: PathList,
    has_quota: bool,
}

impl Skipped {
    /// Returns true if a quota has refused an entry, as soon as that quota knows of the room that the pass has freed.
    pub async fn await_second_pass(&self) -> bool {
        if self.has_quota {
            tokio::time::sleep(COUNTING_TIME).await;
        }
        self.has_quota
    }
}

/// The number of a living inode, as soon as one of its names has created it.
type NewInode = Rc<OnceCell<u64>>;

/// A directory that has its name at the target, and awaits its entries.
struct Visit<'a> {
    place: Place<'a>,
    dir: Node,
    /// The row of the directory, unless it is a passage.
    row: Option<Row>,
}

/// See the [module](self).
struct Update<'a> {
    comparison: &'a Comparison,
    findings: &'a Findings,
    transfer: &'a Transfer,
    own_names: &'a OwnNames,
    copying: Copying,
    origins: Option<&'a Origins>,
    /// No further pass tries the files that a quota refuses.
    is_last: bool,
    /// The work directory, unless the target has no room for it.
    work_dir: Option<Node>,
    /// The living inodes for the files with several names. The first name of a new file creates its inode.
    inodes: RefCell<BTreeMap<(Copying, u64), NewInode>>,
    /// The kept files with several names that have got their attributes.
    attributes_set: RefCell<BTreeSet<u64>>,
    /// The directory and the name that each moving directory has after step 1, by its lasting number.
    departures: RefCell<BTreeMap<u64, (Node, Bytes)>>,
    removals: Semaphore,
    /// The entries whose bodies may have come with their listings.
    bodies: Semaphore,
    /// The first refusal for lack of space. The pass then only removes, so that the next attempt finds more room.
    no_space: RefCell<Option<MirrorError>>,
    skipped: RefCell<Skipped>,
}

async fn for_each<T>(items: impl IntoIterator<Item = T>, change: impl AsyncFn(T) -> Result<()>) -> Result<()> {
    stream::iter(items).map(|item| change(item)).buffer_unordered(PARALLEL_CHANGES).try_collect().await
}

/// Makes the changes that a survey has found, below the living directory `top`.
pub(crate) async fn update(
    &Survey { transfer, own_names, copying, origins, .. }: &Survey<'_>,
    comparison: &Comparison,
    findings: &Findings,
    top: &Node,
    is_last: bool,
) -> Result<Skipped> {
    if findings.difference.is_none() {
        return Ok(Skipped::default());
    }
    let needs_work_dir = comparison.moves.at_target.keys().any(|ino| !findings.departures.contains_key(ino));
    // A pass that only removes has to work on a full target.
    let past_limits = top.with_flags(|caller| (caller.uses_reserve, caller.replaces_files) = (true, true));
    let work_dir = match living::create_dir(&past_limits, &own_names.work_dir(), None).await {
        // The ctime of the top shows the next attempt that this one has begun.
        Err(error) if error.lacks_space() && !needs_work_dir => {
            request!(top, SetAttr, SetAttrRequest { mtime_now: true }).map(|_| None)?
        }
        created => Some(created?),
    };
    let update = Update {
        comparison,
        findings,
        transfer,
        own_names,
        copying,
        origins,
        is_last,
        work_dir,
        inodes: RefCell::default(),
        attributes_set: RefCell::default(),
        departures: RefCell::default(),
        bodies: Semaphore::new(LISTED_BODIES),
        removals: Semaphore::new(PARALLEL_TREES),
        no_space: RefCell::default(),
        skipped: RefCell::default(),
    };
    let outcome = Box::pin(update.run(top)).await.map(|()| update.skipped.take());
    // No read of a snapshot gives these errors.
    outcome.map_err(|error| match error.errno() {
        Some(Errno::ENOENT | Errno::EEXIST | Errno::ENOTEMPTY | Errno::ENOTDIR) => {
            MirrorError::Interference(error.to_string())
        }
        _ => error,
    })
}

impl<'a> Update<'a> {
    async fn run(&self, top: &Node) -> Result<()> {
        self.find_kept_inodes(top).await?;
        self.gather_moving(top).await?;
        let row = self.comparison.top();
        let first = self.comparison.enter(&row).map(|place| Visit { place, dir: top.clone(), row: Some(row) });
        walk(first.into_iter().collect(), |visit| self.visit(visit)).await?;
        if let Some(error) = self.no_space.take() {
            return Err(error);
        }
        let set_times = async |(ino, (parent, _)): (u64, (Node, Bytes))| match self.findings.departures.get(&ino) {
            Some(Departure::Direct(wanted)) => living::set_times(&parent, &stat(wanted).await?).await,
            _ => Ok(()),
        };
        for_each(self.departures.take(), set_times).await?;
        if self.work_dir.is_some() {
            match living::remove_dir(&top.below(&self.own_names.work_dir())).await {
                // A directory whose move was skipped waits there for a later round.
                Err(error) if error.errno() == Some(Errno::ENOTEMPTY) && self.skipped.borrow().list.count > 0 => {}
                outcome => outcome?,
            }
        }
        living::set_times(top, &self.comparison.source.now.attr).await
    }

    /// Finds the inodes that get further names, while their paths are still those of the snapshot.
    async fn find_kept_inodes(&self, top: &Node) -> Result<()> {
        let plan = &self.findings.links;
        for_each(&plan.unsettled, async |file| {
            let Some(kept) = plan.kept.get(file) else { return Ok(()) };
            let ino = match &kept.path {
                Some(path) => stat(&living::find(top, path).await.map(|(dir, name)| dir.below(&name))?).await?.ino,
                None => kept.lasting_ino.0,
            };
            self.inodes.borrow_mut().insert((self.copying, *file), Rc::new(ino.into()));
            Ok(())
        })
        .await
    }

    async fn gather_moving(&self, top: &Node) -> Result<()> {
        if !self.comparison.moves.are_due {
            return Ok(());
        }
        // All paths are those of the snapshot until the first rename.
        let moving = &self.comparison.moves.at_target;
        let find = async |(ino, present): (&u64, &Rc<Entry>)| {
            if !matches!(self.findings.departures.get(ino), Some(Departure::Needless)) {
                let origin = living::find(top, &present.path()).await?;
                self.departures.borrow_mut().insert(*ino, origin);
            }
            Ok(())
        };
        for_each(moving, find).await?;
        let Some(work_dir) = &self.work_dir else { return Ok(()) };
        let gather = async |ino: &u64| {
            let number = Bytes::from(ino.to_string());
            let Some(from) = self.origin_of(*ino) else { return Ok(()) };
            living::rename(&from, &work_dir.below(&number), RenameMode::NoReplace).await?;
            self.departures.borrow_mut().insert(*ino, (work_dir.clone(), number));
            Ok(())
        };
        for_each(moving.keys().filter(|ino| !self.findings.departures.contains_key(ino)), gather).await
    }

    fn origin_of(&self, lasting_ino: u64) -> Option<Node> {
        self.departures.borrow().get(&lasting_ino).map(|(dir, name)| dir.below(name))
    }

    /// Runs a change that needs space, unless the target has none.
    async fn if_space<T>(&self, change: impl Future<Output = Result<T>>) -> Result<Option<T>> {
        if self.no_space.borrow().is_some() {
            return Ok(None);
        }
        self.transfer.pace(NAME_BYTES).await;
        match change.await {
            Err(error) if error.errno() == Some(Errno::ENOSPC) => {
                self.no_space.borrow_mut().get_or_insert(error);
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }

    /// Notes an error that concerns only one entry, so that the others go on.
    fn or_skip<T>(&self, entry: &Entry, outcome: Result<Option<T>>) -> Result<Option<T>> {
        match outcome {
            Err(MirrorError::Call(error))
                if error.reason() == Reason::Corrupt
                    || matches!(error.errno(), Errno::EDQUOT | Errno::EMLINK)
                    || error.errno() == Errno::EBUSY && entry.is_dir() =>
            {
                let mut skipped = self.skipped.borrow_mut();
                skipped.has_quota |= error.errno() == Errno::EDQUOT;
                let cause = pando_proto::Error { path: None, ..error.into() };
                skipped.list.add(&entry.path(), |path| format!("{path}: {cause}"));
                Ok(None)
            }
            outcome => outcome,
        }
    }

    async fn visit(&self, Visit { place, dir, row }: Visit<'a>) -> Result<Vec<Visit<'a>>> {
        let is_new = place.target.dirs.now.is_none();
        let dir = &if is_new { dir } else { dir.found_again().await? };
        let wanted = row.as_ref().and_then(|row| row.source.now.as_ref());
        let body_count = if is_new { wanted.map_or(0, |it| it.attr.entries.min(PARALLEL_ROWS as u64)) } else { 0 };
        let _bodies = self.bodies.acquire_many(body_count as u32).await;
        let has_new_time = &Cell::new(false);
        let visit = async |named: Named| {
            has_new_time.set(has_new_time.get() || !named.row.is_untouched());
            Ok(Vec::from_iter(self.settle(dir, named, has_new_time).await?))
        };
        let mut below = self.comparison.visit_names(&place, is_new, visit).await?;
        let passages = self.comparison.passages(&place).into_iter();
        below.extend(passages.map(|(name, place)| Visit { place, dir: dir.below(&name), row: None }));

        match row.as_ref().and_then(|row| Some((row, row.source.now.as_deref()?))) {
            // A new time is the occasion to add the inline limit, which a mirror of 0.6 has left out.
            Some((row, wanted)) if is_new || has_new_time.get() || !row.has_equal_attributes().await? => {
                let present = row.target.now.as_deref().filter(|present| present.is_dir());
                self.if_space(living::set_attributes(dir, present, wanted)).await?;
            }
            None if has_new_time.get() => {
                if let Some((wanted, present)) = place.source.dirs.now.as_ref().zip(place.target.dirs.now.as_ref()) {
                    let (wanted, present) = (Entry::of(wanted).await?, Entry::of(present).await?);
                    self.if_space(living::set_attributes(dir, Some(&present), &wanted)).await?;
                }
            }
            Some(_) | None => {}
        }
        Ok(below)
    }

    /// Gives a name its inode. Returns the directory behind it, if that needs a visit.
    async fn settle(
        &self,
        dir: &Node,
        Named { name, row, arrival, .. }: Named,
        has_new_time: &Cell<bool>,
    ) -> Result<Option<Visit<'a>>> {
        let present = row.target.now.as_deref();
        let obstacle = present.filter(|it| row.source.now.as_ref().is_none_or(|wanted| wanted.is_dir() != it.is_dir()));
        match obstacle {
            Some(tree) if tree.is_dir() => {
                let removed = Box::pin(self.remove_tree(dir, tree)).await;
                let Some(()) = self.or_skip(tree, removed.map(Some))? else { return Ok(None) };
            }
            Some(file) => self.remove_file(dir, file).await?,
            None => {}
        }
        let row = arrival.unwrap_or(row);
        let work = || async {
            row.prefetch_details().await?;
            let Some(wanted) = row.source.now.clone() else { return Ok(None) };
            let outcome = match wanted.is_dir() {
                true => self.settle_dir(dir, &name, row).await,
                false => self.settle_file(dir, &row, &wanted, has_new_time).await.map(|()| None),
            };
            self.or_skip(&wanted, outcome)
        };
        self.transfer.for_name(work).await
    }

    async fn settle_dir(&self, parent: &Node, name: &Bytes, row: Row) -> Result<Option<Visit<'a>>> {
        let mut dir = parent.below(name);
        match row.target.now.as_deref().filter(|present| present.is_dir()) {
            Some(present) => {
                // All directories above have their final places, so the rename cannot form a cycle.
                if let Some(from) = self.origin_of(present.attr.lasting_ino) {
                    living::rename(&from, &dir, RenameMode::NoReplace).await?;
                }
            }
            None => match self.if_space(living::create_dir(parent, name, row.source.now.as_deref())).await? {
                Some(created) => dir = created,
                None => return Ok(None),
            },
        }
        let has_equal_attributes = row.has_equal_attributes().await?;
        let place = self.comparison.enter(&row).filter(|place| !place.is_settled() || !has_equal_attributes);
        Ok(place.map(|place| Visit { place, dir, row: Some(row) }))
    }

    async fn settle_file(&self, dir: &Node, row: &Row, wanted: &Entry, has_new_time: &Cell<bool>) -> Result<()> {
        let present = row.target.now.as_deref().filter(|present| !present.is_dir());
        let has_equal_contents = self.findings.has_equal_contents(row).await?;
        let stays = |present: &&Entry| match has_links(row) {
            true => self.findings.links.kept.get(&wanted.attr.ino).is_some_and(|it| it.shown_ino == present.attr.ino),
            false => has_equal_contents,
        };
        match present.filter(stays) {
            Some(_) if row.has_equal_attributes().await? => {}
            Some(present) => _ = self.if_space(self.change_attributes(dir, present, wanted)).await?,
            None => {
                has_new_time.set(true);
                let replacing = self.replace_file(dir, wanted.name(), present, wanted, self.copying);
                let replaced = self.if_space(replacing).await;
                let is_over_quota = replaced.as_ref().is_err_and(|error| error.errno() == Some(Errno::EDQUOT));
                if is_over_quota && !self.is_last {
                    Box::pin(self.if_space(self.free_quota(dir, present))).await?;
                } else if is_over_quota || replaced.as_ref().is_err_and(MirrorError::is_damage) {
                    Box::pin(self.if_space(self.stand_in(dir, row, wanted, present))).await?;
                }
                count(&self.transfer.counters.sent_files, replaced?.is_some().into());
            }
        }
        Ok(())
    }

    /// Lets a file share its content with a snapshot. It keeps its bytes, and the next pass has their room in the quota.
    async fn free_quota(&self, dir: &Node, present: Option<&Entry>) -> Result<()> {
        let Some(present) = present else { return Ok(()) };
        if present.bytes() == 0 || stat(&dir.below(present.name())).await?.is_shared {
            return Ok(());
        }
        self.replace_file(dir, present.name(), Some(present), present, Copying::Share).await
    }

    /// Gives the new name of a skipped file to its last good copy, unless the name has a later one.
    async fn stand_in(&self, dir: &Node, row: &Row, wanted: &Entry, present: Option<&Entry>) -> Result<()> {
        let has_other_file = row.target.are(Entry::has_known_bytes_of) && !row.source.are(Entry::is_inode_of);
        if present.is_some() && !has_other_file {
            return Ok(());
        }
        let Some(origins) = self.origins else { return Ok(()) };
        let Some(copy) = origins.copy_of(wanted).await? else { return Ok(()) };
        let dir = dir.with_flags(|caller| caller.replaces_files = true);
        self.replace_file(&dir, wanted.name(), present, &copy, Copying::Share).await
    }

    async fn change_attributes(&self, dir: &Node, present: &Entry, wanted: &Entry) -> Result<()> {
        if present.is_linked() && !self.attributes_set.borrow_mut().insert(present.attr.ino) {
            return Ok(());
        }
        living::change_attributes(dir, present, wanted).await
    }

    /// Creates a file or a link. One that replaces a file takes its name in one step.
    async fn replace_file(
        &self,
        dir: &Node,
        final_name: &Bytes,
        present: Option<&Entry>,
        wanted: &Entry,
        copying: Copying,
    ) -> Result<()> {
        // If the source cannot be read, the target gets no unfinished file.
        wanted.details().await?;
        let mut dir = Cow::Borrowed(dir);
        let mut name = final_name.clone();
        let mut replaced = None;
        if let Some(present) = present {
            let known = *replaced.insert((present, Proof::of(self.transfer, present).await?));
            name = self.own_names.for_files(&[known, (wanted, self.proof_of_copy(wanted, copying).await?)]);
            dir = Cow::Owned(dir.with_flags(|caller| caller.replaces_files = true));
        }
        let dir = &*dir;
        let name = &name;
        let inode = match wanted.is_linked() {
            true => Rc::clone(self.inodes.borrow_mut().entry((copying, wanted.attr.ino)).or_default()),
            false => Rc::default(),
        };
        let mut is_created = false;
        let create = || {
            is_created = true;
            async move {
                match copying {
                    Copying::Send => living::create_file(self.transfer, dir, name, wanted).await,
                    Copying::Share => living::share_file(&dir.below(name), wanted).await,
                }
            }
        };
        let ino = *inode.get_or_try_init(create).await?;
        if !is_created {
            living::link(ino, &dir.below(name)).await?;
        }
        if let Some(known) = replaced {
            let places = [&dir.below(final_name), &dir.below(name)];
            living::remove_file(self.transfer, places, known, RenameMode::Exchange).await?;
        }
        Ok(())
    }

    /// Returns the proof that the target's file will have for a file of the source.
    async fn proof_of_copy(&self, wanted: &Entry, copying: Copying) -> Result<Proof> {
        let is_kept = self.findings.links.kept.contains_key(&wanted.attr.ino);
        match (copying, wanted.attr.digest) {
            _ if wanted.bytes() == 0 => Ok(Proof::Empty),
            (Copying::Send, _) if !is_kept => Ok(Proof::Digest(wanted.seal())),
            (Copying::Share, Some(digest)) => Ok(Proof::Digest(digest)),
            _ => Proof::by_reading(self.transfer, wanted).await,
        }
    }

    async fn remove_file(&self, dir: &Node, present: &Entry) -> Result<()> {
        let work = || async {
            self.transfer.pace(NAME_BYTES).await;
            let known = (present, Proof::of(self.transfer, present).await?);
            let places = [&dir.below(present.name()), &dir.below(&self.own_names.for_files(&[known]))];
            living::remove_file(self.transfer, places, known, RenameMode::NoReplace).await
        };
        self.transfer.for_name(work).await
    }

    /// Removes a directory with the entries that its snapshot has. A newer entry makes that fail.
    async fn remove_tree(&self, parent: &Node, top: &Entry) -> Result<()> {
        let _turn = self.removals.acquire().await;
        let emptied = &RefCell::new(Vec::new());
        let empty = |(depth, place, listed): (usize, Node, Node)| async move {
            let dir = &place.found_again().await?;
            emptied.borrow_mut().push((depth, place));
            let entries = stream::try_unfold(Listings::new([Some(listed)], None), async |mut listing| {
                Ok(listing.next().await?.and_then(|(_, [entry])| entry).map(|entry| (entry, listing)))
            });
            let remove = |entry: Rc<Entry>| async move {
                match entry.is_dir() {
                    true if self.comparison.moves.takes(&entry) => Ok(Vec::new()),
                    true => Ok(vec![(depth + 1, dir.below(entry.name()), entry.place())]),
                    false => self.remove_file(dir, &entry).await.map(|()| Vec::new()),
                }
            };
            entries.map_ok(remove).try_buffer_unordered(PARALLEL_CHANGES).try_concat().await
        };
        walk(vec![(0, parent.below(top.name()), top.place())], empty).await?;
        let mut emptied = emptied.take();
        emptied.sort_by_key(|(depth, _)| *depth);
        for level in emptied.chunk_by(|one, next| one.0 == next.0).rev() {
            for_each(level.iter().map(|(_, place)| place), living::remove_dir).await?;
        }
        Ok(())
    }
}
