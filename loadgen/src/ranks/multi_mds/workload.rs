//! [`Workload`]: the generated workloads, their trees, and the subtrees that an administrator would choose for them.

use std::collections::BTreeSet;
use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// Trees of each client in `wide`.
pub(super) const WIDE_TREES: usize = 5;
/// Projects of `skewed`, the most popular one first.
pub(super) const PROJECTS: usize = 12;
/// So many projects have too much load for one rank.
const LARGE_PROJECTS: usize = 2;
/// Areas of `wander`.
pub(super) const AREAS: usize = 6;
/// Directories of `toolchain`.
const TOOL_DIRS: usize = 24;
/// Files that the clients of `toolchain` and `hot-read` share.
const SHARED_FILES: usize = 480;
/// Directories in the base of `jobs`, and the files in each.
pub(super) const BASE_DIRS: usize = 48;
pub(super) const BASE_FILES_PER_DIR: usize = 50;

/// A generated workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// Each client writes, reads and deletes temporary files in its own tree.
    Even,
    /// The same, seven levels below the root.
    Deep,
    /// Each client uses five trees in turn.
    Wide,
    /// Twelve projects, whose popularity follows Zipf's law.
    Skewed,
    /// All clients switch to another of six areas every 8 s.
    Wander,
    /// Each job creates a directory, works there for about 3 s, and deletes it.
    Ci,
    /// The same jobs, below a permanent directory of each client.
    Runners,
    /// All clients read the same 24 directories.
    Toolchain,
    /// All clients read one directory.
    HotRead,
    /// All clients write to one directory.
    HotWrite,
    /// Each client writes files in one directory, and renames them into another.
    Publish,
    /// Jobs start from one base, as with `pando run`, and read a part of it.
    Jobs,
}

/// The tree that exists before a run. Paths are relative to the directory that all clients share.
#[derive(Default)]
pub(super) struct Layout {
    /// The directories that the clients use.
    pub dirs: Vec<String>,
    /// The files that the clients read.
    pub files: Vec<String>,
    /// The files in which the readers note their progress, one for each client.
    pub progress_files: Vec<String>,
    /// An administrator would assign these directories to the ranks in turn.
    pub subtrees: Vec<String>,
    /// An administrator would run `pando subtree spread` on this directory.
    pub spread: Option<&'static str>,
}

impl Layout {
    /// Returns a layout in which each directory would be a subtree.
    fn of_subtrees(dirs: Vec<String>) -> Self {
        Self { subtrees: dirs.clone(), dirs, ..Self::default() }
    }

    fn of_readers(dirs: Vec<String>, clients: usize) -> Self {
        let files = dirs.iter().cycle().zip(0..SHARED_FILES).map(|(dir, file)| format!("{dir}/f{file}")).collect();
        Self { files, progress_files: numbered("progress/u", clients), ..Self::of_subtrees(dirs) }
    }

    /// Returns all directories of the tree, each one after its parent.
    pub fn all_dirs(&self) -> BTreeSet<&str> {
        let paths = self.dirs.iter().chain(&self.progress_files);
        let parents = paths.flat_map(|path| path.match_indices('/').map(|(end, _)| &path[..end]));
        parents.chain(self.dirs.iter().map(String::as_str)).collect()
    }
}

fn numbered(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

/// Returns a directory for each client in each parent, by parent.
fn for_each_client(parents: &[String], clients: usize) -> Vec<String> {
    parents.iter().flat_map(|parent| numbered(&format!("{parent}/u"), clients)).collect()
}

impl Workload {
    /// Returns the number of clients, unless the user chooses one.
    pub(super) fn default_clients(self) -> usize {
        if self == Self::Jobs { 16 } else { 24 }
    }

    /// Returns the tree for so many clients. Where clients have their own directories, they get them in turn.
    pub(super) fn layout(self, clients: usize) -> Layout {
        match self {
            Self::Even => Layout::of_subtrees(numbered("u", clients)),
            Self::Deep => Layout::of_subtrees(numbered("srv/site/dept/team/home/u", clients)),
            Self::Wide => Layout::of_subtrees(numbered("u", WIDE_TREES * clients)),
            Self::Skewed => {
                let projects = numbered("p", PROJECTS);
                let dirs = for_each_client(&projects, clients);
                let subtrees = [&projects[LARGE_PROJECTS..], &dirs[..LARGE_PROJECTS * clients]].concat();
                Layout { dirs, subtrees, ..Layout::default() }
            }
            Self::Wander => Layout::of_subtrees(for_each_client(&numbered("a", AREAS), clients)),
            Self::Ci => Layout { dirs: vec!["ci".to_owned()], spread: Some("ci"), ..Layout::default() },
            Self::Runners => Layout::of_subtrees(numbered("ci/r", clients)),
            Self::Toolchain => Layout::of_readers(numbered("tools/lib/d", TOOL_DIRS), clients),
            Self::HotRead => Layout::of_readers(vec!["data".to_owned()], clients),
            Self::HotWrite => Layout::of_subtrees(vec!["out".to_owned()]),
            Self::Publish => Layout::of_subtrees(for_each_client(&["tmp", "out"].map(str::to_owned), clients)),
            Self::Jobs => {
                let dirs = numbered("base/d", BASE_DIRS);
                let files = dirs.iter().flat_map(|dir| numbered(&format!("{dir}/f"), BASE_FILES_PER_DIR)).collect();
                Layout { dirs, files, ..Layout::default() }
            }
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.pad(value.get_name()))
    }
}
