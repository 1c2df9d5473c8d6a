//! Atomic writes, and changes of single keys in configuration files. The other lines of such a file stay.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::Path;

use pando_rpc::directory;
use tempfile::NamedTempFile;

use crate::failure::{Failure, Result};

/// The modes of a configuration file, and of a file with a key.
pub const PUBLIC: u32 = 0o644;
pub const SECRET: u32 = 0o600;

#[derive(Clone, Copy, Debug)]
pub struct Owner {
    pub uid: u32,
    pub gid: u32,
}

/// Creates a directory and its parents, which anybody may enter whatever the umask is.
pub fn create_dir(dir: &Path) -> Result<()> {
    let missing = Vec::from_iter(dir.ancestors().take_while(|dir| !dir.exists()));
    let open = || missing.iter().try_for_each(|dir| fs::set_permissions(dir, Permissions::from_mode(0o755)));
    directory::create_durably(dir).and_then(|()| open()).map_err(|error| Failure::local(dir, &error))
}

/// Replaces a file durably. Readers never see a part.
pub fn write(path: &Path, text: &str, mode: u32, owner: Option<Owner>) -> Result<()> {
    let dir = path.parent().unwrap_or(path);
    create_dir(dir)?;
    let replace = || -> io::Result<()> {
        let mut file = NamedTempFile::new_in(dir)?;
        file.write_all(text.as_bytes())?;
        fchown(file.as_file(), owner.map(|it| it.uid), owner.map(|it| it.gid))?;
        file.as_file().set_permissions(Permissions::from_mode(mode))?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        directory::sync(dir)
    };
    replace().map_err(|error| Failure::local(path, &error))
}

/// Returns the text of a file, or `None` if there is no such file.
pub fn read(path: &Path) -> Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some).map_err(|error| Failure::local(path, &error)),
    }
}

/// Removes a file or a symlink, if it exists.
pub fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Failure::local(path, &error)),
        _ => Ok(()),
    }
}

/// Returns true if a directory has more than a new file system has.
pub fn has_content(dir: &Path) -> bool {
    fs::read_dir(dir).into_iter().flatten().flatten().any(|entry| entry.file_name() != "lost+found")
}

/// Returns the value of a line that sets a key.
pub fn value_of<'l>(line: &'l str, key: &str) -> Option<&'l str> {
    Some(line.trim_start().strip_prefix(key)?.trim_start().strip_prefix('=')?.trim())
}

/// Puts a line in the place of the one that sets its key, or else of an example in a comment. Otherwise it comes first,
/// because a key at the end of a TOML file would belong to the last table.
pub fn with_line(text: &str, key: &str, new: &str) -> String {
    let mut lines = Vec::from_iter(text.trim_start_matches('\u{feff}').lines());
    let setting = lines.iter().rposition(|line| value_of(line, key).is_some());
    let example = || lines.iter().position(|line| value_of(line.trim_start_matches('#'), key).is_some());
    match setting.or_else(example) {
        Some(at) => lines[at] = new,
        None => lines.insert(0, new),
    }
    lines.join("\n") + "\n"
}

fn set_lines<'k>(path: &Path, lines: impl DoubleEndedIterator<Item = (&'k str, String)>) -> Result<()> {
    let text = lines.rfold(read(path)?.unwrap_or_default(), |text, (key, line)| with_line(&text, key, &line));
    write(path, &text, PUBLIC, None)
}

/// Sets keys of a TOML file.
pub fn set_keys(path: &Path, keys: &[(&str, toml::Value)]) -> Result<()> {
    set_lines(path, keys.iter().map(|(key, value)| (*key, format!("{key} = {value}"))))
}

/// Sets variables in a file that shells and systemd read.
pub fn set_variables(path: &Path, variables: &[(&str, &str)]) -> Result<()> {
    set_lines(path, variables.iter().map(|(name, value)| (*name, format!("{name}={}", quoted(value)))))
}

/// Returns a word as a shell reads it.
pub fn quoted(word: &str) -> String {
    shlex::try_quote(word).unwrap_or_default().into_owned()
}
