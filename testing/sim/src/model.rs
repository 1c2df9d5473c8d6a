//! Model of a client's own files: a simple reference for the checks.
//!
//! Each client works alone in its directories, so the model is exact. Only an operation with an unknown outcome leaves
//! two possible states, until the client reads the file again.

use std::collections::BTreeMap;

/// Possible state of a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// There is no file.
    Absent,
    /// There is a file with these bytes.
    File(Vec<u8>),
}

/// Files by name, each with its possible states. The most likely state is the first one.
#[derive(Clone, Debug, Default)]
pub struct Model {
    files: BTreeMap<String, Vec<Entry>>,
}

impl Model {
    /// Returns the possible states of `name`.
    pub fn may_be(&self, name: &str) -> Vec<Entry> {
        self.files.get(name).cloned().unwrap_or_else(|| vec![Entry::Absent])
    }

    /// Returns the state of `name`, if there is only one.
    pub fn is(&self, name: &str) -> Option<Entry> {
        let states = self.may_be(name);
        (states.len() == 1).then(|| states[0].clone())
    }

    /// Applies a change that was acknowledged.
    pub fn set(&mut self, name: &str, entry: Entry) {
        self.files.insert(name.to_owned(), vec![entry]);
    }

    /// Applies a change without an answer. The old state remains possible.
    pub fn set_maybe(&mut self, name: &str, entry: Entry) {
        let mut states = self.may_be(name);
        if !states.contains(&entry) {
            states.push(entry);
        }
        self.files.insert(name.to_owned(), states);
    }

    /// Compares the state that a client has seen with the possible ones. From now on, only that state is possible.
    ///
    /// # Errors
    /// The state was impossible. The text names the expected ones.
    pub fn observe(&mut self, name: &str, seen: &Entry) -> Result<(), String> {
        let states = self.may_be(name);
        if states.contains(seen) {
            self.set(name, seen.clone());
            return Ok(());
        }
        Err(format!(
            "{name}: saw {}, but it may only be {}",
            show(seen),
            states.iter().map(show).collect::<Vec<_>>().join(" or ")
        ))
    }

    /// Returns all names that were ever used.
    pub fn names(&self) -> Vec<String> {
        self.files.keys().cloned().collect()
    }
}

fn show(entry: &Entry) -> String {
    match entry {
        Entry::Absent => "absent".to_owned(),
        Entry::File(data) => {
            format!("{} bytes starting {:?}", data.len(), String::from_utf8_lossy(&data[..data.len().min(24)]))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unanswered_change_leaves_both_states_until_someone_looks() {
        let (mut model, file) = (Model::default(), Entry::File(b"x".to_vec()));
        model.set_maybe("a", file.clone());
        assert_eq!((model.is("a"), model.may_be("a").len()), (None, 2));
        model.observe("a", &file).unwrap();
        assert_eq!(model.is("a"), Some(file.clone()));
        model.set("a", Entry::Absent);
        assert!(model.observe("a", &file).unwrap_err().contains("absent"));
    }
}
