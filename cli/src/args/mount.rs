//! Arguments of `pando mount` and `pando umount`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::time::Duration;

use pando_fuse::MountOptions;
use pando_grammar::http::HttpFlags;
use pando_grammar::{address, duration, path, size};

#[derive(clap::Args, Clone, Debug, Default)]
pub struct MountArgs {
    /// Cluster directory to mount, optionally with mons that override `--mons`: `/projects` or
    /// `10.0.0.1:7100:/projects`. `10.0.0.1:7100` alone mounts the root.
    #[arg(value_name = "[HOST:PORT,…:]PATH", value_parser = clap::builder::OsStringValueParser::new())]
    pub source: OsString,
    /// Local mount point.
    pub dir: PathBuf,
    /// Comma-separated options: `ro`, `allow_other`, `sync`, `sync_close`, `nosuid`, `noexec`, `nodev`, `nospin`,
    /// `reflink`, `shared_mmap`, `subdir=PATH`, `uid=LOCAL[:CLUSTER]`, `gid=LOCAL[:CLUSTER]`, `idmap`, `cache_bytes=SIZE`,
    /// `wait[=DURATION]`, `credential=FILE`, `http=HOST:PORT`, `http_name=HOST`, `http_cert=FILE`, `log_file=PATH`,
    /// `guard`, `stop_wait=DURATION`, `df_shared`, `data_threads=COUNT`, `cache_dir=DIR`, `cache_dir_bytes=SIZE`,
    /// `stream_cache_bytes=SIZE`, `remount`.
    #[arg(short, long, value_name = "OPTION,…", value_delimiter = ',')]
    pub options: Vec<String>,
    /// Return once mounted, and keep serving in the background.
    #[arg(short, long)]
    pub background: bool,
    /// Ignore unknown options.
    #[arg(short, long)]
    pub sloppy: bool,
    /// Succeed without doing anything if the same source is already mounted there.
    #[arg(long)]
    pub if_not_mounted: bool,
    /// Memory for cached names, attributes, small files and unsent changes.
    #[arg(long, value_name = "SIZE", default_value = DEFAULT_CACHE, value_parser = parse_cache_bytes)]
    pub cache_bytes: u64,
    /// Run as the worker of the supervisor on standard input.
    #[arg(long, hide = true)]
    pub worker: bool,
    /// Supervise the mount for the mounter on standard input.
    #[arg(long, hide = true)]
    pub supervised: bool,
}

#[derive(clap::Args, Clone, Debug)]
pub struct UpdateMountArgs {
    /// The local mount points.
    #[arg(required_unless_present = "all", value_name = "DIR")]
    pub dirs: Vec<PathBuf>,
    /// Update all mounts that were started from this binary's path.
    #[arg(long, conflicts_with = "dirs")]
    pub all: bool,
    /// Mount options to add to the current ones, such as `cache_bytes=1G`.
    #[arg(short, long, value_name = "OPTION,…", value_delimiter = ',')]
    pub options: Vec<String>,
    /// The new binary [default: this one].
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
    /// After the mount has lost changes, accept the files as they are, and let all programs write again.
    #[arg(long)]
    pub accept_loss: bool,
}

#[derive(clap::Args, Clone, Debug)]
pub struct WarmArgs {
    /// Local directories or files on a mount.
    #[arg(required = true, value_name = "DIR")]
    pub paths: Vec<PathBuf>,
}

#[derive(clap::Args, Clone, Debug)]
pub struct UmountArgs {
    /// The local mount point.
    pub dir: PathBuf,
    /// Detach the mount immediately, even if it is in use. Open files keep working.
    #[arg(short, long)]
    pub lazy: bool,
    /// Do not wait until changes are durable, and fail all calls on the mount. Requires root.
    #[arg(short, long)]
    pub force: bool,
    /// Unmount only if this is a Pando mount whose process has died; otherwise just succeed.
    #[arg(long)]
    pub if_dead: bool,
}

/// Options of mount(8) and of fstab(5) that concern other programs, or ask for what every mount does.
const IGNORED_OPTIONS: &[&str] = &[
    "defaults",
    "auto",
    "noauto",
    "nofail",
    "user",
    "nouser",
    "users",
    "owner",
    "group",
    "comment",
    "atime",
    "noatime",
    "diratime",
    "nodiratime",
    "relatime",
    "norelatime",
    "strictatime",
    "nostrictatime",
    "lazytime",
    "nolazytime",
    "iversion",
    "noiversion",
    "silent",
    "loud",
    "nomand",
    "seclabel",
    "default_permissions",
    "user_id",
    "group_id",
];

/// Time for which a mount with `_netdev` waits for the cluster. systemd ends a mount after 90 s.
pub const NETDEV_WAIT: Duration = Duration::from_secs(60);

const DEFAULT_CACHE: &str = "256M";
/// Smallest memory with which a mount can cache a directory.
const MIN_CACHE_BYTES: u64 = 16 << 20;

fn parse_cache_bytes(text: &str) -> Result<u64, String> {
    size::within(1, MIN_CACHE_BYTES..=u64::MAX)(text)
}

pub(super) fn parse_cache_dir_bytes(text: &str) -> Result<u64, String> {
    size::within(1, pando_fuse::MIN_CACHE_DIR_BYTES..=u64::MAX)(text)
}

/// Returns an absolute path, because a mount leaves its working directory.
fn parse_cache_dir(text: &str) -> Result<PathBuf, String> {
    // No shell has removed the quotes of a value in /etc/fstab or in a unit.
    let unquoted = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    let text = unquoted('"').or(unquoted('\'')).unwrap_or(text);
    if text.starts_with(['"', '\'']) {
        return Err("unclosed quote: remove the quotes, and use a path without commas".to_owned());
    }
    std::path::absolute(path::expand_home(text.as_ref())?).map_err(|_| "give a path, like /var/cache/pando".to_owned())
}

/// Reads `LOCAL[:CLUSTER]`. The default for the number in the cluster is `own`.
fn parse_ids(text: &str, own: u32) -> Result<(u32, u32), String> {
    let number =
        |part: &str| part.parse().map_err(|_| format!("`{text}` is not an ID mapping: write numbers, like 1000:2000"));
    match text.split_once(':') {
        Some((local, cluster)) => Ok((number(local)?, number(cluster)?)),
        None => Ok((number(text)?, own)),
    }
}

/// Returns the mons of a source without a path: `HOST:PORT`, `HOST:`, or IP addresses. Another name is a directory.
fn only_mons(source: &str) -> Option<&str> {
    let is_address = source.contains(':') || source.split(',').all(|host| host.parse::<std::net::IpAddr>().is_ok());
    let mons = source.strip_suffix(':').unwrap_or(source);
    (is_address && address::parse_mons(&[mons]).is_ok()).then_some(mons)
}

/// Replaces the flags of daemons in a message by the options of a mount.
pub fn as_mount_options(message: &str) -> String {
    let message = message.replace(" (port 0 takes a free one)", "");
    message.replace("--http-", "-o http_").replace("--http ", "-o http=").replace("--http", "-o http")
}

fn parse_data_threads(text: &str) -> Result<usize, String> {
    let most = pando_rpc::DataThreads::MAX_COUNT;
    text.parse().ok().filter(|count| *count <= most).ok_or_else(|| format!("give a number from 0 to {most}"))
}

impl MountArgs {
    fn each_option(&self) -> impl Iterator<Item = &str> {
        self.options.iter().map(|option| option.trim()).filter(|option| !option.is_empty())
    }

    /// Returns the options, or the name of an unknown one. Of two options that contradict each other, the last one counts.
    pub fn mount_options(&self) -> Result<MountOptions, String> {
        let mut options = MountOptions::default();
        options.cache.bytes = self.cache_bytes;
        if self.each_option().any(|option| option == "_netdev") {
            options.wait = NETDEV_WAIT;
        }
        let mut http = HttpFlags::default();
        for option in self.each_option() {
            let in_option = |cause| format!("mount option `{option}`: {cause}");
            match option.split_once('=').unwrap_or((option, "")) {
                ("ro" | "rw", "") => options.read_only = option == "ro",
                ("nosuid" | "suid", "") => options.no_suid = option == "nosuid",
                ("noexec" | "exec", "") => options.no_exec = option == "noexec",
                ("nodev" | "dev", "") => options.no_dev = option == "nodev",
                ("nospin" | "spin", "") => options.no_spin = option == "nospin",
                ("sync" | "dirsync" | "async", "") => options.cache.writes_back = option == "async",
                ("sync_close" | "nosync_close", "") => options.syncs_at_close = option == "sync_close",
                ("shared_mmap", "") => options.shares_mappings = true,
                ("df_shared", "") => options.counts_shared = true,
                ("reflink" | "noreflink", "") => options.shares_copies = option == "reflink",
                ("guard" | "noguard", "") => options.keeps_guard = option == "guard",
                ("stop_wait", time) => {
                    options.stop_wait = Some(duration::parse(time, duration::SECOND).map_err(in_option)?)
                }
                ("allow_other", "") => options.allow_other = true,
                ("idmap", "") => options.allows_idmap = true,
                ("cache_bytes", size) => options.cache.bytes = parse_cache_bytes(size).map_err(in_option)?,
                ("cache_dir", dir) => options.cache_dir = Some(parse_cache_dir(dir).map_err(in_option)?),
                ("cache_dir_bytes", size) => {
                    options.cache_dir_bytes = Some(parse_cache_dir_bytes(size).map_err(in_option)?)
                }
                ("data_threads", count) => options.data_threads = Some(parse_data_threads(count).map_err(in_option)?),
                ("stream_cache_bytes", size) => {
                    options.stream_cache_bytes = Some(size::parse(size).map_err(in_option)?)
                }
                ("uid", ids) => options.uids.0.push(parse_ids(ids, rustix::process::geteuid().as_raw())?),
                ("gid", ids) => options.gids.0.push(parse_ids(ids, rustix::process::getegid().as_raw())?),
                _ if option == "wait" => options.wait = Duration::MAX,
                ("wait", time) => options.wait = duration::parse(time, duration::SECOND).map_err(in_option)?,
                ("credential", file) => {
                    options.credential = path::choose_credential(Some(file.as_ref())).map_err(in_option)?;
                }
                ("http", address) => http.http = Some(address.to_owned()),
                ("http_name", name) => http.http_name = Some(name.to_owned()),
                ("http_cert", file) => http.http_cert = Some(file.into()),
                ("subdir" | "log_file", path) if !path.is_empty() => {}
                ("subdir" | "log_file", _) => return Err(format!("`{option}` needs a path, like NAME=/a/b")),
                ("remount" | "_netdev", "") => {}
                (name, _) if IGNORED_OPTIONS.contains(&name) || name.starts_with("x-") || name.starts_with("X-") => {}
                _ if self.sloppy => {}
                _ => return Err(format!("unknown mount option `{option}`: see `pando mount --help`")),
            }
        }
        options.http = http.parse(0).map_err(|cause| as_mount_options(&cause))?;
        if options.http.as_ref().is_some_and(|http| http.listen.port() == 0) {
            return Err("the mount option `http` needs a port, like http=127.0.0.1:7190".to_owned());
        }
        if options.cache_dir_bytes.is_some() && options.cache_dir.is_none() {
            return Err("the option `cache_dir_bytes` needs a directory: add cache_dir=DIR".to_owned());
        }
        if options.allows_idmap && (!options.allow_other || options.maps_ids()) {
            return Err("the option `idmap` needs `allow_other`, and excludes `uid` and `gid`".to_owned());
        }
        Ok(options)
    }

    /// Returns the options of a mount that another command makes.
    pub(crate) fn parse_options(options: Vec<String>) -> Result<MountOptions, String> {
        Self { options, cache_bytes: parse_cache_bytes(DEFAULT_CACHE)?, ..Self::default() }.mount_options()
    }

    /// Checks options for a later mount.
    pub(crate) fn check_options(options: Vec<String>) -> Result<(), String> {
        Self::parse_options(options).map(drop)
    }

    /// Makes the paths in options absolute, for a process with another working directory.
    pub(crate) fn with_absolute_paths(options: &[String]) -> Result<Vec<String>, String> {
        let convert = |option: &str| match option.split_once('=') {
            Some((name @ ("credential" | "cache_dir" | "http_cert" | "log_file"), text)) if !text.is_empty() => {
                let path = parse_cache_dir(text).map_err(|cause| format!("mount option `{option}`: {cause}"))?;
                let path = path
                    .to_str()
                    .ok_or_else(|| format!("`{option}` leads to a path that is not UTF-8: use another"))?;
                Ok(format!("{name}={path}"))
            }
            _ => Ok(option.to_owned()),
        };
        options.iter().map(|option| convert(option.trim())).collect()
    }

    /// Refuses the changes that a running mount cannot take.
    pub(crate) fn check_update_of(&self, before: &Self) -> Result<(), String> {
        let old = before.mount_options()?;
        let new = self.mount_options()?;
        let flags = |options: &MountOptions| [options.read_only, options.no_suid, options.no_dev, options.no_exec];
        if flags(&old) != flags(&new) || self.is_remount() {
            return Err(
                "an update cannot change `ro`, `nosuid`, `nodev` and `noexec`: use `mount -o remount`".to_owned()
            );
        }
        let fixed = [
            ("allow_other", old.allow_other == new.allow_other),
            ("idmap", old.allows_idmap == new.allows_idmap),
            ("shared_mmap", old.shares_mappings == new.shares_mappings),
            ("uid", old.uids == new.uids),
            ("gid", old.gids == new.gids),
            ("guard", old.keeps_guard == new.keeps_guard),
            ("credential", old.credential == new.credential),
            ("subdir", before.mons_and_path() == self.mons_and_path()),
            ("log_file", before.log_file() == self.log_file()),
        ];
        match fixed.into_iter().find(|(_, is_same)| !is_same) {
            Some((name, _)) => Err(format!("an update cannot change `{name}`: unmount, and mount again")),
            None => Ok(()),
        }
    }

    pub(crate) fn is_remount(&self) -> bool {
        self.each_option().any(|option| option == "remount")
    }

    /// Returns the file for the log, if an option names one.
    pub(crate) fn log_file(&self) -> Option<Result<PathBuf, String>> {
        let named = self.each_option().filter_map(|option| option.strip_prefix("log_file=")).last();
        named.map(|file| path::expand_home(file.as_ref()))
    }

    /// Returns the mons, if the source names any, and the path in the cluster.
    pub fn mons_and_path(&self) -> (Option<String>, PathBuf) {
        let source = self.source.as_bytes();
        let split = source.windows(2).position(|pair| pair == b":/").filter(|_| source.first() != Some(&b'/'));
        let (mons, mut path): (_, PathBuf) = match split {
            // A scheme is no host. The parser of addresses explains that.
            Some(at) if source[at..].starts_with(b"://") && !source[..at].contains(&b':') => {
                (Some(String::from_utf8_lossy(source).into_owned()), "/".into())
            }
            Some(at) => {
                let mons = String::from_utf8_lossy(&source[..at]).into_owned();
                (Some(mons), OsStr::from_bytes(&source[at + 1..]).into())
            }
            None => match self.source.to_str().and_then(only_mons) {
                Some(mons) => (Some(mons.to_owned()), "/".into()),
                None => (None, (&self.source).into()),
            },
        };
        path.extend(
            self.each_option().filter_map(|option| Some(option.strip_prefix("subdir=")?.trim_start_matches('/'))),
        );
        (mons, path)
    }
}
