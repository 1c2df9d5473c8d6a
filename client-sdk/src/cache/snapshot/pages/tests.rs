use pando_proto::mds::{Attr, Placement};
use pando_proto::random::mix;

use super::*;

fn name(number: u64) -> Bytes {
    format!("{number:06}").into()
}

/// Returns a directory with every second name. Its inode numbers begin with `first`.
fn directory(files: u64, size: u64, first: u64) -> Vec<DirEntry> {
    let entry = |number| DirEntry {
        name: name(2 * number + 1),
        ino: first + number,
        kind: FileKind::File.into(),
        attr: Some(Attr { size, ..Attr::default() }),
        placement: Some(Placement { home: DataHome::Inline.into(), ..Placement::default() }),
        details: (size > 0 && number % 3 > 0).then(|| {
            let xattrs = (1..number % 3).map(|_| Xattr { name: "user.a".into(), value: name(number) }).collect();
            Box::new(EntryDetails { xattrs, ..EntryDetails::default() })
        }),
        ..DirEntry::default()
    };
    (0..files).map(entry).collect()
}

fn list(all: &[DirEntry], after: &[u8], limit: usize) -> ReaddirResponse {
    let rest = &all[all.partition_point(|entry| entry.name <= after)..];
    ReaddirResponse {
        entries: rest.iter().take(limit).cloned().collect(),
        end: rest.len() <= limit,
        ..Default::default()
    }
}

#[test]
fn r135_any_pages_agree_with_their_directories_and_keep_the_budget() {
    let dirs = [(0, 0, 0), (1, 300, 10), (2, 300, 200 << 10), (3, 7, 10)].map(|(uid, files, size)| {
        let seen = SeenDir { user: (uid, 0, Vec::new()), ..SeenDir::default() };
        (Arc::new(seen), directory(files, size, 1000 * u64::from(uid)))
    });
    let mut hits = 0;
    for seed in 0..20 {
        let mut pages = Pages::new(mix(seed) as usize % (1 << 20));
        for step in 0..300 {
            let [a, b, c, d] = [0, 1, 2, 3].map(|part| mix(seed << 32 | step << 2 | part));
            let (dir, all) = &dirs[a as usize % dirs.len()];
            let name = name(b % (2 * all.len() as u64 + 3));
            if c % 4 == 0 {
                let after = if c % 3 == 0 { Bytes::new() } else { name };
                pages.add(dir, &after, &list(all, &after, 1 + d as usize % 200), false);
                assert_eq!(pages.bytes, pages.pages.iter().map(|(_, page)| page.bytes).sum::<usize>());
                assert!(pages.bytes <= pages.budget && pages.order.len() == pages.pages.len());
                continue;
            }
            if let Some(page) = pages.page_of(dir, &name) {
                assert_eq!(page.entry(&name), all.iter().find(|entry| entry.name == name));
                hits += 1;
            }
            if let Some(page) = pages.page_after(dir, &name) {
                let entries = page.entries_after(&name).to_vec();
                assert!(page.is_last || !entries.is_empty());
                assert_eq!(
                    list(all, &name, entries.len()),
                    ReaddirResponse { entries, end: page.is_last, ..Default::default() }
                );
            }
        }
    }
    assert!(hits > 1000, "{hits}");
}

/// Looks names up in a large directory. Returns the number of misses, and of the entries that guesses have fetched.
fn look_up(numbers: impl Iterator<Item = u64>) -> (usize, usize) {
    let dir = Arc::default();
    let all = directory(20_000, 0, 0);
    let mut pages = Pages::new(1000 * ENTRY_BYTES);
    let mut misses = 0;
    let mut fetched = 0;
    for name in numbers.map(|number| name(2 * number + 1)) {
        if pages.page_of(&dir, &name).is_some() {
            pages.note_use(1);
            continue;
        }
        misses += 1;
        if let Some(after) = pages.note_miss(&dir, &name) {
            let answer = list(&all, &after, 512);
            fetched += answer.entries.len();
            pages.add(&dir, &after, &answer, true);
        }
    }
    (misses, fetched)
}

#[test]
fn r135_guesses_follow_a_walk_and_cost_random_lookups_little() {
    assert_eq!(look_up(0..1), (1, 0));
    assert_eq!(look_up(0..20_000), (80, 20_000));
    let (_, fetched) = look_up((0..20_000).map(|step| mix(step) % 20_000));
    assert!(fetched < 25_000, "{fetched}");
}

#[test]
fn r135_a_walk_gets_its_next_directories_in_batches() {
    let seen = |name: &[u8]| Arc::new(SeenDir { path: name.to_vec().into(), ..SeenDir::default() });
    let mut dirs = directory(40, 0, 0);
    dirs.iter_mut().for_each(|entry| entry.set_kind(FileKind::Directory));
    let mut pages = Pages::new(1 << 20);
    pages.add(&seen(b""), b"", &list(&dirs, b"", 40), false);
    let mut batches = Vec::new();
    for dir in &dirs {
        let ahead = if pages.note_listing(true) { pages.dirs_ahead(&seen(b""), &dir.name, seen) } else { Vec::new() };
        ahead.iter().for_each(|name| pages.add(&seen(name), b"", &list(&[], b"", 1), true));
        batches.push(ahead.len());
    }
    assert_eq!(batches[0], 0, "one listing is no walk");
    batches.retain(|count| *count > 0);
    assert_eq!(batches, [16, 9, 9, 4]);
}
