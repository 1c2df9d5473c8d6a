//! [`Report`]: the progress, the output and the metrics of `pando mirror run`.
//!
//! `pando mirror run`. JSON for each round: `state`, `files`, `bytes`, `compared_bytes`, `seconds`, `kept`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

use pando_cluster_map::ClusterMap;
use pando_grammar::http::HttpFlags;
use pando_metrics::{Metrics, Scrape};
use pando_mirror::{Counters, MirrorError, Round};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::args::MirrorArgs;
use crate::failure::{Failure, Result, print_note};
use crate::output::{self, bytes_text};
use crate::progress::Progress;
use crate::session::Session;

/// The time between two updates of the bar, and between two lines of progress without a terminal.
const BAR_INTERVAL: Duration = Duration::from_millis(250);
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Prints that the command waits for the lock of the target.
pub fn print_lock_wait(limit: Duration) {
    print_note(&format!("a mirror is using the target: waiting up to {} s for it to stop", limit.as_secs()), 0, 0);
}

/// See the [module](self).
#[derive(Default)]
pub struct Report {
    pub counters: Arc<Counters>,
    /// The last map of the source's cluster. Its credentials may read the metrics.
    pub map: watch::Sender<Arc<ClusterMap>>,
    pub rounds: AtomicU64,
    pub failed_rounds: AtomicU64,
    /// The time of the last complete state, and the duration of its round.
    state_millis: AtomicU64,
    round_millis: AtomicU64,
    /// The work that the present round has found, and not done.
    remaining_files: AtomicU64,
    remaining_bytes: AtomicU64,
}

impl Report {
    /// Serves the metrics until the process ends, if the arguments name a port.
    pub async fn serve(self: &Arc<Self>, session: &Session, args: &MirrorArgs) -> Result<()> {
        let flags = HttpFlags { http: args.http.clone(), http_name: None, http_cert: args.http_cert.clone() };
        let http = flags.parse(0).map_err(Failure::Usage)?;
        let cure = "the metrics of a secured mirror need TLS: add --http-cert FILE, or use --http 127.0.0.1:PORT";
        let Some(port) = pando_metrics::bind_for_client(http.as_ref(), session.credential.as_deref(), cure).await?
        else {
            return Ok(());
        };
        print_note(&format!("the metrics are at {}metrics", port.url()), 0, 0);
        let report = Arc::clone(self);
        let metrics = Metrics::new("mirror");
        pando_rpc::spawn(port.serve(pando_metrics::routes(Arc::new(move |caller| {
            pando_metrics::check_member(caller, &report.map.borrow().access)?;
            Ok(report.add_figures(metrics.scrape()))
        }))));
        Ok(())
    }

    fn add_figures(&self, mut scrape: Scrape) -> Scrape {
        for (name, help, figure) in [
            ("rounds_total", "Complete rounds.", &self.rounds),
            ("failed_rounds_total", "Attempts that have failed.", &self.failed_rounds),
            ("sent_files_total", "Files, links and symlinks that were made at the target.", &self.counters.sent_files),
            ("sent_bytes_total", "Bytes of their contents.", &self.counters.sent_bytes),
            ("compared_bytes_total", "Bytes of the contents that were compared.", &self.counters.compared_bytes),
            ("remaining_files", "Files that the round still has to send.", &self.remaining_files),
            ("remaining_bytes", "Bytes of their contents.", &self.remaining_bytes),
        ] {
            scrape.value(name, help, figure.load(Relaxed) as f64);
        }
        for (name, help, millis) in [
            (
                "state_timestamp_seconds",
                "Time of the last state that this process has completed; 0 if none.",
                &self.state_millis,
            ),
            ("last_round_seconds", "Duration of its round.", &self.round_millis),
        ] {
            scrape.value(name, help, millis.load(Relaxed) as f64 / 1e3);
        }
        scrape
    }

    /// Shows the progress of a round, and then its result.
    pub async fn follow(
        &self,
        session: &Session,
        round: impl Future<Output = Result<Round, MirrorError>>,
    ) -> Result<Round, MirrorError> {
        let Counters { found_files, found_bytes, sent_files, sent_bytes, compared_bytes } = &*self.counters;
        let before =
            [found_files, found_bytes, sent_files, sent_bytes, compared_bytes].map(|it| (it, it.load(Relaxed)));
        let progress = Progress::new(session.json);
        let update = || {
            let [all_files, all_bytes, files, bytes, compared] = before.map(|(it, before)| it.load(Relaxed) - before);
            progress.set((files, bytes), (all_files, all_bytes));
            self.remaining_files.store(all_files.saturating_sub(files), Relaxed);
            self.remaining_bytes.store(all_bytes.saturating_sub(bytes), Relaxed);
            let text = if compared > 0 { format!(", compared {}", bytes_text(compared)) } else { String::new() };
            (compared, text)
        };
        let began = Instant::now();
        let mut last_line = began;
        let mut round = std::pin::pin!(round);
        let outcome = loop {
            tokio::select! {
                outcome = &mut round => break outcome,
                () = sleep(BAR_INTERVAL) => {}
            }
            let (compared, text) = update();
            if (!progress.is_shown() || compared > 0) && last_line.elapsed() >= LINE_INTERVAL {
                last_line = Instant::now();
                let (files, bytes) = progress.done();
                progress.print(|| print_note(&format!("sent {}{text}", progress.line()), files, bytes));
            }
        };
        let (compared, text) = update();
        progress.clear();
        let round = outcome?;
        if round.skipped.count > 0 {
            self.failed_rounds.fetch_add(1, Relaxed);
            return Ok(round);
        }
        self.count_round(&round, began.elapsed());

        let Round { state, kept, .. } = &round;
        let seconds = began.elapsed().as_secs_f64();
        let (files, bytes) = progress.done();
        // A mirror goes on when the reader of its output has ended.
        let _ = if session.json {
            output::object(serde_json::json!({
                "state": state.to_string(), "files": files, "bytes": bytes, "compared_bytes": compared,
                "seconds": seconds, "kept": kept,
            }))
        } else {
            let kept = kept.as_ref().map(|name| format!("; the snapshot {name} keeps the earlier tree of the target"));
            output::line(format!(
                "{state}: sent {}{text} in {seconds:.1} s{}",
                progress.sum(),
                kept.unwrap_or_default()
            ))
        };
        Ok(round)
    }

    fn count_round(&self, round: &Round, time: Duration) {
        self.rounds.fetch_add(1, Relaxed);
        // The name keeps the time of a clock that was ahead.
        let now_millis = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        self.state_millis.store(round.state.millis.min(now_millis), Relaxed);
        self.round_millis.store(time.as_millis() as u64, Relaxed);
        self.remaining_files.store(0, Relaxed);
        self.remaining_bytes.store(0, Relaxed);
    }
}
