use pando_proto::OsdId;

use super::*;
use crate::{BeginEra, Command, Osd, SetSetting};

fn cluster(era: u64) -> ClusterMap {
    let history = History { era, ..History::default() };
    ClusterMap { cluster_id: [1; 16], epoch: Epoch(1), feature_level: 1, history, ..ClusterMap::default() }
}

/// A new leader changes the map once.
fn elect(map: &mut ClusterMap, era: u64) {
    map.apply(&Command::BeginEra(BeginEra { era })).unwrap();
    change(map);
}

fn change(map: &mut ClusterMap) {
    let value = (5000 + map.epoch.0).to_string();
    map.apply(&Command::SetSetting(SetSetting { name: "inline_limit".into(), value })).unwrap();
}

#[test]
fn r57_a_map_continues_all_its_earlier_versions() {
    let mut map = cluster(7);
    let mut seen = vec![map.version()];
    for era in 8..20 {
        elect(&mut map, era);
        seen.push(map.version());
    }
    let map = ClusterMap::from_proto(&map.to_proto()).unwrap();
    assert!(seen.iter().all(|version| map.continues(*version)));
}

#[test]
fn r57_a_map_that_an_older_program_has_recovered_is_refused() {
    let saved = ClusterMap { feature_level: 2, ..cluster(7) };
    let recovered = saved.recovered(8, 1, crate::Mon::default());
    assert!(recovered.check_follows(&saved, "osd.1").is_ok());
    let error = ClusterMap { feature_level: 1, ..recovered }.check_follows(&saved, "osd.1").unwrap_err();
    assert!(error.message.contains("recovered with an older program"), "{error}");
}

#[test]
fn r58_a_recovery_keeps_the_feature_level() {
    for feature_level in [1, crate::FEATURE_LEVEL + 1] {
        let saved = ClusterMap { feature_level, ..cluster(7) };
        assert_eq!(saved.recovered(8, 1, crate::Mon::default()).feature_level, feature_level);
    }
}

#[test]
fn r57_a_restored_map_never_continues_what_came_after_the_backup() {
    let mut map = cluster(7);
    let mut restored = map.clone();
    change(&mut map);
    let of_same_era = map.version();
    elect(&mut map, 8);
    for era in 100..300 {
        assert!(!restored.continues(of_same_era) && !restored.continues(map.version()), "{restored:?}");
        elect(&mut restored, era);
    }
    assert!(restored.epoch > map.epoch);
    let error = restored.check_continues(map.version(), "osd.1").unwrap_err();
    assert!(error.message.contains("backup") && error.message.contains("--recover"), "{error}");
}

#[test]
fn r57_a_new_cluster_with_the_same_id_continues_nothing() {
    let mut new = cluster(8);
    elect(&mut new, 9);
    assert!(!new.continues(cluster(7).version()));
    assert!(!new.continues(cluster(0).version()), "a map from before the first era");
}

#[test]
fn r57_old_eras_are_kept_for_an_osd_that_is_down() {
    let mut map = cluster(7);
    let seen = map.version();
    map.osds.insert(OsdId(1), Osd::default());
    for era in 100..300 {
        elect(&mut map, era);
    }
    assert!(map.continues(seen));
    map.osds.clear();
    elect(&mut map, 300);
    assert_eq!(map.history.ended.len(), MIN_ERAS);
}
