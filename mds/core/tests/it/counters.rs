//! The counters of the cache.

use pando_mds_core::api::Context;
use pando_proto::mds::{Acquire, WantedRecords};

use crate::rig::*;

#[test]
fn a_request_for_a_lease_counts_as_a_hit_or_a_miss() {
    let mut rig = Rig::new(config());
    let ino = rig.write("file", b"content").ino;
    rig.flush();
    rig.ns.take_counters();
    let request = Acquire { ino, wanted: WantedRecords::Body.into(), ..Acquire::default() };
    rig.ns.offer(&request, &Context::default());
    assert_eq!(rig.ns.take_counters().bodies.lookups, 1);
    rig.ns.set_budget(0);
    while rig.ns.evict(1000) {}
    rig.ns.offer(&request, &Context::default());
    assert_eq!(rig.ns.take_counters().inodes.misses, 1);
}
