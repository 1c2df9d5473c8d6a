//! `pando s3 serve`. With `--json`, it prints one line when it serves: `url`, `metrics` (a URL, or null), and `access_key`
//! and `secret_key` (null with `--keys`).

mod key;

use std::net::SocketAddr;
use std::sync::Arc;

use clap::Parser as _;
use pando_grammar::http::HttpFlags;
use pando_rpc::Shutdown;
use pando_rpc::server::HttpPort;
use pando_s3::{Gateway, Key, KeyDirectory, Keys, Options};
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::args::s3::{S3Command, S3ServeArgs};
use crate::failure::{Failure, Result};
use crate::interrupts::Interrupts;
use crate::output;
use crate::session::Session;

/// The directory that `pando up --s3` serves.
const BUCKETS: &str = "/buckets";
const MAX_THREADS: usize = 8;

pub async fn run(session: &Session, command: S3Command) -> Result<()> {
    let args = match command {
        S3Command::Key { keys, command } => return key::run(session, &KeyDirectory(keys), command),
        S3Command::Serve(args) => args,
    };
    let mut interrupts = Interrupts::watch()?;
    let mut running = tokio::select! {
        started = Running::start(session, *args) => started?,
        _ = interrupts.next() => return Ok(()),
    };
    if session.json {
        output::object(running.to_json())?
    } else {
        running.announce()?
    }
    tokio::select! {
        _ = interrupts.next() => {}
        _ = &mut running.task => return Err(Failure::Local("the gateway exited unexpectedly: see its log".to_owned())),
    }
    // A second signal does not wait for the running requests.
    tokio::select! {
        () = running.stop() => {}
        _ = interrupts.next() => {}
    }
    Ok(())
}

/// A gateway on threads of its own.
pub struct Running {
    url: String,
    metrics: Option<String>,
    /// The key for this run.
    key: Option<Key>,
    shutdown: Shutdown,
    task: JoinHandle<()>,
}

/// Returns a runtime that lasts as long as the process. Idle threads cost CPU time, so it takes half of the processors.
fn start_threads() -> Result<&'static Runtime> {
    let count = std::thread::available_parallelism().map_or(1, |it| (it.get() / 2).clamp(1, MAX_THREADS));
    let runtime = Builder::new_multi_thread().worker_threads(count).thread_name("s3").enable_all().build();
    Ok(Box::leak(Box::new(runtime.map_err(|error| Failure::local("the threads of the gateway", &error))?)))
}

impl Running {
    pub async fn beside_cluster(session: &Session, listen: SocketAddr, trusted_network: bool) -> Result<Self> {
        session.with_client(async |_, client, ()| Ok(client.create_dir_all(BUCKETS).await?), ()).await?;
        Self::start(session, S3ServeArgs { listen, trusted_network, ..S3ServeArgs::parse_from(["serve", BUCKETS]) })
            .await
    }

    async fn start(session: &Session, args: S3ServeArgs) -> Result<Self> {
        if args.keys.is_some() && session.names_user {
            return Err(Failure::Usage("each key has its own user: use `pando s3 key add --as-user`".to_owned()));
        }
        if args.keys.is_none() {
            // This attempt explains a missing credential in the words of the command line.
            session.client().await?.close().await?;
        }
        let http_cert = args.http_cert.clone().filter(|_| args.http.is_some());
        let http = HttpFlags { http: args.http, http_name: None, http_cert }.parse(0).map_err(Failure::Usage)?;
        let metrics_port = HttpPort::bind(http.as_ref(), None, None).await?;
        let temporary = Key::generate(session.user().clone(), session.credential.clone());
        let key = args.keys.is_none().then(|| temporary.clone());
        let options = Options {
            root: args.dir,
            listen: args.listen,
            domains: args.domain,
            origins: args.allow_origin,
            anonymous: args.anonymous,
            certificate: args.http_cert,
            trusts_network: pando_grammar::network::is_trusted(args.trusted_network, None).map_err(Failure::Usage)?,
            keys: args.keys.map_or(Keys::Single(temporary), |dir| Keys::Directory(KeyDirectory(dir))),
            cluster: session.builder_without_credential(),
            budget_bytes: args.budget as usize,
            upload_expiry: args.upload_expiry,
        };
        let threads = start_threads()?;
        let gateway =
            threads.spawn(Gateway::start(options)).await.map_err(|error| Failure::Local(error.to_string()))??;
        let metrics = metrics_port.as_ref().map(|port| format!("{}metrics", port.url()));
        if let Some(port) = metrics_port {
            let scrape = gateway.scraper();
            pando_rpc::spawn(port.serve(pando_metrics::routes(Arc::new(move |_| Ok(scrape())))));
        }
        let shutdown = Shutdown::default();
        Ok(Self { url: gateway.url(), metrics, key, task: threads.spawn(gateway.serve(shutdown.clone())), shutdown })
    }

    pub fn to_json(&self) -> Value {
        let (access_key, secret_key) = self.key.as_ref().map(|key| (&key.access_key, &key.secret_key)).unzip();
        json!({ "url": self.url, "metrics": self.metrics, "access_key": access_key, "secret_key": secret_key })
    }

    pub fn announce(&self) -> Result<()> {
        output::line(format!("The S3 gateway is at {}", self.url))?;
        if let Some(metrics) = &self.metrics {
            output::line(format!("Its metrics are at {metrics}"))?;
        }
        let Some(Key { access_key, secret_key, .. }) = &self.key else { return Ok(()) };
        output::line("These lines give a client its key, which is valid until the gateway stops:")?;
        output::line(format!("  export AWS_ENDPOINT_URL={} AWS_REGION=us-east-1", self.url))?;
        output::line(format!("  export AWS_ACCESS_KEY_ID={access_key} AWS_SECRET_ACCESS_KEY={secret_key}"))
    }

    /// Lets the running requests end.
    pub async fn stop(self) {
        self.shutdown.stop();
        // A panic has printed its message.
        let _ = self.task.await;
    }
}
