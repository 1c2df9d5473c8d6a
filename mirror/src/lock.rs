//! [`Lock`]: the temporary snapshot by which one process alone changes a target. It ends with its session (R146).

use std::time::Duration;

use pando_cluster_map::mirrors::LOCK_NAME;
use pando_cluster_map::settings::SESSION_TIMEOUT_MILLIS;
use pando_proto::Errno;
use tokio::time::{Instant, sleep};

use crate::end::{End, Snapshots};
use crate::error::{Refusal, Result};

/// A lock gets a new snapshot after this time, because the old one holds space.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time that the mons may need beyond the timeout, to end the session of a dead process.
const EVICTION_TIME: Duration = Duration::from_secs(10);

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Lock {
    /// The number of the snapshot, and its time.
    pub number: u32,
    since: Instant,
}

fn locks(all: &Snapshots) -> Vec<u32> {
    all.all.iter().filter(|it| it.is_temporary && it.name.starts_with(LOCK_NAME)).map(|it| it.number).collect()
}

impl Lock {
    /// Takes the lock. Its holder may be dead, so the call waits for as long as the session of such a one lasts.
    /// Before it waits, it calls `on_wait` once with that time.
    pub async fn take(target: &End, name: &str, on_wait: impl Fn(Duration)) -> Result<Self> {
        let timeout =
            Duration::from_millis(target.dir.client().map().setting_u64(SESSION_TIMEOUT_MILLIS)) + EVICTION_TIME;
        let deadline = Instant::now() + timeout;
        let mut first_round = None;
        loop {
            let all = target.snapshots().await?;
            if locks(&all).is_empty() {
                match target.hold(name).await {
                    Ok(number) if locks(&target.snapshots().await?) == [number] => {
                        return Ok(Self { number, since: Instant::now() });
                    }
                    // Another process has taken the lock after the list, and has renewed it.
                    Ok(number) => target.remove(number).await?,
                    Err(error) if error.errno() == Some(Errno::EEXIST) => {}
                    Err(error) => return Err(error),
                }
            }
            // A holder that begins two rounds lives. One may have been under way when it was stopped.
            let rounds = all.marks().map(|mark| mark.millis);
            let first = *first_round.get_or_insert_with(|| {
                on_wait(timeout);
                all.marks().map(|mark| mark.millis).max().unwrap_or(0)
            });
            let later = std::collections::BTreeSet::from_iter(rounds.filter(|millis| *millis > first));
            if later.len() > 1 || Instant::now() > deadline {
                return Err(Refusal::Locked.into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub fn is_in(&self, all: &Snapshots) -> bool {
        locks(all).contains(&self.number)
    }

    pub async fn renew_if_due(&mut self, target: &End) -> Result<()> {
        if self.since.elapsed() < RENEWAL_INTERVAL {
            return Ok(());
        }
        let number = target.hold(&format!("{LOCK_NAME}-{}", self.number)).await?;
        target.remove(std::mem::replace(self, Self { number, since: Instant::now() }).number).await
    }
}
