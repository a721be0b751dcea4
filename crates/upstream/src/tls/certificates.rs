//! Reads certificate and key files in all formats that users have.
//!
//! Reads PEM however it was copied (see [`pem`]), DER, PKCS #7, and each of these encoded in base64 once more, as in a
//! Kubernetes Secret. Errors name the position and the cause, and never the content.

mod der;
mod pem;

use std::borrow::Cow;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, RootCertStore};

const INTEGER: u8 = 0x02;
const JAVA_KEYSTORE: &[u8] = &[0xfe, 0xed, 0xfe, 0xed];

const PKCS12: &str = "is a PKCS #12 store or a key; convert a store with `openssl pkcs12 -in FILE -nokeys -out ca.pem`";
const NO_KEY: &str = "contains no readable private key; try to convert it with `openssl pkey -in FILE -out key.pem`";
const ENCRYPTED: &str = "contains an encrypted key; decrypt it with `openssl pkey -in FILE -out key.pem`";

/// The contents of a certificate file.
#[derive(Debug, Default)]
pub(crate) struct CertificateFile {
    /// The readable certificates.
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    /// Why other certificates are unreadable. Each message continues a sentence that starts with the file's name.
    pub(crate) problems: Vec<String>,
}

impl CertificateFile {
    /// Finds the certificates in a file's bytes. If there are none, there is at least one problem.
    pub(crate) fn read(bytes: &[u8]) -> Self {
        let mut file = Self::default();
        match Content::of(bytes) {
            Content::Binary(bytes) => file.add(&bytes, |cause| cause.to_owned()),
            Content::Text(text) => file.add_sections(&text),
        }
        if file.certificates.is_empty() && file.problems.is_empty() {
            file.problems.push("contains no certificate".to_owned());
        }
        file
    }

    fn add_sections(&mut self, text: &str) {
        let about_certificates = |section: &pem::Section<'_>| {
            let label = section.label;
            label.is_empty() || label.ends_with("CERTIFICATE") || label.starts_with("PKCS") || label == "CMS"
        };
        for (index, section) in pem::sections(text).filter(about_certificates).enumerate() {
            let describe = |cause: &str| format!("certificate {} (line {}) {cause}", index + 1, section.line);
            match &section.bytes {
                Ok(bytes) => self.add(bytes, describe),
                Err(cause) => self.problems.push(describe(cause)),
            }
        }
    }

    fn add(&mut self, bytes: &[u8], describe: impl Fn(&str) -> String) {
        let certificates = match certificates_of(bytes) {
            Ok(certificates) => certificates,
            Err(cause) => return self.problems.push(describe(cause)),
        };
        for certificate in certificates {
            let certificate = CertificateDer::from(certificate.to_vec());
            match RootCertStore::empty().add(certificate.clone()) {
                Ok(()) => self.certificates.push(certificate),
                Err(error) => self.problems.push(describe(&format!("is invalid ({error})"))),
            }
        }
    }
}

/// Finds the private key in a file's bytes.
///
/// # Errors
/// A message that continues a sentence that starts with the file's name.
pub(crate) fn read_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, &'static str> {
    let text = match Content::of(bytes) {
        Content::Binary(bytes) => return PrivateKeyDer::try_from(bytes.into_owned()).map_err(|_| NO_KEY),
        Content::Text(text) => text,
    };
    let mut problem = "contains no private key";
    let keys =
        pem::sections(&text).filter(|section| section.label.is_empty() || section.label.ends_with("PRIVATE KEY"));
    for section in keys {
        problem = match section.bytes {
            _ if section.label.starts_with("ENCRYPTED") => ENCRYPTED,
            Err(pem::IS_ENCRYPTED) => ENCRYPTED,
            Err(_) => "contains a damaged private key: its BEGIN or END line or the base64 between them is incomplete",
            Ok(bytes) => match PrivateKeyDer::try_from(bytes) {
                Ok(key) => return Ok(key),
                Err(_) => "contains a private key that is not PKCS #8, PKCS #1 or SEC 1",
            },
        };
    }
    Err(problem)
}

/// Checks that `certificate` is valid at `now`.
///
/// # Errors
/// The errors that rustls returns for certificates signed by a CA.
pub(crate) fn check_validity(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let (from, until) = der::validity(certificate).ok_or(CertificateError::BadEncoding)?;
    let now = Duration::from_secs(now.as_secs());
    match now {
        _ if now < from => Err(CertificateError::NotValidYet),
        _ if now > until => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

/// Returns true if a certificate may sign others, by the rules of Go.
pub(crate) fn is_ca(certificate: &CertificateDer<'_>) -> bool {
    der::is_ca(certificate)
}

/// Returns the public key of a certificate, even of an X.509 version 1 one, which webpki cannot read.
pub(crate) fn public_key(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    der::public_key(certificate).map(|key| key.to_vec().into())
}

/// Returns the length in bits of a certificate's RSA key; `None` for other kinds of keys.
pub(crate) fn rsa_bits(certificate: &CertificateDer<'_>) -> Option<usize> {
    der::rsa_bits(certificate)
}

/// The content of a file, after decoding UTF-16 from Windows and base64 from Kubernetes Secrets.
enum Content<'a> {
    Binary(Cow<'a, [u8]>),
    Text(Cow<'a, str>),
}

impl<'a> Content<'a> {
    fn of(bytes: &'a [u8]) -> Self {
        if is_binary(bytes) {
            return Self::Binary(bytes.into());
        }
        let text = text_of(bytes);
        if text.contains("-----") {
            return Self::Text(text);
        }
        match pem::decode_base64(&text) {
            Some(decoded) if is_binary(&decoded) => Self::Binary(decoded.into()),
            Some(decoded) if decoded.starts_with(b"-----") => Self::Text(text_of(&decoded).into_owned().into()),
            _ => Self::Text(text),
        }
    }
}

/// Returns true if the bytes begin in a way that no text does. DER begins with the byte of the character `0`. In a
/// structure of more than 127 bytes, the second byte is beyond ASCII. In a short key, the third byte is a control
/// character. Java keystores have a magic number.
fn is_binary(bytes: &[u8]) -> bool {
    matches!(
        bytes,
        [der::SEQUENCE, 0x80..=0xff, ..] | [der::SEQUENCE, _, INTEGER, ..]
    ) || bytes.starts_with(JAVA_KEYSTORE)
}

/// Decodes UTF-8 or UTF-16. Comments in any other encoding do no harm.
fn text_of(bytes: &[u8]) -> Cow<'_, str> {
    let utf16 = |from: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes[2..].as_chunks().0.iter().map(|unit| from(*unit)).collect();
        Cow::Owned(String::from_utf16_lossy(&units))
    };
    match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes),
    }
}

/// Returns the certificates in a DER structure.
fn certificates_of(bytes: &[u8]) -> Result<Vec<&[u8]>, &'static str> {
    if bytes.starts_with(JAVA_KEYSTORE) {
        return Err("is a Java keystore; export a certificate as PEM with `keytool -exportcert -rfc -keystore FILE`");
    }
    if let Some(certificates) = der::certificates_of_pkcs7(bytes) {
        return Ok(certificates);
    }
    let (element, rest) = der::split(bytes).ok_or("is truncated or damaged")?;
    match der::split(element.content) {
        Some((first, _)) if first.tag == INTEGER => Err(PKCS12),
        _ if der::is_trusted_for_servers(rest) => Ok(vec![element.bytes]),
        _ => Ok(Vec::new()),
    }
}

#[cfg(test)]
mod tests;
