//! The CA of a run, and a certificate for each process, as the controllers issue them on Kubernetes.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use proto::access::Role;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256,
};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

/// A certificate and its key, as PEM.
struct SignedPair {
    certificate: String,
    key: String,
}

/// Signs the certificates of a run.
pub struct CertificateAuthority {
    directory: PathBuf,
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    /// Creates a CA whose files are in `directory`.
    ///
    /// # Errors
    /// If they cannot be written.
    pub fn create(directory: &Path) -> Result<Self> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name.push(DnType::CommonName, "test");
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let pem = params.self_signed(&key)?.pem();
        std::fs::write(directory.join("ca.pem"), &pem).context("write the CA")?;
        let (directory, issuer) = (directory.to_owned(), Issuer::new(params, key));
        Ok(Self { directory, pem, issuer })
    }

    /// Opens the CA that `kuik up` has created in `directory`.
    ///
    /// # Errors
    /// If its files cannot be read.
    pub fn open(directory: &Path) -> Result<Self> {
        let read = |name| std::fs::read_to_string(directory.join(name)).context("read the CA");
        let (pem, key) = (read("ca.pem")?, KeyPair::from_pem(&read("ca-key.pem")?)?);
        let (directory, issuer) = (directory.to_owned(), Issuer::from_ca_cert_pem(&pem, key)?);
        Ok(Self { directory, pem, issuer })
    }

    /// Creates a certificate for a process, and returns the section `tls` of its configuration.
    ///
    /// # Errors
    /// If its files cannot be written.
    pub fn issue(&self, role: Role, name: &str, address: Ipv4Addr) -> Result<String> {
        let path = |file: String| self.directory.join(file).display().to_string();
        let (ca, cert, key) = (
            path("ca.pem".to_owned()),
            path(format!("{name}.pem")),
            path(format!("{name}-key.pem")),
        );
        let pair = self.sign(name, vec![role.dns_name().to_owned(), address.to_string()])?;
        std::fs::write(&cert, pair.certificate).context("write a certificate")?;
        std::fs::write(&key, pair.key).context("write a key")?;
        Ok(format!("[tls]\nca = \"{ca}\"\ncert = \"{cert}\"\nkey = \"{key}\"\n"))
    }

    /// Creates the identity of a controller.
    ///
    /// # Errors
    /// If no key can be generated.
    pub fn controller(&self) -> Result<ClientTlsConfig> {
        let pair = self.sign("controller", vec![Role::Controller.dns_name().to_owned()])?;
        Ok(ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&self.pem))
            .identity(Identity::from_pem(pair.certificate, pair.key)))
    }

    fn sign(&self, name: &str, names: Vec<String>) -> Result<SignedPair> {
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(SignedPair {
            certificate: certificate.pem(),
            key: key.serialize_pem(),
        })
    }
}
