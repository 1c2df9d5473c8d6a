//! [`Versions`]: the programs of the daemons, as the leader knows them, and the feature level that follows (R56).

use std::collections::BTreeMap;

use pando_cluster_map::{ClusterMap, Command, FEATURE_LEVEL, RaiseFeatureLevel};
use pando_mon_client::Daemon;
use pando_proto::mon::{DaemonVersion, Version};
use pando_proto::{Error, Reason};

/// The last reports of OSDs and ranks. A program without feature levels counts with the default `Version`.
#[derive(Debug, Default)]
pub(crate) struct Versions {
    /// The incarnation of the process that has reported, and its version.
    reported: BTreeMap<Daemon, (u64, Version)>,
}

impl Versions {
    /// Stores the version from a heartbeat.
    pub(crate) fn report(&mut self, daemon: Daemon, incarnation: u64, version: Version) {
        self.reported.insert(daemon, (incarnation, version));
    }

    /// Lists all daemons of the map. A version is missing if the present process of the daemon has reported none.
    /// `mons` are the versions of the mons that answer.
    pub(crate) fn list(&self, map: &ClusterMap, mons: &BTreeMap<u64, Version>) -> Vec<DaemonVersion> {
        let joined = map.mons.iter().filter(|(_, mon)| mon.raft_id != 0);
        let of_mons = joined.map(|(id, _)| (format!("mon {id}"), mons.get(id)));
        let osds = map.osds.iter().map(|(id, osd)| (Daemon::Osd(*id), osd.incarnation));
        let ranks = map.ranks.iter().map(|(id, rank)| (Daemon::Rank(*id), rank.incarnation));
        let of_others = osds.chain(ranks).map(|(daemon, incarnation)| {
            let reported = self.reported.get(&daemon).filter(|(reporter, _)| *reporter == incarnation);
            (daemon.to_string(), reported.map(|(_, version)| version))
        });
        let entry = |(daemon, version): (String, Option<&Version>)| DaemonVersion {
            daemon,
            version: version.filter(|version| version.feature_level > 0).cloned(),
        };
        of_mons.chain(of_others).map(entry).collect()
    }

    /// Returns the command that raises the feature level, if all daemons support a higher one. Daemons that are down
    /// count too, because they could not start again.
    pub(crate) fn due_command(&self, map: &ClusterMap, mons: &BTreeMap<u64, Version>) -> Option<Command> {
        let levels = self.list(map, mons).into_iter().map(|daemon| daemon.version.map_or(0, |it| it.feature_level));
        let level = levels.min()?.min(FEATURE_LEVEL);
        (level > map.feature_level).then_some(Command::RaiseFeatureLevel(RaiseFeatureLevel { level }))
    }
}

/// Refuses a daemon whose program lacks features that the cluster uses.
pub(crate) fn check_level(map: &ClusterMap, program: &str, feature_level: u32) -> Result<(), Error> {
    if feature_level >= map.feature_level {
        return Ok(());
    }
    let message = format!(
        "the cluster uses feature level {}, and this {program} knows only level {feature_level}: update it",
        map.feature_level
    );
    Err(Error::new(Reason::NewerFormat, message))
}

#[cfg(test)]
mod tests {
    use pando_cluster_map::{Mon, Osd};
    use pando_proto::OsdId;

    use super::*;

    #[test]
    fn r56_the_level_rises_when_the_present_process_of_each_daemon_supports_it() {
        let mut map = ClusterMap::default();
        map.mons.extend([1, 2].map(|id| (id, Mon::legacy(id, String::new()))));
        map.osds.insert(OsdId(1), Osd { incarnation: 5, ..Osd::default() });
        let osd = Daemon::Osd(OsdId(1));
        let new = pando_mon_client::version;
        let mut mons = BTreeMap::from([(1, new()), (2, new())]);
        let mut versions = Versions::default();
        assert_eq!(versions.due_command(&map, &mons), None, "the OSD has not reported");
        versions.report(osd, 4, new());
        assert_eq!(versions.due_command(&map, &mons), None, "the report is from an earlier process");
        versions.report(osd, 5, Version::default());
        assert_eq!(versions.due_command(&map, &mons), None, "the OSD is older");
        versions.report(osd, 5, new());
        let raise = Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FEATURE_LEVEL });
        assert_eq!(versions.due_command(&map, &mons), Some(raise));
        mons.insert(2, Version::default());
        assert_eq!(versions.due_command(&map, &mons), None, "a mon is older");
    }
}
