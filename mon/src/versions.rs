//! [`Versions`]: the programs of the daemons, as the leader knows them, and the feature level that follows (R56).

use std::collections::BTreeMap;
use std::time::Duration;

use pando_cluster_map::{ClusterMap, Command, EndSessions, FEATURE_LEVEL, OLDEST_LEVEL, RaiseFeatureLevel};
use pando_mon_client::Daemon;
use pando_proto::mon::{DaemonVersion, Version};
use pando_proto::{Error, Reason};

/// Pause before a rank or a client asks again. With such a hint, a rank waits as long as for the lease of its predecessor.
const UPDATE_RETRY_HINT: Duration = Duration::from_millis(200);

/// The last reports of OSDs and ranks.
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
        let of_others = self.of_daemons(map).map(|(daemon, _, version)| (daemon.to_string(), version));
        of_mons.chain(of_others).map(|(daemon, version)| DaemonVersion { daemon, version: version.cloned() }).collect()
    }

    /// Returns each OSD and rank, whether it is up, and the version of its present process.
    fn of_daemons(&self, map: &ClusterMap) -> impl Iterator<Item = (Daemon, bool, Option<&Version>)> {
        let osds = map.osds.iter().map(|(id, osd)| (Daemon::Osd(*id), osd.up, osd.incarnation));
        let ranks = map.ranks.iter().map(|(id, rank)| (Daemon::Rank(*id), rank.up, rank.incarnation));
        osds.chain(ranks).map(|(daemon, is_up, incarnation)| {
            let reported = self.reported.get(&daemon).filter(|(reporter, _)| *reporter == incarnation);
            (daemon, is_up, reported.map(|(_, version)| version))
        })
    }

    /// Returns the next step of an update: the end of outdated sessions, or a higher level that all daemons support.
    ///
    /// Daemons that are down count too, because they could not start again. They do not hold back the oldest level, because
    /// [`check_level`] keeps all older programs out anyway.
    pub(crate) fn due_command(&self, map: &ClusterMap, mons: &BTreeMap<u64, Version>) -> Option<Command> {
        let client_ids = Vec::from_iter(map.outdated_sessions().map(|client| client.0));
        if !client_ids.is_empty() {
            tracing::warn!(?client_ids, "these clients are older than release 0.5, so their sessions end");
            return Some(Command::EndSessions(EndSessions { client_ids }));
        }
        let levels = self.list(map, mons).into_iter().map(|daemon| daemon.version.map_or(0, |it| it.feature_level));
        let has_silent = self.of_daemons(map).any(|(_, is_up, version)| is_up && version.is_none());
        let level = levels.min()?.clamp(if has_silent { 0 } else { OLDEST_LEVEL }, FEATURE_LEVEL);
        (level > map.feature_level).then(|| {
            tracing::info!(level, "the feature level rises");
            Command::RaiseFeatureLevel(RaiseFeatureLevel { level })
        })
    }
}

/// Refuses a program that lacks the features of a level, or is too old for this release.
pub(crate) fn check_level(needed: u32, program: &str, feature_level: u32) -> Result<(), Error> {
    let message = if feature_level < OLDEST_LEVEL {
        format!("this {program} is older than release 0.6, and the mons are newer: update it")
    } else if feature_level < needed {
        format!(
            "the cluster uses feature level {needed}, and this {program} knows only level {feature_level}: update it"
        )
    } else {
        return Ok(());
    };
    Err(Error::new(Reason::NewerFormat, message))
}

/// Lets a rank or a client wait while older programs may still be at work.
pub(crate) fn check_updated(map: &ClusterMap) -> Result<(), Error> {
    if map.exists() && map.awaits_update() {
        let text = "the cluster waits until its programs from before release 0.6 have stopped";
        return Err(Error::new(Reason::Unavailable, text).retry_after(UPDATE_RETRY_HINT));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pando_cluster_map::{Mon, Osd, Session};
    use pando_mon_client::MonClient;
    use pando_proto::{ClientId, OsdId};
    use pando_rpc::{Env, SystemClock};
    use pando_test_support::wait::{DEADLINE, within};

    use super::*;
    use crate::storage::RaftStorage;
    use crate::{Config, Storage};

    const OSD: Daemon = Daemon::Osd(OsdId(1));

    fn map_at(feature_level: u32) -> ClusterMap {
        let mut map = ClusterMap { feature_level, ..ClusterMap::default() };
        map.mons.extend([1, 2].map(|id| (id, Mon::legacy(id, String::new()))));
        map.osds.insert(OsdId(1), Osd { incarnation: 5, ..Osd::default() });
        map
    }

    fn at(feature_level: u32) -> Version {
        Version { feature_level, ..Version::default() }
    }

    fn raise(level: u32) -> Option<Command> {
        Some(Command::RaiseFeatureLevel(RaiseFeatureLevel { level }))
    }

    #[test]
    fn r56_the_level_rises_when_the_present_process_of_each_daemon_supports_it() {
        let map = map_at(OLDEST_LEVEL);
        let mut mons = BTreeMap::from([(1, at(FEATURE_LEVEL)), (2, at(FEATURE_LEVEL))]);
        let mut versions = Versions::default();
        assert_eq!(versions.due_command(&map, &mons), None, "the OSD has not reported");
        versions.report(OSD, 4, at(FEATURE_LEVEL));
        assert_eq!(versions.due_command(&map, &mons), None, "the report is from an earlier process");
        versions.report(OSD, 5, at(OLDEST_LEVEL));
        assert_eq!(versions.due_command(&map, &mons), None, "the OSD is older");
        versions.report(OSD, 5, at(FEATURE_LEVEL));
        assert_eq!(versions.due_command(&map, &mons), raise(FEATURE_LEVEL));
        mons.insert(2, at(OLDEST_LEVEL));
        assert_eq!(versions.due_command(&map, &mons), None, "a mon is older");
    }

    #[test]
    fn r56_only_a_daemon_that_may_still_run_holds_back_the_oldest_level() {
        let mut map = map_at(1);
        let mons = BTreeMap::from([(1, at(FEATURE_LEVEL))]);
        assert_eq!(Versions::default().due_command(&map, &mons), raise(OLDEST_LEVEL));
        map.osds.entry(OsdId(1)).and_modify(|osd| osd.up = true);
        assert_eq!(Versions::default().due_command(&map, &mons), None);
    }

    #[test]
    fn r56_outdated_sessions_end_before_the_level_rises() {
        let mut map = map_at(OLDEST_LEVEL);
        let session = |level| (ClientId(u64::from(level) + 10), Session { feature_level: level, ..Session::default() });
        map.sessions.extend((0..=FEATURE_LEVEL).map(session));
        let ending = Command::EndSessions(EndSessions { client_ids: vec![10, 11, 12] });
        assert_eq!(Versions::default().due_command(&map, &BTreeMap::from([(1, at(FEATURE_LEVEL))])), Some(ending));
        assert!(map.awaits_update());
    }

    /// Only this crate can write a directory with an old map.
    #[tokio::test]
    async fn r56_a_mon_on_an_old_map_ends_old_sessions_before_it_admits_a_client() {
        let dir = tempfile::tempdir().unwrap();
        let storage = |name| Storage::Dir(dir.path().join(name));
        let config = |name| Config::new(1, ([127, 0, 0, 1], 0).into(), storage(name));
        crate::bootstrap(config("new"), &SystemClock).unwrap();
        let mut map = RaftStorage::read_committed_map(&dir.path().join("new")).unwrap().unwrap();
        map.feature_level = 1;
        for feature_level in 0..=3 {
            let nonce = vec![feature_level as u8; 16];
            let session = Session { feature_level, since: map.epoch, nonce, ..Session::default() };
            map.sessions.insert(ClientId(map.next_client_id), session);
            map.next_client_id += 1;
        }
        RaftStorage::create(&config("old"), storage("old"), map.mons[&1].raft_id, &map).unwrap();

        let env = Env::system();
        let mon = crate::start(config("old"), env.clone()).await.unwrap();
        let mons = MonClient::new(env.net.clone(), vec![mon.address().to_string()]).unwrap().with_limit(DEADLINE);
        let (_, map) = mons.register_client("new").await.unwrap();
        assert_eq!(Vec::from_iter(map.sessions.values().map(|session| session.feature_level)), [3, FEATURE_LEVEL]);
        assert_eq!(map.feature_level, FEATURE_LEVEL);
        env.shutdown.stop();
        within(mon.join()).await;
    }
}
