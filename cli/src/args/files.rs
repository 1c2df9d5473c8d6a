//! Arguments of the commands on files and directories.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Subcommand;

#[derive(clap::Args, Clone, Debug)]
pub struct LsArgs {
    /// Show attributes.
    #[arg(short, long)]
    pub long: bool,
    /// Show the directory itself, not its entries.
    #[arg(short, long)]
    pub directory: bool,
    /// Directories or files to list.
    #[arg(default_value = "/")]
    pub paths: Vec<PathBuf>,
}

#[derive(clap::Args, Clone, Debug)]
pub struct CatArgs {
    /// Files to print.
    #[arg(required = true)]
    pub paths: Vec<PathBuf>,
}

#[derive(clap::Args, Clone, Debug)]
pub struct PutArgs {
    /// Include directories and their contents.
    #[arg(short, long)]
    pub recursive: bool,
    /// With `-r`, continue after a file fails instead of stopping at the first error.
    #[arg(short, long, requires = "recursive")]
    pub keep_going: bool,
    /// Preserve permission bits, ACLs, inline limits, access and modification times and, if you may set them, owner and
    /// group. Other extended attributes and hard links are not preserved.
    #[arg(short, long)]
    pub preserve: bool,
    /// A local file; `-` is standard input.
    pub local: PathBuf,
    /// Destination. If it is a directory, the files are copied into it.
    pub remote: PathBuf,
}

#[derive(clap::Args, Clone, Debug)]
pub struct GetArgs {
    /// Include directories and their contents.
    #[arg(short, long)]
    pub recursive: bool,
    /// With `-r`, continue after a file fails instead of stopping at the first error.
    #[arg(short, long, requires = "recursive")]
    pub keep_going: bool,
    /// Preserve permission bits, ACLs, inline limits, access and modification times and, if you may set them, owner and
    /// group. Other extended attributes are not preserved.
    #[arg(short, long)]
    pub preserve: bool,
    /// With `-r`, preserve hard links instead of creating separate copies.
    #[arg(short = 'H', long, requires = "recursive")]
    pub hard_links: bool,
    /// File to copy.
    pub remote: PathBuf,
    /// Destination. If it is a directory, the files are copied into it. `-` is standard output.
    pub local: PathBuf,
}

#[derive(clap::Args, Clone, Debug)]
pub struct MkdirArgs {
    /// Create missing parents, and ignore existing directories.
    #[arg(short, long)]
    pub parents: bool,
    /// Permission bits, in octal [default: 777, less your umask].
    #[arg(short, long, value_parser = parse_mode)]
    pub mode: Option<u32>,
    /// Directories to create.
    #[arg(required = true)]
    pub paths: Vec<PathBuf>,
}

#[derive(clap::Args, Clone, Debug)]
pub struct RmArgs {
    /// Include directories and their contents.
    #[arg(short, long)]
    pub recursive: bool,
    /// Ignore paths that do not exist.
    #[arg(short, long)]
    pub force: bool,
    /// Files or directories to delete.
    #[arg(required = true)]
    pub paths: Vec<PathBuf>,
}

#[derive(clap::Args, Clone, Debug)]
pub struct MvArgs {
    /// Fail if the target exists.
    #[arg(short, long, conflicts_with = "exchange")]
    pub no_replace: bool,
    /// Exchange the two names.
    #[arg(long)]
    pub exchange: bool,
    /// File or directory to rename.
    pub from: PathBuf,
    /// New name, or a directory to move the file into.
    pub to: PathBuf,
}

#[derive(clap::Args, Clone, Debug)]
pub struct CpArgs {
    /// File to copy.
    pub from: PathBuf,
    /// Name of the copy, or a directory to copy the file into.
    pub to: PathBuf,
}

#[derive(clap::Args, Clone, Debug)]
pub struct ChmodArgs {
    /// Permission bits, in octal.
    #[arg(value_parser = parse_mode)]
    pub mode: u32,
    /// Files or directories.
    #[arg(required = true)]
    pub paths: Vec<PathBuf>,
}

#[derive(clap::Args, Clone, Debug)]
pub struct ChownArgs {
    /// New numeric owner and group: UID, UID:GID or :GID.
    #[arg(value_name = "UID:GID", value_parser = parse_owner)]
    pub owner: Owner,
    /// Files or directories.
    #[arg(required = true)]
    pub paths: Vec<PathBuf>,
}

/// Owner and group; `None` leaves one as it is.
pub type Owner = (Option<u32>, Option<u32>);

#[derive(clap::Args, Clone, Debug)]
pub struct LnArgs {
    /// Create a symlink.
    #[arg(short, long)]
    pub symbolic: bool,
    /// Target of the link.
    pub target: PathBuf,
    /// Name of the link.
    pub link: PathBuf,
}

#[derive(clap::Args, Clone, Debug)]
pub struct StatArgs {
    /// Follow symlinks.
    #[arg(short = 'L', long)]
    pub follow: bool,
    /// Files or directories to show.
    #[arg(required = true)]
    pub paths: Vec<PathBuf>,
}

#[derive(clap::Args, Clone, Debug)]
pub struct DuArgs {
    /// Show only each path's total.
    #[arg(short, long, conflicts_with = "max_depth")]
    pub summarize: bool,
    /// Show directories down to this depth; 0 is the path itself.
    #[arg(short = 'd', long, value_name = "N")]
    pub max_depth: Option<usize>,
    /// Show exact sizes in bytes.
    #[arg(short, long)]
    pub bytes: bool,
    /// Show stored totals instantly instead of scanning all files. Without -d, show only each path's total.
    ///
    /// A directory has totals if it or an ancestor has a quota or is tracked. They lag by a few seconds.
    #[arg(long)]
    pub fast: bool,
    /// Start keeping totals for these directories, for --fast.
    #[arg(long, requires = "paths", conflicts_with_all = ["fast", "summarize", "max_depth", "bytes", "untrack"])]
    pub track: bool,
    /// Undo --track.
    #[arg(long, requires = "paths", conflicts_with_all = ["fast", "summarize", "max_depth", "bytes"])]
    pub untrack: bool,
    /// Directories or files.
    #[arg(default_value = "/")]
    pub paths: Vec<PathBuf>,
}

#[derive(Subcommand, Clone, Debug)]
pub enum XattrCommand {
    /// Print the value of an attribute.
    Get {
        /// File or directory.
        path: PathBuf,
        /// Name of the attribute, such as `user.comment`.
        name: OsString,
        /// Print the raw bytes, without a trailing newline. On a terminal, control characters are escaped.
        #[arg(long, conflicts_with = "json")]
        raw: bool,
    },
    /// Set an attribute.
    Set {
        /// File or directory.
        path: PathBuf,
        /// Name of the attribute, such as `user.comment`.
        name: OsString,
        /// New value [default: standard input].
        #[arg(allow_hyphen_values = true)]
        value: Option<OsString>,
    },
    /// List the names of all attributes.
    #[command(visible_alias = "ls")]
    List {
        /// File or directory.
        path: PathBuf,
    },
    /// Remove an attribute.
    #[command(visible_alias = "rm")]
    Remove {
        /// File or directory.
        path: PathBuf,
        /// Name of the attribute.
        name: OsString,
    },
}

fn parse_owner(text: &str) -> Result<Owner, String> {
    let (uid, gid) = text.split_once(':').unwrap_or((text, ""));
    let number = |text: &str| if text.is_empty() { Ok(None) } else { text.parse().map(Some) };
    match (number(uid), number(gid)) {
        (Ok(None), Ok(None)) | (Err(_), _) | (_, Err(_)) => Err("an owner is UID, UID:GID or :GID, as numbers".into()),
        (Ok(uid), Ok(gid)) => Ok((uid, gid)),
    }
}

pub fn parse_mode(text: &str) -> Result<u32, String> {
    match u32::from_str_radix(text, 8) {
        Ok(mode) if mode <= 0o7777 => Ok(mode),
        _ => Err("permission bits are octal, at most 7777".to_owned()),
    }
}
