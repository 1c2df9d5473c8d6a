//! [`Gateway`]: the start, the connections, the work in the background, and the stop.

mod sweeps;
mod write_limit;

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use pando_client::{Client, ClientBuilder};
use pando_metrics::{Metrics, Scrape};
use pando_proto::{Errno, Error, Reason};
use pando_rpc::server::PublicPort;
use pando_rpc::{BoxIo, Shutdown};
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::write_limit::WriteLimit;
use crate::memory::Memory;
use crate::protocol::{STALL_LIMIT, Service};
use crate::store::Store;
use crate::users::{Keys, Users};

const MAX_CONNECTIONS: usize = 2048;
const MAX_HEADER_BYTES: usize = 64 << 10;
/// The time that running requests have after a stop, and then the sessions.
const STOP_LIMIT: Duration = Duration::from_secs(20);
const CLOSE_LIMIT: Duration = Duration::from_secs(2);

/// The settings of a gateway.
pub struct Options {
    /// The directory whose directories are the buckets.
    pub root: PathBuf,
    /// The address for clients.
    pub listen: SocketAddr,
    /// The host names of the gateway. A name below one of them starts with a bucket.
    pub domains: Vec<String>,
    /// The origins of the web pages that may call the gateway. `*` stands for all.
    pub origins: Vec<String>,
    /// The name of the key for reads without a signature.
    pub anonymous: Option<String>,
    /// The PEM file for TLS.
    pub certificate: Option<PathBuf>,
    /// The gateway may serve plain HTTP beyond loopback.
    pub trusts_network: bool,
    /// The keys of the clients.
    pub keys: Keys,
    /// The way to the cluster, without a credential.
    pub cluster: ClientBuilder,
    /// The memory for bodies.
    pub budget_bytes: usize,
    /// An upload that gets no part for so long is removed.
    pub upload_expiry: Duration,
}

/// A gateway that listens.
pub struct Gateway {
    port: PublicPort,
    users: Arc<Users>,
    store: Store,
    domains: Vec<String>,
    origins: Vec<String>,
    metrics: Arc<Metrics>,
    upload_expiry: Duration,
}

/// Returns the session of any key. A revoked credential must not keep the other keys out.
async fn first_session(users: &Users) -> Result<Client, Error> {
    let mut refusal = Error::posix(Errno::EACCES);
    for user in users.all() {
        match user.session().await {
            Err(error) if !error.is_retryable() => {
                refusal = Error::explained(error.errno(), format!("the key {}: {}", user.name, error.message()));
            }
            outcome => return Ok(outcome?),
        }
    }
    Err(refusal)
}

async fn check_cluster(client: &Client, root: &Path) -> Result<(), Error> {
    let cure = "the buckets need a directory whose path has no symlink: make it with `pando mkdir -p`";
    match client.refusing_symlinks()?.open_dir(root).await {
        Err(error) if matches!(error.errno(), Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => {
            Err(Error::explained(error.errno(), format!("{}: {cure}", crate::keys::shown(root))))
        }
        // A key may have rights only further down, and a rank may be away.
        _ => Ok(()),
    }
}

/// Refuses plain HTTP beyond loopback, unless the administrator has asked for it.
fn check_encryption(options: &Options) -> Result<(), Error> {
    if options.certificate.is_some() || options.trusts_network || options.listen.ip().to_canonical().is_loopback() {
        return Ok(());
    }
    let text = format!(
        "without TLS, others on the network could read and repeat the S3 requests to {}: secure the gateway with \
        `pando s3 serve --http-cert FILE`, where FILE holds a private key and its certificates; on a network that you \
        trust, or behind a TLS proxy, pass --trusted-network",
        options.listen
    );
    Err(Error::new(Reason::InvalidRequest, text))
}

impl Gateway {
    /// Reads the keys, checks the cluster, and listens.
    ///
    /// # Errors
    /// The address needs TLS, no key works, the address is in use, or the directory is missing.
    pub async fn start(options: Options) -> Result<Self, Error> {
        check_encryption(&options)?;
        let users = Users::new(options.keys, options.cluster, options.anonymous)
            .map_err(|text| Error::new(Reason::InvalidRequest, text))?;
        let port = PublicPort::bind(options.listen, options.certificate.as_deref(), MAX_CONNECTIONS).await?;
        check_cluster(&first_session(&users).await?, &options.root).await?;
        let store = Store::new(&Path::new("/").join(options.root), Memory::new(options.budget_bytes));
        Ok(Self {
            port,
            users: users.into(),
            store,
            domains: options.domains,
            origins: options.origins,
            metrics: Metrics::new("s3").into(),
            upload_expiry: options.upload_expiry,
        })
    }

    /// Returns the endpoint for clients.
    pub fn url(&self) -> String {
        self.port.url()
    }

    /// Returns a function that reads the metrics.
    pub fn scraper(&self) -> impl Fn() -> Scrape + Send + Sync + use<> {
        let metrics = Arc::clone(&self.metrics);
        let memory = self.store.memory.clone();
        let users = Arc::clone(&self.users);
        move || {
            let mut scrape = metrics.scrape();
            scrape.value("free_budget_bytes", "Memory for bodies that is not in use.", memory.free_bytes() as f64);
            scrape.value("keys", "Valid keys.", users.all().len() as f64);
            scrape
        }
    }

    /// Serves until `shutdown`, and then lets the running requests end.
    pub async fn serve(self, shutdown: Shutdown) {
        let Self { mut port, users, store, domains, origins, metrics, upload_expiry } = self;
        let service = Arc::new(Service::new(Arc::clone(&users), store.clone(), &domains, origins, &metrics));
        let mut connections = JoinSet::new();
        let accepting = async {
            while let Some((peer, handshake)) = port.accept().await {
                // The error of a connection concerns only its peer.
                while connections.try_join_next().is_some() {}
                connections.spawn(serve_connection(Arc::clone(&service), peer, handshake, shutdown.clone()));
            }
        };
        tokio::select! {
            () = accepting => {}
            () = users.watch() => {}
            () = sweeps::run(&users, &store, upload_expiry) => {}
            () = shutdown.stopped() => {}
        }
        drop(port);
        let _ = timeout(STOP_LIMIT, async move { while connections.join_next().await.is_some() {} }).await;
        let _ =
            timeout(CLOSE_LIMIT, join_all(users.all().into_iter().map(|user| async move { user.close().await }))).await;
    }
}

async fn serve_connection(
    service: Arc<Service>,
    peer: Option<IpAddr>,
    handshake: BoxFuture<'static, io::Result<BoxIo>>,
    shutdown: Shutdown,
) -> io::Result<()> {
    let io = TokioIo::new(WriteLimit::new(handshake.await?));
    let answer =
        hyper::service::service_fn(move |request| Arc::clone(&service).answer(request, peer).map(Ok::<_, Infallible>));
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(STALL_LIMIT).max_buf_size(MAX_HEADER_BYTES);
    let mut connection = pin!(builder.serve_connection(io, answer));
    tokio::select! {
        biased;
        outcome = &mut connection => return outcome.map_err(io::Error::other),
        () = shutdown.stopped() => connection.as_mut().graceful_shutdown(),
    }
    connection.await.map_err(io::Error::other)
}
