//! [`Service`]: the way of a request through the guard, the library `s3s` and the handlers.

mod calls;
mod checksums;
mod completion;
mod conditions;
mod copies;
mod cors;
mod documents;
mod guard;
mod hashes;
mod hosts;
mod lifecycle;
mod lists;
mod multipart;
mod objects;
mod payload;
mod request_body;
mod stall;

use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use pando_metrics::{Counter, CounterVec, HistogramVec, Metrics};
use pando_rpc::RateLimitedLog;
use parking_lot::Mutex;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, HttpError, S3Error, S3ErrorCode, S3Result};
use tokio::time::{Instant, timeout};

use self::cors::Origins;
use self::documents::Document;
use self::hosts::Hosts;
use self::request_body::RequestBody;
pub(crate) use self::stall::{STALL_LIMIT, Stall};
use crate::error::{Code, Error, Result};
use crate::memory::Memory;
use crate::store::{BUCKET_NAME_RULE, Store};
use crate::users::{User, Users};

/// The time for which the rest of a refused body is read. Many clients look at an answer only after their last byte.
const DRAIN_LIMIT: Duration = Duration::from_secs(10);
const REGION: &str = "us-east-1";

/// The facts about one request that its layers share.
#[derive(Default)]
struct Exchange {
    /// The operation and its user, once the signature is checked.
    admitted: OnceLock<(&'static str, Arc<User>)>,
    /// The first error of the gateway's own code. The library would hide that of a body.
    failure: OnceLock<Error>,
    /// The handler has passed its checks, and copies bytes.
    is_copying: AtomicBool,
    /// The copy continues if the client leaves.
    must_finish: AtomicBool,
    /// The client has left such a copy.
    is_abandoned: AtomicBool,
    /// The part of the body that nobody has read.
    unread: Mutex<Option<Incoming>>,
    document: Mutex<Document>,
}

impl From<Error> for S3Error {
    fn from(error: Error) -> Self {
        // The library writes no document with a control character.
        let message = error.message.replace(|it: char| it.is_ascii_control(), "\u{fffd}");
        let mut converted = Self::with_message(S3ErrorCode::Custom(format!("{:?}", error.code).into()), message);
        converted.set_status_code(error.code.status());
        converted
    }
}

fn to_response(error: Error) -> Response<Body> {
    let status = error.code.status();
    let mut response = S3Error::from(error).to_http_response().unwrap_or_default();
    *response.status_mut() = status;
    response
}

/// Gives an error an id that leads to its line in the log. Returns that, and the code. The library's text may quote a secret.
fn label_error(response: &mut Response<Body>) -> (u64, String) {
    let id = rand::random::<u64>();
    let document = response.body().bytes().unwrap_or_default();
    let text = String::from_utf8_lossy(&document);
    response.headers_mut().insert("x-amz-request-id", id.into());
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default();
    let cure = match code {
        _ if text.contains("<Message>") => None,
        "SignatureDoesNotMatch" => Some("the secret is wrong, or a proxy has changed the request"),
        "InvalidBucketName" => Some(BUCKET_NAME_RULE),
        "KeyTooLongError" => Some("a key has up to 1,024 bytes"),
        _ => None,
    };
    let message = cure.map(|cure| format!("<Message>{cure}</Message>")).unwrap_or_default();
    // After `AuthorizationHeaderMalformed`, clients sign again for the region in the answer.
    let end = format!("{message}<Region>{REGION}</Region><RequestId>{id}</RequestId></Error>");
    *response.body_mut() = text.replace("</Error>", &end).into();
    (id, code.to_owned())
}

/// The callbacks of the library.
#[derive(Clone)]
struct Handlers {
    users: Arc<Users>,
    store: Store,
    documents: Memory,
}

#[async_trait::async_trait]
impl S3Auth for Handlers {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        Ok(self.users.find(access_key)?.key.secret_key.as_str().into())
    }
}

#[async_trait::async_trait]
impl S3Access for Handlers {
    /// Runs after the check of the signature, and before the library reads an XML body.
    async fn check(&self, cx: &mut S3AccessContext<'_>) -> S3Result {
        let asked = cx.s3_op().name();
        let user = match cx.credentials() {
            Some(credentials) => self.users.find(&credentials.access_key)?,
            None => {
                guard::check_anonymous(asked, cx.s3_path().get_object_key(), cx.uri())?;
                self.users.anonymous().ok_or_else(guard::unsigned)?
            }
        };
        let operation = calls::OPERATIONS.iter().find(|it| **it == asked).ok_or_else(|| guard::unsupported(asked))?;
        let exchange = cx.extensions_mut().get::<Arc<Exchange>>().cloned().ok_or_else(guard::unsigned)?;
        exchange.admitted.get_or_init(|| (operation, user));
        hosts::check_call(operation, cx.uri())?;
        guard::check_lifecycle(operation, cx.uri())?;
        let document = Document::admit(operation, cx.headers(), &self.documents).await?;
        *exchange.document.lock() = document;
        Ok(())
    }
}

/// See the [module](self).
pub(crate) struct Service {
    library: S3Service,
    /// The library without its checks, for a request that has passed them.
    unguarded: S3Service,
    users: Arc<Users>,
    hosts: Hosts,
    origins: Origins,
    documents: Memory,
    chunks: Memory,
    durations: HistogramVec,
    answers: CounterVec,
    read_bytes: Counter,
    written_bytes: Counter,
    /// The limits for the logs of refusals and of failures.
    logs: [Mutex<RateLimitedLog>; 2],
}

impl Service {
    pub fn new(users: Arc<Users>, store: Store, domains: &[String], origins: Vec<String>, metrics: &Metrics) -> Self {
        let half_budget = store.memory.free_bytes() / 2;
        let documents = Memory::new(documents::BUDGET_BYTES.max(half_budget));
        let hosts = Hosts::new(domains);
        let handlers = Handlers { users, store, documents: documents.clone() };
        let mut config = S3Config::default();
        config.xml_max_body_size = documents::MAX_BYTES as usize;
        // The gateway checks lengths itself, and the guard judges a request by its method and parameters, not by `x-id`.
        config.put_object_max_size = None;
        config.normalize_content_length = false;
        config.operation_id_routing = false;
        let config = Arc::new(StaticConfigProvider::new(config.into()));
        let new_builder = || {
            let mut builder = S3ServiceBuilder::new(handlers.clone());
            builder.set_config(config.clone());
            builder.set_host(hosts.clone());
            builder
        };
        let mut builder = new_builder();
        builder.set_auth(handlers.clone());
        builder.set_access(handlers.clone());
        let time_help = "Time until the response headers are sent.";
        Self {
            library: builder.build(),
            unguarded: new_builder().build(),
            users: handlers.users,
            hosts,
            origins: Origins(origins),
            documents,
            chunks: Memory::new(request_body::BUDGET_BYTES.max(half_budget)),
            durations: metrics.histograms("request_duration_seconds", time_help, "operation"),
            answers: metrics.counters("answers_total", "Answers by their HTTP status.", "status"),
            read_bytes: metrics.counter("read_bytes_total", "Lengths of the objects and ranges in answers."),
            written_bytes: metrics
                .counter("written_bytes_total", "Lengths of the objects and parts that clients have stored."),
            logs: [10, 10].map(|messages| RateLimitedLog::per_minute(messages).into()),
        }
    }

    pub async fn answer(self: Arc<Self>, request: Request<Incoming>, peer: Option<IpAddr>) -> Response<Body> {
        let exchange = Arc::<Exchange>::default();
        let may_copy = request.method() == Method::POST || request.headers().contains_key(guard::COPY_SOURCE);
        let for_browsers = self.origins.headers_for(request.headers());
        let running = self.run(request, peer, Arc::clone(&exchange)).boxed();
        let mut response = if may_copy { copies::answer(running, exchange).await } else { running.await };
        response.headers_mut().extend(for_browsers);
        response
    }

    async fn run(
        self: Arc<Self>,
        request: Request<Incoming>,
        peer: Option<IpAddr>,
        exchange: Arc<Exchange>,
    ) -> Response<Body> {
        let began = Instant::now();
        let uri = request.uri().clone();
        let sent_bytes = payload::length_of(request.headers());
        let mut response = self.call(request, &exchange).await;
        let status = response.status();
        let operation = exchange.operation();
        let key = exchange.admitted.get().map(|(_, user)| &user.name);
        self.durations.with_label_values(&[operation]).observe(began.elapsed().as_secs_f64());
        self.answers.with_label_values(&[status.as_str()]).inc();
        match operation {
            _ if !status.is_success() => {}
            "GetObject" => self.read_bytes.inc_by(payload::length_of(response.headers()).unwrap_or(0) as f64),
            "PutObject" | "UploadPart" => self.written_bytes.inc_by(sent_bytes.unwrap_or(0) as f64),
            _ => {}
        }
        if status == StatusCode::OK && response.headers().contains_key(header::CONTENT_RANGE) {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }

        // The query of a presigned URL is a secret, so only the path is logged.
        let is_failure = status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED;
        let peer = peer.map(tracing::field::display);
        let is_error = status.as_u16() >= 400;
        let label = if is_error { Some(label_error(&mut response)) } else { None };
        let (id, code) = label.unzip();
        let cause = exchange.failure.get().map(|error| &error.message);
        if (is_failure || status == StatusCode::FORBIDDEN)
            && let Some(times) = self.logs[usize::from(is_failure)].lock().count()
        {
            tracing::warn!(peer, key, operation, path = uri.path(), id, code, cause, times, "{status}");
        } else {
            tracing::debug!(peer, key, operation, path = uri.path(), id, code, cause, "{status}");
        }
        response
    }

    /// Corrects an answer of the library. It takes each fault of an XML body for its own.
    fn amend(&self, mut response: Response<Body>, exchange: &Exchange) -> Result<Response<Body>> {
        let mut document = std::mem::take(&mut *exchange.document.lock());
        if response.status() == StatusCode::INTERNAL_SERVER_ERROR && document.is_unchecked() {
            return Err(exchange.note(payload::wrong_hash()));
        }
        let is_object = response.status().is_success() && exchange.operation() == "GetObject";
        if !is_object
            && let Some(bytes) = document.written.take().or_else(|| response.body().bytes()).filter(|it| !it.is_empty())
        {
            *response.body_mut() = document.answer(bytes, &self.documents)?.into();
        }
        Ok(response)
    }

    /// Runs a request. If the library takes valid keys in a `DeleteObjects` for malformed, it gets them again in another form.
    async fn call_library(&self, head: Parts, body: Body, exchange: &Exchange) -> Result<Response<Body>, HttpError> {
        let first_head = (head.method == Method::POST).then(|| head.clone());
        let response = self.library.call(Request::from_parts(head, body)).await?;
        // The library parses a body only after it has checked the signature, and the hash of the body.
        let is_malformed = exchange.operation() == "DeleteObjects"
            && response.status() == StatusCode::BAD_REQUEST
            && response.body().bytes().is_some_and(|it| String::from_utf8_lossy(&it).contains("<Code>MalformedXML<"));
        let resolved = if is_malformed { exchange.document.lock().without_references() } else { None };
        let (Some(mut head), Some(resolved)) = (first_head, resolved) else { return Ok(response) };
        let Ok(uri) = format!("{}?delete", head.uri.path()).parse() else { return Ok(response) };
        head.uri = uri;
        head.headers.remove(header::AUTHORIZATION);
        head.headers.insert(header::CONTENT_LENGTH, resolved.len().into());
        self.unguarded.call(Request::from_parts(head, resolved.into())).await
    }

    async fn call(&self, request: Request<Incoming>, exchange: &Arc<Exchange>) -> Response<Body> {
        let is_preflight = cors::is_preflight(&request);
        let (mut head, incoming) = request.into_parts();
        let is_empty = incoming.is_end_stream();
        let expects_continue = head.headers.contains_key(header::EXPECT);
        let body = match is_empty {
            true => Body::empty(),
            false => Body::http_body_unsync(RequestBody::new(incoming, &head.headers, &self.chunks, exchange)),
        };
        head.extensions.insert(Arc::clone(exchange));
        let calling = async move {
            if is_preflight {
                return self.origins.answer_preflight(&head.headers);
            }
            guard::check(&head, self.users.anonymous().is_some())?;
            self.hosts.check(guard::text(&head.headers, "host").unwrap_or_default())?;
            let response = self.call_library(head, body, exchange).await;
            response.map_err(|_| Code::InternalError.because("the answer is not valid as HTTP"))
        };
        let mut response =
            calling.await.and_then(|response| self.amend(response, exchange)).unwrap_or_else(to_response);
        let unread = exchange.unread.lock().take();
        let is_out_of_step = match unread {
            Some(mut rest) => {
                timeout(DRAIN_LIMIT, async { while let Some(Ok(_)) = rest.frame().await {} }).await.is_err()
            }
            // Without `100 Continue`, botocore misreads the next answer of the connection.
            None => expects_continue && (is_empty || !response.status().is_success()),
        };
        if is_out_of_step {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

impl Exchange {
    /// Notes an error, and returns the first one of the request.
    fn note(&self, error: Error) -> Error {
        self.failure.get_or_init(|| error).clone()
    }

    fn operation(&self) -> &'static str {
        self.admitted.get().map_or("refused", |(operation, _)| operation)
    }

    fn user(&self) -> Result<&User> {
        Ok(&self.admitted.get().ok_or_else(guard::unsigned)?.1)
    }
}
