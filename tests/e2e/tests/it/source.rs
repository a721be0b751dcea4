//! Tests of the source registry and the clients without a cache, which show the expected results of pulls.

use e2e::client::{Client, Containerd};
use e2e::{SourceRegistry, http, image};

#[test]
fn clients_get_all_digests_directly_from_the_source() {
    pull_directly(Client::BASIC);
}

#[test]
#[ignore = "needs root and crane"]
fn clients_get_all_digests_directly_from_the_source_for_containerd_and_crane() {
    pull_directly(Client::FURTHER);
}

fn pull_directly(clients: &[Client]) {
    let source = SourceRegistry::start().unwrap();
    let expected = image::digests(&source.url(), "library/app:1").unwrap();
    assert!(
        expected.all.len() > 8,
        "no index of two platforms with attestations: {expected:?}"
    );
    for &client in clients {
        let pulled = client.pull(&format!("{}/library/app:1", source.authority())).unwrap();
        assert_eq!(pulled.top, expected.top, "{client:?}");
        if client.pulls_every_platform() {
            assert_eq!(pulled.all, expected.all, "{client:?}");
        } else {
            assert!(pulled.all.is_subset(&expected.all), "{client:?}: {pulled:?}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn containerd_finds_a_registry_through_its_hosts_directory() {
    let source = SourceRegistry::start().unwrap();
    let store = tempfile::tempdir().unwrap();
    let hosts = store.path().join("hosts/registry.test");
    std::fs::create_dir_all(&hosts).unwrap();
    let url = source.url();
    let toml = format!("server = \"{url}\"\n[host.\"{url}\"]\ncapabilities = [\"pull\", \"resolve\"]\n");
    std::fs::write(hosts.join("hosts.toml"), toml).unwrap();
    let containerd = Containerd::start(store.path()).unwrap();
    let pulled = containerd
        .pull_by_mirror("registry.test/library/app:1", &store.path().join("hosts"))
        .unwrap();
    assert_eq!(pulled.top, image::digests(&source.url(), "library/app:1").unwrap().top);
}

#[test]
fn restarted_source_has_its_tags_and_tags_can_be_moved() {
    let mut source = SourceRegistry::start().unwrap();
    source.tag("library/app:1", "library/app:latest").unwrap();
    let url = format!("{}/v2/library/app/manifests/latest", source.url());
    let first = http::get_bytes(&url).unwrap();
    source.stop();
    assert!(http::get(&url).is_err());
    source.resume().unwrap();
    assert_eq!(http::get_bytes(&url).unwrap(), first);
    source.tag("library/app:2", "library/app:latest").unwrap();
    assert_ne!(http::get_bytes(&url).unwrap(), first);
}

#[test]
fn big_image_has_a_layer_over_200_mb() {
    let source = SourceRegistry::start().unwrap();
    let (_, size) = image::largest_blob(&source.url(), "library/big:1").unwrap();
    assert!(size > 200_000_000, "{size}");
}
