//! Session of a mount with the cluster.
//!
//! The cluster ends a session that it does not hear for a minute, for example while a notebook sleeps. The mount then
//! registers a new session, so that it need not be mounted again.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pando_client::{Cache, CacheOptions, Client, Errno, Error, OuterCache};
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// The pause between two attempts to register a session.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Longest time to look for a mon.
const CONNECT_LIMIT: Duration = Duration::from_secs(10);
/// Deadline of calls that wait until the servers are back.
pub const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 3600);

/// Settings for a session, from which each new one is made.
#[derive(Clone, Debug)]
pub struct SessionSettings {
    /// Addresses of the mons.
    pub mons: String,
    /// The file with the credential for a secured cluster.
    pub credential: Option<PathBuf>,
    /// Description in the list of sessions.
    pub description: String,
    pub cache: CacheOptions,
}

impl SessionSettings {
    /// Registers a session.
    pub async fn connect(&self) -> Result<Client, Error> {
        let mut builder = Client::builder(&self.mons);
        if let Some(path) = &self.credential {
            builder = builder.credential(path);
        }
        builder
            .description(&self.description)
            .reduced_map(true)
            .deadline(UNLIMITED)
            .connect_limit(CONNECT_LIMIT)
            .connect()
            .await
    }
}

/// The present session. Clones share it.
#[derive(Clone, Debug)]
pub struct Connection {
    current: watch::Receiver<Cache>,
    /// The last registration has failed because of the credential. Calls fail until its file is renewed.
    is_refused: Arc<AtomicBool>,
    renewal: AbortHandle,
}

impl Connection {
    /// Starts the cache of a session, and keeps the mount registered from now on.
    ///
    /// # Errors
    /// The mons cannot be reached.
    pub async fn start(client: Client, settings: SessionSettings, kernel: Arc<dyn OuterCache>) -> Result<Self, Error> {
        let (sender, current) = watch::channel(Cache::start(client, settings.cache, Some(Arc::clone(&kernel))).await?);
        let is_refused = Arc::default();
        let renewal = tokio::spawn(renew(settings, kernel, sender, Arc::clone(&is_refused))).abort_handle();
        Ok(Self { current, is_refused, renewal })
    }

    /// Returns the cache of the present session. If the cluster has ended it, this call waits for the next one.
    pub async fn cache(&self) -> Cache {
        if self.current.borrow().client().is_ended() {
            // The wait fails only after `close`.
            let mut current = self.current.clone();
            let is_decided = |cache: &Cache| !cache.client().is_ended() || self.is_refused.load(Ordering::Relaxed);
            let renewed = async { drop(current.wait_for(is_decided).await) };
            Box::pin(pando_rpc::waiting_for("a new session", renewed)).await;
        }
        self.last_cache()
    }

    /// Returns the cache of the last session, also if that has ended.
    pub fn last_cache(&self) -> Cache {
        self.current.borrow().clone()
    }

    /// Waits until all changes are durable, and ends the session.
    ///
    /// # Errors
    /// Changes were lost since the last sync.
    pub async fn close(self) -> Result<(), Error> {
        self.renewal.abort();
        let cache = self.current.borrow().clone();
        cache.close().await
    }
}

/// Replaces the session each time the cluster has ended it.
async fn renew(
    settings: SessionSettings,
    kernel: Arc<dyn OuterCache>,
    sender: watch::Sender<Cache>,
    is_refused: Arc<AtomicBool>,
) {
    loop {
        let ended = sender.borrow().clone();
        ended.client().ended().await;
        tracing::warn!("the cluster has ended the session of this mount: registering a new one");
        let start = || async {
            let client = settings.connect().await?;
            // R47: the inode numbers that the kernel knows mean other files in another cluster.
            if client.map().cluster_id != ended.client().map().cluster_id {
                let message = "the mons belong to another cluster now: unmount, and mount again";
                return Err(pando_proto::Error::new(pando_proto::Reason::WrongCluster, message).into());
            }
            let cache = Cache::start(client, settings.cache, Some(Arc::clone(&kernel))).await?;
            cache.inherit_losses(&ended).await;
            Ok::<_, Error>(cache)
        };
        while let Err(error) = start().await.map(|cache| sender.send_replace(cache)) {
            let refuses = error.errno() == Errno::EACCES;
            let was_refused = is_refused.swap(refuses, Ordering::Relaxed);
            if !refuses {
                tracing::warn!(%error, "cannot register a session: trying again");
            } else if !was_refused {
                tracing::error!(%error, "all calls fail until the file of the credential is replaced");
                // The calls that wait for a session look at the flag.
                sender.send_modify(|_| ());
            }
            if error.reason() == pando_proto::Reason::WrongCluster {
                // All calls fail from now on.
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        is_refused.store(false, Ordering::Relaxed);
    }
}
