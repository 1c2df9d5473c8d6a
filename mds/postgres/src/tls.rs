//! The TLS configuration that a URL asks for.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};

use pando_proto::{Error, Reason, Result};
use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::certificate::{Check, Verifier};
use crate::url::{SslMode, Url, in_home};

/// Each attempt to connect reads the files again, but the log names a missing one once.
static MISSING_CERTIFICATE: Once = Once::new();

/// Reads the certificates and keys of a URL.
pub(crate) fn connector(url: &Url) -> Result<MakeRustlsConnect> {
    #[allow(deprecated, reason = "aws-lc, which has post-quantum algorithms, adds minutes to a build")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let (check, trusted) = match url.ssl_mode {
        SslMode::Disable | SslMode::Allow | SslMode::Prefer => (Check::Nothing, Vec::new()),
        SslMode::VerifyCa => (Check::Issuer, trusted_certificates(url)?),
        SslMode::VerifyFull => (Check::IssuerAndName, trusted_certificates(url)?),
    };
    let verifier = Verifier::new(check, trusted, provider.signature_verification_algorithms);
    let versions = match url.get("ssl_min_protocol_version") {
        Some(version) if version.ends_with("1.3") => &[&rustls::version::TLS13],
        _ => rustls::DEFAULT_VERSIONS,
    };
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(versions)
        .map_err(|error| Error::new(Reason::Internal, error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match own_certificate(url, &provider)? {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    };
    config.enable_sni = url.get("sslsni") != Some("0");
    Ok(MakeRustlsConnect::new(config))
}

fn unusable(parameter: &str, file: &Path, cause: impl std::fmt::Display) -> Error {
    let message = format!(
        "cannot use {} as {parameter}: {cause}: name an unencrypted PEM file by its absolute path",
        file.display()
    );
    Error::new(Reason::Storage, message)
}

fn read_certificates(parameter: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    match CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(certificates) if certificates.is_empty() => Err(unusable(parameter, file, "it has no certificate")),
        outcome => outcome.map_err(|error| unusable(parameter, file, error)),
    }
}

/// Returns one of libpq's default files, if it exists.
fn default_file(name: &str) -> Option<PathBuf> {
    in_home(".postgresql").map(|dir| dir.join(name)).filter(|file| file.exists())
}

fn trusted_certificates(url: &Url) -> Result<Vec<CertificateDer<'static>>> {
    if let Some(list) = default_file("root.crl") {
        let message = format!("Pando cannot check the revocations in {}: remove that file", list.display());
        return Err(Error::new(Reason::Storage, message));
    }
    let is_system = url.get("sslrootcert") == Some("system");
    if let Some(file) = url.file("sslrootcert").filter(|_| !is_system) {
        return read_certificates("sslrootcert", &file);
    }
    let mut trusted = match default_file("root.crt").filter(|_| !is_system) {
        Some(file) => read_certificates("sslrootcert", &file)?,
        None => Vec::new(),
    };
    // A public authority certifies anybody, so it counts only together with the name.
    if url.ssl_mode == SslMode::VerifyFull {
        trusted.extend(rustls_native_certs::load_native_certs().certs);
    }
    if trusted.is_empty() {
        let message = "no certificate is trusted: name the server's certificate, or its issuer, in sslrootcert=FILE";
        return Err(Error::new(Reason::Storage, message));
    }
    Ok(trusted)
}

/// Reads the certificate of this client. A default file that is unusable counts as missing.
fn own_certificate(url: &Url, provider: &CryptoProvider) -> Result<Option<CertifiedKey>> {
    let read = |file: PathBuf| {
        let chain = read_certificates("sslcert", &file)?;
        let key_file = url.file("sslkey").or_else(|| in_home(".postgresql/postgresql.key")).unwrap_or(file);
        let key = PrivateKeyDer::from_pem_file(&key_file).map_err(|error| unusable("sslkey", &key_file, error))?;
        let key = provider.key_provider.load_private_key(key).map_err(|error| unusable("sslkey", &key_file, error))?;
        Ok(CertifiedKey::new(chain, key))
    };
    match url.file("sslcert") {
        _ if url.ssl_mode == SslMode::Disable => Ok(None),
        Some(file) if !file.exists() => {
            // libpq goes on too, and the server decides whether it needs a certificate.
            MISSING_CERTIFICATE
                .call_once(|| tracing::warn!("sslcert has no effect: {} does not exist", file.display()));
            Ok(None)
        }
        Some(file) => read(file).map(Some),
        None => {
            let warn = |error: &Error| tracing::warn!("{}", error.message);
            Ok(default_file("postgresql.crt").and_then(|file| read(file).inspect_err(warn).ok()))
        }
    }
}
