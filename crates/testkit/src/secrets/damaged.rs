//! Files of credentials and keys with mistakes that people make, or with damage from copying.

use std::path::Path;
use std::{fs, io};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::Hosts;

/// A damaged file that contains a secret.
pub struct Planted {
    /// A description of the damage.
    pub name: &'static str,
    /// The content of the file.
    pub bytes: Vec<u8>,
    /// The secret in it, which must not appear in any output.
    pub secret: String,
}

/// Returns files with credentials for `host`, each with another mistake.
pub fn damaged_credentials(host: &str) -> Vec<Planted> {
    let secret = "Canary+84/secret";
    let login = STANDARD.encode(format!("alice:{secret}"));
    let auths = |entry: &str| format!("{{\"auths\": {{\n\"{host}\": {entry}\n}}}}");
    let good = auths(&format!("{{\"username\": \"alice\", \"password\": \"{secret}\"}}"));
    let truncated = |after: &str| good[..good.find(after).expect("it is in there") + after.len()].to_owned();
    let packed = STANDARD.encode(&good);
    let manifest = |data: &str| format!("apiVersion: v1\nkind: Secret\ndata:\n  .dockerconfigjson: {data}\n");
    let texts = [
        ("wrong password", good.clone()),
        ("truncated within the password", truncated("Canary+8")),
        ("truncated after the password", truncated(secret)),
        (
            "password in single quotes",
            good.replace(&format!("\"{secret}\""), &format!("'{secret}'")),
        ),
        (
            "password without quotes",
            good.replace(&format!("\"{secret}\""), secret),
        ),
        (
            "password in a list",
            good.replace(&format!("\"{secret}\""), &format!("[\"{secret}\"]")),
        ),
        (
            "password as a key",
            good.replace("\"password\"", &format!("\"{secret}\"")),
        ),
        (
            "line break in the password",
            good.replace(secret, &format!("{secret}\\r\\n")),
        ),
        ("entry that is a string", auths(&format!("\"{login}\""))),
        (
            "auth without base64",
            auths(&format!("{{\"auth\": \"alice:{secret}\"}}")),
        ),
        (
            "auth without a user",
            auths(&format!("{{\"auth\": \"{}\"}}", STANDARD.encode(secret))),
        ),
        (
            "auth that is an object",
            auths(&format!("{{\"auth\": {{\"{secret}\": \"{login}\"}}}}")),
        ),
        (
            "auth twice in base64",
            auths(&format!("{{\"auth\": \"{}\"}}", STANDARD.encode(&login))),
        ),
        (
            "invalid identity token",
            auths(&format!("{{\"identitytoken\": \"{secret}\"}}")),
        ),
        (
            "invalid registry token",
            auths(&format!("{{\"registrytoken\": \"{secret}\\n\"}}")),
        ),
        (
            "login in the host name",
            good.replacen(host, &format!("https://alice:{secret}@{host}/v2/"), 1),
        ),
        (
            "old format, damaged",
            format!("{{\"{host}\": {{\"username\": 5, \"password\": \"{secret}\"}}}}"),
        ),
        ("old format, truncated", format!("{{\"{host}\": {{\"auth\": \"{login}")),
        ("manifest, truncated", manifest(&packed[..packed.len() / 2])),
        (
            "manifest with a wrong character",
            manifest(&packed.replacen('e', "!", 1)),
        ),
        (
            "manifest without base64",
            manifest(&format!("'{good}'").replace('\n', " ")),
        ),
        (
            "manifest of another type",
            format!(
                "kind: Secret\ntype: kubernetes.io/basic-auth\nstringData:\n  username: alice\n  password: {secret}\n"
            ),
        ),
        (
            "list of manifests",
            format!("kind: List\nitems:\n- {}", manifest(&packed).replace('\n', "\n  ")),
        ),
        ("netrc", format!("machine {host}\n  login alice\n  password {secret}\n")),
        ("credentials of git", format!("https://alice:{secret}@{host}\n")),
        (
            "environment file",
            format!("REGISTRY_USER=alice\nREGISTRY_PASSWORD={secret}\n"),
        ),
        ("the password alone", secret.to_owned()),
        ("the login alone", login),
    ];
    let planted = |(name, text): (&'static str, String)| Planted {
        name,
        bytes: text.into_bytes(),
        secret: secret.to_owned(),
    };
    let mut all: Vec<Planted> = texts.into_iter().map(planted).collect();
    all.push(Planted {
        name: "UTF-16 with half a character",
        bytes: good.encode_utf16().flat_map(u16::to_le_bytes).skip(1).collect(),
        secret: secret.to_owned(),
    });
    all.push(Planted {
        name: "character that is not UTF-8",
        bytes: [good.as_bytes(), b"\xe4"].concat(),
        secret: secret.to_owned(),
    });
    let number = "8371924655";
    all.push(Planted {
        name: "password that is a number",
        bytes: good.replace(&format!("\"{secret}\""), number).into_bytes(),
        secret: number.to_owned(),
    });
    all
}

/// The range of the private value in the base64 of a P-256 key as PKCS #8, between the algorithm and the public key.
const PRIVATE_VALUE: std::ops::Range<usize> = 48..88;

/// Returns hosts at `url` whose settings use this private key (of curve P-256, as PEM), most of them with a mistake in
/// its file: as the key to `certificate`, as a certificate, and as a CA. Writes the files to `directory`.
///
/// # Errors
/// Fails if the files cannot be written.
///
/// # Panics
/// Panics if `key` is not such a key.
pub fn hosts_with_damaged_keys(url: &str, certificate: &str, key: &str, directory: &Path) -> io::Result<Hosts> {
    let body: String = key.lines().filter(|line| !line.starts_with('-')).collect();
    let forms = [
        key.to_owned(),
        key.replace('\n', " "),
        key.replace('\n', "\\n"),
        key.replace("-----END PRIVATE KEY-----", ""),
        key.replace("-----BEGIN PRIVATE KEY-----", ""),
        key[..key.len() * 2 / 3].to_owned(),
        key.replacen('M', "?", 1),
        key.replace("PRIVATE KEY", "CERTIFICATE"),
        key.replace("PRIVATE", "ENCRYPTED PRIVATE"),
        key.replace("PRIVATE", "RSA PRIVATE"),
        body.clone(),
        STANDARD.encode(key),
        format!(
            "kind: Secret\nstringData:\n  tls.key: |\n    {}",
            key.replace('\n', "\n    ")
        ),
    ];
    let mut hosts = Hosts::default();
    let good = directory.join("certificate.pem");
    fs::write(&good, certificate)?;
    for (number, form) in forms.iter().enumerate() {
        let file = directory.join(format!("{number}.pem"));
        fs::write(&file, form)?;
        for (place, settings) in [
            ("key", format!("client_certificate = {good:?}\nclient_key = {file:?}")),
            (
                "certificate",
                format!("client_certificate = {file:?}\nclient_key = {file:?}"),
            ),
            ("authority", format!("ca_files = [{file:?}]")),
        ] {
            hosts.add(format!("{place}-{number}.test"), url, &settings);
        }
    }
    hosts.secrets.push(body[PRIVATE_VALUE].to_owned());
    Ok(hosts)
}
