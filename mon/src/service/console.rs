//! The console: its files, and its calls. Each call is a method of `AdminService`, with the same roles (R77).

mod members;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequestParts, Path, Query};
use axum::http::StatusCode;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::routing::{get, post};
use axum::{Json, Router};
use pando_proto::access::{Principal, Role};
use pando_proto::mon;
use pando_proto::mon::admin_service_server::AdminService as _;
use pando_rpc::{HttpCaller, HttpRefusal};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::admin::Admin;
use crate::input::Input;
use crate::mon::Mon;

/// Longest wait for the leader. The page gives up a little later, and could not show the cause then.
const ACTIVITY_TIMEOUT: Duration = Duration::from_secs(2);
/// Largest number of decisions in an answer.
const MAX_DECISIONS: usize = 20;

type Answer<T> = Result<Json<T>, HttpRefusal>;

/// Adds files of `mon/console/page` to a router. They contain no data of the cluster.
macro_rules! add_files {
    ($router:ident, $kind:literal, [$($name:literal),*]) => { $(
        $router = add_file($router, concat!("/", $name), $kind, include_str!(concat!("../../console/page/", $name)));
    )* };
}

fn add_file(router: Router<Arc<Mon>>, path: &str, kind: &'static str, text: &'static str) -> Router<Arc<Mon>> {
    router.route(path.trim_end_matches("index.html"), get(move || std::future::ready(([(CONTENT_TYPE, kind)], text))))
}

pub(super) fn routes() -> Router<Arc<Mon>> {
    let mut router = Router::new()
        .route("/api/activity", get(get_activity))
        .route("/api/history", get(get_history))
        .route("/api/decisions", get(list_decisions))
        .route("/api/usage", get(list_usage))
        .route("/api/clones", get(list_clones))
        .route("/api/members", get(list_members))
        .route("/api/subtrees/{id}", get(explain_subtree))
        .route("/api/subtrees/{id}/move", post(move_subtree))
        .route("/api/subtrees/{id}/pin", post(pin_subtree));
    add_files!(router, "text/html; charset=utf-8", ["index.html"]);
    add_files!(router, "text/css; charset=utf-8", ["style.css", "subtrees.css", "usage.css"]);
    add_files!(router, "image/svg+xml", ["icon.svg"]);
    add_files!(router, "text/javascript", ["main.js", "api.js", "dom.js", "format.js", "widgets.js", "chart.js"]);
    add_files!(router, "text/javascript", ["overview.js", "storage.js", "clients.js", "members.js"]);
    add_files!(router, "text/javascript", ["usage.js", "clones.js", "mirrors.js", "treemap.js", "client_list.js"]);
    add_files!(router, "text/javascript", ["subtrees.js", "lanes.js", "details.js", "quotas.js", "usage_place.js"]);
    router
}

/// The sender of a call, with the identity in its ticket.
struct Visitor {
    admin: Admin,
    caller: HttpCaller,
}

fn needs_ticket(cause: &str) -> HttpRefusal {
    HttpRefusal(StatusCode::UNAUTHORIZED, format!("{cause}: run `pando console`, and open the address that it prints"))
}

impl FromRequestParts<Arc<Mon>> for Visitor {
    type Rejection = HttpRefusal;

    async fn from_request_parts(parts: &mut Parts, mon: &Arc<Mon>) -> Result<Self, HttpRefusal> {
        let mut caller: HttpCaller = parts.extensions.remove().expect("each request of an HTTP port has a caller");
        // A certificate does not count here, because a browser would also use it for foreign pages.
        caller.identity = None;
        if let Some(header) = parts.headers.get(AUTHORIZATION).filter(|_| caller.is_guarded()) {
            let ticket = header.to_str().unwrap_or_default().trim_start_matches("Bearer ");
            let now = mon.wall_millis() as u64 / 1000;
            let holder = mon.map.borrow().token_key.as_ref().and_then(|key| key.verify_ticket(ticket, now));
            if holder.is_none() {
                let cause = "the ticket has expired, or is not valid";
                caller.log_refusal(cause);
                return Err(needs_ticket(cause));
            }
            caller.identity = holder;
        }
        Ok(Self { admin: Admin(Arc::clone(mon)), caller })
    }
}

impl Visitor {
    /// Returns the request for a method, if the visitor may call it.
    fn request<T>(&self, method: &str, message: T) -> Result<tonic::Request<T>, HttpRefusal> {
        let mut request = tonic::Request::new(message);
        let access = Arc::clone(&self.admin.0.map.borrow().access);
        match self.caller.authorize(&access, &format!("/pando.mon.v1.AdminService/{method}")) {
            Ok(Some(principal)) => drop(request.extensions_mut().insert(principal)),
            Ok(None) => {}
            Err(_) if self.caller.identity.is_none() => return Err(needs_ticket("this cluster needs a ticket")),
            Err(refusal) => return Err(refusal),
        }
        Ok(request)
    }
}

/// The parameters in the URL of a call.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Selection {
    subtrees: u32,
    clients: u32,
    after_millis: i64,
    max_age_millis: u64,
    slow_requests: u32,
}

#[derive(Serialize)]
struct ActivityAnswer {
    activity: mon::GetActivityResponse,
    user: Option<String>,
    may_change: bool,
}

async fn get_activity(
    visitor: Visitor,
    Query(Selection { subtrees, clients, .. }): Query<Selection>,
) -> Answer<ActivityAnswer> {
    let request = visitor.request("GetActivity", mon::GetActivityRequest { subtrees, clients })?;
    let principal = Principal::of(&request).cloned();
    let answer = tokio::time::timeout(ACTIVITY_TIMEOUT, visitor.admin.get_activity(request)).await;
    match answer.map(|answer| answer.map_err(HttpRefusal::from)) {
        Ok(Ok(activity)) => Ok(Json(ActivityAnswer {
            activity: activity.into_inner(),
            may_change: principal.as_ref().is_none_or(|principal| principal.role == Role::Admin),
            user: principal.map(|principal| principal.name),
        })),
        Ok(Err(refusal)) if refusal.0 != StatusCode::SERVICE_UNAVAILABLE => Err(refusal),
        _ => Err(explain_missing_leader(&visitor.admin.0).await),
    }
}

/// Names the mons that this one does not reach.
async fn explain_missing_leader(mon: &Mon) -> HttpRefusal {
    let leader = mon.leadership.borrow().leader;
    if leader != 0 {
        let cure = "if that persists, check its load, its disk and the network";
        return HttpRefusal(StatusCode::GATEWAY_TIMEOUT, format!("the leader, mon {leader}, has not answered: {cure}"));
    }
    let states = mon.ask_node(|reply| Input::Status { reply }).await.unwrap_or_default().mons;
    let map = mon.map.borrow();
    let silent = map.mons.iter().filter(|(id, _)| states.unreachable.contains_key(id));
    let silent: Vec<_> = silent.map(|(id, other)| format!("mon {id} ({})", other.address)).collect();
    let cause = match &silent[..] {
        [] => "reaches no leader".to_owned(),
        _ => format!("gets no answer from {}", silent.join(" and ")),
    };
    let voters = states.voters.len().max(1);
    let text = format!(
        "mon {} {cause}. The cluster works only while {} of its {voters} mons reach each other: start the others, or check \
         the network",
        mon.id,
        voters / 2 + 1
    );
    HttpRefusal(StatusCode::SERVICE_UNAVAILABLE, text)
}

async fn get_history(visitor: Visitor, Query(selection): Query<Selection>) -> Answer<mon::GetHistoryResponse> {
    let Selection { after_millis, max_age_millis, slow_requests, .. } = selection;
    let message = mon::GetHistoryRequest { after_millis, max_age_millis, slow_requests, is_local: false };
    let request = visitor.request("GetHistory", message)?;
    Ok(Json(visitor.admin.get_history(request).await?.into_inner()))
}

/// Lists the latest decision, and the earlier ones that have changed something.
async fn list_decisions(visitor: Visitor) -> Answer<Vec<mon::Decision>> {
    let request = visitor.request("ListDecisions", mon::ListDecisionsRequest::default())?;
    let mut decisions = visitor.admin.list_decisions(request).await?.into_inner().decisions.into_iter();
    let latest = decisions.next();
    let earlier = decisions.filter(|it| !(it.moves.is_empty() && it.deals.is_empty() && it.merges.is_empty()));
    Ok(Json(latest.into_iter().chain(earlier).take(MAX_DECISIONS).collect()))
}

/// A directory in the URL of a call.
#[derive(Deserialize)]
struct Directory {
    subtree: u64,
    /// The bytes of the path from the root of the subtree, in hexadecimal digits.
    path: String,
}

async fn list_usage(
    visitor: Visitor,
    Query(Directory { subtree, path }): Query<Directory>,
) -> Answer<mon::ListUsageResponse> {
    let path = hex::decode(path)
        .map_err(|_| HttpRefusal(StatusCode::BAD_REQUEST, "write the path in hexadecimal digits".to_owned()))?;
    let request = visitor.request("ListUsage", mon::ListUsageRequest { subtree, path: path.into() })?;
    Ok(Json(visitor.admin.list_usage(request).await?.into_inner()))
}

async fn list_clones(visitor: Visitor) -> Answer<mon::ListNewestClonesResponse> {
    let request = visitor.request("ListNewestClones", mon::ListNewestClonesRequest {})?;
    Ok(Json(visitor.admin.list_newest_clones(request).await?.into_inner()))
}

async fn list_members(visitor: Visitor) -> Answer<members::Members> {
    visitor.request("GetAccessList", ())?;
    let status = visitor.admin.get_status(visitor.request("GetStatus", mon::GetStatusRequest {})?).await?.into_inner();
    let map = Arc::clone(&visitor.admin.0.map.borrow());
    Ok(Json(members::list(&map, &status)))
}

async fn explain_subtree(visitor: Visitor, Path(subtree): Path<u64>) -> Answer<Value> {
    let request = visitor.request("ExplainSubtree", mon::ExplainSubtreeRequest { subtree })?;
    let answer = visitor.admin.explain_subtree(request).await?.into_inner();
    Ok(Json(json!({
        "why": answer.why,
        "has_own_pin": answer.subtree.is_some_and(|subtree| subtree.pin.is_some()),
        "cached_inodes": answer.load.map(|load| load.cached_inodes),
    })))
}

#[derive(Deserialize)]
struct Destination<T> {
    rank: T,
}

async fn move_subtree(visitor: Visitor, Path(subtree): Path<u64>, Json(to): Json<Destination<u32>>) -> Answer<()> {
    let message = mon::MoveSubtreeRequest { subtree, to: to.rank, wait: false, to_merge: false };
    visitor.admin.move_subtree(visitor.request("MoveSubtree", message)?).await?;
    Ok(Json(()))
}

async fn pin_subtree(
    visitor: Visitor,
    Path(subtree): Path<u64>,
    Json(to): Json<Destination<Option<u32>>>,
) -> Answer<()> {
    let request = visitor.request("PinSubtree", mon::PinSubtreeRequest { subtree, rank: to.rank })?;
    visitor.admin.pin_subtree(request).await?;
    Ok(Json(()))
}
