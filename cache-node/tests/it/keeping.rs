//! Images stay available without their source when their tags move, and however many layers they have.

use std::time::Duration;

use testkit::{FakeRegistry, Image, image};

use crate::support::Node;

#[tokio::test(flavor = "multi_thread")]
async fn tag_moves_only_with_the_platforms_that_it_could_serve() {
    let arm = |tag, seed| {
        image("team/app")
            .tag(tag)
            .platform("linux/arm64")
            .random_layer(1000, seed)
    };
    let both = |tag, seed| arm(tag, seed).platform("linux/amd64").random_layer(2000, seed).build();
    let moves = [
        (both("index", 1), both("index", 2)),
        (arm("plain", 3).build(), both("plain", 4)),
    ];
    let mut source = FakeRegistry::start().await;
    let node = Node::start(&source, "").await;
    for (old, new) in &moves {
        for (image, platform) in [(old, "linux/arm64"), (new, "linux/amd64")] {
            source.push(image);
            // Pulls share the check of a tag for a second.
            tokio::time::sleep(Duration::from_millis(1100 * u64::from(image.root() == new.root()))).await;
            node.pull(image, image.tag()).platform(platform).run().await.unwrap();
            node.completes(image).await;
        }
    }
    source.stop().await;
    for (_, new) in &moves {
        node.pull(new, new.tag()).platform("linux/arm64").run().await.unwrap();
    }
}

fn with_layers(n_layers: u32) -> Image {
    let files = image("team/files").tag(&n_layers.to_string());
    (0..n_layers)
        .fold(files, |files, number| files.layer(number.to_string()))
        .build()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 40 s"]
async fn artifact_with_more_than_a_thousand_layers_is_cached() {
    let (mut source, files) = (FakeRegistry::start().await, with_layers(1100));
    source.push(&files);
    let node = Node::start(&source, "").await;
    // The node fetches the layers by itself.
    node.pull(&files, files.tag()).manifest().await.unwrap();
    node.completes_within(&files, Duration::from_secs(150)).await;
    source.stop().await;
    node.pull(&files, files.tag()).run().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 5 s"]
async fn node_names_the_limit_for_a_manifest_with_too_many_entries() {
    let (source, files) = (FakeRegistry::start().await, with_layers(10_000));
    source.push(&files);
    let node = Node::start(&source, "").await;
    node.pull(&files, files.tag()).manifest().await.unwrap();
    let missing = node.report("/missing?image=source.example/team/files:10000").await;
    let expected = "its manifest has 10001 entries, and those with more than 10000 are served but not cached";
    assert_eq!(missing["not_stored"], expected);
}
