//! The changes of expiry rules (R164).

use pando_proto::mds::Expiry;
use pando_proto::mon::StoreExpiryRequest;

use super::*;
use crate::FEATURE_LEVEL;

#[test]
fn r164_a_change_can_be_repeated_and_overwrites_no_later_one() {
    let mut map = cluster(1, 1);
    step(&mut map, &register_rank(0, 1)).unwrap();
    map.feature_level = FEATURE_LEVEL;
    let mut store = |max_bytes| {
        let expiry = Some(Expiry { max_bytes, ..Expiry::default() });
        step(&mut map, &Command::StoreExpiry(StoreExpiryRequest { subtree: ROOT_SUBTREE.0, expiry, expiry_since: 0 }))
    };
    assert!(store(1).is_ok() && store(1).is_ok());
    assert!(matches!(store(2), Err(CommandError::Stale { .. })));
    assert_eq!(map.subtrees[&ROOT_SUBTREE].expiry.as_ref().unwrap().max_bytes, 1);
}
