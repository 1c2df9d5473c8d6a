//! Mutual TLS for all connections (R72).
//!
//! | file | contents |
//! |---|---|
//! | `tls.rs` | [`TlsNet`], which adds TLS to another network |
//! | `accepted.rs` | the handshake of a server |
//! | `trusted.rs` | the end of connections whose peers are not trusted any more |
//! | `credential_file.rs` | the file of a credential, which may be replaced at any time |
//! | `credential.rs` | the content of such a file, and its checks |
//! | `chain.rs` | the authorities in such a file that are trusted |
//! | `https.rs` | the handshake of an HTTP port |
//! | `authority.rs` | [`Authority`], which signs credentials |
//! | `pinned.rs` | the handshake between the authority and a machine that joins |

mod accepted;
#[cfg(feature = "server")]
mod authority;
mod chain;
mod credential;
mod credential_file;
#[cfg(feature = "server")]
mod https;
#[cfg(feature = "server")]
mod pinned;
mod trusted;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use pando_proto::access::{AccessList, Identity};
use pando_proto::{Errno, Error, Reason};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::sync::watch;
use tokio_rustls::TlsConnector;

use self::accepted::Acceptor;
#[cfg(feature = "server")]
pub use self::authority::{Authority, DEFAULT_LIFETIME, Issued, PrivateKey};
use self::credential::Credential;
pub use self::credential::{DAEMON_DNS_NAME, date, expiry_warning};
use self::credential_file::CredentialFile;
pub use self::credential_file::{identity_in, read_secret};
#[cfg(feature = "server")]
pub(crate) use self::https::HttpsAcceptor;
#[cfg(feature = "server")]
pub use self::pinned::{Fingerprint, connect_to_authority};
use self::trusted::{Trusted, wait_until};
use crate::net::{BoxIo, Listener, Net, TcpNet};
use crate::rate_limited_log::RateLimitedLog;

/// Bytes that a small read takes from a socket. rustls begins with reads of 4 KiB; its larger ones need no copy.
const READ_BUFFER_BYTES: usize = 8 << 10;
/// Bytes that one system call may send. The default of rustls is 64 KiB.
const SEND_BUFFER_BYTES: usize = 256 << 10;
/// Time between two looks of a server at the file of its credential.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A network whose connections prove a credential, and are encrypted. It never connects without TLS. Its listeners also
/// accept connections without TLS, which have no identity.
pub struct TlsNet {
    below: Arc<dyn Net>,
    file: Arc<CredentialFile>,
    /// The newest list of revoked credentials that this process has seen.
    revocations: watch::Sender<Arc<AccessList>>,
}

/// Returns the network of this machine, with TLS if there is a credential.
///
/// Errors: as [`TlsNet::open`].
pub fn net_with(credential: Option<&Path>) -> Result<Arc<dyn Net>, Error> {
    match credential {
        Some(path) => Ok(Arc::new(TlsNet::open(Arc::new(TcpNet), path)?)),
        None => Ok(Arc::new(TcpNet)),
    }
}

impl TlsNet {
    /// Adds the credential in a file to a network.
    ///
    /// Errors: the file is missing or damaged, others can read it, or its certificate is not valid now.
    pub fn open(below: Arc<dyn Net>, path: &Path) -> Result<Self, Error> {
        Ok(Self { below, file: Arc::new(CredentialFile::open(path)?), revocations: watch::Sender::default() })
    }

    /// Returns the name of the credential and the keys of its authorities. A renewal keeps both.
    pub fn lasting_identity(&self) -> Vec<u8> {
        let credential = self.file.current();
        let mut identity = format!("{}\0", credential.identity.name).into_bytes();
        for authority in &credential.authorities.roots {
            identity.extend_from_slice(&authority.subject_public_key_info);
        }
        identity
    }

    /// Checks that the credential is that of a daemon. `osd.NAME` stands for the name of any OSD.
    pub(crate) fn check_daemon(&self, name: &str) -> Result<(), Error> {
        let credential = self.file.current();
        let own = &credential.identity.name;
        let cause = if own != name && !(name == "osd.NAME" && own.starts_with("osd.")) {
            format!("belongs to {own}, and this daemon is {name}: `pando secure issue {name}` makes the right one")
        } else if let Err(cause) = credential.check_server() {
            cause
        } else {
            return Ok(());
        };
        Err(credential_file::refused(self.file.path(), &cause))
    }
}

impl Net for TlsNet {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        let binding = self.below.bind(address);
        let failures = Mutex::new(RateLimitedLog::per_minute(10));
        let acceptor = Arc::new(Acceptor { file: Arc::clone(&self.file), failures });
        let checks = keep_checking(Arc::clone(&self.file));
        Box::pin(async move {
            let Listener { local, incoming } = binding.await?;
            let incoming = incoming.map(move |accepted| accepted.map(|io| Arc::clone(&acceptor).accept(io)));
            Ok(Listener { local, incoming: Box::pin(incoming.take_until(checks)) })
        })
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<BoxIo>> {
        let connecting = self.below.connect(address.clone());
        let below = Arc::clone(&self.below);
        let file = Arc::clone(&self.file);
        let revocations = self.revocations.subscribe();
        Box::pin(async move {
            let io = connecting.await?;
            let caller = Caller { file: &file, current: file.current(), revocations, address: &address };
            let mut outcome = caller.handshake(io, &caller.current).await;
            // The server may have changed to the other authority.
            if let Some(next) = file.held_back()
                && outcome.as_ref().err().and_then(tls_cause).is_some()
            {
                outcome = caller.handshake(below.connect(address.clone()).await?, &next).await;
            }
            outcome.map_err(|error| explain(error, &address, file.path()))
        })
    }

    fn look_up(&self, address: String) -> BoxFuture<'static, io::Result<()>> {
        self.below.look_up(address)
    }

    fn identity(&self) -> Option<Identity> {
        Some(self.file.current().identity.clone())
    }

    fn credential_path(&self) -> Option<&Path> {
        Some(self.file.path())
    }

    fn credential_problem(&self) -> Option<String> {
        self.file.problem()
    }

    fn refuse_revoked(&self, list: &Arc<AccessList>) {
        // Revocations are for good, so the longer list is the newer one.
        let count = |list: &AccessList| list.revoked_names.len() + list.revoked_serials.len();
        self.revocations.send_if_modified(|known| {
            let is_newer = count(list) > count(known);
            if is_newer {
                *known = Arc::clone(list);
            }
            is_newer
        });
    }
}

/// The client's end of a new connection.
struct Caller<'c> {
    file: &'c CredentialFile,
    /// The credential in use when the connection began.
    current: Arc<Credential>,
    revocations: watch::Receiver<Arc<AccessList>>,
    address: &'c str,
}

impl Caller<'_> {
    async fn handshake(&self, io: BoxIo, credential: &Credential) -> io::Result<BoxIo> {
        let connector = TlsConnector::from(Arc::clone(&credential.client));
        let io = BufReader::with_capacity(READ_BUFFER_BYTES, io);
        let mut stream = connector.connect(credential::daemon_name(), io).await?;
        stream.get_mut().1.set_buffer_limit(Some(SEND_BUFFER_BYTES));
        let (server, chain) = peer_of(stream.get_ref().1)?;
        if self.revocations.borrow().is_revoked(&server) {
            // The daemon may come back with a new credential, so this is no final refusal.
            let cause = format!("{} has a revoked credential of {}: give it a new one", self.address, server.name);
            return Err(io::Error::new(io::ErrorKind::ConnectionRefused, cause));
        }
        // In TLS 1.3, a server refuses a certificate only after the client's handshake has ended. Otherwise it sends its
        // HTTP/2 settings at once.
        stream.fill_buf().await?;
        let distrust = self.file.wait_for_distrust(Arc::clone(&self.current), chain);
        let revocation = wait_until(self.revocations.clone(), move |list| list.is_revoked(&server));
        Ok(BoxIo::new(Trusted::until(stream, async {
            tokio::select! {
                () = distrust => {}
                () = revocation => {}
            }
        })))
    }
}

/// Reads the file whenever it has changed. A server without new connections has to notice other authorities, too.
async fn keep_checking(file: Arc<CredentialFile>) {
    loop {
        tokio::time::sleep(FILE_CHECK_INTERVAL).await;
        file.current();
    }
}

/// Returns the identity and the certificates of the peer, after a handshake.
fn peer_of(connection: &rustls::CommonState) -> io::Result<(Identity, Vec<CertificateDer<'static>>)> {
    let chain = connection.peer_certificates().unwrap_or_default().to_vec();
    let identity = credential::identity_of(chain.first().ok_or(io::ErrorKind::InvalidData)?);
    let identity = identity.map_err(|cause| io::Error::other(rustls::Error::General(format!("the peer {cause}"))))?;
    Ok((identity, chain))
}

/// Returns random bytes from the operating system, for a secret key.
pub fn random_secret<const N: usize>() -> [u8; N] {
    let mut secret = [0; N];
    credential::provider().secure_random.fill(&mut secret).expect("the operating system has random bytes");
    secret
}

/// Returns the error of TLS behind an error of a connection, if there is one.
fn tls_cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Replaces an error of TLS by its cause and cure.
fn explain(error: io::Error, address: &str, path: &Path) -> io::Error {
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
    let Some(cause) = tls_cause(&error) else { return error };
    let file = path.display();
    let message = match cause {
        AlertReceived(AlertDescription::CertificateExpired) => {
            let cause = format!("is not valid by the clock of {address}: renew it, or correct the clocks");
            return io::Error::other(credential_file::refused(path, &cause));
        }
        AlertReceived(alert) => {
            format!("{address} refuses the credential {file} ({alert:?}): use one whose authority the daemon trusts")
        }
        InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            format!("{address} has another authority than {file}: use a credential of that cluster, or another address")
        }
        InvalidCertificate(CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. }) => {
            format!("the credential of {address} is not valid now: renew it there, or correct the clocks")
        }
        InvalidCertificate(cause) => format!("{address} has no certificate of a daemon ({cause}): check the address"),
        InvalidMessage(_) => {
            format!("{address} runs without a credential: leave out --credential and $PANDO_CREDENTIAL, or secure it")
        }
        other => format!("the TLS handshake with {address} has failed ({other}): check the address"),
    };
    io::Error::other(Error { errno: Errno::EPROTO, ..Error::new(Reason::InvalidRequest, message) })
}

#[cfg(test)]
mod tests;
