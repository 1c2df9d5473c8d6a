//! Checks at the start that the data directory is the one that the administrator means: no bare mount point in the place
//! of a known disk, and no clone of a directory that is in use (R81).

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::{ClusterMap, Osd, settings};
use pando_mon_client::MonClient;
use pando_proto::{Epoch, Error, OsdId, Reason, Result};
use pando_rpc::Net;
use tokio::time::{Instant, sleep, timeout};

use crate::config::{Config, Storage};

/// The time for which the address of another process may stay silent before the mons have to decide whether it runs.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A process that is still up after so many leases renews its lease. A new leader of the mons grants one more.
const LEASES_UNTIL_ALIVE: u32 = 3;
/// The pause between two looks at the map.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the entry that the map would get for this process, as far as it describes the machine and the directory.
pub(crate) fn describe(config: &Config, uuid: [u8; 16], address: &str) -> Osd {
    let mut osd = Osd { uuid, address: address.to_owned(), host: config.host.clone(), ..Osd::default() };
    if let Storage::Directory { path, engine, .. } = &config.storage
        && *engine != crate::engine::EngineKind::Memory
        && let Some((data_dir, mount_point)) = locate(path)
    {
        osd.data_dir = data_dir.to_string_lossy().into_owned();
        osd.mount_point = mount_point.to_string_lossy().into_owned();
    }
    osd
}

/// Returns the absolute path of a directory, and the mount point of the file system on which it is or would be created.
fn locate(path: &Path) -> Option<(PathBuf, PathBuf)> {
    let path: PathBuf = std::path::absolute(path).ok()?.components().collect();
    let existing = path.ancestors().find_map(|ancestor| ancestor.canonicalize().ok())?;
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    let own_device = device(&existing);
    let mount_point = existing.ancestors().take_while(|ancestor| device(ancestor) == own_device).last()?;
    Some((path, mount_point.to_owned()))
}

/// Refuses a new data directory in the place of a known one, if it may be a mistake.
fn check_place(config: &Config, map: &ClusterMap, new: &Osd) -> Result<()> {
    let dir = &new.data_dir;
    let is_suspect = |(_, old): &(&OsdId, &Osd)| {
        let is_here = old.has_place_of(new);
        // An OSD that last ran an earlier release has not named its directory.
        let may_be_here = is_here || !dir.is_empty() && old.data_dir.is_empty() && old.is_neighbour_of(new);
        // A missing disk is a mistake also while the lease of its OSD still runs.
        is_here && new.is_beneath_disk_of(old) || config.is_strict && may_be_here && !old.up
    };
    let Some((id, old)) = map.osds.iter().find(is_suspect) else { return Ok(()) };
    let fault = if old.data_dir.is_empty() {
        format!("{dir} has no data, and {id} of this host is down. If this is its directory, mount its disk")
    } else if new.is_beneath_disk_of(old) {
        format!("{dir} was the directory of {id}, and no disk is mounted on {}. Mount it", old.mount_point)
    } else {
        format!("{dir} was the directory of {id}, and does not have its data. Mount the right disk")
    };
    let cure = format!("If the disk is lost, run `pando osd rm {}`: then this directory joins as a new OSD", id.0);
    Err(Error::new(Reason::InUse, format!("{fault}. {cure}")))
}

/// Checks the place of a data directory that does not exist yet, or is empty.
///
/// # Errors
/// As [`check_place`].
pub(crate) async fn check_before_creation(
    config: &Config,
    mon: &MonClient,
    map: Arc<ClusterMap>,
    own: &Osd,
) -> Result<()> {
    check_place(config, &map, own)?;
    if config.is_strict {
        let map = wait_for_predecessors(mon, map, own).await?;
        check_place(config, &map, own)?;
    }
    Ok(())
}

/// Waits until the OSDs with the path of a new directory are down, because their processes may have died a moment ago. One
/// that stays up only has the same path in another container.
async fn wait_for_predecessors(mon: &MonClient, map: Arc<ClusterMap>, own: &Osd) -> Result<Arc<ClusterMap>> {
    wait_until(mon, map, |map| map.osds_in_place_of(own).all(|(_, old)| !old.up)).await
}

/// Compares `--holds` with the map, which wins (R143).
pub(crate) fn compare_holds(config: &Config, map: &ClusterMap, own: &Osd) {
    let holds = config.holds;
    if let Some((id, known)) = map.osds.iter().find(|(_, osd)| osd.uuid == own.uuid && osd.holds != holds) {
        tracing::warn!(
            "{id} holds {0} as before, and only `pando osd set` changes that. A new disk would hold {holds}: put \
             `holds = \"{0}\"` into the configuration",
            known.holds
        );
    }
}

/// Checks a data directory against the map before its registration.
///
/// # Errors
/// `IN_USE` if another process runs with a copy of the directory, or as [`check_place`].
pub(crate) async fn check(
    config: &Config,
    net: &Arc<dyn Net>,
    mon: &MonClient,
    map: Arc<ClusterMap>,
    own: &Osd,
) -> Result<()> {
    let Some((id, known)) = map.osds.iter().find(|(_, osd)| osd.uuid == own.uuid) else {
        let map = wait_for_predecessors(mon, map, own).await?;
        check_place(config, &map, own)?;
        for (old, _) in map.osds_in_place_of(own).filter(|(_, old)| !old.up) {
            tracing::warn!("{} was the directory of {old}: a new OSD takes its places", own.data_dir);
        }
        return Ok(());
    };
    if !known.up || known.address == own.address || refuses_connections(net, &known.address).await {
        return Ok(());
    }
    let runs = |map: &ClusterMap| map.osds.get(id).is_some_and(|osd| osd.up);
    if !runs(&*wait_until(mon, Arc::clone(&map), |map| !runs(map)).await?) {
        return Ok(());
    }
    let message = format!(
        "{id} runs at {} on {}, and this data directory is a copy of its own. Stop that process first, or give this one \
         an empty directory",
        known.address, known.host
    );
    Err(Error::new(Reason::InUse, message))
}

/// Returns true if nothing listens at an address. So the restart of a killed OSD does not wait for the end of its lease.
async fn refuses_connections(net: &Arc<dyn Net>, address: &str) -> bool {
    let connected = timeout(PROBE_TIMEOUT, net.connect(address.to_owned())).await;
    matches!(connected, Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused)
}

/// Returns the first map that meets a condition, or the newest one when each dead process would be down by now.
async fn wait_until(
    mon: &MonClient,
    mut map: Arc<ClusterMap>,
    is_met: impl Fn(&ClusterMap) -> bool,
) -> Result<Arc<ClusterMap>> {
    let deadline = Instant::now() + Duration::from_millis(map.setting_u64(settings::LEASE_MILLIS)) * LEASES_UNTIL_ALIVE;
    while !is_met(&map) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        map = mon.get_map(Epoch(0)).await?;
    }
    Ok(map)
}
