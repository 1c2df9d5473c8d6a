use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use proptest::prelude::*;
use tempfile::TempDir;

use crate::directory::{Location, PRIVATE_NAME};
use crate::space::{LEDGER_NAME, Survey};
use crate::{Content, ContentStore as _, DiskCache, OpenError, reader, writer};

const MIB: u64 = 1 << 20;

fn content(ino: u64, version: u64, size: u64) -> Content {
    Content { scope: [1; 32], ino, version: [version, 0, 0], size }
}

fn bytes_of(content: Content) -> Bytes {
    // No chunk has a multiple of this length, so all chunks differ.
    let pattern = format!("{:101}", format!("{} {} {}", content.ino, content.version[0], content.size));
    Bytes::from(pattern.repeat(content.size as usize / 100 + 1)).slice(..content.size as usize)
}

struct Rig {
    location: Location,
    _dir: TempDir,
}

impl Rig {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { location: Location::new(dir.path().join("cache")), _dir: dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.location.path.join(PRIVATE_NAME).join(name)
    }

    /// Returns true if the cache had room.
    fn store(&self, process: &mut Survey, content: Content) -> bool {
        let mut data = bytes_of(content);
        let chunks = content.chunks(&(0..content.size)).map(|chunk| (chunk, data.split_to(chunk.length()))).collect();
        writer::store(&self.location, process, chunks).unwrap().refused == 0
    }

    /// Returns true for a hit, and checks its bytes.
    fn has(&self, content: Content) -> bool {
        let directory = self.location.create().unwrap();
        [content.size / 3..content.size / 2 + 1, 0..content.size].iter().all(|range| {
            let Ok(Some(data)) = reader::read_range(&directory, &mut None, &content, range) else { return false };
            assert!(data == bytes_of(content)[range.start as usize..range.end as usize], "I10: {content:?}");
            true
        })
    }

    fn files(&self) -> Vec<File> {
        let mut paths = Vec::from_iter(fs::read_dir(self.path("")).unwrap().map(|entry| entry.unwrap().path()));
        paths.sort();
        paths.iter().map(|path| File::options().read(true).write(true).open(path).unwrap()).collect()
    }

    fn used_bytes(&self) -> u64 {
        self.files().iter().map(|file| file.metadata().unwrap().len().next_multiple_of(4096)).sum()
    }

    fn pass_a_day(&self) {
        for file in self.files() {
            file.set_modified(SystemTime::now() - Duration::from_secs(86_400)).unwrap();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn r137_damage_gives_no_wrong_bytes_and_the_cache_keeps_its_size(
        steps in prop::collection::vec((0..14u8, 0..30u64, any::<u32>()), 1..60),
    ) {
        let rig = Rig::new();
        let limit = 3 * MIB;
        let mut processes = [(); 2].map(|()| Survey::new(Some(limit)));
        let numbered = |n: u64| content(253 + n % 5, n / 5 % 3, [1, 5000, 70_000, 300_000, MIB + 9][n as usize % 5]);
        rig.store(&mut processes[0], numbered(0));
        for (action, number, random) in steps {
            let files = rig.files();
            let file = &files[number as usize % files.len()];
            let at = u64::from(random) % file.metadata().unwrap().len().clamp(1, if number < 15 { 4300 } else { limit });
            match action {
                0 | 1 => file.write_all_at(&[number as u8], at).unwrap(),
                2 => file.set_len(at).unwrap(),
                3 => rig.pass_a_day(),
                4 => processes[0] = Survey::new(Some(limit)),
                5 if number < 5 => fs::remove_dir_all(&rig.location.path).unwrap(),
                _ => {
                    let is_stored = rig.store(&mut processes[random as usize % 2], numbered(number));
                    prop_assert!(!is_stored || rig.has(numbered(number)));
                }
            }
            for number in 0..15 {
                rig.has(numbered(number));
            }
            prop_assert!(rig.used_bytes() <= limit);
        }
    }
}

#[test]
fn r137_each_part_of_a_key_counts() {
    let rig = Rig::new();
    let stored = content(7, 1, 100);
    rig.store(&mut Survey::default(), stored);
    assert!(rig.has(stored));
    let others = [Content { scope: [2; 32], ..stored }, Content { version: [1, 0, 1], ..stored }];
    for other in others.into_iter().chain([content(8, 1, 100), content(7, 2, 100), content(7, 1, 99)]) {
        assert!(!rig.has(other));
    }
}

#[test]
fn r137_a_full_cache_keeps_what_is_in_use_and_replaces_the_rest() {
    let rig = Rig::new();
    let mut process = Survey::new(Some(4 * MIB));
    let dataset = Vec::from_iter((0..80).map(|it| content(it * 256, 1, 100 << 10)));
    let mut epoch =
        || dataset.iter().filter(|it| rig.has(**it) || !rig.store(&mut process, **it) && rig.has(**it)).count();
    assert_eq!([epoch(), epoch(), epoch()], [0, 36, 36]);
    rig.pass_a_day();
    assert!(rig.has(dataset[0]));
    // A process that names no size takes that of the cache.
    let mut next = Survey::default();
    assert_eq!(dataset[40..].iter().filter(|it| rig.store(&mut next, **it)).count(), 35);
    assert!(rig.has(dataset[0]) && !rig.has(dataset[1]));
    rig.store(&mut Survey::new(Some(MIB)), dataset[1]);
    rig.store(&mut process, dataset[2]);
    assert!(rig.used_bytes() <= MIB);
}

#[test]
fn r137_a_file_that_changes_keeps_two_versions_and_does_not_fill_the_cache() {
    let rig = Rig::new();
    let mut process = Survey::default();
    let version = |number| content(1, number, 100_000);
    for number in 0..100 {
        assert!(rig.store(&mut process, version(number)) && rig.used_bytes() < 2 * MIB);
    }
    assert_eq!([97, 98, 99].map(|it| rig.has(version(it))), [false, true, true]);
}

#[tokio::test]
async fn r137_a_directory_that_others_can_write_is_refused() {
    let rig = Rig::new();
    let dir = &rig.location.path;
    assert!(matches!(DiskCache::open(dir, Some(1), None).await, Err(OpenError::TooSmall(1))));
    rig.location.create().unwrap();
    assert_eq!(rig.path("").metadata().unwrap().mode() & 0o777, 0o700);
    assert!(matches!(Location::new(rig.path("CACHEDIR.TAG")).create(), Err(OpenError::BadPath(..))));
    fs::set_permissions(rig.path(""), fs::Permissions::from_mode(0o750)).unwrap();
    assert!(matches!(rig.location.open(), Err(OpenError::Exposed(_))));
    for mode in [0o770, 0o1777] {
        fs::set_permissions(dir, fs::Permissions::from_mode(mode)).unwrap();
        assert!(matches!(rig.location.create(), Err(OpenError::Shared(_))));
    }
}

#[tokio::test]
async fn r137_a_disk_that_hangs_delays_one_read_and_one_offer() {
    let rig = Rig::new();
    let large = content(1, 1, 10 * MIB);
    rig.store(&mut Survey::default(), content(2, 1, 1));
    // The open of a FIFO hangs, and so does the writer while another process has the lock.
    let pack = rig.path(&large.chunks(&(0..1)).next().unwrap().place().0.name());
    assert!(std::process::Command::new("mkfifo").arg(pack).status().unwrap().success());
    let ledger = File::open(rig.path(LEDGER_NAME)).unwrap();
    ledger.lock().unwrap();
    let cache = DiskCache::open(&rig.location.path, None, None).await.unwrap();
    let faults = cache.counters().faults.load(Relaxed);
    for version in 0..5 {
        assert_eq!(cache.read(vec![(large, 0..1)]).await, [None]);
        cache.offer(content(1, version, large.size), 0, bytes_of(large));
        assert!(!cache.await_room(1).await);
    }
    cache.flush().await;
    assert_eq!(cache.counters().faults.load(Relaxed), faults + 2);
    assert_eq!(cache.counters().dropped_bytes.load(Relaxed), 4 * large.size + 5);
}
