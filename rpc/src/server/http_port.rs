//! [`HttpPort`]: the second port of a process, for metrics and the console (R77).

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use http::{Request, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use pando_grammar::http::HttpOptions;
use pando_proto::access::{AccessList, Identity, Principal};
use pando_proto::{Errno, Error, Reason};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::server::Connected as _;
use tower::ServiceExt as _;

use super::admission::{Admission, Admitted, Limits};
use super::guard::Guard;
use super::same_origin::{check_host, check_origin, protect_answer};
use crate::net::{BoxIo, Listener, Net as _, TcpNet};
use crate::tls::HttpsAcceptor;

/// The limits leave most file descriptors to the main port. A browser opens up to six connections.
const LIMITS: Limits = Limits { handshake: Duration::from_secs(10), total: 256, per_address: 128 };
/// A connection takes no further request after this time, so that its certificate is checked again.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(60);
/// Time for the last request of such a connection.
const LAST_REQUEST_TIME: Duration = Duration::from_secs(30);
const MAX_HEADER_BYTES: usize = 64 << 10;

/// The port on which a daemon or mount serves its metrics, and a mon the console.
pub struct HttpPort {
    listener: Listener,
    /// `host:port` for URLs.
    address: String,
    checks: PortChecks,
}

/// The state that the connections of a port share.
struct PortChecks {
    tls: Option<HttpsAcceptor>,
    /// The guard is set if callers need an identity.
    guard: Option<Arc<Guard>>,
    /// The host names of a port without a guard.
    names: Vec<String>,
}

/// The sender of a request, as an extension of the request.
#[derive(Clone)]
pub struct HttpCaller {
    /// The identity in the certificate of the connection, if it has one.
    pub identity: Option<Identity>,
    address: Option<IpAddr>,
    guard: Option<Arc<Guard>>,
}

impl HttpCaller {
    /// Returns true if the process has a credential, so that callers need an identity.
    pub fn is_guarded(&self) -> bool {
        self.guard.is_some()
    }

    /// Logs a refusal that the page has decided itself, unless there are too many such messages.
    pub fn log_refusal(&self, cause: &str) {
        if let Some(times) = self.guard.as_ref().and_then(|guard| guard.refusals.lock().count()) {
            let address = self.address.map(tracing::field::display);
            tracing::warn!(target: crate::audit::TARGET, address, times, "refused: {cause}");
        }
    }

    /// Decides about the request as about a call of the gRPC method with this path (R72). A port without a guard knows
    /// no principal, and allows everything.
    pub fn authorize(&self, list: &AccessList, path: &str) -> Result<Option<Principal>, HttpRefusal> {
        let Some(guard) = &self.guard else { return Ok(None) };
        Ok(Some(guard.decide(list, self.identity.as_ref(), self.address, path)?))
    }
}

/// An error as an answer: its status, and a line of text.
#[derive(Debug)]
pub struct HttpRefusal(pub StatusCode, pub String);

impl From<Status> for HttpRefusal {
    fn from(status: Status) -> Self {
        let error = Error::from_tonic(&status);
        let code = match error.reason {
            _ if status.code() == tonic::Code::Unimplemented => {
                return Self(StatusCode::NOT_IMPLEMENTED, "the leading mon has an older version: update it".to_owned());
            }
            _ if error.is_credential_refused() => StatusCode::UNAUTHORIZED,
            _ if error.errno == Errno::EPERM => StatusCode::FORBIDDEN,
            Reason::UnknownId => StatusCode::NOT_FOUND,
            Reason::Unavailable | Reason::Timeout | Reason::NotOwner => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::CONFLICT,
        };
        Self(code, error.message)
    }
}

impl IntoResponse for HttpRefusal {
    fn into_response(self) -> Response {
        (self.0, self.1 + "\n").into_response()
    }
}

impl HttpPort {
    /// Listens, if there are options. With a credential, the port uses TLS, and callers need an identity. `advertised` is
    /// the address of the main port, if the process has one.
    ///
    /// Errors: the address is in use, or a file is invalid.
    pub async fn bind(
        options: Option<&HttpOptions>,
        credential: Option<&Path>,
        advertised: Option<&str>,
    ) -> Result<Option<Self>, Error> {
        let Some(options) = options else { return Ok(None) };
        let tls = HttpsAcceptor::open(credential, options.certificate.as_deref())?;
        let bound = match TcpNet.bind(options.listen).await {
            Err(_) if options.allows_other_port => TcpNet.bind(SocketAddr::new(options.listen.ip(), 0)).await,
            bound => bound,
        };
        let listener = bound.map_err(|error| Error::new(Reason::InUse, format!("--http: {error}")))?;
        let local = listener.local;
        if credential.is_none() && !local.ip().is_loopback() {
            tracing::warn!(address = %local, "the HTTP port is open to whoever reaches it: see `pando secure --help`");
        }

        let advertised = advertised.and_then(|address| Some(address.rsplit_once(':')?.0.to_owned()));
        let host = options.name.as_ref().or(advertised.as_ref().filter(|_| local.ip().is_unspecified()));
        let address = host.map_or_else(|| local.to_string(), |host| format!("{host}:{}", local.port()));
        let names = [options.name.clone(), advertised, whoami::hostname().ok(), Some("localhost".to_owned())];
        let names = names.into_iter().flatten().collect();
        let checks = PortChecks { tls, guard: credential.map(|_| Arc::default()), names };
        Ok(Some(Self { listener, address, checks }))
    }

    /// Returns `host:port`, as others reach the port.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the URL of the port, with a final slash.
    pub fn url(&self) -> String {
        format!("{}://{}/", if self.checks.tls.is_some() { "https" } else { "http" }, self.address)
    }

    /// Serves until the future is dropped, which also ends all connections.
    pub fn serve(self, routes: Router) -> BoxFuture<'static, ()> {
        let mut incoming = self.listener.incoming;
        let checks = Arc::new(self.checks);
        Box::pin(async move {
            let mut admission = Admission::new(LIMITS, Arc::default());
            let mut connections = JoinSet::new();
            while let Some(accepted) = incoming.next().await {
                // The error of a connection concerns only its peer.
                while connections.try_join_next().is_some() {}
                if let Some(io) = admission.admit(accepted) {
                    connections.spawn(Arc::clone(&checks).serve_connection(io, routes.clone()));
                }
            }
        })
    }
}

impl PortChecks {
    async fn serve_connection(self: Arc<Self>, io: Admitted, routes: Router) -> io::Result<()> {
        let address = io.connect_info().address();
        let (io, identity) = match &self.tls {
            Some(tls) => timeout(LIMITS.handshake, tls.accept(io)).await??,
            None => (BoxIo::new(io), None),
        };
        let caller = HttpCaller { identity, address, guard: self.guard.clone() };
        let service = hyper::service::service_fn(|mut request: Request<Incoming>| {
            request.extensions_mut().insert(caller.clone());
            self.answer(request, routes.clone())
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(LIMITS.handshake).max_buf_size(MAX_HEADER_BYTES);
        let mut connection = pin!(builder.serve_connection(TokioIo::new(io), service));
        if timeout(MAX_CONNECTION_AGE, &mut connection).await.is_err() {
            connection.as_mut().graceful_shutdown();
            timeout(LAST_REQUEST_TIME, connection).await?.map_err(io::Error::other)?;
        }
        Ok(())
    }

    async fn answer(&self, request: Request<Incoming>, routes: Router) -> Result<Response, Infallible> {
        let mut checked = check_origin(request.headers());
        if self.guard.is_none() {
            checked = checked.and(check_host(request.headers(), &self.names));
        }
        let mut response = match checked {
            Ok(()) => routes.oneshot(request).await?,
            Err(cause) => HttpRefusal(StatusCode::FORBIDDEN, cause.to_owned()).into_response(),
        };
        protect_answer(response.headers_mut());
        Ok(response)
    }
}
