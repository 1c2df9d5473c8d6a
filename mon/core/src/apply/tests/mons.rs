use super::*;
use crate::MonDirectory;

fn cluster() -> ClusterMap {
    let mut map = ClusterMap::default();
    map.apply(&create(1, 1)).unwrap();
    map
}

fn directory(id: u64, raft_id: u64) -> MonDirectory {
    MonDirectory { id, raft_id }
}

#[test]
fn a_mon_gets_a_new_directory_only_after_the_old_one_was_declared_lost() {
    let mut map = cluster();
    assert_eq!(map.mons[&1].raft_id, 1, "legacy: the number of the mon");
    let refused = map.apply(&Command::AdmitMon(directory(1, 77))).unwrap_err();
    assert!(matches!(&refused, CommandError::InUse(text) if text.contains("pando mon replace 1")), "{refused}");
    map.apply(&Command::ReplaceMon(directory(1, 1))).unwrap();
    map.apply(&Command::AdmitMon(directory(1, 77))).unwrap();
    assert_eq!(map.mon_with_raft_id(77), Some(1));
    let epoch = map.epoch;
    for repeated in [Command::AdmitMon(directory(1, 77)), Command::ReplaceMon(directory(1, 1))] {
        assert_eq!(map.apply(&repeated).unwrap().epoch, epoch);
    }
    assert_eq!(map.mon_with_raft_id(77), Some(1), "a late copy takes nothing away");
    map.apply(&Command::ReplaceMon(directory(1, 77))).unwrap();
    let epoch = map.epoch;
    assert_eq!(map.apply(&Command::ReplaceMon(directory(1, 0))).unwrap().epoch, epoch, "there is nothing to replace");
    assert!(map.apply(&Command::AdmitMon(directory(1, 0))).is_err());
    assert!(map.apply(&Command::AdmitMon(directory(9, 5))).is_err());
    assert_eq!(map.mon_with_raft_id(0), None);
}

/// Otherwise the voter with that Raft id would become a learner, and lose its vote.
#[test]
fn r45_a_directory_with_the_raft_id_of_another_mon_is_refused() {
    let mut map = cluster();
    map.mons.insert(2, crate::Mon { raft_id: 0, ..crate::Mon::legacy(2, String::new()) });
    let refused = map.apply(&Command::AdmitMon(directory(2, 1))).unwrap_err();
    assert!(matches!(&refused, CommandError::Invalid(text) if text.contains("Raft id of mon 1")), "{refused}");
    assert_eq!(map.mon_with_raft_id(1), Some(1));
    map.apply(&Command::AdmitMon(directory(2, 77))).unwrap();
}

#[test]
fn a_map_without_raft_ids_has_the_numbers_of_the_mons() {
    let mut proto = cluster().to_proto();
    proto.mons[0].raft_id = None;
    assert_eq!(ClusterMap::from_proto(&proto).unwrap().mons[&1].raft_id, 1);
}
