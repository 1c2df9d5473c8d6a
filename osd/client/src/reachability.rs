//! Detection of OSDs that this process cannot reach. Daemons and clients report them to the mons, so that other OSDs
//! become primary.

use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_mon_client::{MapWatch, OsdLinks};
use pando_proto::{Error, OsdId, PgId, Reason};
use pando_rpc::{Net, Shutdown};
use parking_lot::Mutex;
use tokio::time::Instant;

/// An OSD is checked if an answer takes longer.
const SLOW_ANSWER: Duration = Duration::from_secs(1);
/// The time for one check whether an OSD answers on a new connection.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Other OSDs that are checked together with the first one that does not answer. If none of them answers, the network
/// of this process is broken, and the mons see that in its report.
const MAX_OTHER_CHECKS: usize = 3;

/// Checks OSDs that do not answer, until they answer again.
#[derive(Clone)]
pub(crate) struct Reachability {
    net: Arc<dyn Net>,
    map: MapWatch,
    shutdown: Shutdown,
    /// The report to the mons; `None` if nobody reports for this process.
    links: Option<OsdLinks>,
    /// The time of the last suspicion.
    suspected: Arc<Mutex<Option<Instant>>>,
}

impl Reachability {
    pub(crate) fn new(net: &Arc<dyn Net>, map: &MapWatch, shutdown: &Shutdown, links: Option<OsdLinks>) -> Self {
        let (net, map, shutdown) = (Arc::clone(net), map.clone(), shutdown.clone());
        Self { net, map, shutdown, links, suspected: Arc::default() }
    }

    /// Checks an OSD that may be unreachable, because a connection broke or an answer takes long.
    pub(crate) fn suspect(&self, osd: OsdId) {
        let Some(links) = &self.links else { return };
        let now = Instant::now();
        let mut suspected = self.suspected.lock();
        // Under load many answers take long, so not every one starts a check.
        if suspected.is_some_and(|before| now - before < CHECK_INTERVAL) {
            return;
        }
        *suspected = Some(now);
        drop(suspected);
        if links.all_broken().is_empty() {
            let map = self.map.current();
            let others = map.osds.iter().filter(|(other, found)| found.up && **other != osd).take(MAX_OTHER_CHECKS);
            others.for_each(|(other, _)| self.check(links, *other));
        }
        self.check(links, osd);
    }

    /// Waits until another OSD is the primary of a placement group, and returns the error for a call that waits for the
    /// old primary. After a while, this also checks the old primary.
    pub(crate) async fn wait_until_replaced(&self, pg: PgId, primary: OsdId) -> Error {
        let mut map = self.map.clone();
        let replacing = async {
            while map.current().primary(pg).is_some_and(|(osd, _)| osd == primary) {
                map.changed().await;
            }
        };
        tokio::pin!(replacing);
        while tokio::time::timeout(SLOW_ANSWER, &mut replacing).await.is_err() {
            self.suspect(primary);
        }
        Error::new(Reason::Unavailable, format!("{primary} is no longer the primary of placement group {pg}"))
    }

    fn check(&self, links: &OsdLinks, osd: OsdId) {
        if !links.broke(osd) {
            // The OSD is being checked already.
            return;
        }
        let (this, links) = (self.clone(), links.clone());
        pando_rpc::spawn(async move {
            tokio::select! {
                () = this.shutdown.stopped() => {}
                () = this.until_reached(osd) => links.opened(osd),
            }
        });
    }

    /// Waits until an OSD answers, or until the map says that it is down and not needed.
    async fn until_reached(&self, osd: OsdId) {
        while let Some(address) = address_of(&self.map.current(), osd) {
            let Ok(channel) = pando_rpc::channel(&self.net, &address) else { return };
            if tokio::time::timeout(CHECK_TIMEOUT, pando_rpc::answers(channel)).await == Ok(true) {
                return;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

fn address_of(map: &ClusterMap, osd: OsdId) -> Option<String> {
    map.osds.get(&osd).filter(|found| found.up).map(|found| found.address.clone())
}
