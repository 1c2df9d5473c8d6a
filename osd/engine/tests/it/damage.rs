//! Data directories that lost a file or a part of one: the engine opens with all data, or the error says what to do.

use std::fs;
use std::path::Path;

use pando_osd_engine::fjall::Tree;
use pando_osd_engine::{self as engine, DirectoryError, Engine, EngineError, EngineKind};
use pando_test_support::snapshot::copy;

use crate::corruption::files;
use crate::store::{PG, Store, object, options, put, write};

const COUNT: u8 = 20;
const ROUNDS: u8 = 3;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Missing,
    Flipped,
    Half,
    Empty,
}

impl Damage {
    fn apply(self, file: &Path) {
        let mut bytes = fs::read(file).unwrap();
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        match self {
            Self::Missing => return fs::remove_file(file).unwrap(),
            Self::Flipped if used > 0 => bytes[used / 2] ^= 0xff,
            Self::Flipped => {}
            Self::Half => bytes.truncate(used / 2),
            Self::Empty => bytes.clear(),
        }
        fs::write(file, bytes).unwrap();
    }
}

/// Creates a closed store with content in its tables and its journal.
fn store() -> Store {
    let mut store = Store::new(EngineKind::Fjall);
    for round in 0..ROUNDS {
        for number in 0..COUNT {
            store.options.compression.set((number + round) % 2 == 0);
            store.commit(vec![put(&[b'k', number], &[round; 700]), write(object(number.into()), 0, &[round; 20_000])]);
        }
        store.close();
        if round < ROUNDS - 1 {
            Tree::open(&store.path().join("fjall"), &options()).unwrap().flush().unwrap();
            store.reopen();
        }
    }
    store
}

/// Returns values that are old or missing, although no read failed.
fn lost(engine: &dyn Engine) -> usize {
    let newest = [ROUNDS - 1];
    let record = |number: u8| engine.get(PG, &[b'k', number]).map(|value| value.unwrap_or_default().slice(..1));
    let block = |number: u8| engine.read(PG, object(number.into()), 0, 1);
    let values = (0..COUNT).flat_map(|number| [record(number), block(number)]);
    values.filter(|value| value.as_ref().is_ok_and(|value| value[..] != newest)).count()
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i1_an_engine_with_a_damaged_file_has_all_data_or_refuses_to_open() {
    let store = store();
    let mut refused = 0;
    for file in files(store.path()) {
        let name = file.strip_prefix(store.path()).unwrap();
        for damage in [Damage::Missing, Damage::Flipped, Damage::Half, Damage::Empty] {
            let dir = tempfile::tempdir().unwrap();
            copy(store.path(), dir.path());
            damage.apply(&dir.path().join(name));
            match engine::open(EngineKind::Fjall, dir.path(), &options()) {
                Ok((engine, _directory)) => assert_eq!(lost(&*engine), 0, "{damage:?} {}", name.display()),
                Err(EngineError::Directory(
                    error @ (DirectoryError::Damaged { .. } | DirectoryError::DamagedStore { .. }),
                )) => {
                    let told = error.to_string();
                    let path = dir.path().display();
                    assert!(told.contains(&format!("remove the osd's data directory {path} and start")), "{told}");
                    refused += 1;
                }
                Err(error) => panic!("{damage:?} {}: {error}", name.display()),
            }
        }
    }
    assert!(refused > 50, "{refused}");
}
