//! `pando subtree explain`. The number of a subtree stands for its root. JSON: `given`, `ino`, `inside` (path from the
//! subtree's root), `subtree` (as in `subtree ls`), `address` and `state` (`up`, `down`) of the owner, `map_epoch`,
//! `since_ns` (time of the decision that chose this owner, or null), `why`.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use pando_client::Client;
use pando_proto::{Epoch, Ino, Rank, SubtreeId, mon};
use serde_json::json;

use crate::args::SubtreeName;
use crate::failure::{Failure, Result};
use crate::output;
use crate::session::Session;
use crate::verbs::rank::state;
use crate::verbs::subtree;

/// Explanation of a path.
struct Explained {
    /// Path or number as the user has given it.
    given: PathBuf,
    ino: Ino,
    /// Path from the root of the subtree.
    inside: PathBuf,
    subtree: mon::Subtree,
    rank: mon::Rank,
    load: Option<mon::SubtreeLoad>,
    map_epoch: Epoch,
    /// Time of the decision that chose the owner, in nanoseconds since 1970.
    since: Option<i64>,
    why: String,
}

pub async fn run(session: &Session, place: &SubtreeName) -> Result<()> {
    let explained = match place {
        SubtreeName::Path(path) => session.with_client(at_path, path.as_path()).await?,
        SubtreeName::Id(id) => {
            let id = SubtreeId(*id);
            explain(session, id, id.to_string().into(), None).await?
        }
    };
    if session.json { json_line(&explained) } else { text(&explained) }
}

async fn at_path(session: &Session, client: &Client, path: &Path) -> Result<Explained> {
    let at = client.locate(path).await.map_err(|error| Failure::from(error).at(path))?;
    explain(session, at.subtree, path.into(), Some((at.ino, at.path))).await.map_err(|failure| failure.at(path))
}

/// `inside` is the inode of the path, and the path from the subtree's root. It is `None` for the root itself.
async fn explain(
    session: &Session,
    subtree: SubtreeId,
    given: PathBuf,
    inside: Option<(Ino, PathBuf)>,
) -> Result<Explained> {
    let told = session.admin()?.explain_subtree(subtree).await?;
    let (subtree, rank) = (told.subtree.unwrap_or_default(), told.rank.unwrap_or_default());
    let (ino, inside) = inside.unwrap_or_else(|| (Ino(subtree.root_ino), PathBuf::new()));
    let (since, map_epoch) = (Some(told.since).filter(|since| *since != 0), Epoch(told.map_epoch));
    Ok(Explained { given, ino, inside, subtree, rank, load: told.load, map_epoch, since, why: told.why })
}

fn json_line(explained: &Explained) -> Result<()> {
    let Explained { given, ino, inside, subtree, rank, load, map_epoch, since, why } = explained;
    let rest = json!({
        "ino": ino.0,
        "subtree": subtree::fields(subtree, load.as_ref()),
        "address": rank.address,
        "state": state(rank),
        "map_epoch": map_epoch.0,
        "since_ns": since,
        "why": why,
    });
    let mut object = output::named("given", given.as_os_str().as_bytes(), rest);
    output::put_name(&mut object, "inside", inside.as_os_str().as_bytes());
    output::object(object)
}

fn since_text(subtree: &mon::Subtree, since: Option<i64>) -> String {
    match (since, subtree.since) {
        (Some(at), _) => output::time_text(at),
        // Splits and restarts of the rank also begin a new epoch.
        (None, 0) => "not known".to_owned(),
        (None, since) => format!("map epoch {since} or before"),
    }
}

fn text(explained: &Explained) -> Result<()> {
    let Explained { given, ino, inside, subtree, rank, load, map_epoch, since, why } = explained;
    let shown = |path: &Path| output::shown(path.as_os_str().as_bytes());
    let inside = match inside.as_os_str().is_empty() {
        true => "its root".to_owned(),
        false => format!("in it at {}", shown(inside)),
    };
    let hint = output::shown(&subtree.path_hint);
    let mut rows = vec![
        ("path", format!("{}, ino {ino}", shown(given))),
        ("subtree", format!("{} ({hint}), {inside}", SubtreeId(subtree.id))),
        ("owner", format!("{} at {}, {}", Rank(subtree.owner), rank.address, state(rank))),
        ("epoch", format!("{}, route {}, in map epoch {map_epoch}", subtree.epoch, subtree.route)),
        ("since", since_text(subtree, *since)),
        ("why", why.clone()),
    ];
    if subtree.parent != 0 {
        rows.push(("parent", SubtreeId(subtree.parent).to_string()));
    }
    if let Some(pin) = subtree.pin {
        rows.push(("pin", format!("to {}", Rank(pin))));
    }
    if subtree.spread {
        rows.push(("spread", "its child directories are spread over the ranks".to_owned()));
    }
    if let Some(to) = subtree::moving_to(subtree) {
        rows.push(("moving", format!("to {}, move {}", Rank(to), subtree.move_id)));
    }
    if let Some(load) = load {
        let busy = output::share_text(load.busy_permille);
        rows.push(("load", format!("{:.0} operations/s, {busy} of its rank's time", load.ops_per_s)));
    }
    rows.iter().try_for_each(|(word, value)| output::line(format!("{word:<8} {value}")))
}
