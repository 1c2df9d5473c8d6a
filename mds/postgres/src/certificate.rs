//! [`Verifier`]: the check of a server's certificate.
//!
//! rustls follows the rules of the web. libpq accepts three more kinds of certificates, which the recipes in the manual of
//! PostgreSQL produce: a self-signed one that the user trusts, one of version 1, and one whose name is only in its subject.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, NameConstraints, SubjectAltName};
use x509_cert::{Certificate, TbsCertificate, Version};

/// The facts that a certificate has to prove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    Nothing,
    Issuer,
    IssuerAndName,
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Verifier {
    check: Check,
    trusted: Vec<CertificateDer<'static>>,
    /// The trusted certificates, as far as rustls can use them.
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

fn decode(certificate: &[u8]) -> Result<Certificate, Error> {
    Certificate::from_der(certificate).map_err(bad_encoding)
}

fn bad_encoding(_: x509_cert::der::Error) -> Error {
    CertificateError::BadEncoding.into()
}

fn check_validity(certificate: &TbsCertificate, now: UnixTime) -> Result<(), Error> {
    if now.as_secs() < certificate.validity().not_before.to_unix_duration().as_secs() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now.as_secs() > certificate.validity().not_after.to_unix_duration().as_secs() {
        return Err(CertificateError::Expired.into());
    }
    Ok(())
}

impl Verifier {
    pub fn new(check: Check, trusted: Vec<CertificateDer<'static>>, algorithms: WebPkiSupportedAlgorithms) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        Self { check, trusted, roots, algorithms }
    }

    fn decoded_issuers(&self) -> impl Iterator<Item = Certificate> {
        self.trusted.iter().filter_map(|issuer| decode(issuer).ok())
    }

    fn check_issuer(&self, own: &CertificateDer<'_>, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        if self.trusted.iter().any(|trusted| trusted == own) {
            return check_validity(decode(own)?.tbs_certificate(), now);
        }
        let Some(old) = decode(own).ok().filter(|own| own.tbs_certificate().version() == Version::V1) else {
            let own = ParsedCertificate::try_from(own)?;
            return verify_server_cert_signed_by_trust_anchor(&own, &self.roots, chain, now, self.algorithms.all);
        };
        let signed = old.tbs_certificate().to_der().map_err(bad_encoding)?;
        let has_signed = |issuer: &TbsCertificate| {
            let is_authority = issuer.version() == Version::V1
                || matches!(issuer.get_extension::<BasicConstraints>(), Ok(Some((_, constraints))) if constraints.ca);
            let key = issuer.subject_public_key_info().subject_public_key.raw_bytes();
            let mut ways = self.algorithms.all.iter();
            is_authority
                && issuer.subject() == old.tbs_certificate().issuer()
                && matches!(issuer.get_extension::<NameConstraints>(), Ok(None))
                && ways.any(|way| way.verify_signature(key, &signed, old.signature().raw_bytes()).is_ok())
        };
        if !self.decoded_issuers().any(|issuer| has_signed(issuer.tbs_certificate())) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        check_validity(old.tbs_certificate(), now)
    }

    /// Returns true if an issuer may certify only some names. rustls applies such a limit only to alternative names.
    fn has_limited_issuer<'c>(&self, own: &CertificateDer<'c>, chain: &[CertificateDer<'c>]) -> Result<bool, Error> {
        let sent = [own].into_iter().chain(chain).map(|sent| decode(sent)).collect::<Result<Vec<_>, _>>()?;
        let trusted: Vec<Certificate> = self.decoded_issuers().collect();
        Ok(sent.iter().chain(&trusted).map(|issuer| issuer.tbs_certificate()).any(|issuer| {
            sent.iter().any(|issued| issued.tbs_certificate().issuer() == issuer.subject())
                && !matches!(issuer.get_extension::<NameConstraints>(), Ok(None))
        }))
    }
}

/// Returns true if the subject of a certificate names the host.
fn has_common_name(own: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<bool, Error> {
    // RFC 6125, section 6.4.4: the subject counts only without an alternative name of the same kind.
    let decoded = decode(own)?;
    let own = decoded.tbs_certificate();
    let alternatives =
        own.get_extension::<SubjectAltName>().map_err(bad_encoding)?.map(|(_, names)| names.0).unwrap_or_default();
    let has_alternative = alternatives.iter().any(|alternative| match name {
        ServerName::IpAddress(_) => matches!(alternative, GeneralName::IpAddress(_)),
        _ => matches!(alternative, GeneralName::DnsName(_)),
    });
    let common_name = own.subject().iter().find(|attribute| attribute.oid == COMMON_NAME);
    Ok(!has_alternative && common_name.is_some_and(|common| names_host(common.value.value(), &name.to_str())))
}

/// Returns true if a name is that of the host. A leading `*` stands for one label.
fn names_host(name: &[u8], host: &str) -> bool {
    match (name.strip_prefix(b"*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest.as_bytes()),
        _ => name.eq_ignore_ascii_case(host.as_bytes()),
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.check != Check::Nothing {
            self.check_issuer(own, chain, now)?;
        }
        if self.check == Check::IssuerAndName
            && ParsedCertificate::try_from(own).and_then(|own| verify_server_name(&own, name)).is_err()
            && (!has_common_name(own, name)? || self.has_limited_issuer(own, chain)?)
        {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, own, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = decode(own)?.tbs_certificate().subject_public_key_info().to_der().map_err(bad_encoding)?;
        verify_tls13_signature_with_raw_key(message, &key.into(), signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
