//! Commands that create the cluster, and further pools.

use pando_proto::PgId;
use pando_proto::PoolId;
use pando_proto::ids::{DATA_POOL, METADATA_POOL};

use super::{Applied, CHANGED, MAX_MONS, UNCHANGED, check_address};
use crate::command::{AddDataPool, CommandError, CreateCluster, GrowMetadataPool, PoolSpec};
use crate::data_pools::MAX_PGS;
use crate::features::Feature;
use crate::map::{ClusterMap, Mon, Pg, Pool};
use crate::placement;

const MAX_POOLS: usize = 16;
const MAX_EXPECTED_OSDS: u32 = 1024;

pub(super) fn create_cluster(map: &mut ClusterMap, command: &CreateCluster) -> Applied {
    let invalid = |message: &str| Err(CommandError::Invalid(message.to_owned()));
    let Ok(cluster_id) = <[u8; 16]>::try_from(command.cluster_id.as_slice()) else {
        return invalid("the cluster id has to have 16 bytes");
    };
    if cluster_id == [0; 16] {
        return invalid("the cluster id must not be zero");
    }
    if map.exists() {
        return if map.cluster_id == cluster_id { Ok(UNCHANGED) } else { Err(CommandError::ClusterExists) };
    }
    if command.mons.is_empty() || command.mons.len() > MAX_MONS {
        return invalid("a cluster has 1, 3 or 5 mons");
    }
    if !(1..=MAX_EXPECTED_OSDS).contains(&command.expected_osds) {
        return Err(CommandError::Invalid(format!("expected_osds has to be 1 to {MAX_EXPECTED_OSDS}")));
    }
    let metadata = pool("metadata", command.metadata, command.expected_osds)?;
    let data = pool("data", command.data, command.expected_osds)?;
    for mon in command.mons.iter().filter(|mon| !mon.address.is_empty()) {
        check_address(&mon.address)?;
    }
    map.cluster_id = cluster_id;
    map.expected_osds = command.expected_osds;
    map.mons = command.mons.iter().map(|mon| (mon.id, Mon::legacy(mon.id, mon.address.clone()))).collect();
    map.next_client_id = 1;
    map.next_osd_id = 1;
    // Id 1 belongs to the root subtree.
    map.next_subtree_id = 2;
    add_pool(map, METADATA_POOL, metadata);
    add_pool(map, DATA_POOL, data);
    Ok(CHANGED)
}

pub(super) fn add_data_pool(map: &mut ClusterMap, AddDataPool { pg_count }: AddDataPool) -> Applied {
    if map.stores.data_in_bucket {
        return Err(CommandError::Invalid("the data are in a bucket, which fills no disks".to_owned()));
    }
    if pg_count > MAX_PGS {
        return Err(CommandError::Invalid(format!("a pool can have {MAX_PGS} placement groups, not {pg_count}")));
    }
    let Some(present) = map.pools.get(&map.data_pool()).filter(|pool| pool.pg_count < pg_count) else {
        return Ok(UNCHANGED);
    };
    if map.pools.len() >= MAX_POOLS {
        return Err(CommandError::TooMany("16 pools"));
    }
    // Such a client refuses a pool that its map does not have yet.
    if let Some((older, _)) = map.sessions.iter().find(|(_, it)| !it.is_of_rank() && !it.supports(Feature::EvenFilling))
    {
        return Err(CommandError::InUse(format!(
            "{older} is of an older version: restart the clients that `pando status` names"
        )));
    }
    if map.osds.values().filter(|osd| osd.up && osd.takes(crate::PoolKind::Data)).count() < present.size as usize {
        return Err(CommandError::InUse(format!("a new pool needs {} running OSDs: start them first", present.size)));
    }
    let id = map.next_data_pool();
    let pool = Pool { name: format!("data-{}", id.0), pg_count, ..*present };
    add_pool(map, id, pool);
    placement::place_new_pgs(map);
    Ok(CHANGED)
}

pub(super) fn grow_metadata_pool(map: &mut ClusterMap, GrowMetadataPool { pg_count }: GrowMetadataPool) -> Applied {
    let can_grow = pg_count <= MAX_PGS && map.can_grow_metadata_pool();
    let Some(pool) = map.pools.get_mut(&METADATA_POOL).filter(|pool| can_grow && pool.pg_count < pg_count) else {
        return Ok(UNCHANGED);
    };
    let before = std::mem::replace(&mut pool.pg_count, pg_count);
    if map.first_metadata_pgs == 0 {
        map.first_metadata_pgs = before;
    }
    map.pgs.extend((before..pg_count).map(|index| (PgId { pool: METADATA_POOL, index }, Pg::default())));
    placement::place_new_pgs(map);
    Ok(CHANGED)
}

pub(super) fn add_pool(map: &mut ClusterMap, id: PoolId, pool: Pool) {
    map.pgs.extend((0..pool.pg_count).map(|index| (PgId { pool: id, index }, Pg::default())));
    map.pools.insert(id, pool);
}

fn pool(name: &str, spec: Option<PoolSpec>, expected_osds: u32) -> Result<Pool, CommandError> {
    let invalid = |message: String| Err(CommandError::Invalid(format!("pool {name}: {message}")));
    let Some(spec) = spec else { return invalid("not described".to_owned()) };
    if !(1..=Pool::MAX_SIZE).contains(&spec.size) {
        return invalid(format!("size is {}, has to be 1 to 3", spec.size));
    }
    if spec.size > expected_osds {
        return invalid(format!("size {0} needs {0} OSDs: expected_osds is {expected_osds}", spec.size));
    }
    if !(1..=MAX_PGS).contains(&spec.pg_count) {
        return invalid(format!("has {} PGs, can have 1 to {MAX_PGS}", spec.pg_count));
    }
    let min_size = if spec.min_size == 0 { Pool::usual_min_size(spec.size) } else { spec.min_size };
    if min_size > spec.size {
        return invalid(format!("min_size {min_size} is above size {}", spec.size));
    }
    Ok(Pool { name: name.to_owned(), size: spec.size, min_size, pg_count: spec.pg_count })
}
