//! Finds certificates in DER, and reads the fields that webpki does not expose.
//!
//! The crate `der` decodes values, but this module splits the elements itself, because `der` rejects a length that is
//! not in its shortest form, which PKCS #7 allows. Elements that are truncated or run past their end are rejected.

use std::time::Duration;

use der::asn1::{GeneralizedTime, ObjectIdentifier as Oid, UtcTime};
use der::{DateTime, Decode};

/// The tag of a sequence, the outermost element of every certificate.
pub(super) const SEQUENCE: u8 = 0x30;
const BOOLEAN: u8 = 0x01;
const OBJECT_IDENTIFIER: u8 = 0x06;
/// The tag `[0]`: a certificate's version, PKCS #7 content or OpenSSL's rejected uses.
const CONTEXT_0: u8 = 0xa0;
/// The tag `[3]`: the extensions of a certificate.
const CONTEXT_3: u8 = 0xa3;
const BASIC_CONSTRAINTS: Oid = Oid::new_unwrap("2.5.29.19");
const RSA_ENCRYPTION: Oid = Oid::new_unwrap("1.2.840.113549.1.1.1");
const PKCS7_SIGNED_DATA: Oid = Oid::new_unwrap("1.2.840.113549.1.7.2");
/// The extended key usages `serverAuth` and `anyExtendedKeyUsage`.
const SERVER_USAGES: [Oid; 2] = [Oid::new_unwrap("1.3.6.1.5.5.7.3.1"), Oid::new_unwrap("2.5.29.37.0")];

/// One element: its tag, its content and all its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Element<'a> {
    pub(super) tag: u8,
    pub(super) content: &'a [u8],
    pub(super) bytes: &'a [u8],
}

impl Element<'_> {
    fn is(&self, oid: &Oid) -> bool {
        self.tag == OBJECT_IDENTIFIER && self.content == oid.as_bytes()
    }
}

/// Returns the first element of `bytes`, and the remaining bytes.
pub(super) fn split(bytes: &[u8]) -> Option<(Element<'_>, &[u8])> {
    let (&tag, &first) = (bytes.first()?, bytes.get(1)?);
    let n_length_bytes = if first < 0x80 { 0 } else { usize::from(first & 0x7f) };
    let length = match n_length_bytes {
        0 if first < 0x80 => usize::from(first),
        1..=4 => {
            let length = bytes.get(2..2 + n_length_bytes)?;
            length.iter().fold(0, |length, byte| (length << 8) | usize::from(*byte))
        }
        _ => return None,
    };
    let start = 2 + n_length_bytes;
    let end = start.checked_add(length)?;
    let element = Element {
        tag,
        content: bytes.get(start..end)?,
        bytes: &bytes[..end],
    };
    Some((element, &bytes[end..]))
}

/// Returns the consecutive elements of `bytes`, up to the first damaged one.
pub(super) fn elements(mut bytes: &[u8]) -> impl Iterator<Item = Element<'_>> {
    std::iter::from_fn(move || {
        let (element, rest) = split(bytes)?;
        bytes = rest;
        Some(element)
    })
}

/// Returns the certificates in a PKCS #7 message (`.p7b`); `None` if it is not one. Source: RFC 2315 sections 7 and
/// 9.1.
pub(super) fn certificates_of_pkcs7(bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let (message, _) = split(bytes).filter(|(message, _)| message.tag == SEQUENCE)?;
    let mut fields = elements(message.content);
    fields.next().filter(|kind| kind.is(&PKCS7_SIGNED_DATA))?;
    let (signed, _) = split(fields.next()?.content)?;
    let certificates = elements(signed.content).find(|field| field.tag == CONTEXT_0)?;
    let certificates = elements(certificates.content).filter(|element| element.tag == SEQUENCE);
    Some(certificates.map(|certificate| certificate.bytes).collect())
}

/// Returns true if OpenSSL's trust settings, which follow the certificate in a `TRUSTED CERTIFICATE`, trust it for
/// servers. System trust stores also contain CAs that are trusted only for mail, or no longer at all. Source:
/// `X509_CERT_AUX`.
pub(super) fn is_trusted_for_servers(settings: &[u8]) -> bool {
    let Some((settings, _)) = split(settings) else {
        return true;
    };
    let names_servers =
        |uses: Element<'_>| elements(uses.content).any(|purpose| SERVER_USAGES.iter().any(|usage| purpose.is(usage)));
    let list = |tag| elements(settings.content).find(|field| field.tag == tag);
    list(SEQUENCE).is_none_or(names_servers) && !list(CONTEXT_0).is_some_and(names_servers)
}

/// Returns the public key of a certificate, with its algorithm.
pub(super) fn public_key(certificate: &[u8]) -> Option<&[u8]> {
    Some(fields(certificate)?.nth(5)?.bytes)
}

/// Returns the length in bits of a certificate's RSA key; `None` for other kinds of keys. Source: RFC 8017 appendix
/// A.1.1.
pub(super) fn rsa_bits(certificate: &[u8]) -> Option<usize> {
    let (key, _) = split(public_key(certificate)?)?;
    let mut parts = elements(key.content);
    let algorithm = elements(parts.next()?.content).next()?;
    if !algorithm.is(&RSA_ENCRYPTION) {
        return None;
    }
    // A bit string, whose first byte is the number of unused bits.
    let (numbers, _) = split(parts.next()?.content.get(1..)?)?;
    let (modulus, _) = split(numbers.content)?;
    let first = modulus.content.iter().position(|byte| *byte != 0)?;
    let n_leading = modulus.content[first].leading_zeros() as usize;
    Some((modulus.content.len() - first) * 8 - n_leading)
}

/// Returns the fields of a certificate from its serial number on: algorithm, issuer, validity, subject, key. Skips the
/// version, which X.509 version 1 certificates do not have. Source: RFC 5280 section 4.1.
fn fields(certificate: &[u8]) -> Option<impl Iterator<Item = Element<'_>>> {
    let (certificate, _) = split(certificate)?;
    let (to_be_signed, _) = split(certificate.content)?;
    Some(elements(to_be_signed.content).skip_while(|field| field.tag == CONTEXT_0))
}

/// Returns true if a certificate may sign others. For version 3 it must have the CA flag; older versions do not have
/// the flag. Source: RFC 5280 section 4.2.1.9.
pub(super) fn is_ca(certificate: &[u8]) -> bool {
    let to_be_signed = split(certificate).and_then(|(certificate, _)| split(certificate.content));
    let Some((to_be_signed, _)) = to_be_signed else {
        return false;
    };
    let version = elements(to_be_signed.content).next();
    let is_version_3 = version.is_some_and(|version| version.tag == CONTEXT_0 && version.content.ends_with(&[2]));
    !is_version_3 || basic_constraints(to_be_signed).is_some_and(|constraints| has_ca_flag(constraints.content))
}

fn basic_constraints(to_be_signed: Element<'_>) -> Option<Element<'_>> {
    let extensions = elements(to_be_signed.content).find(|field| field.tag == CONTEXT_3)?;
    let (extensions, _) = split(extensions.content)?;
    let mut extensions = elements(extensions.content);
    let extension = extensions.find(|extension| {
        let name = elements(extension.content).next();
        name.is_some_and(|name| name.is(&BASIC_CONSTRAINTS))
    })?;
    // Its value is wrapped in an octet string.
    let (constraints, _) = split(elements(extension.content).last()?.content)?;
    Some(constraints)
}

fn has_ca_flag(constraints: &[u8]) -> bool {
    split(constraints).is_some_and(|(first, _)| first.tag == BOOLEAN && first.content != [0])
}

/// Returns the start and end of a certificate's validity, as the time since 1970.
pub(super) fn validity(certificate: &[u8]) -> Option<(Duration, Duration)> {
    let validity = fields(certificate)?.nth(3)?;
    let mut ends = elements(validity.content).map(|end| {
        let time = UtcTime::from_der(end.bytes).map(DateTime::from);
        let time = time.or_else(|_| GeneralizedTime::from_der(end.bytes).map(DateTime::from));
        Some(time.ok()?.unix_duration())
    });
    Some((ends.next()??, ends.next()??))
}
