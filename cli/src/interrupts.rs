//! Handlers of SIGINT, SIGTERM and SIGHUP for commands that clean up before they end.

use pando_rpc::StopSignals;

use crate::failure::{Failure, Result};

/// Installs the handlers. From then on, the signals do not end the process.
pub struct Interrupts(StopSignals);

impl Interrupts {
    pub fn watch() -> Result<Self> {
        StopSignals::watch().map(Self).map_err(|error| Failure::local("signals", &error))
    }

    /// Waits for the next signal, and returns the error with which the command ends.
    pub async fn next(&mut self) -> Failure {
        Failure::by_signal(self.0.next().await)
    }

    /// Runs `work`, unless a signal comes first. The work is dropped then.
    pub async fn unless_interrupted<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            outcome = work => outcome,
            interrupted = self.next() => Err(interrupted),
        }
    }
}
