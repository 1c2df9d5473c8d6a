//! Connection to one rank: a stream that the client opens again whenever it breaks.

use std::sync::Arc;
use std::time::Duration;

use pando_proto::mds::session_service_client::SessionServiceClient;
use pando_proto::mds::{Hello, OperationResult, ServerFrame, Welcome, server_frame};
use pando_proto::{Epoch, Error, MAX_MESSAGE_BYTES, Rank, Reason};
use pando_rpc::pipe::{self, Pipe, PipeReplies};
use pando_rpc::{Backoff, HoldOpenNet, Net};
use tokio::sync::watch;
use tonic::Streaming;

use super::Session;
use super::outgoing::{Message, Outgoing};

/// Longest time to connect, including the rank's Welcome.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Largest number of messages that the pipe hands to [`Outgoing`] at once.
const MAX_REQUESTS_PER_BATCH: usize = 256;
/// Largest number of messages that wait to be sent. It is larger than the window of open requests.
const MAX_QUEUED_MESSAGES: usize = 1 << 17;

/// An answer of a rank to a [`Message`].
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(crate) enum Reply {
    Result(OperationResult),
    Echo(bytes::Bytes),
}

/// An open stream on which the rank has sent its Welcome.
#[derive(Clone)]
pub(crate) struct OpenStream {
    pub pipe: Pipe<Message, Reply>,
    /// Incarnation of the rank's process.
    pub incarnation: u64,
}

/// The connection to one rank. It exists as long as the session, also while the rank is down.
pub(crate) struct RankConnection {
    /// The present stream. `None` while the client connects.
    stream: watch::Sender<Option<OpenStream>>,
    /// The reason why there is no stream.
    last_error: watch::Sender<Option<Error>>,
    /// True when the session has ended, so that no stream will follow.
    is_closed: watch::Sender<bool>,
}
impl RankConnection {
    /// Spawns the task that keeps the stream open. The task ends with the session.
    pub fn start(session: Arc<Session>, rank: Rank) -> Arc<Self> {
        let connection = Arc::new(Self {
            stream: watch::Sender::new(None),
            last_error: watch::Sender::new(None),
            is_closed: watch::Sender::new(false),
        });
        let task = ConnectionTask { session, rank, connection: Arc::clone(&connection) };
        pando_rpc::spawn(async move {
            let shutdown = task.session.shutdown.clone();
            let connection = Arc::clone(&task.connection);
            shutdown.run_until_stopped(task.run()).await;
            // Callers that wait for a stream return an error.
            connection.is_closed.send_replace(true);
        });
        connection
    }

    /// Returns the open stream, and waits until there is one.
    ///
    /// Errors: the session has ended.
    pub async fn stream(&self) -> Result<OpenStream, Error> {
        if let Some(stream) = self.current() {
            return Ok(stream);
        }
        let (mut stream, mut is_closed) = (self.stream.subscribe(), self.is_closed.subscribe());
        let found = tokio::select! {
            found = stream.wait_for(|stream| stream.as_ref().is_some_and(|stream| !stream.pipe.is_closed())) => {
                found.ok().and_then(|stream| stream.clone())
            }
            _ = is_closed.wait_for(|is_closed| *is_closed) => None,
        };
        found.ok_or_else(|| Error::new(Reason::Unavailable, "the session is over"))
    }

    fn current(&self) -> Option<OpenStream> {
        self.stream.borrow().as_ref().filter(|stream| !stream.pipe.is_closed()).cloned()
    }

    /// The reason why there is no stream at the moment.
    pub fn last_error(&self) -> Option<Error> {
        self.last_error.borrow().clone()
    }
}

/// The task that keeps the stream to one rank open.
struct ConnectionTask {
    session: Arc<Session>,
    rank: Rank,
    connection: Arc<RankConnection>,
}

/// A new stream after the Welcome of the rank.
struct Handshake {
    frames: Streaming<ServerFrame>,
    welcome: Welcome,
    pipe: Pipe<Message, Reply>,
    replies: PipeReplies<Message, Reply>,
}

impl ConnectionTask {
    async fn run(self) {
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        loop {
            let error = match self.connect().await {
                Ok(handshake) => {
                    backoff.reset();
                    self.serve(handshake).await
                }
                Err(error) => error,
            };
            self.connection.stream.send_replace(None);
            // A rank of another cluster (WrongCluster) does not end the session: the address belongs to another process
            // now, and a newer map has the new address of our rank. Only the mons can say that our cluster is gone.
            if error.reason == Reason::StaleSession {
                self.session.end(error);
                return;
            }
            tracing::debug!(rank = %self.rank, %error, "the stream to the rank is down");
            self.connection.last_error.send_replace(Some(error));
            // The delay differs between clients, so that they do not all connect at the same moment.
            let jitter = Duration::from_micros(self.session.client.0 % 64 * 100);
            self.session.wait_for_newer_map(backoff.next_pause() + jitter).await;
        }
    }

    async fn connect(&self) -> Result<Handshake, Error> {
        let map = self.session.map.current();
        let unavailable = |what: String| Error::new(Reason::Unavailable, what);
        let rank = map.ranks.get(&self.rank).filter(|rank| rank.up);
        let rank = rank.ok_or_else(|| unavailable(format!("{} is not up", self.rank)))?;
        let address = rank.address.clone();
        let connecting = tokio::time::timeout(CONNECT_TIMEOUT, self.connect_to(&address, map.cluster_id));
        connecting.await.unwrap_or_else(|_| Err(unavailable(format!("{} at {address} does not answer", self.rank))))
    }

    async fn connect_to(&self, address: &str, cluster_id: [u8; 16]) -> Result<Handshake, Error> {
        // The rank ends the session soon after the client has closed the connection (R19).
        let net: Arc<dyn Net> = Arc::new(HoldOpenNet(Arc::clone(&self.session.net)));
        let channel = pando_rpc::channel(&net, address)?;
        let mut service = SessionServiceClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let hello = Hello {
            cluster_id: cluster_id.to_vec().into(),
            client_id: self.session.client.0,
            map_epoch: self.session.map.current().epoch.0,
        };
        let (pipe, messages, replies) = pipe::pipe(MAX_QUEUED_MESSAGES, MAX_REQUESTS_PER_BATCH);
        let outgoing = Outgoing::new(hello, messages, Arc::clone(&self.session.window), self.session.map.clone());
        let mut frames = service.stream(outgoing).await?.into_inner();
        let first = frames.message().await?.and_then(|frame| frame.frame);
        match first {
            Some(server_frame::Frame::Welcome(welcome)) if welcome.rank == self.rank.0 => {
                self.session.window.lower_limit(welcome.window);
                Ok(Handshake { frames, welcome, pipe, replies })
            }
            Some(server_frame::Frame::Welcome(welcome)) => {
                let message = format!("{address} is mds.{}, not {}", welcome.rank, self.rank);
                Err(Error::new(Reason::NotOwner, message))
            }
            _ => Err(Error::new(Reason::Internal, format!("{address} did not start with a Welcome"))),
        }
    }

    /// Passes replies to their callers until the stream breaks. Returns the reason.
    async fn serve(&self, handshake: Handshake) -> Error {
        let Handshake { mut frames, welcome, pipe, replies } = handshake;
        let stream = OpenStream { pipe, incarnation: welcome.incarnation };
        let reading = async {
            loop {
                let frame = match frames.message().await {
                    Ok(Some(ServerFrame { frame })) => frame,
                    Ok(None) => return Error::new(Reason::Unavailable, "the rank closed the stream"),
                    Err(status) => return Error::from_tonic(&status),
                };
                match frame {
                    Some(server_frame::Frame::KeepAlive(keep_alive)) => self.session.on_awaited(&keep_alive),
                    Some(server_frame::Frame::Replies(frame)) => {
                        // R54: a reply may rely on the end of another session, or of its leases.
                        self.session.objects.raise_barrier(Epoch(frame.map_epoch));
                        // A reply that nobody waits for is late: its call has timed out.
                        for reply in frame.replies {
                            replies.complete(reply.id, Ok(Reply::Result(reply.result.unwrap_or_default())));
                        }
                    }
                    Some(server_frame::Frame::Echo(echo)) => {
                        for item in echo.items {
                            replies.complete(item.id, Ok(Reply::Echo(item.payload)));
                        }
                    }
                    Some(server_frame::Frame::Welcome(_)) => {
                        return Error::new(Reason::Internal, "the rank sent a second Welcome");
                    }
                    None => {}
                }
            }
        };
        self.session.on_welcome(self.rank, welcome.incarnation);
        self.connection.last_error.send_replace(None);
        self.connection.stream.send_replace(Some(stream));
        tokio::select! {
            broken = reading => broken,
            () = self.wait_until_replaced(welcome.incarnation) => {
                Error::new(Reason::Unavailable, "another process serves the rank now")
            }
        }
    }

    /// Waits until the map shows a newer process of the rank. A machine that lost its power does not close its streams.
    async fn wait_until_replaced(&self, incarnation: u64) {
        let mut map = self.session.map.clone();
        loop {
            if map.current().ranks.get(&self.rank).is_some_and(|rank| rank.incarnation > incarnation) {
                return;
            }
            map.changed().await;
        }
    }
}
