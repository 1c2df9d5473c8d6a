//! Local paths that begin with `~`. No shell expands it in a configuration file, or after `--flag=`.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};

/// Replaces a leading `~` by the home directory.
pub fn expand_home(path: &Path) -> Result<PathBuf, String> {
    expand(path, std::env::home_dir())
}

/// The variable that names the file of a credential.
pub const CREDENTIAL_VARIABLE: &str = "PANDO_CREDENTIAL";

/// Returns the credential that a flag or a configuration file names, or else `$PANDO_CREDENTIAL`. The path is absolute.
pub fn choose_credential(named: Option<&Path>) -> Result<Option<PathBuf>, String> {
    let variable = std::env::var_os(CREDENTIAL_VARIABLE).filter(|path| !path.is_empty());
    let Some(path) = named.or(variable.as_deref().map(Path::new)) else { return Ok(None) };
    let path = std::path::absolute(expand_home(path)?);
    path.map(Some).map_err(|error| format!("the path of the credential is invalid ({error}): name a file"))
}

/// Returns a parser for flags that does the same as [`expand_home`].
pub fn parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| expand_home(&path))
}

fn expand(path: &Path, home: Option<PathBuf>) -> Result<PathBuf, String> {
    let shown = path.display();
    if !path.as_os_str().as_encoded_bytes().starts_with(b"~") {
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
    fn only_a_leading_tilde_is_the_home_directory() {
        let expand = |path: &str| expand(path.as_ref(), Some("/home/u".into()));
        for (path, expanded) in [("~/mon", "/home/u/mon"), ("a/~", "a/~"), ("./~/b", "./~/b")] {
            assert_eq!(expand(path), Ok(expanded.into()));
        }
        assert!(expand("~other/mon").unwrap_err().contains("whole path"));
    }
}
