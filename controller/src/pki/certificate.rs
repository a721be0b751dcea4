//! A certificate with its key, created by rcgen and read by x509-parser.

use std::time::Duration;

use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

/// Certificates are backdated by this much, because clocks differ between nodes.
const CLOCK_SKEW: Duration = Duration::from_secs(60 * 60);
/// Ten years. The CA is renewed after two thirds.
const CA_LIFETIME: Duration = Duration::from_secs(3650 * 24 * 60 * 60);
/// A year, renewed after two thirds: the controller may be down for four months.
const LEAF_LIFETIME: Duration = Duration::from_secs(365 * 24 * 60 * 60);

#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// rcgen could not create the certificate.
    #[error("cannot create certificate for {name}")]
    Make {
        /// Subject of the certificate.
        name: String,
        /// The error of rcgen.
        source: rcgen::Error,
    },
    /// The text is not PEM, not a certificate, or has no valid dates.
    #[error("certificate in secret {secret} cannot be read")]
    Read {
        /// Name of the Secret.
        secret: String,
    },
}

/// A certificate and its key, in PEM.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CertifiedKey {
    pub(crate) cert: String,
    pub(crate) key: String,
}

impl std::fmt::Debug for CertifiedKey {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("CertifiedKey")
            .field("key", &"hidden")
            .finish_non_exhaustive()
    }
}

/// The fields of a certificate that the controller checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CertificateInfo {
    pub(crate) subject: String,
    pub(crate) issuer: String,
    pub(crate) names: Vec<String>,
    pub(crate) begin: Timestamp,
    pub(crate) end: Timestamp,
}

impl CertificateInfo {
    /// Reads the first certificate in a PEM text.
    pub(crate) fn read(pem: &str) -> Option<Self> {
        let pem = Pem::iter_from_buffer(pem.as_bytes()).next()?.ok()?;
        let certificate = pem.parse_x509().ok()?;
        let validity = certificate.validity();
        let names = certificate.subject_alternative_name().ok()?.map(|extension| {
            let names = extension.value.general_names.iter();
            let dns = names.filter_map(|name| match name {
                GeneralName::DNSName(name) => Some((*name).to_owned()),
                _ => None,
            });
            dns.collect()
        });
        Some(Self {
            subject: certificate.subject().to_string(),
            issuer: certificate.issuer().to_string(),
            names: names.unwrap_or_default(),
            begin: Timestamp::from_second(validity.not_before.timestamp()).ok()?,
            end: Timestamp::from_second(validity.not_after.timestamp()).ok()?,
        })
    }

    /// Returns the time when two thirds of the lifetime are over.
    pub(crate) fn renew_at(&self) -> Timestamp {
        let life = self.end.as_second() - self.begin.as_second();
        Timestamp::from_second(self.begin.as_second() + life / 3 * 2).unwrap_or(self.begin)
    }
}

/// Creates a CA with a unique name, which distinguishes its certificates from those of other CAs.
pub(crate) fn create_ca(now: Timestamp) -> Result<CertifiedKey, CertificateError> {
    let key = create_key("authority")?;
    let id: String = ring::digest::digest(&ring::digest::SHA256, key.public_key_raw()).as_ref()[..8]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let name = format!("kube-image-keeper authority {id}");
    let mut params = params(&name, &[], now, CA_LIFETIME)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let certificate = params
        .self_signed(&key)
        .map_err(|source| CertificateError::Make { name, source })?;
    Ok(CertifiedKey {
        cert: certificate.pem(),
        key: key.serialize_pem(),
    })
}

/// Creates a certificate for a server and client with these DNS names, signed by `ca`.
pub(crate) fn create_certificate(
    name: &str,
    names: &[String],
    ca: &CertifiedKey,
    now: Timestamp,
) -> Result<CertifiedKey, CertificateError> {
    let failed = |source| CertificateError::Make {
        name: name.to_owned(),
        source,
    };
    let signing = KeyPair::from_pem(&ca.key).map_err(failed)?;
    let issuer = Issuer::from_ca_cert_pem(&ca.cert, signing).map_err(failed)?;
    let key = create_key(name)?;
    let mut params = params(name, names, now, LEAF_LIFETIME)?;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let certificate = params.signed_by(&key, &issuer).map_err(failed)?;
    Ok(CertifiedKey {
        cert: certificate.pem(),
        key: key.serialize_pem(),
    })
}

/// Creates a key on P-256. With rcgen's default, P-384, a handshake takes much more CPU time.
fn create_key(name: &str) -> Result<KeyPair, CertificateError> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|source| CertificateError::Make {
        name: name.to_owned(),
        source,
    })
}

fn params(name: &str, names: &[String], now: Timestamp, life: Duration) -> Result<CertificateParams, CertificateError> {
    let result = CertificateParams::new(names);
    let mut params = result.map_err(|source| CertificateError::Make {
        name: name.to_owned(),
        source,
    })?;
    params.distinguished_name.remove(DnType::CommonName);
    params.distinguished_name.push(DnType::CommonName, name);
    let begin = std::time::SystemTime::from(now) - CLOCK_SKEW;
    params.not_before = begin.into();
    params.not_after = (begin + life).into();
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Timestamp {
        "2026-11-23T00:00:00Z".parse().unwrap()
    }

    #[test]
    fn created_certificates_can_be_read() {
        let ca = create_ca(now()).unwrap();
        let names = ["webhook.kuik.internal".to_owned(), "f-webhook.kuik.svc".to_owned()];
        let leaf = create_certificate("f-webhook", &names, &ca, now()).unwrap();
        let (ca, leaf) = (
            CertificateInfo::read(&ca.cert).unwrap(),
            CertificateInfo::read(&leaf.cert).unwrap(),
        );
        assert_eq!(leaf.issuer, ca.subject);
        assert_eq!(leaf.names, names);
        assert!(leaf.begin < now() && now() < leaf.renew_at() && leaf.renew_at() < leaf.end);
        assert_eq!(leaf.end.as_second() - leaf.begin.as_second(), 365 * 24 * 3600);
    }

    #[test]
    fn keys_are_on_p256() {
        let key = KeyPair::from_pem(&create_ca(now()).unwrap().key).unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }

    #[test]
    fn each_ca_has_its_own_name() {
        let subject = || CertificateInfo::read(&create_ca(now()).unwrap().cert).unwrap().subject;
        assert_ne!(subject(), subject());
    }

    #[test]
    fn keys_are_not_shown() {
        let ca = create_ca(now()).unwrap();
        assert!(!format!("{ca:?}").contains("PRIVATE"));
    }

    #[test]
    fn damaged_certificates_are_not_read() {
        assert_eq!(CertificateInfo::read(""), None);
        assert_eq!(
            CertificateInfo::read("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"),
            None
        );
    }
}
