//! The base that a local job starts from, and the snapshot of it that the job holds (R159).

use std::path::{Path, PathBuf};
use std::time::Duration;

use pando_client::internal::Node;
use pando_client::{Client, Errno, Error, Snapshot};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{
    ChangeCloneRequest, ChangeSnapshotRequest, CloneEnd, change_clone_request, change_snapshot_request,
};

use crate::args::TreeArgs;
use crate::error::text_of;
use crate::error::{JobError, Result};
use crate::report::Report;
use crate::room::{Need, Room};

/// The attempts to hold a snapshot that expires in that moment.
const MAX_HOLDS: usize = 4;
/// The renewals of a base within its lifetime.
const RENEWALS_PER_LIFETIME: u32 = 4;
/// The number for which the rank chooses the snapshot of a reader.
const NEWEST_PROMOTED: u32 = 0;

/// The tree that a job starts from.
#[derive(Default)]
pub struct Base {
    /// The base or the fallback, as the user has named it.
    pub path: PathBuf,
    /// The directory in a snapshot. A job that begins with an empty tree has none.
    pub source: Option<PathBuf>,
    /// The snapshot of a living directory.
    pub held: Option<Snapshot>,
    /// The reason why the job may not promote.
    pub refusal: Option<Error>,
    /// The base is missing, so a promotion creates it.
    pub is_fallback: bool,
    /// The directory is the base of a branch (R179).
    pub gives_way: bool,
}

/// Changes the end of a clone, and returns it.
pub async fn change_end(
    client: &Client,
    clone: &Path,
    change: change_clone_request::Change,
) -> Result<Option<CloneEnd>, Error> {
    let dir = Node::at(client, clone)?;
    let (caller, target) = dir.caller_and_target();
    let request = ChangeCloneRequest { caller, target: Some(target), change: Some(change) };
    Ok(if let Answer::ChangeClone(answer) = dir.request(Op::ChangeClone(request)).await? { answer.end } else { None })
}

/// Postpones the expiry of a base that a job has created, and returns its end. Other directories have none.
pub async fn renew_once(client: &Client, base: &Path) -> Result<Option<CloneEnd>, Error> {
    let end = change_end(client, base, change_clone_request::Change::Renew(true)).await?;
    Ok(end.filter(|end| end.holder == 0 && end.seconds > 0))
}

/// Postpones that expiry now, and again and again while the session lives. Returns true for a base that gives way.
async fn renew(client: &Client, base: &Path) -> bool {
    let Ok(Some(end)) = renew_once(client, base).await else { return false };
    let lifetime = Duration::from_secs(end.seconds);
    let client = client.clone();
    let base = base.to_owned();
    pando_rpc::spawn(async move {
        while tokio::time::timeout(lifetime / RENEWALS_PER_LIFETIME, client.ended()).await.is_err() {
            let _ = renew_once(&client, &base).await;
        }
    });
    end.gives_way
}

/// Keeps a snapshot of a directory from expiring while the session lives.
async fn hold(client: &Client, dir: &Path, number: u32) -> Result<Snapshot, Error> {
    let dir = Node::at(client, dir)?;
    let (caller, target) = dir.caller_and_target();
    let change = Some(change_snapshot_request::Change::Hold(number));
    let request = ChangeSnapshotRequest { caller, target: Some(target), change, is_forced: false };
    let held = match dir.request(Op::ChangeSnapshot(request)).await? {
        Answer::ChangeSnapshot(answer) => answer.created,
        _ => None,
    };
    held.map(Snapshot::from).ok_or_else(|| pando_proto::Error::posix(Errno::EPROTO).into())
}

/// Holds the present state of a directory. A user who may not take a snapshot there gets the newest promoted state, and
/// the refusal.
async fn hold_newest(client: &Client, dir: &Path) -> Result<(Snapshot, Option<Error>), Error> {
    let mut attempt = 1;
    loop {
        let held = match client.present_snapshot(dir).await {
            Ok(present) => hold(client, dir, present.number).await.map(|held| (held, None)),
            Err(refusal) if matches!(refusal.errno(), Errno::EPERM | Errno::EROFS) => {
                // The second call fails if the removal of an expired base has begun before the snapshot of the first one.
                let first = hold(client, dir, NEWEST_PROMOTED).await.map(drop);
                first.and(hold(client, dir, NEWEST_PROMOTED).await).map(|held| (held, Some(refusal)))
            }
            Err(error) => Err(error),
        };
        match held {
            Err(error) if error.errno() == Errno::ESTALE && attempt < MAX_HOLDS => attempt += 1,
            held => return held,
        }
    }
}

fn refusal_at(path: &Path, errno: Errno, text: &str) -> Error {
    pando_proto::Error::explained(errno, text.to_owned()).at(path.as_os_str().as_encoded_bytes()).into()
}

async fn open(client: &Client, args: &TreeArgs, report: &dyn Report, path: &Path) -> Result<Base> {
    let found = client.metadata(path).await?;
    if !found.is_dir() {
        return Err(JobError::Usage(format!("{}: the base is not a directory: name one", text_of(path))));
    }
    let base = Base { path: path.to_owned(), source: Some(path.to_owned()), ..Base::default() };
    if found.is_in_snapshot() {
        let text = "a snapshot cannot be changed: name the live directory, or leave --promote out";
        return Ok(Base { refusal: Some(refusal_at(path, Errno::EROFS, text)), ..base });
    }
    let gives_way = renew(client, path).await;
    let need = if gives_way { Need::Other } else { Need::PlainStart };
    let (held, refusal) =
        Room { client, args, report }.with_snapshots(path, need, async || hold_newest(client, path).await).await?;
    Ok(Base { source: Some(held.path_in(path)), held: Some(held), refusal, gives_way, ..base })
}

/// Returns the base, or else the first fallback that exists, and that has a state for this user. With `--best-effort`, an
/// empty tree is the last fallback.
pub async fn choose(client: &Client, args: &TreeArgs, report: &dyn Report) -> Result<Base> {
    let errno = |chosen: &Result<Base>| chosen.as_ref().err().and_then(JobError::errno);
    let mut chosen = open(client, args, report, &args.base).await;
    // A promotion creates only a base that is missing.
    let refusal = (errno(&chosen) == Some(Errno::ENODATA)).then(|| {
        let text = "only a user who may take snapshots of this base can promote to it: leave --promote out";
        refusal_at(&args.base, Errno::EPERM, text)
    });
    for fallback in &args.fallbacks {
        if matches!(errno(&chosen), Some(Errno::ENOENT | Errno::ENODATA)) {
            let opened = open(client, args, report, fallback).await;
            chosen = opened.map(|base| Base { is_fallback: true, refusal: refusal.clone(), ..base });
        }
    }
    if args.best_effort && matches!(errno(&chosen), Some(Errno::ENOENT | Errno::ENODATA)) {
        return Ok(Base { path: args.base.clone(), refusal, is_fallback: true, ..Base::default() });
    }
    let cure = "a base is a directory in the cluster, which `pando mkdir -p` creates";
    chosen.map_err(|failure| failure.hint(Errno::ENOENT, cure))
}
