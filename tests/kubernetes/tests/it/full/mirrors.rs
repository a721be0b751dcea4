//! Tests of the mirrors of a source registry.

use kubernetes_e2e::pods::image_of;
use kubernetes_e2e::{Fixture, NAMESPACE, PASSWORD, Pod, Source};
use serde_json::json;

use crate::full::freshness::digest_run;
use crate::full::{CACHED, RUNNING};

/// The mirror is a project in a registry that needs a login. The source has a newer image under the same tag.
#[test]
#[ignore = "long: 100 s, needs the test cluster"]
fn cold_image_starts_from_a_mirror_while_its_source_answers_429() {
    let fixture = Fixture::bare_own();
    let login = json!({ "auths": { "private.kuik.test": { "username": "puller", "password": PASSWORD } } });
    fixture.must(fixture.cluster().make_namespace(NAMESPACE));
    fixture.must(fixture.cluster().apply(&json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": { "name": "mirror-login", "namespace": NAMESPACE },
        "type": "kubernetes.io/dockerconfigjson",
        "stringData": { ".dockerconfigjson": login.to_string() },
    })));
    drop(fixture);
    let mut fixture = Fixture::own_with_values(&[
        "--set-json",
        r#"upstream.hosts={"source.kuik.test": {"mirrors": ["http://private.kuik.test/hub"]}}"#,
        "--set",
        "upstream.credentialsSecret=mirror-login",
    ]);
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    fixture.must(infra.publish_sized(Source::Private, "hub/rate-limited:1", 10));
    let image = fixture.must(infra.publish(Source::Public, "rate-limited:1"));
    let nodes = fixture.must(cluster.nodes());
    fixture.must(infra.throttle_source());
    let direct = infra.pull(&nodes[0], &image).unwrap_err();
    assert!(format!("{direct:#}").contains("429"), "{direct:#}");

    let pod = Pod::new("mirrored", &image).on(&nodes[0]);
    let from_mirror = fixture.must(digest_run(cluster, &pod));
    let found = fixture.must(cluster.pod(&pod));
    assert_eq!(fixture.must(image_of(&found)), format!("localhost:7439/{image}"));
    let cached = fixture.must(cluster.wait_cached(&image, CACHED));
    let conditions = cached["status"]["conditions"].as_array().unwrap();
    let up_to_date = conditions.iter().find(|condition| condition["type"] == "UpToDate");
    assert_eq!(up_to_date.unwrap()["reason"], "SourceUnavailable", "{cached:#}");
    let explained = fixture.must(cluster.kubectl_kuik(&["explain", &image]));
    assert!(explained.contains("the tag is from a mirror"), "{explained}");

    fixture.must(infra.start_sources());
    let again = Pod::new("mirrored-again", &image).always().on(&nodes[1]);
    fixture.must(kubernetes_e2e::wait::until(RUNNING, "the source's image", || {
        let digest = digest_run(cluster, &again)?;
        cluster.delete(&again)?;
        Ok((digest != from_mirror).then_some(()))
    }));
    fixture.must(cluster.kubectl(&["delete", "pods", "--all"]));
    fixture.must(cluster.kubectl(&["delete", "secret", "mirror-login", "--namespace", NAMESPACE]));
    fixture.remove_kuik();
}
