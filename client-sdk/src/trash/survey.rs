//! [`Survey`]: the reads of the trash that the plan of a restore asks for.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_mds_core::restore::{self, DirId, Facts, History, Reads, Request, Stop};
use pando_proto::mds::Xattr;
use pando_proto::{Errno, acl};

use super::content::read_dir_xattrs;
use super::place::{PARALLEL_PLACES, Place, find_removals, names_of, nothing_kept};
use super::plan::{forbidden, refusal};
use super::restore::{DEFAULT_SINCE, RestoreOptions};
use crate::error::NoneIf;
use crate::{Client, Result};

/// See the [module](self).
pub(super) struct Survey<'a> {
    client: &'a Client,
    pub history: History,
    /// The living directories from which entries were read.
    living: BTreeMap<DirId, Place>,
}

impl<'a> Survey<'a> {
    /// Reads until the core has a plan for a path.
    pub async fn run(client: &'a Client, path: &Path, options: &RestoreOptions) -> Result<(Self, restore::Plan)> {
        let mut survey = Self { client, history: History::default(), living: BTreeMap::new() };
        let request = survey.begin(path, options).await?;
        loop {
            match restore::plan(&survey.history, &request) {
                Ok(plan) => return Ok((survey, plan)),
                Err(Stop::Read(reads)) => survey.read(reads).await?,
                Err(Stop::NothingKept) => return Err(nothing_kept(client, path)),
                Err(Stop::Forbidden) => return Err(forbidden(client, path)),
                Err(Stop::OnlyOfOthers) => {
                    let text = "only files of other users were deleted here: restore each by its path";
                    return Err(refusal(Errno::ENOENT, text, path));
                }
            }
        }
    }

    /// Reads the removals of a path, and the living directories at and below it.
    async fn begin(&mut self, path: &Path, options: &RestoreOptions) -> Result<Request> {
        let client = self.client;
        let names = names_of(path)?;
        client.map().trash.as_ref().ok_or_else(|| nothing_kept(client, path))?;
        let mut request = Request {
            uid: client.caller().map_or(0, |caller| caller.uid),
            since: i64::try_from(options.since.as_nanos()).unwrap_or(i64::MAX),
            is_by_time: options.of_all_programs || options.since != DEFAULT_SINCE,
            takes_uncertain: options.takes_uncertain,
            is_elsewhere: options.to.is_some(),
            merges: options.merges,
            ..Request::default()
        };
        for (place, entry) in find_removals(client, &names).await? {
            if options.ino.is_none_or(|ino| ino == entry.key.ino) {
                let dir = self.add(&place);
                if entry.is_dir() {
                    self.history.add_removed(dir, &entry);
                }
                request.removals.push((dir, entry));
            }
        }
        // The plan has to know the deepest living directory on the path, because a restore would use that.
        for depth in (0..=names.len()).rev() {
            let living = match Place::living(client, &names[..depth]).await {
                // A symlink has taken the deleted name.
                Err(error) if error.errno() == Errno::ELOOP && !request.removals.is_empty() => continue,
                living => living?,
            };
            let Some(living) = living else { continue };
            let top = self.add(&living);
            if depth == names.len() && options.ino.is_none() {
                request.living = Some(top);
                for (place, entries) in living.walk().await? {
                    let dir = self.add(&place);
                    self.history.set_entries(dir, entries);
                }
            }
            break;
        }
        Ok(request)
    }

    fn add(&mut self, place: &Place) -> DirId {
        let living = self.history.add_living(place.path.ancestors().nth(place.below.len()).unwrap_or(&place.path));
        self.living.entry(living).or_insert_with(|| place.clone());
        place.below.iter().fold(living, |parent, entry| self.history.add_removed(parent, entry))
    }

    /// Returns the place of a directory. Only a living one without entries needs a request.
    pub async fn place_of(&self, dir: DirId) -> Result<Place> {
        let mut below = Vec::new();
        let mut base = dir;
        while let Some((parent, entry)) = &self.history[base].removal {
            below.push(Arc::clone(entry));
            base = *parent;
        }
        below.reverse();
        let living = match self.living.get(&base) {
            Some(known) => known.clone(),
            None => Place::open(self.client, self.history[base].path.clone()).await?,
        };
        Ok(Place { below, path: self.history[dir].path.clone(), ..living })
    }

    async fn read(&mut self, reads: Reads) -> Result<()> {
        let mut level = reads.entries.clone();
        while !level.is_empty() {
            let calls = Vec::from_iter(level.iter().map(async |dir| self.place_of(*dir).await?.entries(None).await));
            let found: Vec<_> = stream::iter(calls).buffered(PARALLEL_PLACES).try_collect().await?;
            for (dir, entries) in std::mem::take(&mut level).into_iter().zip(found) {
                self.history.set_entries(dir, entries);
                level.extend(reads.further_entries(&self.history, dir));
            }
        }
        let calls = Vec::from_iter(reads.facts.iter().map(|dir| self.read_facts(*dir)));
        let found: Vec<_> = stream::iter(calls).buffered(PARALLEL_PLACES).try_collect().await?;
        for (dir, facts) in reads.facts.into_iter().zip(found) {
            self.history.set_facts(dir, facts);
        }
        Ok(())
    }

    async fn read_facts(&self, dir: DirId) -> Result<Facts> {
        let place = self.place_of(dir).await?;
        let mut facts = Facts::default();
        if let Some(removal) = place.below.last() {
            let xattrs = read_dir_xattrs(&place).await?;
            facts.attr = removal.attr;
            facts.acls.extend(acl::XATTRS.iter().filter_map(|name| xattrs.iter().find(|it| it.name == name).cloned()));
            return Ok(facts);
        }
        let path = place.dir.checked();
        facts.attr = *self.client.stat(path, false).await?.as_proto();
        if facts.attr.mode_with_acl.is_some() {
            for name in acl::XATTRS {
                let value =
                    self.client.get_xattr_at(path, false, name).await.none_if(&[Errno::ENODATA, Errno::EOPNOTSUPP])?;
                facts.acls.extend(value.map(|value| Xattr { name: name.into(), value }));
            }
        }
        Ok(facts)
    }
}
