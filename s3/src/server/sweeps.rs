//! The regular removal of the uploads that clients have forgotten, and of the temporary files of killed programs.

use std::time::Duration;

use tokio::time::sleep;

use crate::store::{Store, Sweep};
use crate::users::Users;

const INTERVAL: Duration = Duration::from_secs(3600);

/// Sweeps the buckets that each key can reach, again and again.
pub(super) async fn run(users: &Users, store: &Store, upload_expiry: Duration) {
    loop {
        let mut sweep = Sweep::new(store, upload_expiry);
        for user in users.all() {
            let sweeping = async { sweep.run_as(&store.buckets_of(&user.session().await?)?).await };
            if let Err(error) = sweeping.await {
                tracing::warn!(key = user.name, "cannot look for expired uploads and temporary files: {error}");
            }
        }
        sleep(upload_expiry.min(INTERVAL)).await;
    }
}
