//! `pando find`. JSON: the fields of a file, with its path as `name`.

use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, SystemTime};

use pando_client::{Client, FileKind, Metadata, Visitor, WalkEntry};

use crate::args::{Comparison, FileType, FindArgs};
use crate::failure::{Failure, Failures, Result};
use crate::output;
use crate::session::Session;

const DAY: Duration = Duration::from_secs(86_400);

pub async fn run(session: &Session, client: &Client, args: &FindArgs) -> Result<()> {
    let newer = match &args.newer {
        Some(path) => Some(client.metadata(path).await.map_err(|error| Failure::from(error).at(path))?.modified()),
        None => None,
    };
    let mut finder = Finder { args, json: session.json, newer, now: SystemTime::now(), failures: Failures::default() };
    for path in &args.paths {
        let outcome = client.walk(path, &mut finder).await;
        finder.failures.note(outcome.map_err(|failure| failure.at(path)))?;
    }
    finder.failures.finish()
}

struct Finder<'a> {
    args: &'a FindArgs,
    json: bool,
    /// Files must be modified after this time.
    newer: Option<SystemTime>,
    now: SystemTime,
    failures: Failures,
}

impl Visitor for Finder<'_> {
    type Dir = ();
    type Error = Failure;

    fn visit(&mut self, found: &WalkEntry, _: Option<&()>) -> Result<Option<()>> {
        if self.is_wanted(found) {
            self.print(found)?;
        }
        let is_listed = found.kind == FileKind::Directory && self.args.max_depth.is_none_or(|most| found.depth < most);
        Ok(is_listed.then_some(()))
    }

    fn fail(&mut self, error: pando_client::Error) -> Result<()> {
        self.failures.note(Err(error.into()))
    }
}

impl Finder<'_> {
    fn is_wanted(&self, found: &WalkEntry) -> bool {
        let Finder { args, .. } = self;
        let name = found.path.file_name().unwrap_or("/".as_ref());
        let has_type = args.kind.is_none_or(|kind| kind == FileType::of(found.kind));
        let has_name = args.name.as_ref().is_none_or(|pattern| pattern.matches(&name.to_string_lossy()));
        if !has_type || !has_name {
            return false;
        }
        let needs_attributes = args.size.is_some() || args.mtime.is_some() || self.newer.is_some();
        !needs_attributes || found.metadata.as_ref().is_some_and(|metadata| self.has_attributes(metadata))
    }

    fn has_attributes(&self, metadata: &Metadata) -> bool {
        let age = self.now.duration_since(metadata.modified()).unwrap_or_default();
        let holds = |wanted: Option<Comparison>, value: u64| wanted.is_none_or(|wanted| wanted.holds(value));
        holds(self.args.size, metadata.len())
            && holds(self.args.mtime, age.as_secs() / DAY.as_secs())
            && self.newer.is_none_or(|newer| metadata.modified() > newer)
    }

    fn print(&self, found: &WalkEntry) -> Result<()> {
        let path = found.path.as_os_str().as_bytes();
        if self.args.print0 {
            let mut out = std::io::stdout().lock();
            return out.write_all(path).and_then(|()| out.write_all(&[0])).map_err(|error| Failure::output(&error));
        }
        match &found.metadata {
            Some(metadata) if self.json => output::object(output::file_object(path, metadata, None)),
            None if self.json => {
                output::object(output::named("name", path, serde_json::json!({"kind": output::kind_word(found.kind)})))
            }
            _ => output::line(output::shown(path)),
        }
    }
}
