//! Lookups of signatures and referrers are answered while the source is down.

use std::process::Command;

use e2e::{http, wait};
use testkit::{Fault, Image, On, Route, Stage};
use tokio::time::Instant;

use super::{CHECK_SHARED_FOR, Fixture, HOST, SOON};

impl Fixture {
    /// Pulls `team/app` with skopeo, which also asks for the signature.
    fn copy_with_signatures(&self) {
        let directory = tempfile::tempdir().unwrap();
        let settings = "default-docker:\n  use-sigstore-attachments: true\n";
        std::fs::write(directory.path().join("default.yaml"), settings).unwrap();
        let output = Command::new("skopeo")
            .args(["--insecure-policy", "--registries.d"])
            .arg(directory.path())
            .args(["copy", "--quiet", "--src-tls-verify=false"])
            .arg(format!("docker://{}/{HOST}/team/app:latest", self.cluster.authority()))
            .arg(format!("dir:{}", directory.path().join("image").display()))
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    fn status_soon(&self, path: &str) -> u16 {
        let started = Instant::now();
        let status = http::get(&self.url(path)).unwrap().status;
        assert!(started.elapsed() < SOON, "{path}");
        status
    }
}

fn signature_tag(image: &Image) -> String {
    format!("sha256-{}.sig", image.root().encoded())
}

#[test]
fn missing_signature_and_referrers_are_answered_without_the_source() {
    let mut fixture = Fixture::start(3);
    let image = fixture.push("team/app", 1000, 1);
    let without_api = fixture.push("team/old", 1000, 2);
    let no_api = On::route(Route::Referrers(without_api.root().clone()));
    fixture.registry.fault(no_api, Fault::Status(404));
    let referrers = format!("team/app/referrers/{}", image.root());
    let signature = format!("team/app/manifests/{}", signature_tag(&image));
    let unsupported = format!("team/old/referrers/{}", without_api.root());
    let statuses = |fixture: &Fixture| [&referrers, &signature, &unsupported].map(|path| fixture.status_soon(path));

    fixture.copy_with_signatures();
    let list = http::get_bytes(&fixture.url(&referrers)).unwrap();
    fixture.digest_of("team/old/manifests/latest");
    assert_eq!(fixture.status_soon(&unsupported), 404);
    fixture.cache(&image);
    fixture.cache(&without_api);

    let lost = fixture.registry.fault(On::everything(), Fault::Status(404));
    assert_eq!(statuses(&fixture), [200, 404, 404]);
    lost.lift();

    let failing = fixture.registry.fault(On::everything(), Fault::Status(503));
    std::thread::sleep(CHECK_SHARED_FOR);
    assert_eq!(statuses(&fixture), [200, 404, 404]);
    let never_asked = format!("team/app/manifests/sha256-{}.att", image.root().encoded());
    assert_eq!(fixture.status_soon(&never_asked), 503);
    failing.lift();

    fixture.registry.fault(On::everything(), Fault::Hang(Stage::Headers));
    fixture.cluster.restart().unwrap();
    assert_eq!(statuses(&fixture), [200, 404, 404]);
    fixture.runtime.block_on(fixture.registry.stop());
    fixture.copy_with_signatures();
    let of_one_type = http::get(&fixture.url(&format!("{referrers}?artifactType=a/b"))).unwrap();
    assert!(
        of_one_type
            .header("warning")
            .is_some_and(|text| text.starts_with("110"))
    );
    assert_eq!(of_one_type.bytes().unwrap(), list);
}

#[test]
fn new_signature_is_found_although_the_source_is_slow() {
    let fixture = Fixture::start(1);
    let image = fixture.push("team/app", 1000, 1);
    let (tag, path) = (
        signature_tag(&image),
        format!("team/app/manifests/{}", signature_tag(&image)),
    );
    fixture.copy_with_signatures();
    fixture.cache(&image);
    let signature = testkit::image("team/app").tag(&tag).random_layer(100, 2).build();
    fixture.registry.push(&signature);
    let slow = Fault::Pause(Stage::Headers, 2 * CHECK_SHARED_FOR);
    fixture.registry.fault(On::manifest(&tag), slow);
    wait::until(2 * SOON, "the signature", || {
        Ok((fixture.status_soon(&path) == 200).then_some(()))
    })
    .unwrap();
}
