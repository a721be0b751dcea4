use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{CertificateParams, KeyPair};

use super::*;

fn certificate(name: &str) -> (String, KeyPair) {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    (params.self_signed(&key).unwrap().pem(), key)
}

fn der_of(pem: &str) -> Vec<u8> {
    pem::sections(pem).next().unwrap().bytes.unwrap()
}

fn certificate_bytes(file: &CertificateFile) -> Vec<Vec<u8>> {
    file.certificates
        .iter()
        .map(|certificate| certificate.to_vec())
        .collect()
}

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = u16::try_from(content.len()).unwrap().to_be_bytes();
    [&[tag, 0x82, length[0], length[1]], content].concat()
}

/// Returns a PKCS #7 message that contains only certificates, as Windows exports a chain.
fn pkcs7(certificates: &[Vec<u8>]) -> Vec<u8> {
    const SIGNED_DATA: &[u8] = &[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 2];
    const DATA: &[u8] = &[0x30, 11, 6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 1];
    let signed = [
        &[2, 1, 1, 0x31, 0][..],
        DATA,
        &element(0xa0, &certificates.concat()),
        &[0x31, 0],
    ]
    .concat();
    element(0x30, &[SIGNED_DATA, &element(0xa0, &element(0x30, &signed))].concat())
}

#[test]
fn certificates_are_read_in_all_file_formats() {
    let (a, b) = (certificate("a.test").0, certificate("b.test").0);
    let both = [der_of(&a), der_of(&b)];
    let (bundle, in_secret) = (format!("{a}{b}"), STANDARD.encode(format!("{a}{b}")));
    let in_one_line = |pem: &str| pem.trim_end().replace("\r\n", "\n").replace('\n', "\\n");
    let utf16: Vec<u8> = std::iter::once('\u{feff}')
        .chain(bundle.chars())
        .flat_map(|letter| (letter as u16).to_le_bytes())
        .collect();
    let openssl_trust = [&der_of(&a)[..], &[0x30, 2, 5, 0]].concat();
    let trusted = format!(
        "-----BEGIN TRUSTED CERTIFICATE-----\n{}\n-----END TRUSTED CERTIFICATE-----\n{b}",
        STANDARD.encode(openssl_trust)
    );
    let pkcs7_as_pem = format!(
        "-----BEGIN PKCS7-----\n{}\n-----END PKCS7-----\n",
        STANDARD.encode(pkcs7(&both))
    );
    let table: [(&str, Vec<u8>); 14] = [
        ("plain PEM", bundle.clone().into()),
        ("byte-order mark", format!("\u{feff}{bundle}").into()),
        ("byte-order mark in the middle", format!("{a}\u{feff}{b}").into()),
        ("Windows line ends", bundle.replace('\n', "\r\n").into()),
        ("old Mac line ends", bundle.replace('\n', "\r").into()),
        ("no line end between", format!("{}{b}", a.trim_end()).into()),
        ("indented", bundle.replace('\n', "\n    ").into()),
        (
            "line ends written as \\n",
            format!("{}\\n{}", in_one_line(&a), in_one_line(&b)).into(),
        ),
        ("one line", bundle.replace('\n', " ").into()),
        (
            "old label",
            bundle
                .replace("N CERT", "N X509 CERT")
                .replace("D CERT", "D X509 CERT")
                .into(),
        ),
        ("with OpenSSL's trust", trusted.into()),
        ("UTF-16", utf16),
        ("PKCS #7", pkcs7(&both)),
        ("PKCS #7 as PEM", pkcs7_as_pem.into()),
    ];
    for (form, bytes) in table {
        let file = CertificateFile::read(&bytes);
        assert!(certificate_bytes(&file) == both, "{form}: {:?}", file.problems);
        assert!(file.problems.is_empty(), "{form}: {:?}", file.problems);
    }
    assert_eq!(certificate_bytes(&CertificateFile::read(in_secret.as_bytes())), both);
    assert_eq!(certificate_bytes(&CertificateFile::read(&both[0])), both[..1]);
    let comments = format!("# M\u{fc}ller's CA\n{bundle}");
    let latin1: Vec<u8> = comments.chars().map(|letter| letter as u8).collect();
    assert_eq!(certificate_bytes(&CertificateFile::read(&latin1)), both);
}

#[test]
fn cas_not_trusted_for_servers_are_skipped() {
    let der = der_of(&certificate("a.test").0);
    let servers = [&[6, 8][..], &[0x2b, 6, 1, 5, 5, 7, 3, 1]].concat();
    let mail = [&[6, 8][..], &[0x2b, 6, 1, 5, 5, 7, 3, 4]].concat();
    let (trust, reject) = (0x30, 0xa0);
    let table = [
        (vec![], true),
        (element(trust, &servers), true),
        (element(trust, &mail), false),
        (element(reject, &mail), true),
        (element(reject, &servers), false),
    ];
    for (settings, expected) in table {
        let file = CertificateFile::read(&[&der[..], &element(0x30, &settings)].concat());
        assert_eq!(file.certificates.len() == 1, expected, "{settings:?}");
    }
}

#[test]
fn a_damaged_certificate_is_skipped_and_reported_with_its_position() {
    let (a, b) = (certificate("a.test").0, certificate("b.test").0);
    let lines = a.lines().count();
    let cut = a.replace("-----END CERTIFICATE-----\n", "");
    let table = [
        (cut.clone(), "certificate 1 (line 1) has no END line"),
        (a.replacen("\nM", "\n?", 1), "certificate 1 (line 1) has invalid base64"),
        (
            a.replacen("CERTIFICATE-----", "CERTIFICATE", 1),
            "certificate 1 (line 1) has a BEGIN line",
        ),
        (a.replacen("\nMII", "\nMIIMII", 1), "certificate 1 (line 1) "),
    ];
    for (damaged, cause) in table {
        let file = CertificateFile::read(format!("{damaged}{b}").as_bytes());
        assert_eq!(certificate_bytes(&file), [der_of(&b)], "{cause}: {:?}", file.problems);
        assert!(
            file.problems.len() == 1 && file.problems[0].starts_with(cause),
            "{:?}",
            file.problems
        );
    }
    let file = CertificateFile::read(format!("{a}{cut}").as_bytes());
    assert_eq!(
        file.problems,
        [format!("certificate 2 (line {}) has no END line", lines + 1)]
    );
}

#[test]
fn files_without_certificates_are_reported_with_their_format() {
    let key = certificate("a.test").1;
    let store = element(0x30, &[&[2, 1, 3][..], &[0; 200]].concat());
    let table: [(&[u8], &str); 6] = [
        (b"", "contains no certificate"),
        (b"hello", "contains no certificate"),
        (&key.serialize_pem().into_bytes(), "contains no certificate"),
        (&store, "PKCS #12"),
        (&[JAVA_KEYSTORE, &[0; 200]].concat(), "Java keystore"),
        (&element(0x30, &[0; 200])[..100], "is truncated"),
    ];
    for (bytes, expected) in table {
        let file = CertificateFile::read(bytes);
        assert!(file.certificates.is_empty());
        assert!(
            file.problems.len() == 1 && file.problems[0].contains(expected),
            "{:?}",
            file.problems
        );
    }
}

/// Years up to 2049 are a `UTCTime`, later years a `GeneralizedTime`.
#[test]
fn validity_is_read_in_both_time_formats() {
    let mut params = CertificateParams::default();
    params.not_before = rcgen::date_time_ymd(2000, 3, 1);
    params.not_after = rcgen::date_time_ymd(9999, 12, 31) + Duration::from_secs(86_399);
    let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    let (from, until) = der::validity(certificate.der()).unwrap();
    assert_eq!([from.as_secs(), until.as_secs()], [951_868_800, 253_402_300_799]);
}

#[test]
fn keys_are_read_in_all_file_formats() {
    let (pem, key) = certificate("a.test");
    let (key_pem, der) = (key.serialize_pem(), key.serialize_der());
    let table: [(&str, Vec<u8>); 7] = [
        ("plain PEM", key_pem.clone().into()),
        ("DER", der.clone()),
        ("behind its certificate", format!("{pem}{key_pem}").into()),
        (
            "line ends written as \\n",
            key_pem.trim_end().replace('\n', "\\n").into(),
        ),
        ("one line", key_pem.replace('\n', " ").into()),
        ("byte-order mark", format!("\u{feff}{key_pem}").into()),
        ("in a Secret", STANDARD.encode(&key_pem).into()),
    ];
    for (form, bytes) in table {
        let found = read_key(&bytes).unwrap_or_else(|cause| panic!("{form}: {cause}"));
        assert_eq!(found.secret_der(), der, "{form}");
    }
}

/// In DER, Ed25519 keys and the short form of P-256 keys have less than 128 bytes.
#[test]
fn short_der_keys_are_read() {
    let ed25519 = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap().serialize_der();
    let p256 = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .unwrap()
        .serialize_der();
    let (pkcs8, _) = der::split(&p256).unwrap();
    let sec1 = der::elements(pkcs8.content).nth(2).unwrap().content.to_vec();
    for key in [ed25519, sec1] {
        assert!(key.len() < 128);
        for bytes in [key.clone(), STANDARD.encode(&key).into_bytes()] {
            assert_eq!(read_key(&bytes).unwrap().secret_der(), key);
        }
        let problems = CertificateFile::read(&key).problems;
        assert!(problems[0].contains("or a key"), "{problems:?}");
    }
}

#[test]
fn errors_tell_encrypted_damaged_and_missing_keys_apart() {
    let key = certificate("a.test").1.serialize_pem();
    let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nAAAA\n\
        -----END RSA PRIVATE KEY-----\n";
    let table = [
        (key.replace("PRIVATE", "ENCRYPTED PRIVATE"), "encrypted key"),
        (old.to_owned(), "encrypted key"),
        (key.replace("-----END PRIVATE KEY-----", ""), "damaged"),
        (certificate("a.test").0, "no private key"),
        (String::new(), "no private key"),
    ];
    for (text, expected) in table {
        let cause = read_key(text.as_bytes()).unwrap_err();
        assert!(cause.contains(expected), "{cause}");
    }
}
