use std::collections::BTreeMap;

use pando_proto::random::mix;

use super::*;

#[test]
fn a_table_and_its_older_copies_agree_with_plain_maps() {
    for seed in 0..20_u64 {
        let mut draws = seed << 32..;
        let mut below = |limit: u64| mix(draws.next().unwrap()) % limit;
        let keys = [5, 100, 600][seed as usize % 3];
        let (mut table, mut plain) = (Table::<u64, u64>::default(), BTreeMap::new());
        let (mut older, mut older_plain) = (table.clone(), plain.clone());
        for step in 0..1500 {
            let (key, value) = (below(keys), below(3));
            // The table grows and shrinks in turns.
            match below(100) + if step / 500 == 1 { 0 } else { 40 } {
                0 => {
                    table.retain(|key, _| key % 3 != value);
                    plain.retain(|key, _| key % 3 != value);
                }
                1..70 => assert_eq!(table.remove(&key), plain.remove(&key)),
                70..72 => {
                    table.values_mut().rev().take(40).for_each(|value| *value = 1);
                    plain.values_mut().rev().take(40).for_each(|value| *value = 1);
                }
                72..80 => {
                    *table.entry(key).or_default() += value;
                    *plain.entry(key).or_default() += value;
                }
                _ => assert_eq!(table.insert(key, value), plain.insert(key, value)),
            }
            assert_eq!((table.len(), table.get(&(key + 1))), (plain.len(), plain.get(&(key + 1))), "seed {seed}");
            if below(10) > 0 {
                continue;
            }
            assert!(table.iter().eq(&plain) && older.iter().eq(&older_plain), "seed {seed}");
            for start in [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded] {
                let range = (start, Bound::Included(key + 50));
                assert!(table.range(range).eq(plain.range(range)), "seed {seed}");
            }
            let changed = plain.iter().filter(|(key, value)| older_plain.get(key) != Some(value));
            let removed = older_plain.iter().filter(|(key, _)| !plain.contains_key(key));
            assert!(table.changed_since(&older).eq(changed) && table.removed_since(&older).eq(removed), "seed {seed}");
            assert_eq!(table == older, plain == older_plain, "seed {seed}");
            if below(3) == 0 {
                (older, older_plain) = (table.clone(), plain.clone());
            }
        }
    }
}

#[test]
fn r70_a_change_copies_and_compares_only_the_entries_around_it() {
    let older: Table<u32, u32> = (0..10_000).map(|key| (key, 0)).collect();
    let mut table = older.clone();
    table.insert(10_000, 0);
    table.retain(|key, _| *key != 5000);
    assert!(table.unshared(&older).count() <= 2 * MAX_CHUNK);
    assert_eq!(Vec::from_iter(table.differing_keys(&older)), [&10_000, &5000]);
}

#[test]
fn entries_that_outlive_their_neighbours_share_chunks() {
    let mut table: Table<u32, ()> = (0..10_000).map(|key| (key, ())).collect();
    table.retain(|key, ()| key % 50 == 0);
    assert!(table.chunks.len() <= table.len() / 8, "{} chunks", table.chunks.len());
}
