//! `pando slow`. JSON, one object per request: `at_millis` (since 1970), `rank`, `operation`, `subtree`,
//! `subtree_path`, `target` (empty for a viewer), `client`, `client_description`, `total_micros`, `waits` (with
//! `queue_micros`, `fetch_micros`, `recall_micros`, `commit_micros`, `move_micros`, `other_micros`), `lease_holder` (a
//! client, or 0).

use std::cmp::Reverse;

use pando_proto::activity::WAIT_CAUSES;
use pando_proto::mon::{GetActivityRequest, GetHistoryRequest, OpenWait, SlowRequest, WaitTimes};
use pando_proto::{ClientId, Rank};
use serde_json::json;

use crate::args::SlowArgs;
use crate::failure::Result;
use crate::output::{self, latency_text};
use crate::session::Session;

/// A cause with a smaller share of the time is not named.
const MIN_NAMED_SHARE: f64 = 0.02;

pub async fn run(session: &Session, args: &SlowArgs) -> Result<()> {
    let admin = session.admin()?;
    let max_age_millis = args.since.as_millis() as u64;
    let request = GetHistoryRequest { max_age_millis, slow_requests: args.limit, ..GetHistoryRequest::default() };
    let requests = admin.history(request).await?.slow_requests;
    if session.json {
        return requests.iter().try_for_each(|request| output::line(json!(request).to_string()));
    }
    // A request that hangs is the slowest of all, but has no answer yet.
    for wait in admin.activity(GetActivityRequest::default()).await?.waits {
        output::line(format!("Now: {}", describe_wait(&wait)))?;
    }
    if requests.is_empty() {
        return output::line(format!(
            "No rank has reported a request in the last {}.",
            pando_rpc::rough_duration(args.since)
        ));
    }
    let head = ["FINISHED (UTC)", "TIME", "WAITED FOR", "OPERATION", "RANK", "CLIENT", "SUBTREE", "TARGET"];
    output::table(&head, &requests.iter().map(row).collect::<Vec<_>>())
}

pub fn describe_wait(wait: &OpenWait) -> String {
    format!("{} has waited {} for {}", wait.waiter, latency_text(wait.millis as f64 / 1e3), wait.cause)
}

/// Returns the causes that matter, the longest first, each with its seconds and its share.
pub fn main_causes(waits: Option<WaitTimes>) -> impl Iterator<Item = (&'static str, f64, f64)> {
    let mut causes: Vec<_> = WAIT_CAUSES.into_iter().zip(waits.unwrap_or_default().micros()).collect();
    causes.sort_by_key(|(_, micros)| Reverse(*micros));
    let total = causes.iter().map(|(_, micros)| *micros as f64).sum::<f64>().max(1.0);
    let with_shares =
        causes.into_iter().map(move |(cause, micros)| (cause, micros as f64 / 1e6, micros as f64 / total));
    with_shares.filter(|(_, _, share)| *share >= MIN_NAMED_SHARE)
}

fn row(request: &SlowRequest) -> Vec<String> {
    let causes = main_causes(request.waits).map(|(cause, seconds, _)| match (cause, request.lease_holder) {
        ("recall", holder @ 1..) => format!("recall {} ({})", latency_text(seconds), ClientId(holder)),
        _ => format!("{cause} {}", latency_text(seconds)),
    });
    vec![
        output::clock_text(request.at_millis),
        latency_text(request.total_micros as f64 / 1e6),
        causes.collect::<Vec<_>>().join(", "),
        request.operation.clone(),
        Rank(request.rank).to_string(),
        if request.client == 0 { "-".to_owned() } else { ClientId(request.client).to_string() },
        request.subtree_path.clone(),
        request.target.clone(),
    ]
}
