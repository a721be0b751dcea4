//! The parsers for what users configure.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use proto::object_store::StoreUrl;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

use crate::{Target, parsed, texts};

pub(crate) const CREDENTIALS: Target = Target {
    name: "credentials",
    check: credentials,
    examples: || {
        let plain = r#"{"auths":{"https://reg.test:443/v1/":{"auth":"YTpi"},"*.reg.test/a":{"username":"a","password":"b",
            "identitytoken":"c"}},"credsStore":"x","credHelpers":{"other.test":"y"}}"#;
        let packed = BASE64_STANDARD.encode(plain);
        with_utf16(texts(&[
            plain,
            &packed,
            &format!(r#"{{"kind":"Secret","data":{{".dockerconfigjson":"{packed}"}}}}"#),
            &format!("apiVersion: v1\ndata:\n  .dockerconfigjson: '{packed}'\nkind: Secret\n"),
            "kind: Secret\nstringData:\n  .dockercfg: |\n    {\"reg.test\":{\"auth\":\"YTpi\"}}\n",
        ]))
    },
};

pub(crate) const CERTIFICATES: Target = Target {
    name: "certificates",
    check: upstream::fuzzing::certificates,
    examples: certificates,
};

pub(crate) const STORE_URLS: Target = Target {
    name: "store-urls",
    check: |bytes| {
        let text = String::from_utf8_lossy(bytes);
        parsed::<StoreUrl>(&text).map(|url| url.location());
        text.parse::<StoreUrl>().map_err(|error| error.to_string()).ok();
    },
    examples: || {
        texts(&[
            "s3://images/a%20b/c?endpoint=http://store.test:9000&region=eu-west-1",
            "gs://images",
            "az://images/kuik?account=a",
            "s3://key:secret@images/",
        ])
    },
};

pub(crate) const IMAGE_LISTS: Target = Target {
    name: "image-lists",
    check: kuik::fuzzing::image_lists,
    examples: || {
        with_utf16(texts(&[
            "IMAGE\r\nreg.test:5000/app:1 # a comment\r\nreg.test/db@DIGEST\r\n",
            "images:\n  - \"reg.test/app:1\"\n  - nginx:1@DIGEST\n",
            "## Affected\n\n| tag | digest |\n|---|---|\n| 1 | `reg.test/app@DIGEST` |\n\nAlso **DIGEST**.",
            r#"{"images": ["docker-pullable://reg.test/app@DIGEST", "https://reg.test/layers/DIGEST"]}"#,
        ]))
    },
};

fn credentials(bytes: &[u8]) {
    let config = match docker_config::read(bytes) {
        Ok(config) => config,
        Err(error) => return assert!(!error.to_string().is_empty()),
    };
    assert!(config.warnings.iter().all(|warning| !warning.to_string().is_empty()));
    for entry in &config.entries {
        entry.login();
    }
}

/// Returns a certificate and its key in several forms. Ed25519 signs without randomness, so they are always the same.
fn certificates() -> Vec<Vec<u8>> {
    const PKCS8_OF_ED25519: [u8; 16] = [0x30, 46, 2, 1, 0, 0x30, 5, 6, 3, 43, 101, 112, 4, 34, 4, 32];
    let key = KeyPair::try_from([&PKCS8_OF_ED25519[..], &[7; 32]].concat()).unwrap();
    let mut parameters = CertificateParams::new(["ca.test".to_owned()]).unwrap();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let certificate = parameters.self_signed(&key).unwrap();
    let (pem, der) = (certificate.pem(), certificate.der().to_vec());
    let element = |tag: u8, content: &[u8]| [&[tag, 0x82], &(content.len() as u16).to_be_bytes(), content].concat();
    let signed = [&[2, 1, 1, 0x31, 0, 0x30, 0][..], &element(0xa0, &der), &[0x31, 0]].concat();
    let signed_data = [6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 2];
    let pkcs7 = element(
        0x30,
        &[&signed_data[..], &element(0xa0, &element(0x30, &signed))].concat(),
    );
    let both = format!("# a comment\r\n{pem}{}", key.serialize_pem());
    let forms = texts(&[&both, &pem.replace('\n', "\\n"), &BASE64_STANDARD.encode(&pem)]);
    [with_utf16(forms), vec![der, pkcs7, key.serialize_der()]].concat()
}

/// Adds the first example as Windows saves it.
fn with_utf16(mut examples: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let units = examples[0].iter().flat_map(|byte| [*byte, 0]);
    examples.push([0xff, 0xfe].into_iter().chain(units).collect());
    examples
}
