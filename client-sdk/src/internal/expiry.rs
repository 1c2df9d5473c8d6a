//! The calls for the rules by which the files of a directory expire (R164).

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::join_all;
use pando_cluster_map::ClusterMap;
use pando_cluster_map::expiry::{obstacle, rule_over, spared_below};
use pando_mds_core::expiry::{self, Found, Pass};
pub use pando_mds_core::expiry::{Candidate, Cause, Kept};
use pando_proto::mds::{AgeRule, AgeRules, Expiry, GetExpiryRequest, GetExpiryResponse, SetExpiryRequest};
use pando_proto::{Epoch, Ino, SubtreeId};

use crate::client::{call, request};
use crate::path::{self, Base, Checked};
use crate::{Client, Result};

/// The permissions to read and to search, as for access(2).
const MAY_LIST: u32 = 5;

/// Returns the rule of a directory, and the facts that concern it.
///
/// Errors: ENOENT, ENOTDIR, EACCES.
pub async fn read(client: &Client, dir: &Path) -> Result<GetExpiryResponse> {
    let path = &path::check(dir)?;
    call!(client, path, GetExpiry, request!(client, path, GetExpiryRequest {}))
}

/// Returns the change that sets one age in seconds for all files, and a size. `None` keeps a limit, and 0 removes it.
pub fn request_for(age: Option<u64>, size: Option<u64>) -> SetExpiryRequest {
    let rules_for = |file_seconds| match file_seconds {
        0 => AgeRules::default(),
        _ => AgeRules { list: vec![AgeRule { file_seconds, ..AgeRule::default() }] },
    };
    SetExpiryRequest { ages: age.map(rules_for), max_bytes: size, ..SetExpiryRequest::default() }
}

/// Changes the rule of a directory, and returns the new one. The call adds the caller and the target to the request.
///
/// Errors: as [`read`]; EPERM unless the user owns the directory; EINVAL for a rule beyond the limits; EBUSY or EDQUOT if
/// no further subtree is allowed.
pub async fn change(client: &Client, dir: &Path, change: SetExpiryRequest) -> Result<Option<Expiry>> {
    let path = &path::check(dir)?;
    let request = SetExpiryRequest { caller: client.caller(), target: Some(path.target()), ..change };
    Ok(call!(client, path, SetExpiry, Box::new(request))?.expiry)
}

/// The files that a rule removes at once.
#[derive(Debug, Default)]
pub struct Preview {
    /// The directory of the rule above, if the change hands the files over to that one.
    pub above: Option<PathBuf>,
    /// The user of the rule.
    pub uid: u32,
    /// The oldest one comes first. Their paths begin at the directory of the rule.
    pub files: Vec<(Candidate, Cause)>,
    /// The things that the rule cannot remove.
    pub kept: Kept,
    /// This caller may not list all that the rule above can, so more files may go.
    pub is_partial: bool,
}

/// Returns the rule that [`change`] would store for a directory in this state.
///
/// Errors: EINVAL for a rule beyond the limits.
pub fn planned(client: &Client, state: &GetExpiryResponse, change: SetExpiryRequest) -> Result<Option<Expiry>> {
    let request = SetExpiryRequest { caller: client.caller(), ..change };
    Ok(expiry::new_rule(state.expiry.as_deref(), &request, String::new())?)
}

/// Returns what happens at once if a directory in this state has this rule, or loses its own.
///
/// Errors: the cluster does not answer, or refuses the user of the rule.
pub async fn preview(client: &Client, state: &GetExpiryResponse, rule: Option<&Expiry>) -> Result<Preview> {
    let subtree = SubtreeId(state.subtree);
    if let Some(rule) = rule {
        return run_pass(client, rule, (subtree, Ino(state.ino)), &state.spared_subtrees, state.now).await;
    }
    let map = client.mons_for_root()?.get_map(Epoch(0)).await?;
    let parent = map.subtrees.get(&subtree).and_then(|it| it.parent).filter(|_parent| state.expiry.is_some());
    let above = parent.and_then(|parent| rule_over(&map, parent));
    let Some((top, rule)) = above.filter(|(_, rule)| obstacle(&map, subtree, rule).is_none()) else {
        return Ok(Preview::default());
    };
    let handed_over = match files_handed_over(client, &map, (top, rule), state).await {
        Err(error) if !error.is_retryable() => Preview { is_partial: true, ..Preview::default() },
        outcome => outcome?,
    };
    Ok(Preview { above: Some(OsString::from_vec(map.path_of(top)).into()), ..handed_over })
}

/// Returns the files that the rule above removes only if it also covers a directory in this state.
async fn files_handed_over(
    client: &Client,
    map: &ClusterMap,
    (top, rule): (SubtreeId, &Expiry),
    state: &GetExpiryResponse,
) -> Result<Preview> {
    let root = map.subtrees[&top].root;
    // A walk would take a directory that the credential may not read for one that the rule cannot list either.
    let start = Checked::default().relative_to(Base { ino: root.0, subtree: top });
    client.access_at(&start, MAY_LIST).await?;
    let spared = Vec::from_iter(spared_below(map, top).into_iter().map(|id| id.0));
    let others = Vec::from_iter(spared.iter().copied().filter(|id| *id != state.subtree));
    let mut after = run_pass(client, rule, (top, root), &others, state.now).await?;
    if !after.files.is_empty() {
        let before = run_pass(client, rule, (top, root), &spared, state.now).await?;
        let anyway = BTreeSet::from_iter(before.files.into_iter().map(|(file, _)| file.path));
        after.files.retain(|(file, _)| !anyway.contains(&file.path));
    }
    after.is_partial = after.kept.unreadable_directories > 0 && ![0, rule.uid].contains(&super::uid_of(client));
    Ok(after)
}

/// Makes the listings of the cluster's job, as the user of the rule.
async fn run_pass(client: &Client, rule: &Expiry, top: (SubtreeId, Ino), spared: &[u64], now: i64) -> Result<Preview> {
    let mut pass = Pass::new(&client.map(), Arc::new(rule.clone()), top, spared, now);
    let mut files = Vec::new();
    let mut add = |found: Found| files.extend(found.into_iter().filter_map(|(file, cause)| Some((file, cause?))));
    let list = |(subtree, op)| async move {
        let start = Checked::default().relative_to(Base { ino: top.1.0, subtree });
        Ok(client.run(op, &start).await?)
    };
    loop {
        if pass.next_round().is_empty() {
            add(pass.settle(true));
        }
        let round = pass.next_round();
        if round.is_empty() {
            break;
        }
        let results = join_all(round.into_iter().map(list)).await;
        let map = client.map();
        add(pass.take(&map, results, |span, now| map.history.times.has_lasted(span, now))?);
        pass.take_damage().map_or(Ok(()), Err)?;
    }
    files.sort_by_key(|(file, _)| file.seniority());
    Ok(Preview { uid: rule.uid, files, kept: pass.kept(), ..Preview::default() })
}
