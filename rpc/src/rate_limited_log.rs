//! [`RateLimitedLog`]: a limit for log messages that other processes can cause.

use std::time::Duration;

use tokio::time::Instant;

/// The time in which a limit counts messages.
const INTERVAL: Duration = Duration::from_secs(60);

/// Counter of events, of which only some are logged.
pub struct RateLimitedLog {
    messages_per_interval: u32,
    /// The beginning of the present interval, and the number of its messages.
    interval: Option<(Instant, u32)>,
    /// The number of events since the last message.
    times: u64,
}

impl RateLimitedLog {
    /// Allows so many messages in a minute.
    pub fn per_minute(messages: u32) -> Self {
        Self { messages_per_interval: messages, interval: None, times: 0 }
    }

    /// Counts an event. Returns the number of events since the last message, if a new message is due.
    pub fn count(&mut self) -> Option<u64> {
        self.times += 1;
        self.interval.take_if(|(began, _)| began.elapsed() >= INTERVAL);
        let (_, messages) = self.interval.get_or_insert_with(|| (Instant::now(), 0));
        if *messages == self.messages_per_interval {
            return None;
        }
        *messages += 1;
        Some(std::mem::take(&mut self.times))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_next_message_counts_the_events_that_were_left_out() {
        let mut log = RateLimitedLog::per_minute(2);
        assert_eq!([(); 4].map(|()| log.count()), [Some(1), Some(1), None, None]);
        tokio::time::advance(INTERVAL).await;
        assert_eq!(log.count(), Some(3));
    }
}
