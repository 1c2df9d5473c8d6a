//! Arguments of `pando find`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::ValueEnum;
use glob::Pattern;
use pando_client::FileKind;
use pando_grammar::duration::DAY;

/// The flags may be written as `find` has them, with one dash: `-name`.
#[derive(clap::Args, Clone, Debug)]
pub struct FindArgs {
    /// Directories to search.
    #[arg(default_value = "/")]
    pub paths: Vec<PathBuf>,
    /// Name pattern, with `*`, `?` and `[a-z]`. Quote it so that the shell does not expand it.
    #[arg(long, value_name = "PATTERN", value_parser = parse_pattern, allow_hyphen_values = true)]
    pub name: Option<Pattern>,
    /// File type.
    #[arg(long = "type", value_name = "KIND", value_enum)]
    pub kind: Option<FileType>,
    /// Size in bytes, K, M or G. `+10M` means more, `-10M` less.
    #[arg(long, value_name = "[+-]SIZE", value_parser = parse_size, allow_hyphen_values = true)]
    pub size: Option<Comparison>,
    /// Days since the content was modified, rounded down. `+7` means more, `-7` less.
    #[arg(long, value_name = "[+-]DAYS", value_parser = parse_days, allow_hyphen_values = true)]
    pub mtime: Option<Comparison>,
    /// Only files modified more recently than this file in the cluster.
    #[arg(long, value_name = "PATH")]
    pub newer: Option<PathBuf>,
    /// Search directories down to this depth; 0 is the path itself.
    #[arg(long = "maxdepth", visible_alias = "max-depth", value_name = "N")]
    pub max_depth: Option<usize>,
    /// Terminate each path with a NUL byte instead of a newline, for `xargs -0`.
    #[arg(long, conflicts_with = "json")]
    pub print0: bool,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileType {
    /// A regular file.
    #[value(name = "f", alias = "file")]
    File,
    /// A directory.
    #[value(name = "d", alias = "directory")]
    Directory,
    /// A symlink.
    #[value(name = "l", alias = "symlink")]
    Symlink,
    /// A named pipe.
    #[value(name = "p", alias = "fifo")]
    Fifo,
    /// A socket.
    #[value(name = "s", alias = "socket")]
    Socket,
    /// A character device.
    #[value(name = "c", alias = "char-device")]
    CharDevice,
    /// A block device.
    #[value(name = "b", alias = "block-device")]
    BlockDevice,
}

impl FileType {
    pub(crate) fn of(kind: FileKind) -> Self {
        match kind {
            FileKind::File => Self::File,
            FileKind::Directory => Self::Directory,
            FileKind::Symlink => Self::Symlink,
            FileKind::Fifo => Self::Fifo,
            FileKind::Socket => Self::Socket,
            FileKind::CharDevice => Self::CharDevice,
            FileKind::BlockDevice => Self::BlockDevice,
        }
    }
}

/// A condition for a number: `5`, `+5` for more, `-5` for less.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Equal(u64),
    More(u64),
    Less(u64),
}

impl Comparison {
    pub(crate) fn holds(self, value: u64) -> bool {
        match self {
            Self::Equal(wanted) => value == wanted,
            Self::More(wanted) => value > wanted,
            Self::Less(wanted) => value < wanted,
        }
    }
}

fn parse_pattern(text: &str) -> Result<Pattern, String> {
    // `Pattern` takes these three literally, so it would select other files than find(1) does.
    if text.contains("[^") {
        return Err("write `[!a-z]` to exclude characters".to_owned());
    }
    if text.contains("[[:") {
        return Err("write a range like `[A-Z]` instead of a class".to_owned());
    }
    if text.replace(r"[\]", "").contains('\\') {
        return Err(r"put a special character in brackets, like `[*]` or `[\]`".to_owned());
    }
    Pattern::new(text).map_err(|error| format!("{}: write a pattern like `*.[ch]`, and `[[]` for a bracket", error.msg))
}

pub fn parse_size(text: &str) -> Result<Comparison, String> {
    parse_comparison(text, |number| pando_grammar::size::parse(number.strip_suffix('c').unwrap_or(number)))
}

pub fn parse_days(text: &str) -> Result<Comparison, String> {
    parse_comparison(text, |days| match pando_grammar::duration::parse(days, DAY)?.as_nanos() {
        nanos if nanos.is_multiple_of(DAY.as_nanos()) => Ok((nanos / DAY.as_nanos()) as u64),
        _ => Err(format!("`{days}` is not a whole number of days: write one like 2 or 2d")),
    })
}

fn parse_comparison(text: &str, parse: impl Fn(&str) -> Result<u64, String>) -> Result<Comparison, String> {
    match text.split_at_checked(1) {
        Some(("+", number)) => parse(number).map(Comparison::More),
        Some(("-", number)) => parse(number).map(Comparison::Less),
        _ => parse(text).map(Comparison::Equal),
    }
}

/// Flags of `pando find` that users know with one dash.
const FIND_FLAGS: [&str; 7] = ["-name", "-type", "-size", "-mtime", "-newer", "-maxdepth", "-print0"];
/// Global flags and flags of `pando find` whose next word is their value.
const FLAGS_WITH_VALUE: [&str; 12] = [
    "--mons",
    "--credential",
    "--timeout",
    "--uid",
    "--gid",
    "--name",
    "--type",
    "--size",
    "--mtime",
    "--newer",
    "--maxdepth",
    "--max-depth",
];

/// Gives the flags of `find` their second dash, because clap reads `-name` as `-n -a -m -e`.
pub fn with_long_flags(line: impl Iterator<Item = OsString>) -> impl Iterator<Item = OsString> {
    let mut words: Vec<OsString> = line.collect();
    let mut is_find = false;
    let mut rest = words.iter_mut().skip(1);
    while let Some(word) = rest.next() {
        if is_find && FIND_FLAGS.iter().any(|flag| word == flag) {
            *word = format!("-{}", word.display()).into();
        }
        match word.to_str() {
            Some("--") => break,
            Some(flag) if FLAGS_WITH_VALUE.contains(&flag) => _ = rest.next(),
            Some(flag) if flag.starts_with('-') => {}
            Some("find") => is_find = true,
            // This word names another command.
            _ if !is_find => break,
            _ => {}
        }
    }
    words.into_iter()
}
