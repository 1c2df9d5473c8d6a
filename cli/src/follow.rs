//! The progress of work that the cluster does by itself, such as a drain.

use std::time::Duration;

use pando_proto::{Error, Reason};
use serde_json::Value;
use tokio::time::Instant;

use crate::failure::Result;
use crate::session::Session;

const PAUSE: Duration = Duration::from_millis(500);
/// Work that stands still for less time may wait for a failover or a restart.
const MAX_STANDSTILL: Duration = Duration::from_secs(60);

/// The state of such work, for programs and for people.
pub struct Stage {
    pub object: Value,
    pub text: String,
    pub is_last: bool,
}

fn may_pass(error: &Error) -> bool {
    error.reason == Reason::InUse || error.is_retryable()
}

/// Prints each new stage, up to the last one. `look` fails with [`Reason::InUse`] while the work stands still.
pub async fn follow(session: &Session, look: impl AsyncFn() -> Result<Stage, Error>) -> Result<()> {
    let mut printed = String::new();
    let mut last_stage = Instant::now();
    loop {
        match look().await {
            Ok(Stage { object, text, is_last }) => {
                if text != printed {
                    session.report(object, &text)?;
                    printed = text;
                }
                if is_last {
                    return Ok(());
                }
                last_stage = Instant::now();
            }
            Err(error) if may_pass(&error) && last_stage.elapsed() < MAX_STANDSTILL => {}
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(PAUSE).await;
    }
}
