//! The regular removal of what clients have forgotten, and of what dead gateways have left.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::error::Result;
use crate::store::Store;
use crate::users::{User, Users};

const INTERVAL: Duration = Duration::from_secs(3600);

/// The starts of the last walks, by bucket. A walk that lacked some right counts only for the key that it names.
type Walks = BTreeMap<(String, Option<String>), Instant>;

/// Removes the forgotten uploads that each key can reach, again and again.
pub(super) async fn expire_uploads(users: &Users, store: &Store, expiry: Duration) {
    loop {
        for user in users.all() {
            let sweeping = async { store.buckets_of(&user.session().await?)?.expire_uploads(expiry).await };
            if let Err(error) = sweeping.await {
                tracing::warn!(key = user.name, "cannot look for expired uploads: {error}");
            }
        }
        sleep(expiry.min(INTERVAL)).await;
    }
}

/// Removes what broken calls have left. That needs a walk, so each bucket gets one in each half of the expiry.
pub(super) async fn remove_leftovers(users: &Users, store: &Store, expiry: Duration) {
    let period = expiry / 2;
    let mut walks = Walks::new();
    loop {
        walks.retain(|_, began| began.elapsed() < period);
        for user in users.all() {
            if let Err(error) = walk_due_buckets(&user, store, period, &mut walks).await {
                tracing::warn!(key = user.name, "cannot look for the leftovers of broken calls: {error}");
            }
        }
        sleep(period.min(INTERVAL)).await;
    }
}

async fn walk_due_buckets(user: &User, store: &Store, age: Duration, walks: &mut Walks) -> Result<()> {
    let buckets = store.buckets_of(&user.session().await?)?;
    let mut outcome = Ok(());
    for name in buckets.to_sweep().await? {
        let [for_all, for_user] = [None, Some(user.name.clone())].map(|key| (name.clone(), key));
        if walks.contains_key(&for_all) || walks.contains_key(&for_user) {
            continue;
        }
        let began = Instant::now();
        match buckets.get(&name)?.remove_leftovers(age).await {
            Ok(is_complete) => _ = walks.insert(if is_complete { for_all } else { for_user }, began),
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}
