//! [`Mon`]: proposals and reads for the services. Another mon does them if it leads.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, Command, CommandResult, FEATURE_LEVEL};
use pando_mon_client::LEADER_HINT;
use pando_proto::ids::hex_id;
use pando_proto::mon::ProposeRequest;
use pando_proto::mon::raft_service_client::RaftServiceClient;
use pando_proto::{Epoch, Error, Reason, Result};
use pando_rpc::{Clock, Net, Shutdown};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use crate::feed::MapFeed;
use crate::input::Input;
use crate::node::Leadership;
use crate::observer::Observer;
use crate::peers::Channels;

/// Time limit for a proposal or read of a service. Clients repeat the call.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before a retry, if the mon that was asked does not lead any more.
const LEADER_RETRY_DELAY: Duration = Duration::from_millis(20);

/// State that all services share.
pub(crate) struct Mon {
    /// The number of this mon.
    pub(crate) id: u64,
    /// The queue of the node.
    pub(crate) inputs: mpsc::Sender<Input>,
    /// The newest cluster map of this mon.
    pub(crate) map: watch::Receiver<Arc<ClusterMap>>,
    /// The maps for the streams of daemons and clients.
    pub(crate) feed: Arc<MapFeed>,
    /// The leader of the mons, as this mon knows it.
    pub(crate) leadership: watch::Receiver<Leadership>,
    /// The id of the cluster. All bytes are 0 until the mon knows it.
    pub(crate) cluster: watch::Receiver<[u8; 16]>,
    /// The connections to the other mons.
    pub(crate) channels: watch::Receiver<Channels>,
    /// The address at which others reach this mon.
    pub(crate) address: String,
    /// The URL of this mon's console, if it serves one.
    pub(crate) console_url: Option<String>,
    /// The reports about activity, and their history. No task waits while it holds the lock.
    pub(crate) observer: Mutex<Observer>,
    /// The counters of the node.
    pub(crate) metrics: pando_metrics::Metrics,
    /// The network, which knows the credential of this mon.
    pub(crate) net: Arc<dyn Net>,
    /// The clock for the arrival of heartbeats.
    pub(crate) clock: Arc<dyn Clock>,
    /// The signal that stops this mon.
    pub(crate) shutdown: Shutdown,
}

fn stopping() -> Error {
    Error::new(Reason::Unavailable, "this mon is stopping")
}

fn no_answer() -> Error {
    Error::new(Reason::Timeout, "the mons did not agree in time; is a majority of them running?")
}

impl Mon {
    /// Returns the milliseconds since the Unix epoch.
    pub(crate) fn wall_millis(&self) -> i64 {
        self.clock.wall_nanos() / 1_000_000
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leadership.borrow().leader == self.id
    }

    /// Sends an input to the node, and waits for the answer.
    pub(crate) async fn ask_node<T>(&self, input: impl FnOnce(oneshot::Sender<T>) -> Input) -> Result<T> {
        let (reply, answer) = oneshot::channel();
        let asking = async {
            self.inputs.send(input(reply)).await.map_err(|_| stopping())?;
            answer.await.map_err(|_| stopping())
        };
        tokio::time::timeout(SERVICE_TIMEOUT, asking).await.unwrap_or_else(|_| Err(no_answer()))
    }

    /// Applies a command to the cluster map, through the leader.
    pub(crate) async fn propose(&self, command: Command) -> Result<CommandResult> {
        command.check_size()?;
        let deadline = Instant::now() + SERVICE_TIMEOUT;
        loop {
            let leader = self.leader(deadline).await?;
            let result = match self.channel_to(leader) {
                None => self.propose_here(command.clone()).await,
                Some(channel) => self.forward(channel, &command, deadline).await,
            };
            match result {
                Err(error) if error.reason == Reason::NotOwner && Instant::now() + LEADER_RETRY_DELAY < deadline => {
                    tokio::time::sleep(LEADER_RETRY_DELAY).await;
                }
                other => return other,
            }
        }
    }

    /// Applies a command to the cluster map, if this mon leads.
    pub(crate) async fn propose_here(&self, command: Command) -> Result<CommandResult> {
        self.ask_node(|reply| Input::Propose { command, reply }).await?
    }

    /// Asks another mon to apply a command, if that mon leads.
    pub(crate) async fn forward(
        &self,
        channel: Channel,
        command: &Command,
        deadline: Instant,
    ) -> Result<CommandResult> {
        let request = ProposeRequest {
            cluster_id: self.cluster_id_bytes(),
            command: Bytes::from(command.to_bytes()),
            feature_level: FEATURE_LEVEL,
            map_epoch: self.map.borrow().epoch.0,
        };
        let mut client = RaftServiceClient::new(channel);
        let called = self.wait_for_leader_answer(client.propose(request));
        let called = tokio::time::timeout_at(deadline, called).await.map_err(|_| no_answer())?;
        let result = CommandResult::from_bytes(&called?.into_inner().result)?;
        Ok(result)
    }

    /// Waits for an answer of the leader. Returns an error when another mon leads, because the former leader may never
    /// answer.
    pub(crate) async fn wait_for_leader_answer<T>(
        &self,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let mut leadership = self.leadership.clone();
        let leader = leadership.borrow_and_update().leader;
        tokio::select! {
            biased;
            answer = call => answer,
            _ = leadership.wait_for(|known| known.leader != leader) => {
                let message = "the mons elect another leader: what was asked may or may not have happened";
                Err(Error::new(Reason::Unavailable, message).retry_after(LEADER_RETRY_DELAY).into())
            }
        }
    }

    /// Returns the number of the leader. Waits until there is one.
    async fn leader(&self, deadline: Instant) -> Result<u64> {
        let mut leadership = self.leadership.clone();
        let found = tokio::time::timeout_at(deadline, leadership.wait_for(|known| known.leader != 0)).await;
        match found {
            Ok(Ok(known)) => Ok(known.leader),
            Ok(Err(_)) => Err(stopping()),
            Err(_) => Err(Error::new(Reason::Unavailable, "the mons have no leader: is a majority of them running?")),
        }
    }

    /// The connection to the leader. `None` if this mon leads or there is no leader.
    pub(crate) fn remote_leader(&self) -> Option<Channel> {
        let leader = self.leadership.borrow().leader;
        self.channel_to(leader)
    }

    /// The connection to another mon.
    pub(crate) fn channel_to(&self, mon: u64) -> Option<Channel> {
        self.channels.borrow().get(&mon).map(|(_, channel)| channel.clone())
    }

    /// Returns the cluster map after a linearizable read.
    pub(crate) async fn read(&self) -> Result<Arc<ClusterMap>> {
        self.ask_node(|reply| Input::Read { reply }).await?
    }

    /// Returns the map of this mon. Waits until it has at least this epoch.
    pub(crate) async fn map_at(&self, epoch: Epoch) -> Result<Arc<ClusterMap>> {
        let mut map = self.map.clone();
        let waited = tokio::time::timeout(SERVICE_TIMEOUT, map.wait_for(|map| map.epoch >= epoch)).await;
        match waited {
            Ok(Ok(map)) => Ok(Arc::clone(&map)),
            Ok(Err(_)) => Err(stopping()),
            Err(_) => {
                let message = format!("no map of epoch {epoch} yet");
                Err(Error::new(Reason::Timeout, message).with_epoch(self.map.borrow().epoch.0))
            }
        }
    }

    pub(crate) fn cluster_id_bytes(&self) -> Bytes {
        let id = *self.cluster.borrow();
        if id == [0; 16] { Bytes::new() } else { Bytes::copy_from_slice(&id) }
    }

    /// Refuses a call from another cluster. Callers that do not know their cluster yet send an empty id.
    pub(crate) fn check_cluster(&self, id: &[u8]) -> Result<()> {
        let own = *self.cluster.borrow();
        if id.is_empty() || own == [0; 16] || id == own {
            return Ok(());
        }
        let shown = &id[..id.len().min(16)];
        let message = format!(
            "this mon belongs to cluster {}, the caller (or its data directory) to cluster {}: check the mon addresses \
             and data directories",
            hex_id(&own),
            hex_id(shown)
        );
        Err(Error::new(Reason::WrongCluster, message))
    }

    /// Converts an error to a gRPC status. If another mon leads, the status names its address.
    pub(crate) fn to_status(&self, error: Error) -> Status {
        let mut status = error.to_tonic();
        let leader = self.leadership.borrow().leader;
        if error.reason == Reason::NotOwner
            && leader != self.id
            && let Some(address) = self.channels.borrow().get(&leader).and_then(|(address, _)| address.parse().ok())
        {
            status.metadata_mut().insert(LEADER_HINT, address);
        }
        status
    }
}
