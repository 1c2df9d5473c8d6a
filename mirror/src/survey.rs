//! [`Survey`]: the pass that only reads. It finds the work of a round, and the changes that others have made (R147).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use pando_mds_core::snapshots::Changes;
use pando_proto::snapshots::DIRECTORY;
use pando_proto::{Error, shown};

use crate::comparison::{Comparison, Departure, Named, Place};
use crate::entry::Entry;
use crate::error::{PathList, Refusal, Result};
use crate::history::Versions;
use crate::links::{LinkPlan, Links, has_links};
use crate::listing::{entry_at, walk};
use crate::living::Copying;
use crate::origins::Origins;
use crate::own_names::OwnNames;
use crate::row::{Contents, Row};
use crate::transfer::{Transfer, count};

/// The rank is asked for the names of so many files at most. For more, the survey walks the whole tree.
const MAX_INCOMPLETE_FILES: usize = 100_000;

/// The changes that the target may have since the base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expected {
    Nothing,
    /// The changes of an interrupted round.
    Interrupted,
    /// Any changes, because a snapshot keeps them.
    Anything,
    /// The changes of earlier rounds. A survey since their partial state has found no others.
    Checked,
    /// The changes of a whole round.
    Finished,
}

/// The result of a survey.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// A path at which the ends differ.
    pub difference: Option<String>,
    /// The files of the source and of the target whose bytes were compared, and differ.
    unequal: BTreeSet<(u64, u64)>,
    /// The files of the target whose comparison has met damage.
    damaged: BTreeSet<u64>,
    pub links: LinkPlan,
    /// The moving directories that need not wait in the work directory, by their lasting numbers.
    pub departures: BTreeMap<u64, Departure>,
    unexpected: PathList,
}

impl Findings {
    pub async fn has_equal_contents(&self, row: &Row) -> Result<bool> {
        let Some((wanted, present)) = row.both() else { return Ok(false) };
        Ok(row.contents().await? != Contents::Unequal && !self.unequal.contains(&(wanted.attr.ino, present.attr.ino)))
    }
}

/// See the [module](self).
pub(crate) struct Survey<'a> {
    pub transfer: &'a Transfer,
    pub own_names: &'a OwnNames,
    pub expected: Expected,
    pub copying: Copying,
    /// The top of the source's snapshot, if the comparison only has the target: its partial state, and a later snapshot.
    pub explanation: Option<&'a Rc<Entry>>,
    /// The copies that may stand in for skipped files.
    pub origins: Option<&'a Origins>,
    /// The survey compares the bytes of all files.
    pub verifies: bool,
    /// The survey adds the files that differ to the counters. Only the first one of a round does.
    pub counts_files: bool,
}

/// One walk of a survey.
struct Pass<'a> {
    survey: &'a Survey<'a>,
    comparison: &'a Comparison,
    /// The pass adds the files that differ to the counters.
    counts_files: bool,
    findings: RefCell<Findings>,
    links: RefCell<Links>,
}

impl Survey<'_> {
    /// Compares the ends. Fails if the target has unexpected changes.
    pub async fn run(&self, comparison: &mut Comparison) -> Result<Findings> {
        let mut findings = self.pass(comparison, self.counts_files).await?;
        // A directory may have brought a name of an unchanged file. The rank has not named its other names then.
        let incomplete = std::mem::take(&mut findings.links.incomplete);
        if incomplete.is_empty() || !comparison.source.changes.are_known() || !comparison.target.changes.are_known() {
            return Ok(findings);
        }
        if incomplete.len() > MAX_INCOMPLETE_FILES {
            comparison.source.changes = Changes::default();
        } else if !comparison.source.add_files(incomplete).await? {
            return Ok(findings);
        }
        self.pass(comparison, false).await
    }

    /// Only fails if the target has unexpected changes.
    pub async fn check(&self, comparison: &Comparison) -> Result<()> {
        self.pass(comparison, false).await.map(drop)
    }

    async fn pass(&self, comparison: &Comparison, counts_files: bool) -> Result<Findings> {
        let pass = Pass { survey: self, comparison, counts_files, findings: <_>::default(), links: <_>::default() };
        let top = comparison.top();
        pass.judge(&top).await?;
        walk(comparison.enter(&top).into_iter().collect(), |place| pass.visit(place)).await?;
        let mut findings = Findings { links: pass.links.take().into_plan(), ..pass.findings.take() };
        if findings.unexpected.count > 0 {
            return Err(Refusal::Changed(findings.unexpected).into());
        }
        if comparison.moves.are_due || !findings.links.unsettled.is_empty() {
            findings.difference.get_or_insert_with(|| "a hard link, or the name of a directory".to_owned());
        }
        Ok(findings)
    }
}

impl<'a> Pass<'a> {
    async fn visit(&self, place: Place<'a>) -> Result<Vec<Place<'a>>> {
        let visit = async |Named { row, arrival, departure, .. }| {
            self.findings.borrow_mut().departures.extend(departure);
            let mut below = Vec::new();
            for row in arrival.into_iter().chain([row]) {
                self.survey.transfer.for_name(|| self.judge(&row)).await?;
                below.extend(self.comparison.enter(&row).filter(|place| !place.is_settled()));
            }
            Ok(below)
        };
        let mut below = self.comparison.visit_names(&place, false, visit).await?;
        below.extend(self.comparison.passages(&place).into_iter().map(|(_, place)| place));
        Ok(below)
    }

    async fn judge(&self, row: &Row) -> Result<()> {
        if let Some(wanted) = &row.source.now
            && self.survey.copying == Copying::Send
        {
            self.check_possible(wanted)?;
        }
        row.prefetch_details().await?;
        let has_equal_contents = self.compare_contents(row).await?;
        let has_equal_attributes = row.has_equal_attributes().await?;
        if has_links(row) {
            self.links.borrow_mut().add(row, has_equal_contents, has_equal_attributes);
        }
        if let Some(entry) = row.source.now.as_ref().or(row.target.now.as_ref())
            && !(has_equal_contents && has_equal_attributes)
        {
            self.findings.borrow_mut().difference.get_or_insert_with(|| format!("./{}", shown(&entry.path())));
        }
        if let Some(wanted) = &row.source.now
            && self.counts_files
            && !has_equal_contents
            && !wanted.is_dir()
        {
            let counters = &self.survey.transfer.counters;
            count(&counters.found_files, 1);
            count(&counters.found_bytes, wanted.bytes().saturating_sub(wanted.attr.hole_bytes));
        }
        self.note_unexpected(row, has_equal_contents).await
    }

    /// Fails for an entry that no round could copy.
    fn check_possible(&self, wanted: &Entry) -> Result<()> {
        if wanted.is_lost() {
            return Err(Error::lost_parts().at(wanted.place().shown_path()).into());
        }
        if wanted.attr.mode_with_acl.is_some() && !self.comparison.target.now.dir.client().map().allows_acls() {
            return Err(Refusal::NoAcls(format!("./{}", shown(&wanted.path()))).into());
        }
        if wanted.name() == DIRECTORY && wanted.path() == DIRECTORY.as_bytes() {
            return Err(Refusal::SnapshotsEntry.into());
        }
        Ok(())
    }

    /// Returns true if both ends have the same content. Reads the bytes if the entries do not show that.
    async fn compare_contents(&self, row: &Row) -> Result<bool> {
        let Some((wanted, present)) = row.both() else { return Ok(false) };
        let other = match (row.contents().await?, &self.survey.expected) {
            (Contents::Unequal, _) => return Ok(false),
            _ if self.survey.verifies && wanted.bytes() > 0 => present,
            (Contents::Equal, _) | (Contents::DoubtAtSource, Expected::Finished) => return Ok(true),
            (Contents::DoubtAtSource, _) => row.source.base.as_deref().unwrap_or(present),
            (_, Expected::Finished | Expected::Interrupted) if present.attr.digest == Some(wanted.seal()) => {
                return Ok(true);
            }
            // A digest of the source is only the claim of its writer, who may have replaced the file since.
            (_, Expected::Checked)
                if present.attr.digest == Some(wanted.seal()) && present.attr.mtime == wanted.attr.mtime =>
            {
                return Ok(true);
            }
            (Contents::DoubtAtTarget, _) => present,
        };
        let is_equal = self.survey.transfer.compare(wanted, other).await?;
        let mut findings = self.findings.borrow_mut();
        if is_equal != Some(true) {
            findings.unequal.insert((wanted.attr.ino, present.attr.ino));
        }
        if is_equal.is_none() {
            findings.damaged.insert(present.attr.ino);
        }
        Ok(is_equal == Some(true))
    }

    async fn note_unexpected(&self, row: &Row, has_equal_contents: bool) -> Result<()> {
        let is_repeated = match self.survey.expected {
            Expected::Anything | Expected::Checked | Expected::Finished => return Ok(()),
            Expected::Nothing => false,
            Expected::Interrupted => true,
        };
        let explanation = if is_repeated { self.survey.explanation } else { None };
        let is_renamed = explanation.is_none()
            && row.moved.as_ref().is_some_and(|it| it.is_by_target && !(is_repeated && it.is_by_source));
        let is_explained = match (&row.source.now, &row.target.now, explanation) {
            _ if is_renamed || !is_repeated => false,
            (.., Some(top)) => self.is_explained_by(top, row).await?,
            (None, Some(present), _) => self.survey.own_names.is_leftover(self.survey.transfer, present).await?,
            _ => row.is_explained(has_equal_contents).await? || self.has_stand_in(row).await?,
        };
        if is_explained {
            return Ok(());
        }
        let note = |sign: char, entry: &Entry| {
            self.findings.borrow_mut().unexpected.add(&entry.path(), |path| format!("{sign} {path}"));
        };
        match (&row.target.base, &row.target.now) {
            (Some(base), Some(present)) if is_renamed => {
                note('-', base);
                note('+', present);
            }
            (Some(base), Some(present)) if self.has_changed(row, base, present, has_equal_contents).await? => {
                note('M', present);
            }
            (Some(base), None) => note('-', base),
            // The top of a new target may have any attributes.
            (None, Some(present)) if !present.name().is_empty() => note('+', present),
            _ => {}
        }
        Ok(())
    }

    /// Returns true if a round can have made a change since a partial state. That state has all that was removed or
    /// renamed. Any other change has to lead to the entry that the source has at the same path.
    async fn is_explained_by(&self, top: &Rc<Entry>, row: &Row) -> Result<bool> {
        let Some(present) = row.target.now.as_ref() else { return Ok(true) };
        if row.is_untouched() || self.survey.own_names.is_leftover(self.survey.transfer, present).await? {
            return Ok(true);
        }
        let Some(wanted) = entry_at(top, &present.path()).await? else { return Ok(false) };
        let row = Row { source: Versions { base: None, now: Some(wanted) }, target: row.target.clone(), moved: None };
        let has_old_bytes = present.is_file() && row.target.are(Entry::has_known_bytes_of);
        let has_equal_contents = has_old_bytes || self.compare_contents(&row).await?;
        Ok(row.is_explained(has_equal_contents).await? || self.has_stand_in(&row).await?)
    }

    /// Returns true if the target has the last good copy of a renamed file.
    async fn has_stand_in(&self, row: &Row) -> Result<bool> {
        let files = row.both().filter(|(_, present)| !present.is_dir() && !row.target.are(Entry::is_untouched_since));
        let Some((origins, (wanted, present))) = self.survey.origins.zip(files) else { return Ok(false) };
        let Some(copy) = origins.copy_of(wanted).await? else { return Ok(false) };
        Ok(present.has_shape_of(&copy).await?
            && present.has_attributes_of(&copy).await?
            && (present.has_known_bytes_of(&copy) || self.survey.transfer.compare(&copy, present).await? == Some(true)))
    }

    /// Returns true if an entry of the target differs from the base. The time of a directory does not count.
    async fn has_changed(&self, row: &Row, base: &Entry, present: &Entry, has_equal_contents: bool) -> Result<bool> {
        if !present.is_untouched_since(base) {
            let has_time = present.is_dir() || present.attr.mtime == base.attr.mtime;
            if !has_time
                || !present.has_shape_of(base).await?
                || !present.has_permissions_of(base).await?
                || present.lacks_mark_of(base)
            {
                return Ok(true);
            }
        }
        let is_damaged = self.findings.borrow().damaged.contains(&present.attr.ino);
        if present.bytes() > 0 && !is_damaged && row.source.are(Entry::has_known_bytes_of) {
            return Ok(!has_equal_contents);
        }
        Ok(!present.has_known_bytes_of(base) && self.survey.transfer.compare(base, present).await? != Some(true))
    }
}
