//! [`CredentialFile`]: a credential on disk. A renewal replaces the file, and new connections use the new one.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pando_proto::Error;
use pando_proto::access::Identity;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

use super::credential::{Credential, Parts, expiry_warning, identity_of};
use super::trusted::wait_until;

/// Largest size of a file.
const MAX_BYTES: u64 = 256 << 10;
/// The permissions of the group and of others.
const OTHERS_BITS: u32 = 0o077;

/// The attributes that change when a file is written, replaced, or gets other permissions.
pub(super) type FileVersion = (u64, u64, i64, i64);

pub(super) fn version_of(path: &Path) -> Option<FileVersion> {
    let found = fs::metadata(path).ok()?;
    Some((found.ino(), found.len(), found.ctime(), found.ctime_nsec()))
}

/// See the [module](self).
pub(super) struct CredentialFile {
    path: PathBuf,
    /// The version that was read last, and the reason why that version is not used.
    last_read: Mutex<(Option<FileVersion>, Option<String>)>,
    /// The last valid credential.
    valid: watch::Sender<Arc<Credential>>,
}

/// Returns the error for a credential that cannot be used. `cause` ends the sentence.
pub(super) fn refused(path: &Path, cause: &str) -> Error {
    Error::credential_refused(format!("the credential {} {cause}", path.display()))
}

fn check_file(path: &Path, found: &Metadata) -> Result<(), String> {
    if !found.is_file() || found.len() > MAX_BYTES {
        return Err("is no small regular file: name a PEM file, as `pando secure` makes them".to_owned());
    }
    if found.mode() & OTHERS_BITS != 0 {
        return Err(format!("is open to other users than its owner: run `chmod 600 {}`", path.display()));
    }
    Ok(())
}

/// Reads a file with a private key.
pub(super) fn read_secret(path: &Path) -> Result<Vec<u8>, String> {
    let unreadable = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => "does not exist: check the path; `pando secure` makes credentials".to_owned(),
        _ => format!("cannot be read ({error}): give the file to the user that runs this program"),
    };
    // The open of a named pipe would block.
    check_file(path, &fs::metadata(path).map_err(unreadable)?)?;
    let mut pem = Vec::new();
    File::open(path).and_then(|file| file.take(MAX_BYTES).read_to_end(&mut pem)).map_err(unreadable)?;
    Ok(pem)
}

/// Returns the identity in a credential, also if it has expired.
///
/// Errors: the file is missing or damaged, or others can read it.
pub fn identity_in(path: &Path) -> Result<Identity, Error> {
    let parts = read_secret(path).and_then(|pem| Parts::parse(&pem));
    parts.and_then(|parts| identity_of(&parts.key.cert[0])).map_err(|cause| refused(path, &cause))
}

fn load(path: &Path) -> Result<Credential, Error> {
    let credential =
        read_secret(path).and_then(|pem| Credential::parse(&pem)).map_err(|cause| refused(path, &cause))?;
    if let Some(warning) = expiry_warning(&credential.identity.name, credential.identity.expires) {
        tracing::warn!("{warning}");
    }
    Ok(credential)
}

impl CredentialFile {
    pub fn open(path: &Path) -> Result<Self, Error> {
        // The process may change its working directory.
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let version = version_of(&path);
        Ok(Self { last_read: Mutex::new((version, None)), valid: watch::Sender::new(Arc::new(load(&path)?)), path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the credential for a new connection. While the file is missing or invalid, that is the last valid one.
    pub fn current(&self) -> Arc<Credential> {
        let version = version_of(&self.path);
        let (known, problem) = &mut *self.last_read.lock();
        if std::mem::replace(known, version) != version {
            let earlier = Arc::clone(&self.valid.borrow());
            match self.load_successor(&earlier) {
                Ok(renewed) => {
                    tracing::info!(serial = renewed.identity.serial, "new connections use the renewed credential");
                    self.valid.send_replace(Arc::new(renewed));
                    *problem = None;
                }
                Err(error) => {
                    tracing::warn!("{}; the earlier credential stays in use", error.message);
                    *problem = Some(error.message);
                }
            }
        }
        Arc::clone(&self.valid.borrow())
    }

    /// Returns the reason why the file is not used in the state in which it was read last.
    pub fn problem(&self) -> Option<String> {
        self.last_read.lock().1.clone()
    }

    /// Waits until a later credential does not trust a peer that `checked` has trusted.
    pub fn wait_for_distrust(
        &self,
        checked: Arc<Credential>,
        chain: Vec<CertificateDer<'static>>,
    ) -> impl Future<Output = ()> + use<> {
        wait_until(self.valid.subscribe(), move |later| !std::ptr::eq(later, &*checked) && !later.trusts(&chain))
    }

    fn load_successor(&self, earlier: &Credential) -> Result<Credential, Error> {
        let renewed = load(&self.path)?;
        let name = &earlier.identity.name;
        // Sessions belong to their identity, and so do the numbers of daemons.
        if renewed.identity.name != *name {
            return Err(refused(
                &self.path,
                &format!("is not that of {name} any more: put a credential of {name} there"),
            ));
        }
        if earlier.check_server().is_ok() {
            renewed.check_server().map_err(|cause| refused(&self.path, &cause))?;
        }
        Ok(renewed)
    }
}
