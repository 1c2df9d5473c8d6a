//! Changes of the number of copies.

use super::*;

fn updated(mut map: ClusterMap) -> ClusterMap {
    map.feature_level = crate::FEATURE_LEVEL;
    map
}

fn set(replicas: u32) -> Command {
    Command::SetReplicas(SetReplicas { replicas, accepts_fewer_copies: true, allows_shared_hosts: false })
}

fn next_join(map: &ClusterMap) -> Option<Command> {
    map.pgs.iter().find_map(|(id, pg)| Some(confirm(*id, pg.config, *pg.joining.first()?)))
}

fn finish_joins(map: &mut ClusterMap) {
    while let Some(join) = next_join(map) {
        step(map, &join).unwrap();
    }
}

#[test]
fn r184_min_size_rises_only_when_the_copies_exist() {
    let mut map = updated(cluster(3, 1));
    step(&mut map, &set(3)).unwrap();
    while let Some(join) = next_join(&map) {
        for (id, pg) in &map.pgs {
            assert_ne!(map.pg_state(*id), PgState::Down);
            assert!(pg.members.len() == 3 || map.pools[&id.pool].min_size == 1);
        }
        step(&mut map, &join).unwrap();
    }
    assert!(map.pools.values().all(|pool| (pool.size, pool.min_size) == (3, 2)));
    assert!(map.pgs.values().all(|pg| pg.members.len() == 3));
}

#[test]
fn r184_each_further_copy_needs_a_running_host() {
    let mut map = updated(cluster(3, 1));
    map.osds.get_mut(&OsdId(3)).unwrap().host = "host2".into();
    assert!(in_use(step(&mut map, &set(3))).contains("3 running hosts that hold metadata, and the cluster has 2"));
    let forced = Command::SetReplicas(SetReplicas { replicas: 3, allows_shared_hosts: true, ..SetReplicas::default() });
    step(&mut map, &Command::OsdDown(daemon(3, 1))).unwrap();
    assert!(in_use(step(&mut map, &forced)).contains("3 running OSDs"));
    step(&mut map, &Command::OsdUp(daemon(3, 1))).unwrap();
    step(&mut map, &forced).unwrap();
    assert_eq!(map.replicas(), Some(3));
}

#[test]
fn r184_fewer_copies_need_consent_and_all_present_ones() {
    let mut map = updated(cluster(3, 3));
    let unconfirmed = Command::SetReplicas(SetReplicas { replicas: 1, ..SetReplicas::default() });
    assert!(in_use(step(&mut map, &unconfirmed)).contains("consent"));
    step(&mut map, &Command::OsdDown(daemon(3, 1))).unwrap();
    assert!(in_use(step(&mut map, &set(1))).contains("12 placement groups lack copies"));
    step(&mut map, &Command::OsdUp(daemon(3, 1))).unwrap();
    assert!(in_use(step(&mut map, &set(1))).contains("lack copies"));
    finish_joins(&mut map);
    let before = map.clone();
    step(&mut map, &set(1)).unwrap();
    assert!(map.pgs.iter().all(|(id, pg)| pg.members == before.pgs[id].members[..1]));
    assert!(map.pools.values().all(|pool| (pool.size, pool.min_size) == (1, 1)));
    assert!(matches!(step(&mut map, &set(0)), Err(CommandError::Invalid(_))));
}

#[test]
fn r184_a_new_cluster_that_waits_for_hosts_begins_with_fewer_copies() {
    let mut map = ClusterMap::default();
    step(&mut map, &create(3, 3)).unwrap();
    step(&mut map, &register_osd(1, 1)).unwrap();
    assert_eq!(step(&mut map, &set(1)), Err(CommandError::Unsupported));
    let mut map = updated(map);
    step(&mut map, &set(1)).unwrap();
    assert!(map.pgs.keys().all(|id| map.pg_state(*id) == PgState::Healthy));
}
