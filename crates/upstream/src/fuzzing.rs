//! The entry points of this crate's private parsers, for the fuzzer in `tests/parsers`. They panic on a finding.

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::auth::challenge;
use crate::tls::certificates::{self, CertificateFile};

/// Parses the header `WWW-Authenticate`. Each challenge must survive being written and parsed again.
pub fn challenges(text: &str) {
    for found in challenge::parse(text) {
        assert_eq!(challenge::parse(&found.to_string()), [found]);
    }
}

/// Reads a file with certificates or a key, and the fields of each certificate. A server may also send any bytes as one.
pub fn certificates(bytes: &[u8]) {
    let file = CertificateFile::read(bytes);
    assert!(!file.certificates.is_empty() || !file.problems.is_empty());
    certificates::read_key(bytes).ok();
    for certificate in file.certificates.iter().chain([&CertificateDer::from(bytes)]) {
        certificates::check_validity(certificate, UnixTime::since_unix_epoch(std::time::Duration::ZERO)).ok();
        certificates::is_ca(certificate);
        certificates::public_key(certificate);
        certificates::rsa_bits(certificate);
    }
}
