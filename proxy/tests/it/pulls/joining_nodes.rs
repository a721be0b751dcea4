//! Cache nodes that the proxy's configuration does not name.

use testkit::On;

use crate::pulls::node_queries::until;
use crate::pulls::world::{Link, NAMED_NODE, World};

/// Pulls until the second cache node gets a request.
async fn until_second_node_is_used(world: &World) {
    let mut number = 0;
    until(async || {
        number += 1;
        // The proxy queries the cache nodes again, because the path may name a host with a port.
        world.get(&format!("/v2/reg.corp-5000/a/{number}/manifests/v1")).await;
        world.nodes[1].n_requests("manifest") > 0
    })
    .await;
}

#[tokio::test]
async fn node_that_joins_later_is_used_without_a_restart() {
    let mut world = World::start(1, Link::MutualTls).await;
    world.assert_whole_blob(&world.get(&world.blob_path()).await);
    world.add_node().await;
    let addresses = [world.nodes[0].address, world.nodes[1].address];
    world.nodes[0].set_list(1, &addresses);
    until_second_node_is_used(&world).await;
    world.nodes[0].kill();
    world.assert_whole_blob(&world.get(&world.blob_path()).await);
    assert_eq!(world.source.count(&On::blobs()), 0);
}

#[tokio::test]
async fn one_address_is_enough_to_find_all_nodes() {
    let mut world = World::start(1, Link::MutualTls).await;
    let url = format!("\"https://{}\"", world.nodes[0].address);
    world.restart_proxy(|text| {
        let node = format!("[[nodes]]\nordinal = 0\nregistry = {url}");
        text.replace(&node, &format!("seeds = [{url}]"))
    });
    world.assert_whole_blob(&world.get(&world.blob_path()).await);
    assert_eq!(world.nodes[0].n_requests("blob"), 1, "also while there is no list");
    world.add_node().await;
    let addresses = [world.nodes[0].address, world.nodes[1].address];
    world.nodes[0].set_list(1, &addresses);
    until_second_node_is_used(&world).await;
}

#[tokio::test]
async fn restarted_proxy_finds_the_cache_nodes_while_dns_is_down() {
    let mut world = World::start(1, Link::MutualTls).await;
    // An earlier process wrote this file when DNS still knew the name.
    let (address, socket) = (world.nodes[0].address, world.file("proxy.sock"));
    let named = format!("https://{NAMED_NODE}:{}", address.port());
    let list = r#"{"epoch":0,"log_index":0,"nodes":[]}"#;
    let addresses = format!(r#"{{"{NAMED_NODE}":["127.0.0.1"]}}"#);
    let memory = format!(r#"{{"configured":["{named}"],"cache_nodes":{list},"addresses":{addresses}}}"#);
    std::fs::write(world.file("proxy.nodes.json"), memory).unwrap();
    world.restart_proxy(|text| {
        format!(
            "check_socket = {socket:?}\n{}",
            text.replace(&format!("https://{address}"), &named)
        )
    });
    world.assert_whole_blob(&world.get(&world.blob_path()).await);
    assert_eq!(
        (world.nodes[0].n_requests("blob"), world.source.count(&On::blobs())),
        (1, 0)
    );
}
