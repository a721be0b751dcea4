//! Tests of the values for object stores, which are those of kube-image-keeper v1.

use serde_json::{Value, json};

use super::cluster::Cluster;
use super::helm::Chart;
use super::platforms::installed;
use super::{Objects, chart};

fn with(persistence: &Value) -> Chart {
    let values = persistence.as_object().unwrap().iter();
    values.fold(chart(), |chart, (key, value)| {
        chart.set_json(&format!("registry.persistence.{key}={value}"))
    })
}

/// Returns the URL and the home, as a cache node reads them.
fn settings(objects: &Objects) -> String {
    let section = objects.configuration("cache-node.toml")["object_store"].clone();
    let settings: proto::object_store::ObjectStoreSettings = section.try_into().unwrap();
    format!("{} {}", settings.url, settings.home.unwrap())
}

#[test]
#[ignore = "needs Helm"]
fn values_of_v1_become_a_url() {
    for (values, expected) in [
        (json!({ "s3": { "bucket": "images" } }), "s3://images store"),
        (
            json!({ "s3": { "bucket": 2024, "regionendpoint": "minio.store.svc:9000", "secure": false, "rootdirectory": "/a b?/" } }),
            "s3://2024/a%20b%3F?endpoint=http://minio.store.svc:9000 store",
        ),
        (
            json!({ "s3": { "bucket": "images", "region": "eu-west-1", "forcepathstyle": "false", "encrypt": true, "keyid": "alias/a" } }),
            "s3://images?encryption=aws:kms&kms_key_id=alias/a&region=eu-west-1&style=virtual store",
        ),
        (
            json!({ "s3": { "bucket": "images", "encrypt": "True", "keyid": "alias/a", "regionendpoint": "store.test", "secure": "False" } }),
            "s3://images?encryption=aws:kms&endpoint=http://store.test&kms_key_id=alias/a store",
        ),
        (
            json!({ "s3": { "bucket": "images", "encrypt": 1, "forcepathstyle": 0, "rootdirectory": "a&region=b" } }),
            "s3://images/a%26region=b?encryption=AES256&style=virtual store",
        ),
        (
            json!({ "gcs": { "bucket": "images" }, "instanceCredentials": true, "blobHome": "both" }),
            "gs://images?credentials=instance both",
        ),
        (
            json!({ "azure": { "container": "images", "accountname": "corp", "realm": "cloud.test" } }),
            "az://images?endpoint=https://corp.blob.cloud.test store",
        ),
    ] {
        let chart = with(&values);
        assert_eq!(settings(&chart.render()), expected);
    }
}

#[test]
#[ignore = "needs Helm"]
fn images_in_the_namespace_of_the_store_stay_on_the_nodes() {
    for (endpoint, expected) in [
        ("https://s3.eu.store.test", "network kube-system"),
        ("http://127.0.0.1:9000", "network kube-system"),
        ("minio:9000", "kuik-system network kube-system"),
        ("minio.storage", "storage network kube-system"),
        (
            "http://minio-0.minio.storage.svc.cluster.local:9000/",
            "storage network kube-system",
        ),
    ] {
        let values =
            json!({ "s3": { "bucket": "images", "regionendpoint": endpoint }, "bootstrapNamespaces": ["network"] });
        let chart = with(&values);
        let namespaces = chart.render().configuration("controller.toml")["bootstrap_namespaces"].clone();
        assert_eq!(namespaces.try_into::<Vec<String>>().unwrap().join(" "), expected);
    }
}

#[test]
#[ignore = "needs Helm"]
fn keys_are_only_in_secrets() {
    let values = json!({ "s3": { "bucket": "images", "secretkey": "hunter2" }, "s3ExistingSecret": "own" });
    let chart = with(&values);
    assert!(!chart.text().unwrap().contains("hunter2"));
    let objects = chart.render();
    let secret = objects.of("Secret").next().unwrap();
    assert_eq!(secret["data"], json!({ "AWS_SECRET_ACCESS_KEY": "aHVudGVyMg==" }));
    let volumes = &objects.of("StatefulSet").next().unwrap()["spec"]["template"]["spec"]["volumes"];
    let volume = volumes
        .as_array()
        .unwrap()
        .iter()
        .find(|volume| volume["name"] == "object-store");
    let sources = &volume.unwrap()["projected"]["sources"];
    assert_eq!(sources[0]["secret"]["name"], secret["metadata"]["name"]);
    let first_key = json!({ "key": "accessKey", "path": "AWS_ACCESS_KEY_ID" });
    assert_eq!(sources[1]["secret"]["items"][0], first_key);
}

#[test]
#[ignore = "needs Helm"]
fn values_that_cannot_work_are_refused_with_the_way_out() {
    for (s3, expected) in [
        (
            json!({ "bucket": "images", "skipverify": true }),
            "rootCertificateAuthorities",
        ),
        (json!({ "bucket": "images", "skipverify": "True" }), "skipverify"),
        (
            json!({ "bucket": "images", "encrypt": "AES256" }),
            "encrypt must be true or false",
        ),
        (json!({ "bucket": "images", "v4auth": false }), "version 4"),
        (
            json!({ "bucket": "images", "endpoint": "store.test" }),
            "regionendpoint",
        ),
        (
            json!({ "bucket": "images", "region_endpoint": "store.test" }),
            "not region_endpoint",
        ),
        (
            json!({ "bucket": "images", "endpointUrl": "store.test" }),
            "not endpointurl",
        ),
        (json!({ "bucket": "images/kuik" }), "rootdirectory"),
        (
            json!({ "bucket": "images", "rootdirectory": "a/../b" }),
            "between slashes",
        ),
        (
            json!({ "bucket": "images", "regionendpoint": "a:hunter2@store.test" }),
            "without a user",
        ),
    ] {
        let chart = with(&json!({ "s3": s3 }));
        let error = chart.text().unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn notes_name_unused_values_and_missing_keys() {
    let values = json!({ "s3": { "bucket": "images", "chunksize": 5, "keyid": "a", "regionendpoint": "", "url": "s3.amazonaws.com" }, "gcs": { "bucket": "images" }, "azure": { "realm": "a" } });
    let chart = with(&values);
    let warnings = chart.warnings();
    for expected in [
        "s3.chunksize: not used: it is misspelt",
        "The keys are bucket, region, regionendpoint",
        "s3.regionendpoint: it is empty",
        "s3.url: not used",
        "s3.keyid: not used: it needs encrypt=true",
        "gcs: not used: there is one object store",
        "azure: not used: it has no container",
        "instanceCredentials=true",
    ] {
        assert!(warnings.contains(expected), "{warnings}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn notes_warn_if_an_upgrade_removes_the_store() {
    let (with_store, note) = (
        with(&json!({ "s3": { "bucket": "images" } })),
        "remove the object store",
    );
    let warns = |before: &Chart, after: &Chart| {
        let spec = before.render().of("StatefulSet").next().unwrap()["spec"].clone();
        let cluster = Cluster::new("1.34.0", [installed(&spec, &json!({}))]);
        after.clone().with_cluster(&cluster).warnings().contains(note)
    };
    assert!(warns(&with_store, &chart()));
    assert!(!warns(&with_store, &with_store));
    assert!(!warns(&chart(), &chart()));
}

#[test]
#[ignore = "needs Helm"]
fn notes_of_an_upgrade_say_that_it_moves_no_blobs() {
    let chart = with(&json!({ "s3": { "bucket": "images" } }));
    let note = "an upgrade moves no blobs";
    assert!(!chart.clone().warnings().contains(note));
    let warnings = chart.upgrade().warnings();
    assert!(
        warnings.contains(note) && warnings.contains("kuik blobs move --to store"),
        "{warnings}"
    );
}

#[test]
#[ignore = "needs Helm"]
fn notes_say_if_the_store_is_reached_through_the_proxy_of_the_controllers() {
    for (endpoint, has_note) in [
        ("http://minio:9000", false),
        ("minio.storage.svc:9000", false),
        ("store.test", true),
    ] {
        let chart = with(&json!({ "s3": { "bucket": "images", "regionendpoint": endpoint } }));
        let chart = chart.set_json(r#"controllers.env=[{"name":"https_proxy","value":"http://proxy.test"}]"#);
        assert_eq!(chart.warnings().contains("add it to no_proxy"), has_note, "{endpoint}");
    }
}
