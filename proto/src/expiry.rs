//! The meaning of the rules by which files expire (R164). All paths begin at the directory of the rule.

use std::time::Duration;

use crate::mds::{AgeRule, Attr, Caller, Expiry};

impl Attr {
    /// Returns the time of the last change, also if a slow clock has made the ctime (R165).
    pub fn changed_at(&self) -> i64 {
        self.ctime.max(self.received_at)
    }
}

impl Expiry {
    fn shortest(&self, seconds: impl Fn(&AgeRule) -> Option<u64>) -> Option<Duration> {
        let enabled = self.ages.iter().filter(|rule| !rule.is_disabled);
        enabled.filter_map(seconds).filter(|seconds| *seconds > 0).min().map(Duration::from_secs)
    }

    /// Returns the age at which the file with this path is removed.
    pub fn file_age(&self, path: &[u8]) -> Option<Duration> {
        self.shortest(|rule| path.starts_with(&rule.prefix).then_some(rule.file_seconds))
    }

    /// Returns the shortest age of all files in and below a directory. Its path is empty, or ends with a slash.
    pub fn shortest_age_in(&self, dir: &[u8]) -> Option<Duration> {
        self.shortest(|rule| {
            (dir.starts_with(&rule.prefix) || rule.prefix.starts_with(dir)).then_some(rule.file_seconds)
        })
    }

    /// Returns the age at which an upload for this key is aborted.
    pub fn upload_age(&self, key: &[u8]) -> Option<Duration> {
        self.shortest(|rule| key.starts_with(&rule.prefix).then_some(rule.upload_seconds))
    }

    /// Returns the user who removes the files. No path of this caller leads through a symlink.
    pub fn caller(&self) -> Caller {
        let Self { uid, gid, .. } = *self;
        Caller { uid, gid, groups: self.groups.clone(), follows_no_symlink: true, ..Caller::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r164_the_shortest_enabled_age_of_a_matching_prefix_counts() {
        let rule =
            |prefix: &'static str, file_seconds| AgeRule { prefix: prefix.into(), file_seconds, ..<_>::default() };
        let disabled = AgeRule { is_disabled: true, ..rule("", 1) };
        let of_uploads = AgeRule { upload_seconds: 2, ..rule("logs", 0) };
        let expiry = Expiry { ages: vec![rule("logs/", 9), rule("logs/a", 5), disabled, of_uploads], ..<_>::default() };
        let seconds = |age: Option<Duration>| age.map_or(0, |age| age.as_secs());
        let files = ["logs/b", "logs/ab", "logs/a/b", "logs", "x/logs/a"];
        assert_eq!(files.map(|path| seconds(expiry.file_age(path.as_bytes()))), [9, 5, 5, 0, 0]);
        let dirs = ["", "logs/", "logs/b/", "logs2/"];
        assert_eq!(dirs.map(|path| seconds(expiry.shortest_age_in(path.as_bytes()))), [5, 5, 9, 0]);
        assert_eq!(["logs2", "x"].map(|key| seconds(expiry.upload_age(key.as_bytes()))), [2, 0]);
    }
}
