//! Runs the commands that install kuik with an object store on a new cluster.

use anyhow::Result;
use kubernetes_e2e::Fixture;
use kubernetes_e2e::manual::{Terminal, block, fill_in};
use serde_json::json;

use super::{REGISTRY, new_cluster, remove_all, terminal};
use crate::full::object_store::{KEYS, Store, wait_store};

/// Replaces Amazon's address by that of a [`Store`].
const OWN_S3: &str = "--set registry.persistence.s3.regionendpoint=store.default.svc:8333,registry.persistence.s3.secure=false \
    --set 'insecureRegistries={http://source.kuik.test}'";
/// Sends all requests for a cloud to a closed port of the test cluster.
const NO_CLOUD: &str = "--set 'registry.env[0].name=HTTPS_PROXY,registry.env[0].value=http://source.kuik.test:9'";

/// Writes the values of a page's section to a file, and returns the commands of that section.
fn page(terminal: &Terminal<'_>, (path, title): (&str, &str), placeholders: &[(&str, &str)]) -> Result<String> {
    let file = terminal.write("values.yaml", &block(path, title, "yaml")?)?;
    fill_in(
        &block(path, title, "sh")?,
        &[placeholders, &[REGISTRY, ("values.yaml", &file)]].concat(),
    )
}

/// Runs the commands, and checks that the cache can then use an S3 server.
fn assert_uses_s3(commands: impl FnOnce(&Terminal<'_>) -> Result<String>) {
    let fixture = new_cluster();
    let terminal = fixture.must(terminal(&fixture, OWN_S3));
    fixture.must(terminal.run(&fixture.must(commands(&terminal))));
    let store = fixture.must(Store::new(&fixture));
    fixture.must(store.install(&fixture));
    fixture.must(wait_store(fixture.cluster(), "a store that works", |store| {
        !store["saved_ms_ago"].is_null() && store["problem"].is_null()
    }));
    let checked = fixture.must(fixture.cluster().kubectl_kuik(&["blobs", "check"]));
    assert!(checked.contains("s3://images/kuik works"), "{checked}");
    fixture.must(Store::remove(fixture.cluster()));
    fixture.must(remove_all(&fixture));
}

/// Runs the commands, and checks that the cache has all it needs to send requests to its store.
fn assert_tries(location: &str, commands: impl FnOnce(&Terminal<'_>) -> Result<String>) {
    let fixture: Fixture = new_cluster();
    let terminal = fixture.must(terminal(&fixture, NO_CLOUD));
    fixture.must(terminal.run(&fixture.must(commands(&terminal))));
    fixture.must(wait_store(fixture.cluster(), "a request to the store", |store| {
        store["problem"]["kind"] == "unreachable" && store.to_string().contains(location)
    }));
    fixture.must(remove_all(&fixture));
}

#[test]
#[ignore = "long: 80 s, needs the test cluster and an object store"]
fn values_of_the_readme_keep_blobs_in_s3() {
    assert_uses_s3(|terminal| page(terminal, ("README.md", "### With S3"), &KEYS));
}

#[test]
#[ignore = "long: 70 s, needs the test cluster and an object store"]
fn page_of_s3_works_on_a_new_cluster() {
    assert_uses_s3(|terminal| {
        page(
            terminal,
            ("docs/guides/object-store/s3.md", "# Amazon S3 and compatible stores"),
            &KEYS,
        )
    });
}

#[test]
#[ignore = "long: 50 s, needs the test cluster"]
fn page_of_gcs_works_on_a_new_cluster() {
    assert_tries("gs://images/kuik", |terminal| {
        let key = json!({
            "type": "service_account",
            "client_email": "cache@kuik.test",
            "private_key_id": "1",
            "private_key": terminal.run("openssl genpkey -quiet -algorithm RSA")?,
        });
        let file = terminal.write("key.json", &key.to_string())?;
        page(
            terminal,
            ("docs/guides/object-store/gcs.md", "# Google Cloud Storage"),
            &[("key.json", &file)],
        )
    });
}

#[test]
#[ignore = "long: 120 s, needs the test cluster"]
fn page_of_azure_works_on_a_new_cluster() {
    assert_tries("az://images/kuik", |terminal| {
        let keys = [("ACCOUNT_NAME", "tester"), ("ACCOUNT_KEY", "Y2FuYXJ5")];
        page(
            terminal,
            ("docs/guides/object-store/azure.md", "# Azure Blob Storage"),
            &keys,
        )
    });
}
