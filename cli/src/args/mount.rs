//! Arguments of `pando mount` and `pando umount`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use pando_fuse::MountOptions;

#[derive(clap::Args, Clone, Debug)]
pub struct MountArgs {
    /// Directory in the cluster, and the mons if they differ from `--mons`: `/projects` or `10.0.0.1:7100:/projects`.
    #[arg(value_name = "[HOST:PORT,…:]PATH", value_parser = clap::builder::OsStringValueParser::new())]
    pub source: OsString,
    /// Local directory that shows the files from now on.
    pub dir: PathBuf,
    /// Options separated by commas: `ro`, `allow_other`, `sync`, `nosuid`, `noexec`, `nodev`, `subdir=PATH`,
    /// `uid=LOCAL[:CLUSTER]`, `gid=LOCAL[:CLUSTER]`, `cache_bytes=SIZE`.
    #[arg(short, long, value_name = "OPTION,…", value_delimiter = ',')]
    pub options: Vec<String>,
    /// Return when the file system is mounted, and serve it in the background.
    #[arg(short, long)]
    pub background: bool,
    /// Memory for cached names, attributes, small files and unsent changes.
    #[arg(long, value_name = "SIZE", default_value = "256M", value_parser = parse_cache_bytes)]
    pub cache_bytes: u64,
}

#[derive(clap::Args, Clone, Debug)]
pub struct UmountArgs {
    /// The local directory of the mount.
    pub dir: PathBuf,
    /// Remove the mount from the directory tree at once, also if programs use it. They can go on with their open files.
    #[arg(short, long)]
    pub lazy: bool,
    /// Do not wait until changes are durable, and let all calls on the mount fail. Needs root.
    #[arg(short, long)]
    pub force: bool,
}

/// Options of mount(8) and of fstab(5) that concern other programs, or ask for what every mount does.
const IGNORED_OPTIONS: [&str; 16] = [
    "defaults", "rw", "suid", "exec", "dev", "auto", "noauto", "nofail", "_netdev", "user", "nouser", "users", "async",
    "atime", "noatime", "relatime",
];

/// Smallest memory with which a mount can cache a directory.
const MIN_CACHE_BYTES: u64 = 16 << 20;

fn parse_cache_bytes(text: &str) -> Result<u64, String> {
    let bytes = super::size::parse_bytes(text)?;
    if bytes < MIN_CACHE_BYTES { Err(format!("a cache of {text} is too small: give at least 16M")) } else { Ok(bytes) }
}

/// Reads `LOCAL[:CLUSTER]`. The default for the number in the cluster is `own`.
fn parse_ids(text: &str, own: u32) -> Result<(u32, u32), String> {
    let number =
        |part: &str| part.parse().map_err(|_| format!("`{text}` is no id mapping: write numbers, like 1000:2000"));
    match text.split_once(':') {
        Some((local, cluster)) => Ok((number(local)?, number(cluster)?)),
        None => Ok((number(text)?, own)),
    }
}

impl MountArgs {
    /// Returns the options, or the name of an unknown one.
    pub fn mount_options(&self) -> Result<MountOptions, String> {
        let mut options = MountOptions::default();
        options.cache.bytes = self.cache_bytes;
        for option in self.options.iter().map(|option| option.trim()).filter(|option| !option.is_empty()) {
            match option.split_once('=').unwrap_or((option, "")) {
                ("ro", "") => options.read_only = true,
                ("allow_other", "") => options.allow_other = true,
                ("nosuid", "") => options.no_suid = true,
                ("noexec", "") => options.no_exec = true,
                ("nodev", "") => options.no_dev = true,
                ("sync", "") => options.cache.writes_back = false,
                ("cache_bytes", size) => options.cache.bytes = parse_cache_bytes(size)?,
                ("uid", ids) => options.uids.0.push(parse_ids(ids, rustix::process::geteuid().as_raw())?),
                ("gid", ids) => options.gids.0.push(parse_ids(ids, rustix::process::getegid().as_raw())?),
                ("subdir", path) if !path.is_empty() => {}
                _ if IGNORED_OPTIONS.contains(&option) || option.starts_with("x-") => {}
                _ => return Err(format!("unknown mount option `{option}`: see `pando mount --help`")),
            }
        }
        Ok(options)
    }

    /// Returns the mons, if the source names any, and the path in the cluster.
    pub fn mons_and_path(&self) -> (Option<String>, PathBuf) {
        let source = self.source.as_bytes();
        let split = source.windows(2).position(|pair| pair == b":/").filter(|_| source.first() != Some(&b'/'));
        let (mons, mut path): (_, PathBuf) = match split {
            Some(at) => {
                let mons = String::from_utf8_lossy(&source[..at]).into_owned();
                (Some(mons), OsStr::from_bytes(&source[at + 1..]).into())
            }
            None => (None, (&self.source).into()),
        };
        path.extend(
            self.options
                .iter()
                .filter_map(|option| Some(option.trim().strip_prefix("subdir=")?.trim_start_matches('/'))),
        );
        (mons, path)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Args, Command};

    fn parse(line: &[&str]) -> MountArgs {
        let args = Args::parse_from([&["pando", "mount"], line].concat());
        let Some(Command::Mount(args)) = args.command else { panic!("no mount") };
        args
    }

    #[test]
    fn the_source_may_name_the_mons() {
        let source = |source: &str| {
            let (mons, path) = parse(&[source, "/mnt"]).mons_and_path();
            (mons, path.to_str().unwrap().to_owned())
        };
        assert_eq!(source("/a:/b"), (None, "/a:/b".to_owned()));
        assert_eq!(source("a:1,b:2:/c"), (Some("a:1,b:2".to_owned()), "/c".to_owned()));
        assert_eq!(source("[::1]:7100:/"), (Some("[::1]:7100".to_owned()), "/".to_owned()));
    }

    #[test]
    fn options_with_values_are_checked() {
        let args = parse(&["/a", "/mnt", "-o", "uid=1:2,uid=3:4,gid=5:6,cache_bytes=1G,sync,subdir=/b"]);
        let options = args.mount_options().unwrap();
        assert_eq!((options.uids.0, options.gids.0), (vec![(1, 2), (3, 4)], vec![(5, 6)]));
        assert_eq!((options.cache.bytes, options.cache.writes_back), (1 << 30, false));
        assert_eq!(args.mons_and_path().1, PathBuf::from("/a/b"));
        for bad in ["uid=me", "gid=1:", "cache_bytes=1", "subdir", "ro=1"] {
            assert!(parse(&["/", "/mnt", "-o", bad]).mount_options().is_err(), "{bad}");
        }
    }

    #[test]
    fn options_of_fstab_are_accepted_and_unknown_ones_are_not() {
        let options = parse(&["/", "/mnt", "-o", "defaults,ro,_netdev,x-systemd.automount,nosuid"]).mount_options();
        assert_eq!(options, Ok(MountOptions { read_only: true, no_suid: true, ..MountOptions::default() }));
        assert!(parse(&["/", "/mnt", "-o", "r0"]).mount_options().unwrap_err().contains("`r0`"));
    }
}
