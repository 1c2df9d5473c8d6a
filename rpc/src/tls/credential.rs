//! [`Credential`]: a key, its certificate, and the authorities that its holder trusts.
//!
//! Errors are the ends of sentences that begin with "the credential FILE". They never quote the file, which has a key.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use pando_proto::access::{Identity, Role, identity_of_host, parse_serial, renewal_due, reported_due};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc4519::{COMMON_NAME, ORGANIZATIONAL_UNIT_NAME};

use super::chain::is_trusted;

/// The DNS name in the certificates of daemons, and in no others. Callers verify it instead of an address.
pub const DAEMON_DNS_NAME: &str = "pando.internal";
/// The common name in the certificates of `mds.HOST`, whose organizational unit has the host. Clients of release 0.6
/// refuse a server named `mds.HOST`, but accept this name. No rank has its number.
pub(super) const COMMON_NAME_OF_HOSTS: &str = "mds.1024";
const HTTP2: &[u8] = b"h2";
/// Largest number of certificates in a file.
const MAX_CERTIFICATES: usize = 16;
const DAMAGED: &str = "is damaged: copy the file again, or issue a new one";

/// See the [module](self).
pub(super) struct Credential {
    pub identity: Identity,
    pub client: Arc<ClientConfig>,
    pub server: Arc<ServerConfig>,
    pub key: Arc<CertifiedKey>,
    pub authorities: Arc<RootCertStore>,
    server_verifier: Arc<WebPkiServerVerifier>,
    client_verifier: Arc<dyn ClientCertVerifier>,
}

/// The parts of a file, whether or not they are valid now.
pub(super) struct Parts {
    pub key: Arc<CertifiedKey>,
    pub others: Vec<CertificateDer<'static>>,
}

pub(super) fn daemon_name() -> ServerName<'static> {
    ServerName::try_from(DAEMON_DNS_NAME).expect("the name is valid")
}

pub(super) fn provider() -> Arc<CryptoProvider> {
    #[allow(deprecated, reason = "aws-lc, which has post-quantum algorithms, adds minutes to a build")]
    let mut provider = rustls::crypto::ring::default_provider();
    // This suite is the fastest on processors with AES instructions.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

/// Returns the day of a time in seconds since the Unix epoch, as `2030-12-31`.
pub fn date(seconds: u64) -> String {
    const END_OF_9999: u64 = 253_402_300_799;
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds.min(END_OF_9999)));
    time.to_string().chars().take_while(|c| *c != 'T').collect()
}

/// Returns a warning if the renewal of a holder's credential is overdue. `due` may be 0, as in a report.
pub fn expiry_warning(holder: &str, due: u64, expires: u64) -> Option<String> {
    let is_due = reported_due(due, expires) <= UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    is_due
        .then(|| format!("the credential of {holder} expires on {}: renew it with `pando secure issue`", date(expires)))
}

fn decode(certificate: &CertificateDer<'_>) -> Result<Certificate, String> {
    Certificate::from_der(certificate).map_err(|_| DAMAGED.to_owned())
}

/// Returns the only common name of a certificate's subject.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Result<String, String> {
    let cure = "has not exactly one common name: issue it with its identity as the common name";
    only_attribute(certificate, COMMON_NAME)?.ok_or_else(|| cure.to_owned())
}

/// Returns the value of an attribute if the certificate's subject has it exactly once.
fn only_attribute(certificate: &CertificateDer<'_>, oid: ObjectIdentifier) -> Result<Option<String>, String> {
    let decoded = decode(certificate)?;
    let mut found = decoded.tbs_certificate().subject().iter().filter(|attribute| attribute.oid == oid);
    Ok(match (found.next(), found.next()) {
        (Some(only), None) => Some(String::from_utf8_lossy(only.value.value()).into_owned()),
        _ => None,
    })
}

pub(super) fn identity_of(certificate: &CertificateDer<'_>) -> Result<Identity, String> {
    let mut name = common_name(certificate)?;
    if name == COMMON_NAME_OF_HOSTS
        && let Some(host) = only_attribute(certificate, ORGANIZATIONAL_UNIT_NAME)?
    {
        name = identity_of_host(&host).map_err(|cause| format!("has a wrong organizational unit: {cause}"))?;
    }
    Role::in_name(&name).map_err(|cause| format!("has a wrong common name: {cause}"))?;
    let content = decode(certificate)?.tbs_certificate().clone();
    let digits = hex::encode(content.serial_number().as_bytes());
    let serial = parse_serial(&digits).map_err(|_| "has no valid serial number: issue a new one".to_owned())?;
    let [begins, expires] =
        [content.validity().not_before, content.validity().not_after].map(|it| it.to_unix_duration().as_secs());
    Ok(Identity { name, serial, expires, due: renewal_due(begins, expires) })
}

impl Parts {
    /// Reads a PEM file. The parts may have any order, and text may stand between them.
    pub fn parse(pem: &[u8]) -> Result<Self, String> {
        // Editors on Windows add a byte order mark.
        let pem = pem.strip_prefix(b"\xef\xbb\xbf").unwrap_or(pem);
        let keys: Vec<_> = PrivateKeyDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(|_| DAMAGED)?;
        let mut others: Vec<_> = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(|_| DAMAGED)?;
        if others.len() > MAX_CERTIFICATES {
            return Err(format!("has more than {MAX_CERTIFICATES} certificates: keep only those of this cluster"));
        }
        let Ok([key]) = <[_; 1]>::try_from(keys) else {
            return Err(
                "needs exactly one private key, without a password, its certificate, and that of the authority, \
                        all in PEM format: use a file of `pando secure`"
                    .to_owned(),
            );
        };
        let key = provider().key_provider.load_private_key(key);
        let key =
            key.map_err(|_| "has a damaged or unsupported key: use P-256, P-384, Ed25519 or RSA from 2048 bits")?;
        let with_key =
            |certificate: &CertificateDer<'static>| CertifiedKey::new(vec![certificate.clone()], Arc::clone(&key));
        let own = others.iter().map(with_key).find(|certified| certified.keys_match().is_ok());
        let own = own.ok_or("has no certificate for its key: add that certificate, or issue a new credential")?;
        others.retain(|certificate| *certificate != own.cert[0]);
        Ok(Self { key: Arc::new(own), others })
    }

    /// Returns the authorities that sign for this cluster.
    fn authorities(&self) -> Result<RootCertStore, String> {
        let decoded = self.others.iter().map(|other| Ok(decode(other)?.tbs_certificate().clone()));
        let decoded = decoded.collect::<Result<Vec<_>, String>>()?;
        let own = decode(&self.key.cert[0])?.tbs_certificate().clone();
        let mut authorities = RootCertStore::empty();
        for (certificate, content) in self.others.iter().zip(&decoded) {
            if is_trusted(content, &own, &decoded) {
                authorities.add(certificate.clone()).map_err(|_| DAMAGED)?;
            }
        }
        if authorities.is_empty() {
            return Err("has no certificate of an authority beside its own: append authority.crt; if the file is \
                        authority.key, use a .pem file instead"
                .to_owned());
        }
        Ok(authorities)
    }
}

impl Credential {
    /// Reads a PEM file, and checks that its own authorities would accept it now.
    pub fn parse(pem: &[u8]) -> Result<Self, String> {
        let parts = Parts::parse(pem)?;
        let authorities = Arc::new(parts.authorities()?);
        let certificate = parts.key.cert[0].clone();
        let identity = identity_of(&certificate)?;
        let provider = provider();
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&authorities), Arc::clone(&provider));
        let client_verifier = client_verifier.build().map_err(|_| DAMAGED)?;
        let server_verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&authorities), Arc::clone(&provider));
        let server_verifier = server_verifier.build().map_err(|_| DAMAGED)?;
        client_verifier
            .verify_client_cert(&certificate, &[], UnixTime::now())
            .map_err(|error| explain(&error, &identity))?;

        let own = Arc::new(SingleCertAndKey::from(Arc::clone(&parts.key)));
        let versions = [&rustls::version::TLS13];
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions)
            .expect("the provider has TLS 1.3")
            .with_webpki_verifier(Arc::clone(&server_verifier))
            .with_client_cert_resolver(Arc::clone(&own) as _);
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .expect("the provider has TLS 1.3")
            .with_client_cert_verifier(Arc::clone(&client_verifier))
            .with_cert_resolver(own);
        client.alpn_protocols = vec![HTTP2.to_vec()];
        server.alpn_protocols = vec![HTTP2.to_vec()];
        // A resumed session would skip the checks of the certificates.
        client.resumption = Resumption::disabled();
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Ok(Self {
            identity,
            client: Arc::new(client),
            server: Arc::new(server),
            key: parts.key,
            authorities,
            server_verifier,
            client_verifier,
        })
    }

    /// Returns true if one of the authorities has signed the chain of a peer. Each credential is valid for a client.
    pub fn trusts(&self, chain: &[CertificateDer<'_>]) -> bool {
        let verify = |(own, others)| self.client_verifier.verify_client_cert(own, others, UnixTime::now());
        chain.split_first().is_some_and(|chain| verify(chain).is_ok())
    }

    /// Checks that callers would accept the credential as that of a daemon.
    pub fn check_server(&self) -> Result<(), String> {
        let checked =
            self.server_verifier.verify_server_cert(&self.key.cert[0], &[], &daemon_name(), &[], UnixTime::now());
        checked.map(drop).map_err(|_| {
            format!("is not valid for a server: issue it with the DNS name {DAEMON_DNS_NAME} and the usage serverAuth")
        })
    }
}

fn explain(error: &rustls::Error, identity: &Identity) -> String {
    let rustls::Error::InvalidCertificate(cause) = error else { return DAMAGED.to_owned() };
    match cause {
        CertificateError::ExpiredContext { .. } => {
            format!("has expired on {}: renew it with `pando secure issue {}`", date(identity.expires), identity.name)
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is valid only from {} on: correct the clock of this machine", date(not_before.as_secs()))
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is damaged, or was not signed by an authority in the file: append its direct issuer, or issue a new one"
                .to_owned()
        }
        other => format!("has a certificate that is not valid for a TLS client ({other}): issue a new one"),
    }
}
