//! The number of changes that a cache accepts before the rank has acknowledged them (R71).

use pando_proto::mds::operation::Op;
use pando_proto::mds::{SetAttrRequest, Target};

use super::*;

/// Makes changes until the next one has to wait, and returns their number.
fn fill_log(cache: &mut Fixture) -> u64 {
    let mut changes = 0;
    loop {
        // Changes of the same file would share an entry (R93).
        let file = if changes % 2 == 0 { FILE } else { MARKER };
        let target = Some(Target { base: file.0, ..Target::default() });
        let chmod = Op::SetAttr(SetAttrRequest { target, mode: Some(0o640), ..SetAttrRequest::default() });
        if let Err(need) = cache.state.run_on_copy(file, &chmod) {
            assert!(matches!(need, Need::Progress("room in the log")));
            cache.state.send_log(SUBTREE);
            cache.effects();
            return changes;
        }
        changes += 1;
    }
}

#[test]
fn r71_the_log_is_short_while_the_acknowledgements_ask_for_that() {
    let mut cache = Fixture::with_lease(true);
    let mut position = fill_log(&mut cache);
    let mut lengths = vec![position];
    for wants_short_log in [false, false, true, true, false] {
        cache.advance(Duration::from_secs(3));
        cache.renew();
        cache.receive(Event::Durable(LogDurable { position, wants_short_log, ..LogDurable::default() }));
        let length = fill_log(&mut cache);
        position += length;
        lengths.push(length);
    }
    assert_eq!(lengths, [32, 64, 128, 8, 8, 16]);
}
