use super::*;

fn item(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut bytes = vec![ITEM, 0, 0];
    bytes.extend(1u64.to_le_bytes());
    bytes.extend((key.len() as u16).to_le_bytes());
    bytes.extend((value.len() as u32).to_le_bytes());
    bytes.extend((value.len() as u32).to_le_bytes());
    bytes.extend(key);
    bytes.extend(value);
    bytes
}

fn one(number: u64, items: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = vec![START];
    bytes.extend((items.len() as u32).to_le_bytes());
    bytes.extend(number.to_le_bytes());
    bytes.extend(items.concat());
    bytes.push(END);
    bytes.extend(xxh3_64(&items.concat()).to_le_bytes());
    bytes.extend(MAGIC);
    bytes
}

fn batches(count: u64) -> Vec<Vec<u8>> {
    let clear = [vec![CLEAR], 3u64.to_le_bytes().to_vec()].concat();
    let items = [item(b"key", b"\x01value"), item(b"", b""), clear];
    (1..=count).map(|number| one(number, &items[..(number % 4) as usize])).collect()
}

#[test]
fn complete_batches_and_zeros_are_valid() {
    for zeros in [0, 1, 5000, 100_000] {
        let bytes = [batches(9).concat(), vec![0; zeros]].concat();
        assert_eq!(find_end(&bytes, true), JournalEnd::Whole);
        assert_eq!(find_end(&bytes, false), JournalEnd::Whole);
    }
}

/// A batch that was being written may end anywhere, also after a value that contains the end of another batch.
#[test]
fn a_torn_last_batch_is_damage_only_in_a_sealed_journal() {
    let inner = one(1, &[item(b"k", b"v")]);
    let last = one(10, &[item(b"k", &inner), item(b"l", b"w")]);
    for length in 1..last.len() {
        for zeros in [0, 5000] {
            let bytes = [batches(9).concat(), last[..length].to_vec(), vec![0; zeros]].concat();
            assert_eq!(find_end(&bytes, false), JournalEnd::Torn(batches(9).concat().len()), "{length}");
            assert_eq!(find_end(&bytes, true), JournalEnd::Damaged(batches(9).concat().len()), "{length}");
        }
    }
}

#[test]
fn i1_damage_before_a_later_batch_is_detected() {
    let all = batches(9);
    for at in 0..8 {
        let before = all[..at].concat().len();
        for bytes in [
            [all[..at].concat(), vec![0; all[at].len()], all[at + 1..].concat()],
            [all[..at].concat(), vec![0xee; all[at].len() / 2], all[at + 1..].concat()],
            [all[..at].concat(), all[at][1..].to_vec(), all[at + 1..].concat()],
        ] {
            assert_eq!(find_end(&bytes.concat(), false), JournalEnd::Damaged(before), "{at}");
        }
    }
}

/// After a power cut, any sector may be missing, also in the middle. The structure alone does not always show it.
#[test]
fn a_last_batch_that_lacks_sectors_is_torn_and_one_with_flipped_bits_is_not() {
    let before = batches(9).concat();
    let value: Vec<u8> = (0..5000u32).map(|number| (number % 251 + 1) as u8).collect();
    let all = [before.clone(), one(10, &[item(b"k", &value), item(b"l", &value)]), vec![0; 9000]].concat();
    assert_eq!(find_end(&all, false), JournalEnd::Whole);
    let end = all.iter().rposition(|byte| *byte != 0).unwrap();
    let sectors = before.len().next_multiple_of(SECTOR_BYTES)..end;
    for at in sectors.step_by(SECTOR_BYTES).filter(|at| at + SECTOR_BYTES <= end) {
        let mut torn = all.clone();
        torn[at..at + SECTOR_BYTES].fill(0);
        assert_eq!(find_end(&torn, false), JournalEnd::Torn(before.len()), "{at}");
        let sealed = find_end(&torn, true);
        assert!(matches!(sealed, JournalEnd::Whole | JournalEnd::Damaged(_)), "{sealed:?} is for fjall to refuse");
        let mut later = torn;
        later.truncate(end + 1);
        later.extend(one(11, &[item(b"k", b"v")]));
        assert!(!matches!(find_end(&later, false), JournalEnd::Torn(_)), "more would be lost");
        // The next batch had begun, so this one had been synced. That does not show if its structure is damaged.
        let mut begun = later[..end + 1].to_vec();
        begun.extend(&one(11, &[item(b"k", b"v")])[..9]);
        let shows = batch(&begun[before.len()..]).is_ok();
        assert!(!shows || !matches!(find_end(&begun, false), JournalEnd::Torn(_)), "it was acknowledged: {at}");
        let mut rotten = all.clone();
        rotten[at] ^= 1;
        assert!(!matches!(find_end(&rotten, false), JournalEnd::Torn(_)), "it may have been acknowledged: {at}");
    }
}
