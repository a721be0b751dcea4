//! The private CA of a cluster of `kuik up`, and a certificate for each cache node, the proxy and `kuik up` itself.
//!
//! The CA is created once and stored. The certificates are replaced at each start, which takes milliseconds, so none is
//! ever about to expire. They are valid for loopback names only.

use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};

use proto::access::Role;
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use crate::local::child_config::TlsSection;
use crate::local::data_dir::{DataDirError, io_error, write_secret, write_whole};

/// Validity of the CA: longer than anyone uses a cluster on one machine.
const CA_YEARS: i32 = 30;
/// Validity of the other certificates: longer than `kuik up` runs without a restart.
const LEAF_YEARS: i32 = 5;
const SECONDS_PER_YEAR: u64 = 31_556_952;

/// The names at which the processes reach each other.
const LEAF_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Why the certificates could not be created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("the CA in {path} is corrupt: remove that directory to create a new one")]
    Corrupt { path: String, source: rcgen::Error },
    #[error("cannot create a certificate")]
    Create(#[from] rcgen::Error),
}

/// Signs the certificates of one cluster. All files are in one directory; only their owner may read the keys.
pub(crate) struct CertificateAuthority<'dir> {
    dir: &'dir Path,
    issuer: Issuer<'static, KeyPair>,
}

impl<'dir> CertificateAuthority<'dir> {
    /// Loads the CA in `dir`, or creates one.
    pub(crate) fn open(dir: &'dir Path) -> Result<Self, CertificateError> {
        let files = read_if_there(&dir.join("ca.pem"))?.zip(read_if_there(&dir.join("ca-key.pem"))?);
        let issuer = match files {
            Some((certificate, key)) => parse(dir, &certificate, &key)?,
            None => Self::create(dir)?,
        };
        Ok(Self { dir, issuer })
    }

    /// Creates a certificate for the process called `name`, for use as server and as client.
    pub(crate) fn issue(&self, name: &str) -> Result<TlsSection, CertificateError> {
        let (certificate, key) = self.sign(name, &[&LEAF_NAMES[..], &[name]].concat())?;
        let section = TlsSection {
            ca: self.dir.join("ca.pem"),
            cert: self.dir.join(format!("{name}.pem")),
            key: self.dir.join(format!("{name}-key.pem")),
        };
        write_secret(&section.key, &key)?;
        write_whole(&section.cert, &certificate)?;
        Ok(section)
    }

    /// Creates the identity with which `kuik up` changes the number of nodes, as a controller does. It is not saved to
    /// disk.
    pub(crate) fn controller(&self) -> Result<ClientTlsConfig, CertificateError> {
        let (certificate, key) = self.sign("kuik up", &[Role::Controller.dns_name()])?;
        let ca = self.dir.join("ca.pem");
        let ca = daemon::small_file::read(&ca).map_err(|source| io_error("read", &ca, source))?;
        Ok(ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(ca))
            .identity(Identity::from_pem(certificate, key)))
    }

    /// Returns a certificate for these DNS names and addresses, and its key, as PEM.
    fn sign(&self, common_name: &str, names: &[&str]) -> Result<(String, String), CertificateError> {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        valid_for(&mut params, LEAF_YEARS);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok((certificate.pem(), key.serialize_pem()))
    }

    fn create(dir: &Path) -> Result<Issuer<'static, KeyPair>, CertificateError> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name.push(DnType::CommonName, "kuik up");
        valid_for(&mut params, CA_YEARS);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let key_pem = key.serialize_pem();
        let issuer = CertifiedIssuer::self_signed(params, key)?;
        // The certificate is written last: if it exists, the key does too.
        write_secret(&dir.join("ca-key.pem"), &key_pem)?;
        write_whole(&dir.join("ca.pem"), &issuer.pem())?;
        parse(dir, &issuer.pem(), &key_pem)
    }
}

fn parse(dir: &Path, certificate: &str, key: &str) -> Result<Issuer<'static, KeyPair>, CertificateError> {
    let issuer = KeyPair::from_pem(key).and_then(|key| Issuer::from_ca_cert_pem(certificate, key));
    issuer.map_err(|source| CertificateError::Corrupt {
        path: dir.display().to_string(),
        source,
    })
}

fn valid_for(params: &mut CertificateParams, years: i32) {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let year = 1970 + i32::try_from(since_1970.as_secs() / SECONDS_PER_YEAR).unwrap_or(0);
    // Valid from a year ago, in case the clock is wrong.
    params.not_before = date_time_ymd(year - 1, 1, 1);
    params.not_after = date_time_ymd(year + years, 12, 31);
}

fn read_if_there(path: &Path) -> Result<Option<String>, CertificateError> {
    match daemon::small_file::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(io_error("read", path, source).into()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use daemon::tls::{Tls, TlsFiles};

    use super::*;

    fn load(section: &TlsSection) -> Tls {
        let section = section.clone();
        let files = TlsFiles {
            ca: section.ca,
            cert: section.cert,
            key: section.key,
        };
        Tls::load(files).unwrap()
    }

    #[test]
    fn children_can_load_their_certificates_and_keys_are_secret() {
        let dir = tempfile::tempdir().unwrap();
        let section = CertificateAuthority::open(dir.path()).unwrap().issue("node-0").unwrap();
        load(&section);
        for secret in [&section.key, &dir.path().join("ca-key.pem")] {
            let mode = std::fs::metadata(secret).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{}", secret.display());
        }
    }

    #[test]
    fn ca_is_reused_by_the_next_run() {
        let dir = tempfile::tempdir().unwrap();
        let run = || {
            let files = CertificateAuthority::open(dir.path()).unwrap().issue("node-0").unwrap();
            load(&files);
            [files.ca, files.cert].map(|path| std::fs::read(path).unwrap())
        };
        let ([first_ca, first_cert], [second_ca, second_cert]) = (run(), run());
        assert!(first_ca == second_ca);
        assert!(first_cert != second_cert);
    }

    #[test]
    fn error_for_a_corrupt_ca_names_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        CertificateAuthority::open(dir.path()).unwrap();
        std::fs::write(dir.path().join("ca-key.pem"), "x").unwrap();
        let error = CertificateAuthority::open(dir.path()).err().unwrap().to_string();
        assert!(error.contains(&dir.path().display().to_string()), "{error}");
    }
}
