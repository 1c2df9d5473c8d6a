//! Pauses between the pages of moves, which leave most of the time of an OSD to its clients.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The pause after a page, as a multiple of the time that the page took.
const REST_FACTOR: u32 = 7;
/// A page that took longer has waited for something else, such as an OSD that was away.
const MAX_PAGE_TIME: Duration = Duration::from_millis(500);
/// Moves run at full speed when no request has come for this time.
const IDLE_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Times {
    last_request: Option<Instant>,
    /// The end of the last pause that was given out.
    paused_until: Option<Instant>,
}

/// See the [module](self). All placement groups of an OSD share one.
#[derive(Default)]
pub(crate) struct MovePacer(Mutex<Times>);

impl MovePacer {
    pub fn note_client(&self) {
        self.0.lock().last_request = Some(Instant::now());
    }

    /// Returns the time for the next page of a move whose last page took so long. `None` means at once.
    pub fn next_turn(&self, worked: Duration) -> Option<Instant> {
        let now = Instant::now();
        let mut times = self.0.lock();
        times.last_request.filter(|last| now < *last + IDLE_TIME)?;
        let turn = times.paused_until.unwrap_or(now).max(now) + worked.min(MAX_PAGE_TIME) * REST_FACTOR;
        times.paused_until = Some(turn);
        Some(turn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn moves_share_their_pauses_and_only_while_clients_work() {
        let pacer = MovePacer::default();
        let page = Duration::from_millis(10);
        assert_eq!(pacer.next_turn(page), None);
        pacer.note_client();
        let turns = [pacer.next_turn(page), pacer.next_turn(page)];
        assert_eq!(turns, [1, 2].map(|moves| Some(Instant::now() + page * REST_FACTOR * moves)));
        tokio::time::sleep(IDLE_TIME).await;
        assert_eq!(pacer.next_turn(page), None);
    }
}
