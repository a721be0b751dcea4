//! The status and the metrics follow the certificate of the shared port.

use std::path::Path;
use std::time::{Duration, SystemTime};

use e2e::{http, wait};
use rcgen::{CertificateParams, KeyPair};
use testkit::free_port;

use crate::command_line::expect_on_screen;
use crate::faults::world::{HOST, RECOVERY_MAX, World};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Writes a certificate that is valid for 90 days, until `end`.
fn issue(file: &Path, key: &KeyPair, end: SystemTime) {
    let mut parameters = CertificateParams::new(["localhost".to_owned()]).unwrap();
    (parameters.not_before, parameters.not_after) = ((end - 90 * DAY).into(), end.into());
    std::fs::write(file, parameters.self_signed(key).unwrap().pem()).unwrap();
}

#[test]
fn certificate_that_ends_soon_has_ended_or_is_refused_is_reported() {
    let (directory, key, now) = (
        tempfile::tempdir().unwrap(),
        KeyPair::generate().unwrap(),
        SystemTime::now(),
    );
    let (cert_file, key_file) = (directory.path().join("tls.crt"), directory.path().join("tls.key"));
    std::fs::write(&key_file, key.serialize_pem()).unwrap();
    issue(&cert_file, &key, now + 10 * DAY);
    let settings = format!(
        "[share]\nlisten = '127.0.0.1:{}'\nregistries = ['{HOST}']\nanonymous = true\ncert = {cert_file:?}\nkey = {key_file:?}",
        free_port()
    );
    let world = World::start(|cluster, _| cluster.nodes(1).with_copies().settings(&settings));
    let wait_metric = |name: &str, value: u64| {
        let line = format!("\nkube_image_keeper_node_share_certificate_{name} {value}\n");
        let url = format!("{}/metrics", world.cluster.nodes()[0].admin);
        let is_exported = || Ok(String::from_utf8(http::get_bytes(&url)?)?.contains(&line).then_some(()));
        wait::until(RECOVERY_MAX, &line, is_exported).unwrap();
    };

    expect_on_screen(
        &world,
        &["status"],
        &["healthy (1 warning)", "shared port: its certificate expires on"],
    );
    wait_metric("problem", 1);

    issue(&cert_file, &key, now - DAY);
    expect_on_screen(&world, &["status"], &["shared port: its certificate expired on"]);

    let end = now + 80 * DAY;
    issue(&cert_file, &key, end);
    expect_on_screen(&world, &["status"], &["Cache: healthy;"]);
    wait_metric("problem", 0);
    wait_metric(
        "not_after_timestamp",
        end.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs(),
    );

    issue(&cert_file, &KeyPair::generate().unwrap(), end);
    expect_on_screen(&world, &["status"], &["its new certificate was refused", "tls.key"]);
    wait_metric("problem", 1);
}
