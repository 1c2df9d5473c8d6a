//! The page `/metrics`, and the check of its readers (R77).

use std::path::Path;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Router};
use pando_grammar::http::HttpOptions;
use pando_proto::access::AccessList;
use pando_proto::{Error, Reason};
use pando_rpc::{HttpCaller, HttpPort, HttpRefusal, Shutdown};

use crate::Scrape;

/// The gRPC method whose callers may also read metrics.
const METHOD_OF_VIEWERS: &str = "/pando.mon.v1.AdminService/GetActivity";

type Scraper = Arc<dyn Fn(&HttpCaller) -> Result<Scrape, HttpRefusal> + Send + Sync>;

impl IntoResponse for Scrape {
    fn into_response(self) -> Response {
        ([(CONTENT_TYPE, prometheus::TEXT_FORMAT)], self.text()).into_response()
    }
}

/// Refuses a caller of a secured daemon that has no certificate of a viewer or an administrator.
pub fn check_viewer(caller: &HttpCaller, list: &AccessList) -> Result<(), HttpRefusal> {
    match caller.authorize(list, METHOD_OF_VIEWERS) {
        Err(_) if caller.identity.is_none() => {
            let cure = "this page needs the certificate of a viewer: `pando user add NAME --viewer` makes one";
            Err(HttpRefusal(StatusCode::UNAUTHORIZED, cure.to_owned()))
        }
        checked => checked.map(drop),
    }
}

/// Refuses a caller of a secured client that has no credential of the cluster. The map of a client has no users, so the
/// client cannot know the role of a certificate (R73).
pub fn check_member(caller: &HttpCaller, list: &AccessList) -> Result<(), HttpRefusal> {
    if caller.is_guarded() && caller.identity.as_ref().is_none_or(|identity| list.is_revoked(identity)) {
        return Err(HttpRefusal(StatusCode::UNAUTHORIZED, "this page needs a credential of the cluster".to_owned()));
    }
    Ok(())
}

/// Listens on the port of a client, if it has one. `cure` is the error for a port that lacks TLS.
///
/// The credential of a client is not valid for a server. So a client uses TLS only with a certificate of its own.
pub async fn bind_for_client(
    http: Option<&HttpOptions>,
    credential: Option<&Path>,
    cure: &str,
) -> Result<Option<HttpPort>, Error> {
    let Some(http) = http else { return Ok(None) };
    if credential.is_some() && http.certificate.is_none() && !http.listen.ip().is_loopback() {
        return Err(Error::new(Reason::InvalidRequest, cure));
    }
    HttpPort::bind(Some(http), http.certificate.as_ref().and(credential), None).await
}

/// Returns the pages of a port that has only metrics. `scrape` checks the caller, and returns the figures.
pub fn routes(scrape: Scraper) -> Router {
    let metrics = move |Extension(caller)| std::future::ready(scrape(&caller));
    Router::new().route("/metrics", get(metrics)).route("/", get(async || Redirect::temporary("metrics")))
}

/// Serves the pages of a port until `shutdown`.
pub async fn serve(port: HttpPort, routes: Router, shutdown: Shutdown) {
    tracing::info!("the metrics are at {}metrics", port.url());
    futures_util::future::select(port.serve(routes), std::pin::pin!(shutdown.stopped())).await;
}
