//! `pando clone --list`.

use std::path::Path;
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_client::{Client, CloneEnd, CloneInfo, Errno};
use pando_grammar::duration;
use serde_json::Value;

use crate::failure::Result;
use crate::output::{self, bytes_text, nanos, object_with, text_of, time_text};
use crate::session::Session;

/// Clones whose bytes are counted at the same time.
const PARALLEL_CLONES: usize = 8;

pub async fn run(session: &Session, client: &Client, dir: &Path) -> Result<()> {
    let with_bytes = async |clone: CloneInfo| match client.own_bytes(&clone.path).await {
        Ok(bytes) => Ok(Some((clone, Some(bytes)))),
        Err(error) if error.errno() == Errno::EACCES => Ok(Some((clone, None))),
        // The clone has ended meanwhile.
        Err(error) if matches!(error.errno(), Errno::ENOENT | Errno::ESTALE) && !client.is_ended() => Ok(None),
        Err(error) => Err(error),
    };
    let counting = stream::iter(client.clones(dir).await?).map(with_bytes).buffered(PARALLEL_CLONES);
    let clones = Vec::from_iter(counting.try_collect::<Vec<_>>().await?.into_iter().flatten());
    if session.json {
        return clones.iter().try_for_each(|(clone, bytes)| print_json(clone, *bytes));
    }
    if clones.is_empty() {
        return output::line(format!("{} has no clones.", text_of(dir)));
    }
    let rows = Vec::from_iter(clones.iter().map(|(clone, bytes)| row(clone, *bytes)));
    output::table(&["CLONE", "SOURCE", "AGE", "CREATOR", "OWN", "EXPIRES"], &rows)
}

fn print_json(clone: &CloneInfo, bytes: Option<u64>) -> Result<()> {
    let (ends, holder) = match clone.end {
        CloneEnd::At(time) => (Some(nanos(time)), None),
        CloneEnd::AfterSession { session, .. } => (None, Some(session)),
        _ => (None, None),
    };
    let fields = [
        ("source", Value::Null),
        ("created_ns", nanos(clone.created).into()),
        ("creator", clone.creator.clone().into()),
        ("uid", clone.uid.into()),
        ("own_bytes", bytes.into()),
        ("ends_ns", ends.into()),
        ("session", holder.into()),
    ];
    let mut object = object_with(&clone.path, fields);
    if let Some(source) = &clone.source {
        output::put_name(&mut object, "source", source.as_os_str().as_encoded_bytes());
    }
    output::object(object)
}

/// Shows an age in its largest unit.
fn age_text(since: SystemTime) -> String {
    let seconds = since.elapsed().unwrap_or_default().as_secs();
    let unit = [86_400, 3600, 60].into_iter().find(|unit| seconds >= 2 * unit).unwrap_or(1);
    duration::show(Duration::from_secs(seconds / unit * unit))
}

fn row(clone: &CloneInfo, bytes: Option<u64>) -> Vec<String> {
    let ends = match clone.end {
        CloneEnd::At(time) => time_text(nanos(time)),
        CloneEnd::AfterSession { session, delay } if delay.is_zero() => format!("with session {session}"),
        CloneEnd::AfterSession { session, delay } => format!("{} after session {session}", duration::show(delay)),
        _ => "never".to_owned(),
    };
    vec![
        text_of(&clone.path),
        clone.source.as_deref().map_or("-".to_owned(), text_of),
        age_text(clone.created),
        clone.creator.clone().unwrap_or_else(|| format!("uid {}", clone.uid)),
        bytes.map_or("-".to_owned(), bytes_text),
        ends,
    ]
}
