//! TLS between the holder of the authority's key and a machine that has no credential yet (R185).
//!
//! The server presents the certificate of the authority itself, and the client compares it with the digest in its token.
//! No clock takes part, so that the server can tell a client that its clock is wrong.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme};
use sha2::{Digest as _, Sha256};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::credential::{daemon_name, provider};
use super::https::server_config;
use super::tls_cause;
use crate::net::BoxIo;

/// The SHA-256 digest of an authority's certificate.
pub type Fingerprint = [u8; 32];

pub(super) fn fingerprint_of(certificate: &CertificateDer<'_>) -> Fingerprint {
    Sha256::digest(certificate).into()
}

pub(super) async fn accept(key: Arc<CertifiedKey>, io: BoxIo) -> io::Result<BoxIo> {
    Ok(BoxIo::new(TlsAcceptor::from(Arc::new(server_config(key, None)?)).accept(io).await?))
}

/// Makes the handshake with the holder of an authority's key.
///
/// Errors: [`io::ErrorKind::PermissionDenied`] if the server has another authority; those of the connection.
pub async fn connect_to_authority(io: BoxIo, fingerprint: Fingerprint) -> io::Result<BoxIo> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinVerifier(fingerprint)))
        .with_no_client_auth();
    match TlsConnector::from(Arc::new(config)).connect(daemon_name(), io).await {
        Ok(stream) => Ok(BoxIo::new(stream)),
        Err(error) if matches!(tls_cause(&error), Some(rustls::Error::InvalidCertificate(_))) => {
            Err(io::ErrorKind::PermissionDenied.into())
        }
        Err(error) => Err(error),
    }
}

/// Accepts exactly one certificate, from a server that proves to have its key.
#[derive(Debug)]
struct PinVerifier(Fingerprint);

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if fingerprint_of(certificate) != self.0 {
            return Err(CertificateError::UnknownIssuer.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &provider().signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &provider().signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
