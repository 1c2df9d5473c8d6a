//! [`HttpsAcceptor`]: the handshake of an HTTP port. Prometheus has a certificate of the cluster, and a browser has none.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pando_proto::access::Identity;
use pando_proto::{Error, Reason};
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::server::{Acceptor, NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio_rustls::LazyConfigAcceptor;

use super::accepted::HANDSHAKE_RECORD;
use super::credential::{Credential, DAEMON_DNS_NAME, Parts, provider};
use super::credential_file::{CredentialFile, FileVersion, read_secret, version_of};
use super::peer_of;
use crate::net::{BoxIo, Io};

const ANSWER_WITHOUT_TLS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\nThis port needs TLS: use https://\n";

/// See the [module](self). At least one of the two files is set.
pub(crate) struct HttpsAcceptor {
    credential: Option<CredentialFile>,
    certificate: Option<CertificateFile>,
}

/// The file of `--http-cert`. A renewal replaces it, and new connections use the new one.
struct CertificateFile {
    path: PathBuf,
    /// The version that was read last, and the last valid content.
    last_read: Mutex<(Option<FileVersion>, Arc<CertifiedKey>)>,
}

impl CertificateFile {
    fn open(path: &Path) -> Result<Self, Error> {
        // The process may change its working directory.
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        Ok(Self { last_read: Mutex::new((version_of(&path), Self::load(&path)?)), path })
    }

    fn load(path: &Path) -> Result<Arc<CertifiedKey>, Error> {
        let refuse =
            |cause: &str| Error::new(Reason::InvalidRequest, format!("--http-cert: {} {cause}", path.display()));
        path.exists().ok_or_else(|| refuse("does not exist: check the path"))?;
        let pem = read_secret(path).map_err(|cause| refuse(&cause))?;
        let Parts { key, others } = Parts::parse(&pem).map_err(|_| {
            refuse("needs one key without a password, and its certificates: join their PEM files with cat")
        })?;
        Ok(Arc::new(CertifiedKey::new([key.cert.clone(), others].concat(), Arc::clone(&key.key))))
    }

    fn current(&self) -> Arc<CertifiedKey> {
        let version = version_of(&self.path);
        let (known, key) = &mut *self.last_read.lock();
        if std::mem::replace(known, version.clone()) != version {
            match Self::load(&self.path) {
                Ok(renewed) => *key = renewed,
                Err(error) => tracing::warn!("{}; the earlier certificate stays in use", error.message),
            }
        }
        Arc::clone(key)
    }
}

impl HttpsAcceptor {
    /// Returns `None` if there is neither a credential nor a certificate.
    pub fn open(credential: Option<&Path>, certificate: Option<&Path>) -> Result<Option<Self>, Error> {
        let credential = credential.map(CredentialFile::open).transpose()?;
        let certificate = certificate.map(CertificateFile::open).transpose()?;
        Ok((credential.is_some() || certificate.is_some()).then_some(Self { credential, certificate }))
    }

    /// Makes the handshake. Returns the connection, and the identity of a peer with a certificate.
    pub async fn accept(&self, io: impl Io) -> io::Result<(BoxIo, Option<Identity>)> {
        let mut io = BufReader::new(io);
        if io.fill_buf().await?.first() != Some(&HANDSHAKE_RECORD) {
            io.write_all(ANSWER_WITHOUT_TLS).await?;
            return Err(io::ErrorKind::InvalidData.into());
        }
        let start = LazyConfigAcceptor::new(Acceptor::default(), io).await?;
        let credential = self.credential.as_ref().map(CredentialFile::current);
        let asks_for_daemon = start.client_hello().server_name() == Some(DAEMON_DNS_NAME);
        let own = credential.as_ref().map(|credential| Arc::clone(&credential.key));
        let public = self.certificate.as_ref().map(CertificateFile::current);
        let key = if asks_for_daemon { own.or(public) } else { public.or(own) };
        let config = server_config(key.ok_or(io::ErrorKind::NotFound)?, credential.as_deref())?;
        let stream = start.into_stream(Arc::new(config)).await?;
        let identity = peer_of(stream.get_ref().1).ok().map(|(identity, _)| identity);
        Ok((BoxIo::new(stream), identity))
    }
}

pub(super) fn server_config(key: Arc<CertifiedKey>, credential: Option<&Credential>) -> io::Result<ServerConfig> {
    let verifier = match credential {
        Some(credential) => {
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&credential.authorities), provider())
                .allow_unauthenticated()
                .build()
                .map_err(io::Error::other)?
        }
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    // A resumed session would skip the checks of the certificates.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
