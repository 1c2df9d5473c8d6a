//! The files with the keys of S3 clients.
//!
//! A file has the lines `access_key = …`, `secret_key = …` and `user = UID:GID[,GID…]`. For a secured cluster, the text of
//! a credential follows. So the file is a credential too.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use pando_client::Caller;
use pando_rpc::tls::read_secret;
use rand::distr::{Alphanumeric, SampleString as _};

const SUFFIX: &str = ".key";
const PEM_START: &str = "-----BEGIN ";
const MAX_NAME_BYTES: usize = 64;
const MIN_SECRET_BYTES: usize = 16;

/// Returns a path for a message, which has one line.
pub(crate) fn shown(path: &Path) -> String {
    pando_proto::shown(path.as_os_str().as_encoded_bytes())
}

/// The key of an S3 client, and the identity that it has in the cluster. It has no `Debug`, so that no log shows it.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    /// The public part.
    pub access_key: String,
    /// The part that signs requests.
    pub secret_key: String,
    /// The POSIX user.
    pub user: Caller,
    /// The file with the credential for a secured cluster.
    pub credential: Option<PathBuf>,
}

impl Key {
    /// Makes a random key.
    pub fn generate(user: Caller, credential: Option<PathBuf>) -> Self {
        let random = |length| Alphanumeric.sample_string(&mut rand::rng(), length);
        Self { access_key: format!("PANDO{}", random(15).to_uppercase()), secret_key: random(40), user, credential }
    }

    /// Returns the user as `UID:GID[,GID…]`.
    pub fn user_text(&self) -> String {
        let groups = Vec::from_iter([&self.user.gid].into_iter().chain(&self.user.groups).map(u32::to_string));
        format!("{}:{}", self.user.uid, groups.join(","))
    }

    /// Reads a file. No error quotes its text.
    fn read(path: &Path) -> Result<Self, String> {
        let text = String::from_utf8(read_secret(path)?).map_err(|_| "is no text in UTF-8")?;
        if text.starts_with('\u{feff}') {
            return Err("begins with a byte order mark: save it as UTF-8 without one".to_owned());
        }
        let head = text.split(PEM_START).next().unwrap_or_default();
        let field = |wanted: &str| {
            let mut found =
                head.lines().filter_map(|line| line.split_once('=')).filter(|(name, _)| name.trim() == wanted);
            let value = found.next().filter(|_| found.next().is_none()).map(|(_, value)| value.trim().to_owned());
            value.ok_or_else(|| format!("needs one line `{wanted} = …`: make the file with `pando s3 key add`"))
        };
        let key = Self {
            access_key: field("access_key")?,
            secret_key: field("secret_key")?,
            user: pando_client::internal::parse_posix_user(&field("user")?)
                .map_err(|cure| format!("has an invalid user: {cure}"))?,
            credential: text.contains(PEM_START).then(|| path.to_owned()),
        };
        if !is_name(&key.access_key) || key.secret_key.len() < MIN_SECRET_BYTES {
            return Err("needs an access key of letters and digits, and a secret of 16 characters or more".to_owned());
        }
        Ok(key)
    }
}

fn is_name(text: &str) -> bool {
    text.len() <= MAX_NAME_BYTES
        && text.starts_with(|it: char| it.is_ascii_alphanumeric())
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it))
}

/// A directory with a file `NAME.key` for each key. The errors of its methods are texts for an administrator.
#[derive(Clone, Debug)]
pub struct KeyDirectory(pub PathBuf);

impl KeyDirectory {
    fn path_of(&self, name: &str) -> Result<PathBuf, String> {
        let rule = "the name of a key has up to 64 letters, digits and `._-`, and starts with a letter or a digit";
        if is_name(name) { Ok(self.0.join(format!("{name}{SUFFIX}"))) } else { Err(rule.to_owned()) }
    }

    /// Returns true for a fault of the machine, such as a lack of descriptors. It says nothing about the keys.
    pub(crate) fn is_failing(&self) -> bool {
        use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
        fs::read_dir(&self.0).is_err_and(|error| !matches!(error.kind(), NotFound | NotADirectory | PermissionDenied))
    }

    /// Reads all keys, by their names.
    pub fn read_all(&self) -> Result<BTreeMap<String, Result<Key, String>>, String> {
        let files = fs::read_dir(&self.0).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let files = files
            .map_err(|error| format!("{}: {error}; `pando s3 key add` makes a directory of keys", shown(&self.0)))?;
        let names = files.iter().filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(SUFFIX)?.to_owned()));
        let valid = names.filter(|name| is_name(name));
        Ok(valid.filter_map(|name| Some((name.clone(), self.read(&name).transpose()?))).collect())
    }

    /// Reads a key, if it exists.
    pub fn read(&self, name: &str) -> Result<Option<Key>, String> {
        let path = self.path_of(name)?;
        let may_exist = path.try_exists().unwrap_or(true);
        may_exist.then(|| Key::read(&path).map_err(|cause| format!("{} {cause}", shown(&path)))).transpose()
    }

    /// Stores a key with a copy of its credential. The file belongs to the owner of the directory.
    pub fn write(&self, name: &str, key: &Key) -> Result<(), String> {
        let path = self.path_of(name)?;
        let mut text =
            format!("access_key = {}\nsecret_key = {}\nuser = {}\n", key.access_key, key.secret_key, key.user_text());
        if let Some(file) = &key.credential {
            let pem = read_secret(file).map_err(|cause| format!("{} {cause}", shown(file)))?;
            let pem = String::from_utf8_lossy(&pem);
            text += &pem[pem.find(PEM_START).ok_or_else(|| format!("{} is no credential", shown(file)))?..];
        }
        let store = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
            let mut file = tempfile::NamedTempFile::new_in(&self.0)?;
            // Only root can give a file away.
            let _ = fchown(&file, Some(fs::metadata(&self.0)?.uid()), None);
            file.write_all(text.as_bytes())?;
            file.as_file().sync_all()?;
            file.persist(&path)?;
            self.sync()
        };
        store().map_err(|error| format!("{}: {error}", shown(&path)))
    }

    /// Removes a key.
    pub fn remove(&self, name: &str) -> Result<(), String> {
        let path = self.path_of(name)?;
        let removed = fs::remove_file(&path).and_then(|()| self.sync());
        removed.map_err(|error| format!("{}: {error}; `pando s3 key ls` shows the keys", shown(&path)))
    }

    fn sync(&self) -> io::Result<()> {
        fs::File::open(&self.0)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_named_as_the_cause_and_no_secret_is_shown() {
        let dir = tempfile::tempdir().unwrap();
        let keys = KeyDirectory(dir.path().to_owned());
        let key = Key::generate(Caller::default(), None);
        keys.write("ci", &key).unwrap();
        assert!(keys.read("ci").unwrap().as_ref() == Some(&key));

        let path = keys.path_of("ci").unwrap();
        fs::write(&path, format!("\u{feff}{}", fs::read_to_string(&path).unwrap())).unwrap();
        let error = keys.read("ci").err().unwrap();
        assert!(error.contains("byte order mark") && !error.contains(&key.secret_key), "{error}");
    }
}
