//! Local paths that begin with `~`. No shell expands it in a configuration file, or after `--flag=`.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};

/// Replaces a leading `~` by the home directory. An existing path in a directory with the name `~` stays in use.
pub fn expand_home(path: &Path) -> Result<PathBuf, String> {
    expand(path, Path::new(""), std::env::home_dir())
}

/// Returns a parser for flags that does the same as [`expand_home`].
pub fn parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| expand_home(&path))
}

fn expand(path: &Path, current_dir: &Path, home: Option<PathBuf>) -> Result<PathBuf, String> {
    let shown = path.display();
    if !path.as_os_str().as_encoded_bytes().starts_with(b"~") {
        return Ok(path.to_owned());
    }
    if current_dir.join(path).exists() {
        tracing::warn!("`{shown}` stays in use below the current directory, not the home directory: write ./{shown}");
        return Ok(path.to_owned());
    }
    match (path.strip_prefix("~"), home) {
        (Ok(rest), Some(home)) => Ok(home.join(rest)),
        _ => Err(format!("`{shown}` names no known home directory: write the whole path, like /var/lib/pando")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tilde_is_the_home_directory_unless_the_path_exists() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("~/old")).unwrap();
        let expand = |path: &str| expand(path.as_ref(), dir.path(), Some("/home/u".into()));
        for (path, expanded) in [("~/mon", "/home/u/mon"), ("~/old", "~/old"), ("a/~", "a/~"), ("./~/b", "./~/b")] {
            assert_eq!(expand(path), Ok(expanded.into()));
        }
        assert!(expand("~other/mon").unwrap_err().contains("whole path"));
    }
}
