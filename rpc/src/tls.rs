//! Mutual TLS for all connections (R72).
//!
//! | file | contents |
//! |---|---|
//! | `tls.rs` | [`TlsNet`], which adds TLS to another network |
//! | `accepted.rs` | the handshake of a server |
//! | `credential_file.rs` | the file of a credential, which may be replaced at any time |
//! | `credential.rs` | the content of such a file, and its checks |
//! | `authority.rs` | [`Authority`], which signs credentials |

mod accepted;
mod authority;
mod credential;
mod credential_file;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use pando_proto::access::Identity;
use pando_proto::{Errno, Error, Reason};
use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio_rustls::TlsConnector;

use self::accepted::Acceptor;
pub use self::authority::{Authority, DEFAULT_LIFETIME, Issued};
pub use self::credential::{DAEMON_DNS_NAME, date, expiry_warning};
use self::credential_file::CredentialFile;
pub use self::credential_file::identity_in;
use crate::net::{BoxIo, Listener, Net, TcpNet};
use crate::rate_limited_log::RateLimitedLog;

/// Bytes that one read takes from a socket. rustls alone would make a system call for each 4 KiB.
const READ_BUFFER_BYTES: usize = 32 << 10;

/// A network whose connections prove a credential, and are encrypted. It never connects without TLS. Its listeners also
/// accept connections without TLS, which have no identity.
pub struct TlsNet {
    below: Arc<dyn Net>,
    file: Arc<CredentialFile>,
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
        Ok(Self { below, file: Arc::new(CredentialFile::open(path)?) })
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
        Box::pin(async move {
            let Listener { local, incoming } = binding.await?;
            let incoming = incoming.map(move |accepted| accepted.map(|io| Arc::clone(&acceptor).accept(io)));
            Ok(Listener { local, incoming: Box::pin(incoming) })
        })
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<BoxIo>> {
        let connecting = self.below.connect(address.clone());
        let file = Arc::clone(&self.file);
        Box::pin(async move {
            let io = BufReader::with_capacity(READ_BUFFER_BYTES, connecting.await?);
            let handshake = async {
                let connector = TlsConnector::from(Arc::clone(&file.current().client));
                let mut stream = connector.connect(credential::daemon_name(), io).await?;
                // In TLS 1.3, a server refuses a certificate only after the client's handshake has ended. Otherwise it
                // sends its HTTP/2 settings at once.
                stream.fill_buf().await?;
                Ok(BoxIo::new(stream))
            };
            handshake.await.map_err(|error| explain(error, &address, file.path()))
        })
    }

    fn look_up(&self, address: String) -> BoxFuture<'static, io::Result<()>> {
        self.below.look_up(address)
    }

    fn identity(&self) -> Option<Identity> {
        Some(self.file.current().identity.clone())
    }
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
