//! Tests that real clients pull real images through the proxy: with the source, without it, and with nodes down.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use e2e::client::{Client, Containerd, Names, Pulled};
use e2e::image::ImageDigests;
use e2e::{Cluster, SourceRegistry, image};

const HOST: &str = "registry.test";
const IMAGES: [&str; 2] = ["library/app:1", "library/docker:1"];

fn started(copies: u8) -> (SourceRegistry, Cluster) {
    let source = SourceRegistry::start().unwrap();
    let cluster = Cluster::builder()
        .failover()
        .copies(copies)
        .upstream(HOST, &source.url())
        .start()
        .unwrap();
    (source, cluster)
}

/// Pulls all images with each client and compares the digests with the source's.
fn assert_clients_pull(clients: &[Client], cluster: &Cluster, expected: &[(&str, ImageDigests)]) {
    for &client in clients {
        for (name, digests) in expected {
            let pulled = client.pull(&format!("{}/{HOST}/{name}", cluster.authority())).unwrap();
            assert_same(client, &pulled, digests, name);
        }
    }
}

fn assert_same(client: Client, pulled: &Pulled, expected: &ImageDigests, context: &str) {
    assert_eq!(pulled.top, expected.top, "{client:?}, {context}");
    if client.pulls_every_platform() {
        assert_eq!(pulled.all, expected.all, "{client:?}, {context}");
    } else {
        assert!(pulled.all.is_subset(&expected.all), "{client:?}, {context}: {pulled:?}");
    }
}

fn digests_at(source: &SourceRegistry) -> Vec<(&'static str, ImageDigests)> {
    IMAGES
        .iter()
        .map(|name| (*name, image::digests(&source.url(), name).unwrap()))
        .collect()
}

#[test]
fn clients_get_the_same_digests_with_and_without_the_source_and_any_node() {
    pull_without_the_source_and_each_node(Client::BASIC);
}

#[test]
#[ignore = "needs root and crane"]
fn clients_get_the_same_digests_with_and_without_the_source_and_any_node_for_containerd_and_crane() {
    pull_without_the_source_and_each_node(Client::FURTHER);
}

fn pull_without_the_source_and_each_node(clients: &[Client]) {
    let (mut source, mut cluster) = started(3);
    let expected = digests_at(&source);
    assert_clients_pull(clients, &cluster, &expected);
    cluster.wait_copies_made().unwrap();
    source.stop();
    assert_clients_pull(clients, &cluster, &expected);
    for node in 0..3 {
        cluster.kill(node).unwrap();
        assert_clients_pull(clients, &cluster, &expected);
        cluster.restart().unwrap();
    }
}

#[test]
#[ignore = "long: 25 s, needs root and crane"]
fn one_node_of_three_is_enough_once_all_copies_are_made() {
    let (mut source, mut cluster) = started(3);
    let expected = digests_at(&source);
    for (name, digests) in &expected {
        assert_eq!(
            image::digests(cluster.proxy_url(), &format!("{HOST}/{name}")).unwrap(),
            *digests
        );
    }
    cluster.wait_copies_made().unwrap();
    source.stop();
    for left in 0..3 {
        for node in (0..3).filter(|node| *node != left) {
            cluster.kill(node).unwrap();
        }
        for (name, digests) in &expected {
            let pulled = image::digests(cluster.proxy_url(), &format!("{HOST}/{name}")).unwrap();
            assert_eq!(pulled, *digests, "only node {left} is up");
        }
        for client in [Client::BASIC, Client::FURTHER].concat() {
            let (name, digests) = &expected[0];
            let pulled = client.pull(&format!("{}/{HOST}/{name}", cluster.authority())).unwrap();
            assert_same(client, &pulled, digests, &format!("only node {left} is up"));
        }
        cluster.restart().unwrap();
    }
}

#[test]
#[ignore = "long: 30 s, needs root and crane"]
fn cluster_of_five_serves_without_its_source_and_two_nodes() {
    let clients = &[Client::BASIC, Client::FURTHER].concat();
    let mut source = SourceRegistry::start().unwrap();
    let builder = Cluster::builder()
        .failover()
        .nodes(5)
        .copies(3)
        .upstream(HOST, &source.url());
    let cluster = builder.start().unwrap();
    let expected = digests_at(&source);
    assert_clients_pull(clients, &cluster, &expected);
    cluster.wait_copies_made().unwrap();
    let status = cluster.node_status(0).unwrap();
    assert_eq!(status.voters.len(), 5, "{status:?}");
    source.stop();
    let leader = cluster.leader().unwrap();
    for node in [leader, (leader + 1) % 5] {
        cluster.kill(node).unwrap();
        assert_clients_pull(clients, &cluster, &expected);
    }
}

#[test]
#[ignore = "long: 20 s"]
fn layer_over_200_mb_is_served_cold_and_then_without_the_source() {
    pull_a_large_layer(Client::BASIC);
}

#[test]
#[ignore = "long: 20 s, needs root and crane"]
fn layer_over_200_mb_is_served_cold_and_then_without_the_source_for_containerd_and_crane() {
    pull_a_large_layer(Client::FURTHER);
}

fn pull_a_large_layer(clients: &[Client]) {
    let (mut source, cluster) = started(3);
    let name = "library/big:1";
    let (_, size) = image::largest_blob(&source.url(), name).unwrap();
    assert!(size > 200_000_000, "{size}");
    let expected = image::digests(&source.url(), name).unwrap();
    let image = format!("{}/{HOST}/{name}", cluster.authority());
    for (n, &client) in clients.iter().enumerate() {
        assert_same(client, &client.pull(&image).unwrap(), &expected, name);
        if n == 0 {
            cluster.wait_complete(&format!("{HOST}/{name}")).unwrap();
            source.stop();
        }
    }
}

/// Debian's hosts file has both addresses for `localhost`, IPv6 first. These hosts files have one each, so that clients
/// cannot fall back to the other.
#[test]
#[ignore = "needs root, crane and IPv6"]
fn clients_pull_by_the_name_localhost_whichever_loopback_address_it_means() {
    let (source, cluster) = started(3);
    let name = "library/app:1";
    let expected = image::digests(&source.url(), name).unwrap();
    let image = format!("{}/{HOST}/{name}", cluster.localhost());
    for address in [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)] {
        let directory = tempfile::tempdir().unwrap();
        let names = Names::with_localhost(address, directory.path()).unwrap();
        for client in [Client::BASIC, Client::FURTHER].concat() {
            let pulled = client.pull_with(&names, &image).unwrap();
            assert_same(client, &pulled, &expected, &format!("{image} at {address}"));
        }
        // Like the kubelet, this does not tell containerd that the registry uses plain HTTP.
        let containerd = Containerd::start_with(&names, directory.path()).unwrap();
        let pulled = containerd.fetch(&image, &[]).unwrap();
        assert_same(Client::Containerd, &pulled, &expected, &format!("{image} at {address}"));
    }
}

#[test]
#[ignore = "needs root"]
fn containerd_pulls_through_the_proxy_as_a_mirror() {
    let (mut source, cluster) = started(3);
    let expected = image::digests(&source.url(), "library/app:1").unwrap();
    let url = cluster.proxy_url();
    let plain = format!("[host.\"{url}\"]");
    let with_host_in_path = format!("[host.\"{url}/v2/{HOST}\"]\noverride_path = true");
    let pull = |mirror: &str| {
        let store = tempfile::tempdir().unwrap();
        let hosts = store.path().join("hosts");
        std::fs::create_dir_all(hosts.join(HOST)).unwrap();
        let toml = format!("server = \"http://127.0.0.1:1\"\n{mirror}\ncapabilities = [\"pull\", \"resolve\"]\n");
        std::fs::write(hosts.join(HOST).join("hosts.toml"), toml).unwrap();
        let containerd = Containerd::start(store.path()).unwrap();
        containerd
            .pull_by_mirror(&format!("{HOST}/library/app:1"), &hosts)
            .unwrap()
    };
    let first = pull(&plain);
    assert_eq!(first.top, expected.top);
    assert!(first.all.is_subset(&expected.all));
    cluster.wait_copies_made().unwrap();
    source.stop();
    assert_eq!(pull(&plain), first);
    assert_eq!(pull(&with_host_in_path), first);
}

#[test]
fn pulls_go_directly_to_the_source_if_all_cache_nodes_are_down() {
    pull_without_cache_nodes(Client::BASIC);
}

#[test]
#[ignore = "needs root and crane"]
fn pulls_go_directly_to_the_source_if_all_cache_nodes_are_down_for_containerd_and_crane() {
    pull_without_cache_nodes(Client::FURTHER);
}

fn pull_without_cache_nodes(clients: &[Client]) {
    let (source, cluster) = started(3);
    let expected = digests_at(&source);
    for node in 0..3 {
        cluster.kill(node).unwrap();
    }
    assert_clients_pull(clients, &cluster, &expected);
}
