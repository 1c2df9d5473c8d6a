//! The calls for the rules by which the files of a directory expire (R164).

use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;
use pando_cluster_map::Feature;
use pando_mds_core::expiry::{self, Walk};
pub use pando_mds_core::expiry::{Candidate, Cause, Kept};
use pando_proto::mds::{Expiry, GetExpiryRequest, GetExpiryResponse, SetExpiryRequest};
use pando_proto::{Ino, SubtreeId};

use crate::client::{call, request};
use crate::path::{self, Base, Checked};
use crate::{Client, Result};

/// Returns the rule of a directory, and the facts that concern it.
///
/// Errors: ENOENT, ENOTDIR, EACCES; EOPNOTSUPP if a daemon is too old.
pub async fn read(client: &Client, dir: &Path) -> Result<GetExpiryResponse> {
    client.require(Feature::Expiry)?;
    let path = &path::check(dir)?;
    call!(client, path, GetExpiry, request!(client, path, GetExpiryRequest {}))
}

/// Changes the rule of a directory, and returns the new one. The call adds the caller and the target to the request.
///
/// Errors: as [`read`]; EPERM unless the user owns the directory; EINVAL for a rule beyond the limits; EBUSY or EDQUOT if
/// no further subtree is allowed.
pub async fn change(client: &Client, dir: &Path, change: SetExpiryRequest) -> Result<Option<Expiry>> {
    client.require(Feature::Expiry)?;
    let path = &path::check(dir)?;
    let request = SetExpiryRequest { caller: client.caller(), target: Some(path.target()), ..change };
    Ok(call!(client, path, SetExpiry, Box::new(request))?.expiry)
}

/// Returns the rule that [`change`] would store for a directory in this state.
///
/// Errors: EINVAL for a rule beyond the limits.
pub fn planned(client: &Client, state: &GetExpiryResponse, change: SetExpiryRequest) -> Result<Option<Expiry>> {
    let request = SetExpiryRequest { caller: client.caller(), ..change };
    Ok(expiry::new_rule(&client.map(), state.expiry.as_deref(), &request, String::new())?)
}

/// Returns the files that a rule would remove now from a directory in this state, the oldest one first, and what it
/// cannot remove. The listings run as the user of the rule.
///
/// Errors: the cluster does not answer, or refuses that user.
pub async fn preview(
    client: &Client,
    state: &GetExpiryResponse,
    rule: &Expiry,
) -> Result<(Vec<(Candidate, Cause)>, Kept)> {
    let top = (SubtreeId(state.subtree), Ino(state.ino));
    let mut walk = Walk::new(&client.map(), Arc::new(rule.clone()), top, &state.spared_subtrees);
    let mut files = Vec::new();
    loop {
        let round = walk.next_round();
        if round.is_empty() {
            break;
        }
        let list = async |(subtree, op)| {
            let start = Checked::default().relative_to(Base { ino: state.ino, subtree });
            Ok(client.run(op, &start).await?)
        };
        let results = join_all(round.into_iter().map(list)).await;
        files.extend(walk.take(&client.map(), results)?);
        walk.take_damage().map_or(Ok(()), Err)?;
    }
    let usage = state.usage.filter(|usage| usage.is_complete && state.spared_subtrees.is_empty());
    let counted_bytes = usage.map(|usage| usage.bytes.saturating_add(usage.shared_bytes));
    let map = client.map();
    let has_lasted = |span| map.history.times.has_lasted(span, state.now);
    Ok((expiry::preview(files, (walk.kept(), counted_bytes), rule.max_bytes, has_lasted), walk.kept()))
}
