//! [`Table`]: an ordered map whose copies share the entries that they have in common (R70).
//!
//! Each change of the cluster map makes a copy of it in each process, because readers keep the older one. The entries of
//! a table are in short chunks, and a change copies only its own chunk and the list of the chunks. Two copies are compared
//! without a look into the chunks that they share.

use std::ops::{Bound, Index, RangeBounds};
use std::sync::Arc;
use std::{fmt, iter, slice};

/// Largest number of entries in a chunk.
const MAX_CHUNK: usize = 32;

/// See the [module](self). The methods mean the same as those of `BTreeMap`.
#[derive(Clone)]
pub struct Table<K, V> {
    /// In the order of their keys. None is empty.
    chunks: Arc<Vec<Chunk<K, V>>>,
    len: usize,
}

/// Neighbouring entries of a table.
#[derive(Clone, Debug)]
pub struct Chunk<K, V>(Arc<Vec<(K, V)>>);

/// The entries of a table, in the order of their keys.
pub type Iter<'a, K, V> = iter::Map<iter::Flatten<slice::Iter<'a, Chunk<K, V>>>, fn(&'a (K, V)) -> (&'a K, &'a V)>;

impl<K, V> Table<K, V> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns true if there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the entries in the order of their keys.
    pub fn iter(&self) -> Iter<'_, K, V> {
        self.chunks.iter().flatten().map(|(key, value)| (key, value))
    }

    /// Returns the keys in their order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.chunks.iter().flatten().map(|(key, _)| key)
    }

    /// Returns the values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.chunks.iter().flatten().map(|(_, value)| value)
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

impl<K: Ord, V> Table<K, V> {
    /// Returns the number of the chunk to which a key belongs; 0 if there is no chunk.
    fn chunk_of(&self, key: &K) -> usize {
        self.chunks.get(1..).map_or(0, |later| later.partition_point(|chunk| chunk.0[0].0 <= *key))
    }

    /// Returns the number of the chunk with a key, and its place there.
    fn find(&self, key: &K) -> Option<(usize, usize)> {
        let chunk = self.chunk_of(key);
        Some((chunk, self.chunks.get(chunk)?.0.binary_search_by(|(other, _)| other.cmp(key)).ok()?))
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.find(key).map(|(chunk, place)| &self.chunks[chunk].0[place].1)
    }

    /// Returns true if the key has a value.
    pub fn contains_key(&self, key: &K) -> bool {
        self.find(key).is_some()
    }

    /// Returns the entries whose keys are in a range.
    pub fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        let (first, is_included) = match range.start_bound() {
            Bound::Included(start) => (Some(start), true),
            Bound::Excluded(start) => (Some(start), false),
            Bound::Unbounded => (None, true),
        };
        let is_before = |(key, _): &(K, V)| first.is_some_and(|first| key < first || key == first && !is_included);
        let chunk = first.map_or(0, |first| self.chunk_of(first));
        let skipped = self.chunks.get(chunk).map_or(0, |chunk| chunk.0.partition_point(is_before));
        let entries = self.chunks[chunk..].iter().flatten().skip(skipped).map(|(key, value)| (key, value));
        entries.take_while(move |(key, _)| range.contains(*key))
    }

    /// Returns the entries in the chunks that another table does not share.
    fn unshared<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a K, &'a V)> {
        let chunks = if Arc::ptr_eq(&self.chunks, &other.chunks) { &[][..] } else { &self.chunks[..] };
        let is_unshared = |chunk: &&Chunk<K, V>| {
            other.chunks.get(other.chunk_of(&chunk.0[0].0)).is_none_or(|theirs| !Arc::ptr_eq(&theirs.0, &chunk.0))
        };
        chunks.iter().filter(is_unshared).flatten().map(|(key, value)| (key, value))
    }

    /// Returns the entries of an older table whose keys this one lacks.
    pub fn removed_since<'a>(&'a self, older: &'a Self) -> impl Iterator<Item = (&'a K, &'a V)> {
        older.unshared(self).filter(|(key, _)| !self.contains_key(key))
    }
}

impl<K: Ord, V: PartialEq> Table<K, V> {
    /// Returns the entries that an older table lacks, or has with another value.
    pub fn changed_since<'a>(&'a self, older: &'a Self) -> impl Iterator<Item = (&'a K, &'a V)> {
        self.unshared(older).filter(|(key, value)| older.get(key) != Some(*value))
    }

    /// Returns the keys of all changed and removed entries.
    pub fn differing_keys<'a>(&'a self, older: &'a Self) -> impl Iterator<Item = &'a K> {
        self.changed_since(older).chain(self.removed_since(older)).map(|(key, _)| key)
    }
}

impl<K: Ord + Clone, V: Clone> Table<K, V> {
    fn chunk_mut(&mut self, chunk: usize) -> &mut Vec<(K, V)> {
        Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[chunk].0)
    }

    /// Returns the value of a key for a change.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (chunk, place) = self.find(key)?;
        Some(&mut self.chunk_mut(chunk)[place].1)
    }

    /// Sets the value of a key, and returns the one before.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if self.chunks.is_empty() {
            Arc::make_mut(&mut self.chunks).push(Chunk(Arc::default()));
        }
        let chunk = self.chunk_of(&key);
        let entries = self.chunk_mut(chunk);
        match entries.binary_search_by(|(other, _)| other.cmp(&key)) {
            Ok(place) => return Some(std::mem::replace(&mut entries[place].1, value)),
            Err(place) => entries.insert(place, (key, value)),
        }
        if entries.len() > MAX_CHUNK {
            let upper = entries.split_off(MAX_CHUNK / 2);
            entries.shrink_to_fit();
            Arc::make_mut(&mut self.chunks).insert(chunk + 1, Chunk(Arc::new(upper)));
        }
        self.len += 1;
        None
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (chunk, place) = self.find(key)?;
        let (_, value) = self.chunk_mut(chunk).remove(place);
        self.len -= 1;
        // A short chunk joins the one before. Otherwise each long-lived session could end up in a chunk of its own.
        let left = self.chunks[chunk].0.len();
        if left == 0 {
            Arc::make_mut(&mut self.chunks).remove(chunk);
        } else if chunk > 0 && left + self.chunks[chunk - 1].0.len() <= MAX_CHUNK / 2 {
            let short = Arc::make_mut(&mut self.chunks).remove(chunk);
            self.chunk_mut(chunk - 1).extend(Arc::unwrap_or_clone(short.0));
        }
        Some(value)
    }

    /// Removes the entries that do not pass a test.
    pub fn retain(&mut self, mut is_kept: impl FnMut(&K, &V) -> bool) {
        let removed = self.iter().filter(|(key, value)| !is_kept(key, value)).map(|(key, _)| key.clone());
        for key in Vec::from_iter(removed) {
            self.remove(&key);
        }
    }

    /// Returns the entries for changes. This copies each shared chunk that it reaches, so frequent commands avoid it.
    pub fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = (&K, &mut V)> {
        let entries = Arc::make_mut(&mut self.chunks).iter_mut().flat_map(|chunk| Arc::make_mut(&mut chunk.0));
        entries.map(|(key, value)| (&*key, value))
    }

    /// Returns the values for changes, at the cost of [`iter_mut`](Self::iter_mut).
    pub fn values_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    /// Returns the place of a key, which may have no value yet.
    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { table: self, key }
    }
}

/// See [`Table::entry`].
pub struct Entry<'a, K, V> {
    table: &'a mut Table<K, V>,
    key: K,
}

impl<'a, K: Ord + Clone, V: Clone> Entry<'a, K, V> {
    /// Changes the value, if there is one.
    pub fn and_modify(self, change: impl FnOnce(&mut V)) {
        if let Some(value) = self.table.get_mut(&self.key) {
            change(value);
        }
    }

    /// Returns the value, which is made if there is none.
    pub fn or_insert_with(self, make: impl FnOnce() -> V) -> &'a mut V {
        if !self.table.contains_key(&self.key) {
            self.table.insert(self.key.clone(), make());
        }
        self.table.get_mut(&self.key).expect("the key has a value now")
    }

    /// Returns the value, which is the default if there was none.
    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self { chunks: Arc::default(), len: 0 }
    }
}

impl<K: Ord, V: PartialEq> PartialEq for Table<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.changed_since(other).next().is_none()
    }
}

impl<K: Ord, V: Eq> Eq for Table<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for Table<K, V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self).finish()
    }
}

impl<K: Ord, V> Index<&K> for Table<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the table has no entry for the key")
    }
}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for Table<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for Table<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut table = Self::default();
        table.extend(entries);
        table
    }
}

impl<K: Ord + Clone, V: Clone, const N: usize> From<[(K, V); N]> for Table<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        entries.into_iter().collect()
    }
}

impl<'a, K, V> IntoIterator for &'a Table<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a Chunk<K, V> {
    type Item = &'a (K, V);
    type IntoIter = slice::Iter<'a, (K, V)>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests;
