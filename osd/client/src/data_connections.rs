//! The connections for large reads and writes: one for each thread and OSD (R134).
//!
//! Small calls never wait behind these data. An idle connection ends, so that it takes nothing of the OSD's limits.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use pando_proto::Result;
use pando_rpc::{DataThreads, Keepalive, Net, Seat};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::transport::Channel;

/// A connection ends when no call has begun on it for one such period.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// The number of a thread, and the address of an OSD.
type Key = (usize, String);

struct DataConnection {
    channel: Channel,
    /// A call has begun in this period.
    is_used: bool,
}

/// See the [module](self).
pub(crate) struct DataConnections {
    net: Arc<dyn Net>,
    pub threads: DataThreads,
    open: Arc<Mutex<BTreeMap<Key, DataConnection>>>,
}

impl DataConnections {
    pub fn new(net: Arc<dyn Net>, threads: usize) -> Self {
        Self { net, threads: DataThreads::new(threads), open: Arc::default() }
    }

    /// Runs a call on the thread of a seat. Dropping the future cancels the call.
    pub async fn run<T: Send + 'static, F: Future<Output = Result<T, Status>> + Send + 'static>(
        &self,
        seat: Seat,
        address: &str,
        call: impl FnOnce(Channel) -> F,
    ) -> Result<T, Status> {
        let mut task = JoinSet::new();
        task.spawn_on(call(self.channel(&seat, address)?).boxed(), &seat.runtime);
        match task.join_next().await {
            Some(Ok(outcome)) => outcome,
            _ => Err(Status::unavailable("the thread of the call has exited")),
        }
    }

    fn channel(&self, seat: &Seat, address: &str) -> Result<Channel> {
        match self.open.lock().entry((seat.index, address.to_owned())) {
            Entry::Occupied(mut open) => {
                open.get_mut().is_used = true;
                Ok(open.get().channel.clone())
            }
            Entry::Vacant(place) => {
                // A channel connects on the runtime that has created it.
                let _runtime = seat.runtime.enter();
                let channel = pando_rpc::channel_with(&self.net, address, Keepalive::BULK)?;
                pando_rpc::spawn(close_when_idle(Arc::downgrade(&self.open), place.key().clone()));
                Ok(place.insert(DataConnection { channel, is_used: true }).channel.clone())
            }
        }
    }
}

/// Forgets a connection when it is idle. Running calls keep it open.
async fn close_when_idle(all: Weak<Mutex<BTreeMap<Key, DataConnection>>>, key: Key) {
    loop {
        tokio::time::sleep(IDLE_TIME).await;
        let Some(all) = all.upgrade() else { return };
        let mut all = all.lock();
        if !all.get_mut(&key).is_some_and(|open| std::mem::take(&mut open.is_used)) {
            all.remove(&key);
            return;
        }
    }
}
