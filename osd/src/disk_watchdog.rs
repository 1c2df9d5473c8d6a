//! A thread that reports a hanging disk if the heartbeats cannot (R59).
//!
//! A lone commit runs on the thread of the heartbeats. If the disk hangs then, the OSD is silent, and loses its lease.
//! Without this report, the administrator would look for a dead process.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use pando_mon_client::{MIN_REPORTED_WAIT, MonClient};
use pando_proto::Result;
use pando_rpc::Net;

use crate::pgs::Osd;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Starts the thread. It ends with the OSD.
pub(crate) fn spawn(osd: Weak<Osd>, net: Arc<dyn Net>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let watching = async move {
        let mut mons = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(osd) = osd.upgrade().filter(|osd| !osd.shutdown.is_stopping()) else { return };
            let age = osd.disk.commits.committing_for();
            // The lease of a silent OSD is about to end, and the report has to arrive before that.
            if age < MIN_REPORTED_WAIT || osd.lease.remaining() > MIN_REPORTED_WAIT {
                mons = None;
            } else if let Err(error) = report(&osd, &net, &mut mons, age).await {
                tracing::debug!(%error, "the mons did not get the report of a hanging disk");
            }
        }
    };
    std::thread::Builder::new().name("pando-watchdog".to_owned()).spawn(move || runtime.block_on(watching)).map(drop)
}

/// The connections of the OSD belong to the blocked thread, so the reports have their own in `mons`.
async fn report(osd: &Osd, net: &Arc<dyn Net>, mons: &mut Option<MonClient>, age: Duration) -> Result<()> {
    let mons = match mons {
        Some(mons) => mons,
        None => mons.insert(MonClient::of_cluster(Arc::clone(net), osd.config.mons.clone(), &osd.map.current())?),
    };
    mons.report_hanging_disk(osd.me, age).await
}
