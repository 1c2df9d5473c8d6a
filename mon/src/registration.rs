//! Registration of a started mon with its group: admission of a new data directory, and the mon's address (R45).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, Command, Feature, MonDirectory, RequireCredentials, SetMon};
use pando_proto::mon::TokenKey;
use pando_proto::token::KEY_BYTES;
use pando_proto::{Error, Reason};
use tokio::time::Instant;

use crate::mon::Mon;

/// Pause before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Pause before a retry if the leader has refused the data directory. An administrator has to act then.
const REFUSED_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Number of refusals for each log message.
const REFUSALS_PER_MESSAGE: u64 = 30;
/// Pause between two checks of the map, if the mon is registered.
const CHECK_PERIOD: Duration = Duration::from_secs(5);
/// Time limit for the answer of one mon.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Keeps this data directory and this address in the cluster map. Does not end, because an administrator may replace a
/// mon that is running but unreachable.
pub(crate) async fn keep_registered(mon: &Mon, raft_id: u64) {
    let own_address = &mon.address;
    let mut refusals: u64 = 0;
    loop {
        // A mon without a map has not joined yet. A mon that was replaced cannot read the map. Both ask for admission.
        let has_map = mon.map.borrow().exists();
        let map = if has_map { mon.read().await.ok() } else { None };
        let known = map.as_ref().and_then(|map| map.mons.get(&mon.id)).filter(|known| known.raft_id == raft_id);
        let outcome = match known {
            Some(_) if map.as_deref().is_some_and(|map| is_newly_secured(mon, map)) => {
                let command = RequireCredentials { token_key: Some(new_token_key()) };
                mon.propose(Command::RequireCredentials(command)).await.map(drop)
            }
            Some(known) if known.address == *own_address => {
                tokio::time::sleep(CHECK_PERIOD).await;
                continue;
            }
            Some(_) => {
                mon.propose(Command::SetMon(SetMon { id: mon.id, address: own_address.clone() })).await.map(drop)
            }
            None => ask_for_admission(mon, raft_id).await,
        };
        let pause = match outcome {
            Err(error) if !error.is_retryable() => {
                if refusals.is_multiple_of(REFUSALS_PER_MESSAGE) {
                    tracing::error!(%error, "the mons refuse this mon");
                }
                refusals += 1;
                REFUSED_RETRY_DELAY
            }
            _ => RETRY_DELAY,
        };
        tokio::time::sleep(pause).await;
    }
}

/// Returns a random key for object tokens (R76).
pub(crate) fn new_token_key() -> TokenKey {
    TokenKey { secret: Bytes::copy_from_slice(&pando_rpc::tls::random_secret::<KEY_BYTES>()), since_epoch: 0 }
}

/// True if this mon has a credential, and the map has no key: it does not demand credentials yet, or was recovered (R72).
fn is_newly_secured(mon: &Mon, map: &ClusterMap) -> bool {
    map.token_key.is_none() && map.supports(Feature::Credentials) && mon.net.identity().is_some()
}

/// Asks all other mons for admission. Only the leader decides.
async fn ask_for_admission(mon: &Mon, raft_id: u64) -> Result<(), Error> {
    let command = Command::AdmitMon(MonDirectory { id: mon.id, raft_id });
    let mut answer = Err(Error::new(Reason::Unavailable, "no other mon answers"));
    let channels = Arc::clone(&mon.channels.borrow());
    for (_, channel) in channels.values() {
        match mon.forward(channel.clone(), &command, Instant::now() + ANSWER_TIMEOUT).await {
            Ok(_) => return Ok(()),
            Err(error) if error.reason == Reason::NotOwner => {}
            Err(error) if !error.is_retryable() => return Err(error),
            Err(error) => answer = Err(error),
        }
    }
    answer
}
