//! Pauses between the parts of syncs that are not urgent. They leave most of the time of an OSD to its clients, and to
//! placement groups with fewer copies.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// The pause after a part, as a multiple of the time that the part took.
const REST_FACTOR: u32 = 7;
/// A part that took longer has waited for something else, such as an OSD that was away.
const MAX_PART_TIME: Duration = Duration::from_millis(500);
/// Clients count as gone when no request has come for this time.
const IDLE_TIME: Duration = Duration::from_secs(1);
/// So many reads of records in that time are no sign of clients. Idle ranks read the totals of trees, and sweep.
const MAX_IDLE_READS: u32 = 16;
/// The time between two checks whether a pause still has its reason.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
struct Times {
    last_request: Option<Instant>,
    /// The start of the present count of reads of records, and their number.
    reads: Option<(Instant, u32)>,
    /// The end of the last pause that was given out.
    paused_until: Option<Instant>,
}

/// See the [module](self). All placement groups of an OSD share one.
#[derive(Default)]
pub(crate) struct SyncPacer(Mutex<Times>);

impl SyncPacer {
    pub fn note_client(&self) {
        self.0.lock().last_request = Some(Instant::now());
    }

    pub fn note_read_of_records(&self) {
        let now = Instant::now();
        let mut times = self.0.lock();
        times.reads.take_if(|(since, _)| now >= *since + IDLE_TIME);
        let (_, count) = times.reads.get_or_insert((now, 0));
        *count += 1;
        if *count > MAX_IDLE_READS {
            times.last_request = Some(now);
        }
    }

    pub fn has_clients(&self) -> bool {
        self.0.lock().last_request.is_some_and(|last| last.elapsed() < IDLE_TIME)
    }

    /// Waits for the turn of a sync whose last part took so long, or until `must_yield` returns false.
    pub async fn pause(&self, worked: Duration, must_yield: impl Fn() -> bool) {
        if !must_yield() {
            return;
        }
        let rest = worked.min(MAX_PART_TIME) * REST_FACTOR;
        let turn = {
            let paused_until = &mut self.0.lock().paused_until;
            *paused_until.insert(paused_until.map_or_else(Instant::now, |until| until.max(Instant::now())) + rest)
        };
        while Instant::now() < turn {
            if !must_yield() {
                // The next pauses must not wait behind one that did not happen.
                let paused_until = &mut self.0.lock().paused_until;
                *paused_until = paused_until.and_then(|until| until.checked_sub(rest));
                return;
            }
            sleep_until(turn.min(Instant::now() + CHECK_INTERVAL)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn syncs_share_their_pauses_and_only_while_they_must_yield() {
        let pacer = SyncPacer::default();
        let timed = async |worked| {
            let began = Instant::now();
            pacer.pause(worked, || pacer.has_clients()).await;
            began.elapsed()
        };
        let part = Duration::from_millis(10);
        assert_eq!(timed(part).await, Duration::ZERO);
        pacer.note_client();
        assert_eq!(tokio::join!(biased; timed(part), timed(part)), (part * REST_FACTOR, part * REST_FACTOR * 2));
        pacer.note_client();
        assert_eq!(timed(MAX_PART_TIME).await, IDLE_TIME, "the clients are gone");
        pacer.note_client();
        assert_eq!(timed(part).await, part * REST_FACTOR);
    }

    #[tokio::test(start_paused = true)]
    async fn the_few_reads_of_idle_ranks_are_no_sign_of_clients() {
        let pacer = SyncPacer::default();
        let has_clients_at = async |reads_per_second: u32| {
            for _ in 0..10 * reads_per_second {
                tokio::time::advance(Duration::from_secs(1) / reads_per_second).await;
                pacer.note_read_of_records();
            }
            pacer.has_clients()
        };
        assert_eq!([has_clients_at(4).await, has_clients_at(50).await, has_clients_at(4).await], [false, true, false]);
    }
}
