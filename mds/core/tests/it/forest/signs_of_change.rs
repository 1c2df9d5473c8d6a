//! The signs by which a reader knows that a path has other bytes: the tag (R148) and the times (R163).

use std::collections::BTreeMap;

use pando_proto::mds::ReadFileResponse;

use super::Forest;
use super::reads::Source;
use crate::model::{Id, ROOT};

/// The tags and the contents that the reads of a history have seen.
#[derive(Default)]
pub struct SeenFiles {
    bytes_by_tag: BTreeMap<u128, Vec<u8>>,
    /// The tags by the first source of a file, and its last write.
    tags: BTreeMap<(Id, u64), u128>,
    /// The bytes of each living path at its last read, and the time of that.
    last_reads: BTreeMap<String, (Vec<u8>, i64)>,
}

impl Forest {
    /// Checks the answer to the last operation against all earlier reads.
    pub fn check_signs_of_change(&mut self, source: Source, path: &str, reply: &ReadFileResponse) {
        let attr = reply.attr.unwrap();
        let model = self.model_of(source);
        let id = model.find(0, path, true).unwrap();
        let node = model.node(id).clone();
        let seen = &mut self.seen_files;
        if attr.digest.is_none() {
            let tag = attr.tag().bits();
            assert_eq!(*seen.bytes_by_tag.entry(tag).or_insert(node.data.clone()), node.data, "R148: {path}");
            let content = (node.first_source.unwrap_or(id), node.last_write);
            assert_eq!(*seen.tags.entry(content).or_insert(tag), tag, "R148: {path} has a new tag for the same bytes");
        }
        if source == Source::Living
            && let Some((earlier, read_at)) = seen.last_reads.insert(path.to_owned(), (node.data.clone(), self.now))
            && earlier != node.data
            // A symlink can lead a path to any file.
            && self.model.paths_below(ROOT).contains(&(path.to_owned(), id))
        {
            let modified = attr.ctime.max(reply.path_time).max(self.client.path_time);
            assert!(modified >= read_at, "R163: {path} has changed since {read_at}, and shows {modified}");
        }
    }
}
