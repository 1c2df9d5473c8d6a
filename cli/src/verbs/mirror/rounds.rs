//! `pando mirror run`: the sessions with both clusters, and the times of the rounds.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pando_client::{Client, Errno};
use pando_mirror::{Discard, End, Mirror, MirrorError, Options, Round};
use tokio::time::{Instant, sleep, sleep_until};

use super::ends;
use super::report::{Report, print_lock_wait};
use crate::args::MirrorArgs;
use crate::failure::{Failure, Result, UNREACHABLE};
use crate::interrupts::Interrupts;
use crate::session::{Session, finish};

const DEFAULT_KEEP: Duration = Duration::from_secs(7 * 86_400);
/// The pause after a failure. It doubles with each further one, up to the interval of the rounds or the longest pause.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// The attempts of a single round with which somebody interferes.
const MAX_ATTEMPTS: u32 = 3;
const PROGRAM: &str = "pando mirror";

/// The reason why the sessions end.
enum Stop {
    /// No further attempt would help.
    Final(Failure),
    /// A mirror with an interval tries again.
    Passing(Failure),
    /// The next attempt lists what somebody has changed.
    Interference(Failure),
}

impl From<MirrorError> for Stop {
    fn from(error: MirrorError) -> Self {
        let cure = "the round continues when there is room: a shorter --keep, or `pando snapshot rm`, frees old states";
        match error {
            MirrorError::Call(_) => {
                Self::Passing(Failure::from(error).hint(Errno::EDQUOT, cure).hint(Errno::ENOSPC, cure))
            }
            MirrorError::Interference(_) => Self::Interference(error.into()),
            MirrorError::Refused(_) => Self::Final(error.into()),
        }
    }
}

fn warn_unless_marked(outcome: Result<(), MirrorError>) {
    if let Err(error) = outcome {
        tracing::warn!(%error, "`pando health` may not show the failure of the mirror");
    }
}

/// See the [module](self).
struct Rounds<'a> {
    source: &'a Session,
    target: Session,
    args: &'a MirrorArgs,
    options: Options,
    report: Arc<Report>,
    /// The sessions of the present attempt.
    clients: Vec<Client>,
    /// The failures since the last complete round.
    failure_count: u32,
}

pub async fn run(source: &Session, args: &MirrorArgs) -> Result<()> {
    let report = Arc::new(Report::default());
    report.serve(source, args).await?;
    let options = Options {
        // A service that starts again by itself must not undo a promotion.
        discard: match (args.discard_changes, args.every) {
            (false, _) => Discard::Nothing,
            (true, Some(_)) => Discard::Changes,
            (true, None) => Discard::Everything,
        },
        verifies: args.verify,
        interval: args.every,
        keep: args.keep.or(args.every.and(Some(DEFAULT_KEEP))),
        bytes_per_second: args.bandwidth,
        counters: Arc::clone(&report.counters),
    };
    let target = source.elsewhere(args.target.mons.clone(), args.to_credential.clone());
    let mut rounds = Rounds { source, target, args, options, report, clients: Vec::new(), failure_count: 0 };
    let mut interrupts = Interrupts::watch()?;
    let outcome = tokio::select! {
        outcome = rounds.repeat() => outcome,
        failure = interrupts.next() => if args.every.is_some() { Ok(()) } else { Err(failure) },
    };
    rounds.end_sessions().await;
    // The caller would add the state of the source's ranks, also to an error of the target.
    outcome.map_err(|failure| {
        failure.print();
        Failure::Printed(failure.exit_code())
    })
}

impl Rounds<'_> {
    async fn repeat(&mut self) -> Result<()> {
        loop {
            let Err(stop) = Box::pin(self.attempt()).await else { return Ok(()) };
            self.end_sessions().await;
            self.failure_count += 1;
            self.report.failed_rounds.fetch_add(1, Relaxed);
            // Each attempt that discards leaves a snapshot.
            let goes_on = self.args.every.is_some() && self.options.discard == Discard::Nothing;
            match stop {
                Stop::Passing(failure) | Stop::Interference(failure) if goes_on => failure.print(),
                Stop::Interference(failure) if self.failure_count < MAX_ATTEMPTS => failure.print(),
                Stop::Final(failure) | Stop::Passing(failure) | Stop::Interference(failure) => return Err(failure),
            }
            let longest = self.args.every.unwrap_or_default().min(LONGEST_PAUSE);
            sleep(FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(self.failure_count - 1)).min(longest)).await;
        }
    }

    /// Ends the sessions. That frees the lock, and stops the requests that are still under way.
    async fn end_sessions(&mut self) {
        futures_util::future::join_all(self.clients.iter().map(|client| finish(client.clone(), Ok(())))).await;
        self.clients.clear();
    }

    /// Begins sessions, and runs rounds in them.
    async fn attempt(&mut self) -> Result<(), Stop> {
        let (source, target) = match self.connect().await {
            Ok(ends) => ends,
            Err(it) if it.exit_code() == UNREACHABLE || it.errno() == Some(Errno::ETIMEDOUT) => {
                return Err(Stop::Passing(it));
            }
            Err(failure) => return Err(Stop::Final(failure)),
        };
        let outcome = Box::pin(self.run_rounds(source.clone(), target.clone())).await;
        if let Err(error) = &outcome {
            if let Some(client) = self.clients.pop_if(|_target| !pando_mirror::marks_target(error, self.args.every)) {
                let _ = finish(client, Ok(())).await;
            }
            warn_unless_marked(pando_mirror::mark_failure(source, target, self.args.every, error).await);
        }
        outcome?.map_or(Ok(()), |failure| Err(Stop::Final(failure)))
    }

    /// Runs rounds. Returns the failure of a single round that has skipped files.
    async fn run_rounds(&mut self, source: End, target: End) -> Result<Option<Failure>, MirrorError> {
        let mut mirror = Mirror::start(source, target, self.options.clone(), print_lock_wait).await?;
        loop {
            let began = Instant::now();
            self.report.map.send_replace(self.clients[0].map());
            let round = self.report.follow(self.source, mirror.round()).await?;
            self.options.discard = Discard::Nothing;
            self.failure_count = 0;
            let Round { state, skipped, is_repeated, .. } = round;
            let failure = (skipped.count > 0).then(|| {
                Failure::Local(format!("the state {state} is not complete, because the round has skipped:{skipped}"))
            });
            match self.args.every {
                _ if is_repeated => {}
                None => return Ok(failure),
                Some(every) => {
                    failure.iter().for_each(Failure::print);
                    tokio::select! {
                        () = sleep_until(began + every) => {}
                        error = mirror.watch() => return Err(error),
                    }
                }
            }
        }
    }

    async fn connect(&mut self) -> Result<(End, End)> {
        self.clients.push(self.source.client_of(PROGRAM).await?);
        let source = End::open(&self.clients[0], "", &self.args.source).await?;
        let target = self.connect_target().await;
        // A wrong command line is no mirror.
        if let Some(every) = self.args.every
            && target.as_ref().is_err_and(|failure| !matches!(failure, Failure::Usage(_)))
        {
            warn_unless_marked(pando_mirror::mark_unreached(source.clone(), every).await);
        }
        Ok((source, target?))
    }

    async fn connect_target(&mut self) -> Result<End> {
        let cluster = ends::cluster_of_target(self.args);
        let at_target = |failure: Failure| match failure.errno() {
            Some(errno) => {
                failure.at(cluster.as_ref()).hint(errno, "check the mons of the target, and --to-credential")
            }
            None => failure,
        };
        self.clients.push(self.target.client_of(PROGRAM).await.map_err(at_target)?);
        ends::open_target(&self.clients[0], &self.clients[1], self.args).await
    }
}
