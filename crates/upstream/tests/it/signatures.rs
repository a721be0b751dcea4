//! Tests all kinds of certificates that `openssl req` creates, with OpenSSL's own server.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::support::{INDEX, MANIFEST, config, repository, tag};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use upstream::{RegistryClient, UpstreamError};

/// A running `openssl s_server`, stopped at the end of the test.
struct OpenSsl {
    server: Child,
    url: String,
}

impl OpenSsl {
    /// Serves `directory` with the key and the certificate in it.
    fn start(directory: &Path, options: &[&str]) -> Self {
        let mut server = Command::new("openssl")
            .args(["s_server", "-accept", "127.0.0.1:0", "-HTTP"])
            .args(["-key", "key.pem", "-cert", "certificate.pem"])
            .args(options)
            .current_dir(directory)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(server.stdout.take().unwrap()).lines();
        let accepts = lines.find_map(|line| line.unwrap().strip_prefix("ACCEPT ").map(str::to_owned));
        let url = format!("https://{}", accepts.unwrap().trim());
        // The server stops if nobody reads its output.
        std::thread::spawn(move || lines.for_each(drop));
        Self { server, url }
    }
}

impl Drop for OpenSsl {
    fn drop(&mut self) {
        drop(self.server.kill());
        drop(self.server.wait());
    }
}

fn create_certificate(directory: &Path, kind: &[&str]) {
    let output = Command::new("openssl")
        .args(["req", "-x509", "-nodes", "-days", "30", "-subj", "/CN=registry"])
        .args(["-addext", "subjectAltName=IP:127.0.0.1"])
        .args(["-keyout", "key.pem", "-out", "certificate.pem"])
        .args(kind)
        .current_dir(directory)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

async fn pull(url: &str, trusted: Option<&Path>) -> Result<(), UpstreamError> {
    let mut config = config(url);
    let rule = config.hosts.get_mut(&repository().host).unwrap();
    match trusted {
        Some(pem) => rule.extra_roots = vec![CertificateDer::from_pem_file(pem).unwrap()],
        None => rule.insecure = true,
    }
    let pulled = RegistryClient::of(config)
        .get_manifest(&repository(), &tag("v1"))
        .await?;
    assert_eq!(pulled.bytes(), MANIFEST);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_rsa_key_is_named_as_the_cause() {
    let directory = tempfile::tempdir().unwrap();
    create_certificate(directory.path(), &["-newkey", "rsa:1024", "-sha256"]);
    let certificate = directory.path().join("certificate.pem");
    for version in ["-tls1_2", "-tls1_3"] {
        let server = OpenSsl::start(directory.path(), &[version, "-cipher", "DEFAULT:@SECLEVEL=0"]);
        for trusted in [Some(certificate.as_path()), None] {
            let explanation = pull(&server.url, trusted).await.unwrap_err().explanation();
            assert!(
                explanation.contains("its RSA key has 1024 bits"),
                "{version} {trusted:?}: {explanation}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_signature_algorithms_of_go_are_verified() {
    let directory = tempfile::tempdir().unwrap();
    let manifests = directory.path().join("v2/team/app/manifests");
    fs::create_dir_all(&manifests).unwrap();
    let head = format!(
        "HTTP/1.0 200 OK\r\ncontent-type: {INDEX}\r\ncontent-length: {}\r\n\r\n",
        MANIFEST.len()
    );
    fs::write(manifests.join("v1"), [head.as_bytes(), MANIFEST].concat()).unwrap();
    let curves = ["prime256v1", "secp384r1", "secp521r1"].map(|curve| format!("ec_paramgen_curve:{curve}"));
    let mut kinds: Vec<Vec<&str>> = vec![vec!["-newkey", "rsa:2048", "-sha512"], vec!["-newkey", "ed25519"]];
    for curve in &curves {
        for hash in ["-sha256", "-sha384", "-sha512"] {
            kinds.push(vec!["-newkey", "ec", "-pkeyopt", curve, hash]);
        }
    }
    for kind in kinds {
        create_certificate(directory.path(), &kind);
        // In TLS 1.2 OpenSSL requires a key on a curve that the key exchange also supports, and ring does not support
        // P-521.
        let is_p521 = kind.contains(&&*curves[2]);
        for version in ["-tls1_2", "-tls1_3"].into_iter().skip(usize::from(is_p521)) {
            let server = OpenSsl::start(directory.path(), &[version]);
            let certificate = directory.path().join("certificate.pem");
            for trusted in [Some(certificate.as_path()), None] {
                let pulled = pull(&server.url, trusted).await;
                assert!(pulled.is_ok(), "{kind:?} {version} {trusted:?}: {pulled:?}");
            }
        }
    }
}
