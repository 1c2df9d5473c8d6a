//! The lines of one update of `pando top`. The mons have escaped all names.

use std::time::Duration;

use pando_proto::mon::{
    ClientActivity, GetActivityResponse, OsdActivity, RankActivity, SubtreeActivity, TaskProgress, Traffic,
};
use pando_proto::{ClientId, Error, OsdId, Rank, SubtreeId};

use crate::output::{self, bytes_text, latency_text, or_dash, share_text};
use crate::verbs::slow::{describe_wait, main_causes};

/// Largest number of sentences below the verdict.
const MAX_REMARKS: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Emphasis {
    None,
    Heading,
    Good,
    Warning,
    Bad,
}

pub struct Line(pub Emphasis, pub String);

type Row = (Emphasis, Vec<String>);

struct Table {
    head: &'static [&'static str],
    rows: Vec<Row>,
    /// The number of rows that the cluster has.
    total: usize,
}

/// Returns the lines for a screen of this size.
pub fn lines(activity: &GetActivityResponse, width: usize, height: usize) -> Vec<Line> {
    let health = activity.health.clone().unwrap_or_default();
    let mut lines = wrap(if health.is_healthy { Emphasis::Good } else { Emphasis::Bad }, &health.verdict, width);
    let [requests, read, written, p99] = traffic_cells(activity.traffic);
    let time = output::clock_text(activity.at_millis);
    lines.push(Line(
        Emphasis::None,
        format!("{time} UTC  {requests} requests/s, p99 {p99}, read {read}/s, written {written}/s"),
    ));
    let remarks = activity.waits.iter().map(describe_wait).chain(activity.tasks.iter().map(describe_task));
    for remark in remarks.chain(activity.advice.clone()).take(MAX_REMARKS) {
        lines.extend(wrap(Emphasis::Warning, &remark, width));
    }

    let tables = tables(activity);
    // Each table has an empty line and a heading. The long ones get equal shares of the rest.
    let room = height.saturating_sub(lines.len() + 2 * tables.len());
    let longest = tables.iter().map(|table| table.rows.len()).max().unwrap_or(0);
    let fits = |limit: &usize| tables.iter().map(|table| table.rows.len().min(*limit)).sum::<usize>() <= room;
    let limit = (1..=longest).rev().find(fits).unwrap_or(1);
    for Table { head, mut rows, total } in tables {
        // A row that shows a problem is never left out.
        rows.sort_by_key(|(emphasis, _)| *emphasis == Emphasis::None);
        let (emphases, cells): (Vec<_>, Vec<_>) = rows.into_iter().take(limit).unzip();
        let first = format!("{} {}/{total}", head[0], cells.len());
        let mut head = head.to_vec();
        if cells.len() < total {
            head[0] = &first;
        }
        let texts = output::table_lines(&head, &cells);
        lines.push(Line(Emphasis::None, String::new()));
        lines.extend(
            [Emphasis::Heading].into_iter().chain(emphases).zip(texts).map(|(emphasis, text)| Line(emphasis, text)),
        );
    }
    lines
}

/// Returns the lines while the mons give no answer.
pub fn lines_without_figures(mons: &str, error: &Error, width: usize) -> Vec<Line> {
    let cause = output::shown(error.message.as_bytes());
    wrap(Emphasis::Bad, &format!("The mons at {mons} give no figures: {cause} (trying again; q quits)"), width)
}

fn describe_task(TaskProgress { name, done, total, unit, seconds_left }: &TaskProgress) -> String {
    let time =
        seconds_left.map(|seconds| format!(", about {} left", pando_rpc::rough_duration(Duration::from_secs(seconds))));
    format!("{name}: {done} of {total} {unit} are done{}", time.unwrap_or_default())
}

fn wrap(emphasis: Emphasis, text: &str, width: usize) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(Line(_, line)) if line.len() + word.len() < width => line.extend([" ", word]),
            _ => lines.push(Line(emphasis, word.to_owned())),
        }
    }
    lines
}

fn tables(activity: &GetActivityResponse) -> [Table; 4] {
    let mut ranks: Vec<_> = activity.ranks.iter().collect();
    // Steps of 10 % keep the order from changing with each update.
    ranks.sort_by_key(|rank| std::cmp::Reverse(rank.busy_permille.map(|busy| busy / 100)));
    [
        Table {
            head: &["RANK", "STATE", "BUSY", "REQ/S", "P99", "SUBTREES", "CACHE", "WAITS MOST FOR"],
            rows: ranks.into_iter().map(rank_row).collect(),
            total: activity.ranks.len(),
        },
        Table {
            head: &["OSD", "STATE", "USED", "REQ/S", "OBJ OUT/S", "OBJ IN/S", "COMMIT P99", "HOST"],
            rows: activity.osds.iter().map(osd_row).collect(),
            total: activity.osds.len(),
        },
        Table {
            head: &["SUBTREE", "RANK", "OPS/S", "BUSY", "LAST PAUSE", "PATH"],
            rows: activity.subtrees.iter().map(subtree_row).collect(),
            total: activity.ranks.iter().map(|rank| rank.subtrees as usize).sum(),
        },
        Table {
            head: &["CLIENT", "REQ/S", "READ/S", "WRITTEN/S", "LEASES", "HOST", "DESCRIPTION"],
            rows: activity.clients.iter().map(client_row).collect(),
            total: activity.client_count as usize,
        },
    ]
}

/// Returns the requests, the read bytes, the written bytes and the p99.
fn traffic_cells(traffic: Option<Traffic>) -> [String; 4] {
    [
        traffic.map(|traffic| format!("{:.0}", traffic.requests_per_s)),
        traffic.map(|traffic| bytes_text(traffic.read_bytes_per_s as u64)),
        traffic.map(|traffic| bytes_text(traffic.written_bytes_per_s as u64)),
        traffic.and_then(|traffic| traffic.p99_seconds).map(latency_text),
    ]
    .map(or_dash)
}

fn rank_row(rank: &RankActivity) -> Row {
    let (emphasis, state) = match (rank.is_up, rank.is_draining) {
        (false, _) => (Emphasis::Bad, "down"),
        (true, true) => (Emphasis::Warning, "draining"),
        (true, false) => (Emphasis::None, "up"),
    };
    let [requests, _, _, p99] = traffic_cells(rank.traffic);
    let cached =
        rank.cache.map(|cache| [cache.inodes, cache.names, cache.bodies].iter().flatten().map(|it| it.bytes).sum());
    let cause = main_causes(rank.waits).next().map(|(cause, _, share)| format!("{cause} {:.0} %", share * 100.0));
    let cells = vec![
        Rank(rank.rank).to_string(),
        state.to_owned(),
        or_dash(rank.busy_permille.map(share_text)),
        requests,
        p99,
        rank.subtrees.to_string(),
        or_dash(cached.map(bytes_text)),
        or_dash(cause),
    ];
    (emphasis, cells)
}

fn osd_row(osd: &OsdActivity) -> Row {
    let emphasis = match osd.state.as_str() {
        "up" => Emphasis::None,
        "draining" => Emphasis::Warning,
        _ => Emphasis::Bad,
    };
    let used = osd.used_bytes.map(|used| format!("{:.0} %", 100.0 * used as f64 / osd.total_bytes.max(1) as f64));
    let [requests, read, written, p99] = traffic_cells(osd.traffic);
    let name = OsdId(osd.id).to_string();
    (emphasis, vec![name, osd.state.clone(), or_dash(used), requests, read, written, p99, osd.host.clone()])
}

fn subtree_row(subtree: &SubtreeActivity) -> Row {
    let owner = Rank(subtree.rank);
    let cells = vec![
        SubtreeId(subtree.id).to_string(),
        subtree.moving_to.map_or_else(|| owner.to_string(), |to| format!("{owner} > {}", Rank(to))),
        format!("{:.0}", subtree.ops_per_s),
        share_text(subtree.busy_permille),
        or_dash(subtree.pause_micros.map(|micros| latency_text(micros as f64 / 1e6))),
        subtree.path.clone(),
    ];
    (Emphasis::None, cells)
}

fn client_row(client: &ClientActivity) -> Row {
    let (emphasis, state) = match (client.blocks.len(), client.waits_for.first()) {
        (0, None) => (Emphasis::None, String::new()),
        (0, Some(holder)) => (Emphasis::Warning, format!("[waits for {}] ", ClientId(*holder))),
        (others, _) => (Emphasis::Bad, format!("[blocks {others}] ")),
    };
    let identity = if client.identity.is_empty() { String::new() } else { format!("{}: ", client.identity) };
    let [requests, read, written, _] = traffic_cells(client.traffic);
    let leases = client.shared_leases.saturating_add(client.exclusive_leases).to_string();
    let name = if client.id == 0 { "disconnected".to_owned() } else { ClientId(client.id).to_string() };
    let description = state + &identity + &client.description;
    (emphasis, vec![name, requests, read, written, leases, client.host.clone(), description])
}
