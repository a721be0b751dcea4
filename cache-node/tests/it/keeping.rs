//! Whatever could be pulled without its source stays so.

use testkit::{FakeRegistry, image};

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
            node.pull(image, image.tag()).platform(platform).run().await.unwrap();
            node.completes(image).await;
        }
    }
    source.stop().await;
    for (_, new) in &moves {
        node.pull(new, new.tag()).platform("linux/arm64").run().await.unwrap();
    }
}
