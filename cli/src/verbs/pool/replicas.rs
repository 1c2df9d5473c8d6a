//! `pando pool replicas`. JSON: a line for each step, with `replicas`, `copies` (of placement groups that exist) and
//! `wanted_copies`.

use std::sync::Arc;

use pando_cluster_map::{ClusterMap, Command, placement};
use pando_proto::mon::SetReplicasRequest;
use pando_proto::{Epoch, Error, Reason};
use serde_json::json;

use crate::args::ReplicasArgs;
use crate::failure::{Failure, Result};
use crate::follow::{Stage, follow};
use crate::session::Session;
use crate::verbs::osd::set::Forecast;

pub async fn run(session: &Session, args: ReplicasArgs) -> Result<()> {
    let ReplicasArgs { count, yes, force, no_wait } = args;
    let mons = session.mon()?;
    let before = mons.get_map(Epoch(0)).await?;
    let request = SetReplicasRequest { replicas: count, accepts_fewer_copies: true, allows_shared_hosts: force };
    // The command runs on a copy of the map first, with the checks of the mons.
    let mut after = Arc::unwrap_or_clone(Arc::clone(&before));
    after.apply(&Command::SetReplicas(request)).map_err(Error::from)?;
    let present = before.replicas().unwrap_or(count);
    if count < present && !yes {
        return Err(Failure::Usage(format!(
            "this deletes {} of the {present} copies of each file: run `pando scrub start --wait` first, and then pass --yes",
            present - count
        )));
    }
    if count > present && !force {
        Forecast::new(placement::arrivals(&after), mons.admin().list_osds().await?).check_space()?;
    }
    let epoch = mons.admin().set_replicas(SetReplicasRequest { accepts_fewer_copies: yes, ..request }).await?;
    follow(session, async || {
        let stage = stage_of(&*mons.get_map(epoch).await?, count)?;
        Ok(Stage { is_last: stage.is_last || no_wait, ..stage })
    })
    .await
}

fn stage_of(map: &ClusterMap, replicas: u32) -> Result<Stage, Error> {
    let wanted: usize = map.pgs.keys().map(|id| map.pg_size(*id)).sum();
    let copies: usize = map.pgs.values().map(|pg| pg.members.len()).sum();
    let noun = if replicas == 1 { "copy" } else { "copies" };
    let text = if copies == 0 {
        format!("The cluster will keep {replicas} {noun}: `pando health` says what it still needs.")
    } else if copies == wanted {
        format!("The cluster keeps {replicas} {noun} of each file.")
    } else if map.pgs.iter().any(|(id, pg)| !pg.joining.is_empty() && map.primary(*id).is_some()) {
        format!("{copies} of {wanted} copies of placement groups exist; the copying continues after Ctrl-C")
    } else {
        let text = format!(
            "only {copies} of {wanted} copies can be made now: `pando health` says why, and the rest follows by itself"
        );
        return Err(Error::new(Reason::InUse, text));
    };
    let object = json!({"replicas": replicas, "copies": copies, "wanted_copies": wanted});
    Ok(Stage { object, text, is_last: copies == 0 || copies == wanted })
}
