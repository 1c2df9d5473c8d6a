use super::*;

#[test]
fn a_snapshot_has_a_whole_batch_or_nothing_of_it_while_tables_are_written() {
    let dir = tempfile::tempdir().unwrap();
    let tree = Tree::open(dir.path(), &EngineOptions::default()).unwrap();
    let key = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
    let write_batch = |version| {
        let change = |number| SealedChange { space: Space::Records, key: key(number), value: Some(key(version)) };
        tree.apply((0..5000).map(change).collect::<Vec<_>>().iter(), 0, None).unwrap();
    };
    let mut torn = 0;
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (0..10).for_each(write_batch));
        while !writer.is_finished() {
            // A worker does this for each table that it has written.
            let numbers = &tree.store.database.supervisor;
            numbers.snapshot_tracker.publish(numbers.seqno.next());
            let snapshot = tree.snapshot();
            let [first, last] = [0, 4999].map(|number| snapshot.get(Space::Records, &key(number)).unwrap());
            torn += u32::from(first != last);
        }
    });
    assert_eq!(torn, 0);
}
