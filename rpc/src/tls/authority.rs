//! [`Authority`]: the key that signs the credentials of one cluster, in a directory with the credentials themselves.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use pando_proto::access::{ANONYMOUS, Identity, Role, host_in_identity};
use pando_proto::{Error, Reason};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SignatureAlgorithm,
};
use rustls::sign::CertifiedKey;
use tempfile::{NamedTempFile, PersistError};

use super::credential::{COMMON_NAME_OF_HOSTS, DAEMON_DNS_NAME, Parts, common_name, date, identity_of};
use super::credential_file::read_secret;
use super::pinned::{self, Fingerprint};
use crate::net::BoxIo;

const DAY: Duration = Duration::from_secs(86_400);
/// The time for which a credential is valid, unless the administrator chooses another one.
pub const DEFAULT_LIFETIME: Duration = DAY.saturating_mul(3650);
const AUTHORITY_LIFETIME: Duration = DAY.saturating_mul(36_500);
/// The file with the key and the certificate of the authority.
const KEY_FILE: &str = "authority.key";
/// The file with the certificate alone, for a change of the authority.
const CERTIFICATE_FILE: &str = "authority.crt";
/// The file that lists all credentials, so that a lost one can be revoked.
const ISSUED_FILE: &str = "issued.txt";
const CERTIFICATE_BEGIN: &str = "-----BEGIN CERTIFICATE-----";

/// The authority of a cluster, which issues credentials.
pub struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    /// The certificate of the authority, in PEM format.
    certificate: String,
    /// The key and the certificate in the form that handshakes need.
    certified: Arc<CertifiedKey>,
}

/// The key of a credential, made on the machine that keeps it.
pub struct PrivateKey(KeyPair);

impl PrivateKey {
    /// Makes a key.
    ///
    /// Errors: the operating system has no random bytes.
    pub fn generate() -> Result<Self, Error> {
        new_key().map(Self)
    }

    /// Reads a key that [`pem`](Self::pem) has written.
    pub fn from_pem(text: &str) -> Option<Self> {
        KeyPair::from_pem(text).ok().map(Self)
    }

    /// Returns the key as the beginning of a credential file.
    pub fn pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// Returns the public key, for [`Authority::certify`].
    pub fn public(&self) -> &[u8] {
        self.0.der_bytes()
    }
}

/// A public P-256 key, as an uncompressed point (SEC 1, section 2.3.3).
struct PublicKey<'k>(&'k [u8]);

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// A new credential.
#[derive(Debug)]
pub struct Issued {
    /// The file of the credential.
    pub path: PathBuf,
    /// The holder of the credential.
    pub identity: Identity,
}

fn invalid(message: String) -> Error {
    Error::new(Reason::InvalidRequest, message)
}

fn cannot_write(path: &Path, error: &io::Error) -> Error {
    Error::new(Reason::Storage, format!("cannot write {}: {error}", path.display()))
}

/// Returns a P-256 key. With rcgen's default, P-384, a handshake takes ten times the CPU time.
fn new_key() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(cannot_sign)
}

fn cannot_sign(error: rcgen::Error) -> Error {
    Error::new(Reason::Internal, format!("cannot make a certificate: {error}"))
}

/// Returns the content of a certificate. It is valid since yesterday, because clocks differ.
fn params(name: &str, dns_names: Vec<String>, lifetime: Duration) -> Result<CertificateParams, Error> {
    let now = rcgen::date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap_or_default();
    let mut params = CertificateParams::new(dns_names).map_err(cannot_sign)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = now - DAY;
    params.not_after = now + lifetime.min(AUTHORITY_LIFETIME);
    Ok(params)
}

fn authority_params(name: &str) -> Result<CertificateParams, Error> {
    let mut params = params(name, Vec::new(), AUTHORITY_LIFETIME)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(params)
}

/// Writes a file that only its owner can read, and lets `publish` give it its name. So readers never see a part.
fn write_secret(
    dir: &Path,
    text: &str,
    publish: impl FnOnce(NamedTempFile) -> Result<File, PersistError>,
) -> io::Result<()> {
    let mut file = NamedTempFile::new_in(dir)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    publish(file)?;
    crate::directory::sync(dir)
}

impl Authority {
    /// True if a directory has an authority.
    pub fn exists_in(dir: &Path) -> bool {
        dir.join(KEY_FILE).exists()
    }

    /// Creates an authority, and its directory if that is missing.
    ///
    /// Errors: the directory has an authority already, or cannot be written.
    pub fn create(dir: &Path) -> Result<Self, Error> {
        let key = new_key()?;
        // Two authorities in one file need different names.
        let suffix = hex::encode(key.der_bytes().last_chunk::<8>().expect("a public key has more than 8 bytes"));
        let params = authority_params(&format!("Pando authority {suffix}"))?;
        let certificate = params.self_signed(&key).map_err(cannot_sign)?.pem();
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(|error| cannot_write(dir, &error))?;
        let path = dir.join(KEY_FILE);
        match write_secret(dir, &(key.serialize_pem() + &certificate), |file| file.persist_noclobber(&path)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                let dir = dir.display();
                return Err(invalid(format!("{dir} has an authority already: `pando secure issue` adds credentials")));
            }
            written => written.map_err(|error| cannot_write(&path, &error))?,
        }
        let path = dir.join(CERTIFICATE_FILE);
        fs::write(&path, &certificate).map_err(|error| cannot_write(&path, &error))?;
        Self::open(dir)
    }

    /// Opens an authority that [`create`](Self::create) has made.
    ///
    /// Errors: the directory has none, or its file is damaged or open to other users.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        let path = dir.join(KEY_FILE);
        if !Self::exists_in(dir) {
            let dir = dir.display();
            return Err(invalid(format!(
                "{dir} has no {KEY_FILE}: name the directory of `pando secure init` with --dir"
            )));
        }
        let unusable = |cause: String| invalid(format!("the authority {} {cause}", path.display()));
        let changed = || unusable("is not as `pando secure init` has written it: restore the file".to_owned());
        let pem = read_secret(&path).map_err(unusable)?;
        let certified = Parts::parse(&pem).map_err(|_| changed())?.key;
        let name = common_name(&certified.cert[0]).map_err(|_| changed())?;
        let text = String::from_utf8_lossy(&pem);
        let (key, certificate) = text.split_at(text.find(CERTIFICATE_BEGIN).ok_or_else(changed)?);
        let issuer = Issuer::new(authority_params(&name)?, KeyPair::from_pem(key).map_err(|_| changed())?);
        Ok(Self { dir: dir.to_owned(), issuer, certificate: certificate.to_owned(), certified })
    }

    /// Returns the digest by which a machine without a credential recognizes this authority.
    pub fn fingerprint(&self) -> Fingerprint {
        pinned::fingerprint_of(&self.certified.cert[0])
    }

    /// Makes the handshake with a caller of [`connect_to_authority`](super::connect_to_authority).
    ///
    /// Errors: those of the connection.
    pub async fn accept(&self, io: BoxIo) -> io::Result<BoxIo> {
        pinned::accept(Arc::clone(&self.certified), io).await
    }

    /// Returns the path of the credential with a name.
    pub fn path_of(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.pem"))
    }

    /// Checks that a credential may have this name, and returns the role in it.
    ///
    /// Errors: the name is invalid.
    pub fn check_name(name: &str) -> Result<Option<Role>, Error> {
        if name == ANONYMOUS {
            return Err(invalid(format!("{ANONYMOUS} stands for callers without a credential: choose another name")));
        }
        Role::in_name(name).map_err(invalid)
    }

    /// Writes a credential with a new key. It replaces the file of an earlier one, which stays valid.
    ///
    /// Errors: the name is invalid, or the directory cannot be written.
    pub fn issue(&self, name: &str, lifetime: Duration) -> Result<Issued, Error> {
        let key = PrivateKey::generate()?;
        let (identity, certificates) = self.certify(name, key.public(), lifetime)?;
        let path = self.path_of(name);
        let text = key.pem() + &certificates;
        write_secret(&self.dir, &text, |file| file.persist(&path)).map_err(|error| cannot_write(&path, &error))?;
        Ok(Issued { path, identity })
    }

    /// Signs the public part of a [`PrivateKey`]. Returns the holder, and the text that follows the key in its credential.
    ///
    /// Errors: as [`issue`](Self::issue).
    pub fn certify(&self, name: &str, public_key: &[u8], lifetime: Duration) -> Result<(Identity, String), Error> {
        let is_daemon = Self::check_name(name)?.is_some_and(Role::is_daemon);
        let mut params = params(name, if is_daemon { vec![DAEMON_DNS_NAME.to_owned()] } else { Vec::new() }, lifetime)?;
        if let Some(host) = host_in_identity(name) {
            params.distinguished_name.push(DnType::CommonName, COMMON_NAME_OF_HOSTS);
            params.distinguished_name.push(DnType::OrganizationalUnitName, host);
        }
        params.is_ca = IsCa::ExplicitNoCa;
        // RFC 5280, section 4.2.1.1.
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if is_daemon {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let certificate = params.signed_by(&PublicKey(public_key), &self.issuer).map_err(cannot_sign)?;
        let identity = identity_of(certificate.der()).map_err(|cause| invalid(format!("the credential {cause}")))?;
        self.record(&identity)?;
        Ok((identity, certificate.pem() + &self.certificate))
    }

    fn record(&self, identity: &Identity) -> Result<(), Error> {
        let path = self.dir.join(ISSUED_FILE);
        let line = format!("{} {} {}\n", identity.name, identity.serial, date(identity.expires));
        let file = File::options().create(true).append(true).open(&path);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()).and_then(|()| file.sync_all()));
        written.map_err(|error| cannot_write(&path, &error))
    }
}
