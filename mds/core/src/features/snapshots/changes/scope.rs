//! [`Changes`]: the answer of a rank, as a client uses it on its way down through two snapshots (R145).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_proto::is_file_name;
use pando_proto::mds::{Attr, ListChangesResponse};

/// The part of a directory that may differ between two trees.
#[derive(Debug, Default)]
pub struct Scope {
    /// Any entry may differ. The other fields are empty then.
    pub is_whole: bool,
    /// The entries that may differ.
    pub names: BTreeSet<Bytes>,
    /// Further entries: unchanged directories with changes below them, each with its lasting number.
    pub passages: BTreeMap<Bytes, u64>,
}

static WHOLE: Scope = Scope { is_whole: true, names: BTreeSet::new(), passages: BTreeMap::new() };
static NOTHING: Scope = Scope { is_whole: false, names: BTreeSet::new(), passages: BTreeMap::new() };

impl Scope {
    /// Returns the scope of directories about which nothing is known.
    pub fn whole() -> &'static Self {
        &WHOLE
    }

    /// Returns the scope of equal trees.
    pub fn nothing() -> &'static Self {
        &NOTHING
    }

    /// Returns true if all below the directories is equal.
    pub fn is_empty(&self) -> bool {
        !self.is_whole && self.names.is_empty() && self.passages.is_empty()
    }
}

/// See the [module](self). The default knows nothing, and so leads through the whole trees.
#[derive(Debug, Default)]
pub struct Changes {
    /// The scopes by the lasting numbers of their directories. `None` without a complete answer.
    scopes: Option<BTreeMap<u64, Scope>>,
    has_no_moves: bool,
}

impl From<ListChangesResponse> for Changes {
    fn from(answer: ListChangesResponse) -> Self {
        let with_parents = || answer.directories.iter().filter(|dir| dir.parent != 0);
        if !answer.is_complete || !with_parents().all(|dir| is_file_name(&dir.name)) {
            return Self::default();
        }
        let mut scopes = BTreeMap::new();
        for dir in &answer.directories {
            let names = dir.names.iter().cloned().collect();
            scopes.insert(dir.lasting_ino, Scope { is_whole: dir.is_whole, names, passages: BTreeMap::new() });
        }
        for dir in with_parents() {
            if let Some(parent) = scopes.get_mut(&dir.parent).filter(|it| !it.is_whole && !it.names.contains(&dir.name))
            {
                parent.passages.insert(dir.name.clone(), dir.lasting_ino);
            }
        }
        Self { scopes: Some(scopes), has_no_moves: !answer.may_have_moves }
    }
}

impl Changes {
    /// Returns false if a comparison has to walk the whole trees.
    pub fn are_known(&self) -> bool {
        self.scopes.is_some()
    }

    /// Returns false if each directory of both snapshots has kept its name and its parent.
    pub fn may_have_moves(&self) -> bool {
        !self.has_no_moves
    }

    /// Returns the scope for a directory of one snapshot, and a directory of the other one.
    pub fn scope(&self, one: &Attr, other: &Attr) -> &Scope {
        let Some(scopes) = &self.scopes else { return &WHOLE };
        match (one.origin_id, other.origin_id) {
            (0, 0) if one.lasting_ino == other.lasting_ino => scopes.get(&one.lasting_ino).unwrap_or(&NOTHING),
            (id @ 1.., other_id) if id == other_id => &NOTHING,
            // The inodes that a fill has made have no versions.
            _ => &WHOLE,
        }
    }

    /// Returns the scope of a directory whose entry is not among the names of its parent's scope.
    pub fn scope_below(&self, parent: &Scope, name: &Bytes) -> &Scope {
        let passage = parent.passages.get(name).zip(self.scopes.as_ref());
        passage.and_then(|(lasting_ino, scopes)| scopes.get(lasting_ino)).unwrap_or(&NOTHING)
    }
}
