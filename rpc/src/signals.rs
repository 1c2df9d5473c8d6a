//! Signals that stop a program: SIGINT, SIGTERM and SIGHUP.

use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::Shutdown;

/// Time for a clean stop of a daemon. An end without one loses nothing, but others have to wait for the end of its lease.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for the last message. Standard error may be a file on the disk that hangs.
const LAST_MESSAGE_TIMEOUT: Duration = Duration::from_millis(200);

/// Receiver of the signals. While it exists, the signals do not end the process.
#[derive(Debug)]
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` for a service, and if SIGHUP was ignored at the start, as under `nohup`. Such programs must continue
    /// without their terminal.
    hangup: Option<Signal>,
}

impl StopSignals {
    /// Starts to receive the signals. Must be called inside a runtime.
    ///
    /// Errors: the operating system does not allow it.
    pub fn watch() -> io::Result<Self> {
        let hangup = if crate::procfs::ignores_hangups() { None } else { Some(signal(SignalKind::hangup())?) };
        let mut signals =
            Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())?, hangup };
        // systemd.exec(5): the variable has the id of the process that the service manager has started.
        if std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == std::process::id().to_string()) {
            signals.ignore_hangup();
        }
        Ok(signals)
    }

    /// Lets SIGHUP have no effect. A process without a terminal gets it from hooks that have renewed a certificate.
    pub fn ignore_hangup(&mut self) {
        // The handler stays for the life of the process.
        self.hangup = None;
    }

    /// Waits for the next signal, and returns its number.
    pub async fn next(&mut self) -> i32 {
        let Self { interrupt, terminate, hangup } = self;
        let hung_up = async {
            match hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        let kind = tokio::select! {
            _ = interrupt.recv() => SignalKind::interrupt(),
            _ = terminate.recv() => SignalKind::terminate(),
            _ = hung_up => SignalKind::hangup(),
        };
        kind.as_raw_value()
    }
}

/// Ends the process with exit code 1 if it still runs 15 s after a stop signal or after `shutdown`. A thread of its own
/// watches both, because the thread of a stuck daemon may wait for a disk.
///
/// Errors: the operating system does not allow the thread or the signals.
pub fn limit_stop_time(shutdown: Shutdown) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut signals = {
        let _entered = runtime.enter();
        StopSignals::watch()?
    };
    let watch = move || {
        runtime.block_on(shutdown.run_until_stopped(signals.next()));
        std::thread::sleep(STOP_TIMEOUT);
        std::thread::spawn(|| {
            tracing::error!("the stop takes more than {STOP_TIMEOUT:?}, so the process exits now: check its disk")
        });
        std::thread::sleep(LAST_MESSAGE_TIMEOUT);
        std::process::exit(1);
    };
    std::thread::Builder::new().name("pando-stop".to_owned()).spawn(watch).map(drop)
}
