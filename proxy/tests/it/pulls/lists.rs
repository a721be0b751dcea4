//! Lists of tags and referrers, from cache nodes and from the source itself.

use oci::{ErrorCode, ErrorDocument};
use testkit::{FakeRegistry, Fault, On};

use crate::pulls::world::{HOST, Link, World};

fn referrers() -> String {
    format!("/v2/{HOST}/a/b/referrers/sha256:{}", "0".repeat(64))
}

async fn refusal(world: &World) -> (u16, ErrorCode) {
    let reply = world.get(&referrers()).await;
    let document: ErrorDocument = serde_json::from_slice(&reply.body).unwrap();
    (reply.status, document.errors[0].code)
}

// With another code, oras and notation do not look for the tag that replaces the list.
#[tokio::test]
async fn missing_referrers_api_is_reported_as_unsupported() {
    for n_nodes in [0, 1] {
        let world = World::start(n_nodes, Link::Plain).await;
        world.source.fault(On::everything(), Fault::Status(406));
        for _ in 0..4 {
            assert_eq!(refusal(&world).await, (404, ErrorCode::Unsupported), "{n_nodes}");
        }
        if n_nodes == 1 {
            assert!(
                world.source.requests().is_empty(),
                "the cache node got it from the source"
            );
            assert_eq!(world.get(&world.blob_path()).await.status, 200);
            assert_eq!(world.n_requests("blob"), 1, "no fault of the node");
        }
    }
}

#[tokio::test]
async fn node_without_lists_is_still_queried_for_images() {
    let world = World::start(1, Link::Plain).await;
    for _ in 0..5 {
        let list = world.get(&format!("/v2/{HOST}/a/b/tags/list")).await;
        assert_eq!(list.status, 200, "from the source itself");
    }
    assert_eq!(world.get(&world.blob_path()).await.status, 200);
    assert_eq!(world.n_requests("blob"), 1);
}

#[tokio::test]
async fn outage_is_not_reported_as_a_missing_referrers_api() {
    let world = World::start(0, Link::Plain).await;
    world.source.fault(On::everything(), Fault::Status(503));
    assert_eq!(refusal(&world).await, (503, ErrorCode::Unavailable));
}

#[tokio::test]
async fn all_tags_are_listed_if_the_source_has_page_tokens() {
    let source = FakeRegistry::builder().token_pages().start().await.unwrap();
    let world = World::start_over(source, 0, Link::Plain, &[]).await;
    let digest = oci::Digest::sha256(&world.manifest);
    let tags: Vec<String> = (1..8).map(|tag| format!("v{tag}")).collect();
    tags.iter().for_each(|tag| world.source.tag("a/b", tag, &digest));
    let (mut found, mut next) = (Vec::new(), Some(format!("/v2/{HOST}/a/b/tags/list?n=3")));
    while let Some(page) = next {
        let reply = world.get(&page).await;
        let page: serde_json::Value = serde_json::from_slice(&reply.body).unwrap();
        found.extend(
            page["tags"]
                .as_array()
                .unwrap()
                .iter()
                .map(|tag| tag.as_str().unwrap().to_owned()),
        );
        let link = reply
            .header("link")
            .and_then(|link| link.strip_prefix('<')?.split_once('>'));
        next = link.map(|(target, _)| target.to_owned());
    }
    assert_eq!(found, tags);
}
