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
/// Root may let a group read its file. Kubernetes and systemd give secrets to other users in this way.
const GROUP_READ_BIT: u32 = 0o040;
/// The files in a TLS secret of Kubernetes, which cert-manager renews. The last one may be missing.
const SECRET_FILES: [&str; 3] = ["tls.key", "tls.crt", "ca.crt"];

/// The attributes that change when a file is written, replaced, or gets other permissions.
pub(super) type FileVersion = Vec<(u64, u64, i64, i64)>;

/// Returns the files of a credential. The first one has the key.
fn files_of(path: &Path) -> Vec<PathBuf> {
    if !path.join(SECRET_FILES[0]).exists() {
        return vec![path.to_owned()];
    }
    SECRET_FILES.iter().map(|name| path.join(name)).filter(|file| file.exists()).collect()
}

pub(super) fn version_of(path: &Path) -> Option<FileVersion> {
    let version = |found: Metadata| (found.ino(), found.len(), found.ctime(), found.ctime_nsec());
    files_of(path).iter().map(|file| fs::metadata(file).ok().map(version)).collect()
}

/// See the [module](self).
pub(super) struct CredentialFile {
    path: PathBuf,
    last_read: Mutex<LastRead>,
    /// The credential in use.
    valid: watch::Sender<Arc<Credential>>,
}

#[derive(Default)]
struct LastRead {
    version: Option<FileVersion>,
    /// The reason why that version is not in use.
    problem: Option<String>,
    /// That version, if it is valid, but the peers may not know its authority.
    held_back: Option<Arc<Credential>>,
}

/// Returns the error for a credential that cannot be used. `cause` ends the sentence.
pub(super) fn refused(path: &Path, cause: &str) -> Error {
    Error::credential_refused(format!("the credential {} {cause}", path.display()))
}

fn check_mode(path: &Path, found: &Metadata) -> Result<(), String> {
    let allowed = if found.uid() == 0 { GROUP_READ_BIT } else { 0 };
    if found.mode() & OTHERS_BITS & !allowed != 0 {
        return Err(format!(
            "is open to other users than its owner: run `chmod 600 {}`, or give a secret that root owns the mode 0440",
            path.display()
        ));
    }
    Ok(())
}

/// Reads a file with a private key, or the directory of a secret.
pub fn read_secret(path: &Path) -> Result<Vec<u8>, String> {
    let unreadable = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => "does not exist: check the path; `pando secure` makes credentials".to_owned(),
        _ => format!("cannot be read ({error}): give the file to the user that runs this program"),
    };
    let mut pem = Vec::new();
    for (index, file) in files_of(path).iter().enumerate() {
        // The open of a named pipe would block.
        let found = fs::metadata(file).map_err(unreadable)?;
        if !found.is_file() || found.len() > MAX_BYTES {
            return Err("is no small regular file: name a PEM file, as `pando secure` makes them".to_owned());
        }
        if index == 0 {
            check_mode(file, &found)?;
        } else {
            pem.push(b'\n');
        }
        File::open(file).and_then(|file| file.take(MAX_BYTES).read_to_end(&mut pem)).map_err(unreadable)?;
    }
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
    read_secret(path).and_then(|pem| Credential::parse(&pem)).map_err(|cause| refused(path, &cause))
}

fn warn_if_due(Identity { name, due, expires, .. }: &Identity) {
    if let Some(warning) = expiry_warning(name, *due, *expires) {
        tracing::warn!("{warning}");
    }
}

/// Returns true if the peers of `earlier` would probably refuse `renewed`: nobody has prepared a change of the authority.
/// An expired credential trusts not even itself, and has no peers left.
fn would_cut_off(earlier: &Credential, renewed: &Credential) -> bool {
    earlier.trusts(&earlier.key.cert) && !earlier.trusts(&renewed.key.cert) && !renewed.trusts(&earlier.key.cert)
}

impl CredentialFile {
    pub fn open(path: &Path) -> Result<Self, Error> {
        // The process may change its working directory.
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let last_read = Mutex::new(LastRead { version: version_of(&path), ..LastRead::default() });
        let credential = load(&path)?;
        warn_if_due(&credential.identity);
        Ok(Self { last_read, valid: watch::Sender::new(Arc::new(credential)), path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the credential for a new connection. While the file is missing or invalid, that is the last valid one.
    pub fn current(&self) -> Arc<Credential> {
        let version = version_of(&self.path);
        let mut last = self.last_read.lock();
        // Time alone can end a problem: the new certificate begins, or the earlier one ends.
        if last.version != version || last.problem.is_some() {
            let read = LastRead { version, ..self.renew() };
            if let Some(problem) = read.problem.as_ref().filter(|_| read.problem != last.problem) {
                tracing::warn!("{problem}; the earlier credential stays in use");
            }
            *last = read;
        }
        Arc::clone(&self.valid.borrow())
    }

    /// Reads the file, and uses it if that is safe.
    fn renew(&self) -> LastRead {
        let earlier = Arc::clone(&self.valid.borrow());
        match self.load_successor(&earlier) {
            Err(error) => LastRead { problem: Some(error.message), ..LastRead::default() },
            Ok(renewed) if would_cut_off(&earlier, &renewed) => {
                let cause = "has another authority than the credential in use: follow \"Change the authority\" in \
                             security.md, or restart all daemons with their new files";
                let problem = Some(refused(&self.path, cause).message);
                LastRead { problem, held_back: Some(Arc::new(renewed)), version: None }
            }
            Ok(renewed) => {
                tracing::info!(serial = renewed.identity.serial, "new connections use the renewed credential");
                warn_if_due(&renewed.identity);
                self.valid.send_replace(Arc::new(renewed));
                LastRead::default()
            }
        }
    }

    /// Returns the credential in the file, if it is not in use only because it has another authority.
    pub fn held_back(&self) -> Option<Arc<Credential>> {
        self.last_read.lock().held_back.clone()
    }

    /// Returns the reason why the file is not used in the state in which it was read last.
    pub fn problem(&self) -> Option<String> {
        self.last_read.lock().problem.clone()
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
            let message = format!("is not that of {name} any more: put a credential of {name} there");
            return Err(refused(&self.path, &message));
        }
        if earlier.check_server().is_ok() {
            renewed.check_server().map_err(|cause| refused(&self.path, &cause))?;
        }
        Ok(renewed)
    }
}
