//! Paths of the programs under test. They may belong to different versions.

use std::convert::Infallible;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::Context as _;
use pando_local_cluster::process;

/// Kinds of processes whose programs can have a directory of their own.
const KINDS: [&str; 4] = ["mon", "osd", "mds", "mount"];

/// Directory with programs, for one kind of process or for all.
#[derive(Clone, Debug)]
pub struct ProgramDir {
    kind: Option<&'static str>,
    dir: PathBuf,
}

impl FromStr for ProgramDir {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        for kind in KINDS {
            if let Some(dir) = text.strip_prefix(kind).and_then(|rest| rest.strip_prefix('=')) {
                return Ok(Self { kind: Some(kind), dir: dir.into() });
            }
        }
        Ok(Self { kind: None, dir: text.into() })
    }
}

/// Program for each kind of process.
#[derive(Clone, Debug)]
pub struct Programs {
    pub(super) mon: PathBuf,
    pub(super) osd: PathBuf,
    pub(super) mds: PathBuf,
    /// This `pando` serves the mounts.
    pub(super) mount: PathBuf,
    /// This `pando` runs `status` and `fsck`.
    pub(super) admin: PathBuf,
}

impl Programs {
    /// Finds the programs in these directories, or else beside this program.
    ///
    /// # Errors
    /// A program is missing.
    pub fn find(dirs: &[ProgramDir]) -> anyhow::Result<Self> {
        let find = |kind: Option<&str>, name: &str| {
            let own = dirs.iter().rfind(|given| given.kind == kind);
            let Some(given) = own.or_else(|| dirs.iter().rfind(|given| given.kind.is_none())) else {
                return Ok(process::program(name)?);
            };
            let path = given.dir.join(name);
            path.canonicalize().with_context(|| format!("--programs: cannot find {}", path.display()))
        };
        Ok(Self {
            mon: find(Some("mon"), "pando-mon")?,
            osd: find(Some("osd"), "pando-osd")?,
            mds: find(Some("mds"), "pando-mds")?,
            mount: find(Some("mount"), "pando")?,
            admin: find(None, "pando")?,
        })
    }
}
