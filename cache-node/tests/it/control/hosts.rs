//! Registry hosts with a port, and how they map to repository paths.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn host_with_a_port_can_be_pulled_right_after_admission() {
    let (source, image) = (FakeRegistry::start().await, hello("1", 1));
    source.push(&image);
    let settings = format!("upstream.hosts.\"reg.example:5000\" = {{ url = \"{}\" }}", source.url());
    let (node, control, _keys) = start_node(&source, &settings).await;
    // The configuration contains this registry without the port.
    let name = "source.example:443/team/hello:1";
    becomes(&control, "team-a", name, Admission::Admitted).await;
    for name in ["source.example-443/team/hello", "reg.example-5000/team/hello"] {
        let pull = Pull::new(&node.url, name, image.tag()).within(SOON);
        pull.platform("linux/amd64").run().await.expect(name);
    }
    let facts = node.get("/kuik/v1/facts").await;
    assert!(
        facts.contains("source.example:443") && facts.contains("reg.example:5000"),
        "{facts}"
    );
}

// Anyone can request any host, even in a dry run. Recorded hosts are never removed, and their number is limited.
#[tokio::test(flavor = "multi_thread")]
async fn host_without_the_image_is_not_recorded() {
    let source = FakeRegistry::start().await;
    let (node, mut control, _keys) = start_node(&source, "").await;
    let names = ["127.0.0.2:5000/team/hello:1", "source.example:443/team/hello:1"].map(str::to_owned);
    let expected = [Admission::SourceUnreachable, Admission::NotFound];
    for (name, expected) in names.iter().zip(expected) {
        becomes(&control, "team-a", name, expected).await;
    }
    desire(&mut control, &names, &["linux/amd64"]).await;
    let mut watch = ImageWatch::start(&mut control, b"").await;
    for name in &names {
        watch.until(name, |state| state.phase() == ImagePhase::Failed).await;
    }
    let facts = node.get("/kuik/v1/facts").await;
    assert!(facts.contains("[]"), "{facts}");
}

// In v1, images of a host that ends in `-443` were requested from port 443 of another host.
#[tokio::test(flavor = "multi_thread")]
async fn first_of_two_hosts_with_the_same_path_keeps_it() {
    let (source, other) = (FakeRegistry::start().await, FakeRegistry::start().await);
    let (image, namesake) = (hello("1", 1), hello("1", 7));
    source.push(&image);
    other.push(&namesake);
    let hosts = [("source.example:443", &image), ("source.example-443", &namesake)];
    let settings = format!(
        "upstream.hosts.\"source.example-443\" = {{ url = \"{}\" }}",
        other.url()
    );
    for (first, second) in [(0, 1), (1, 0)] {
        let (node, mut control, _keys) = start_node(&source, &settings).await;
        let name = |number: usize| format!("{}/team/hello:1", hosts[number].0);
        becomes(&control, "team-a", &name(first), Admission::Admitted).await;
        desire(&mut control, &[name(first)], &["linux/amd64"]).await;
        let mut watch = ImageWatch::start(&mut control, b"").await;
        watch.until_ready(&name(first)).await;
        becomes(&control, "team-b", &name(second), Admission::NotReady).await;
        let pull = Pull::new(&node.url, "source.example-443/team/hello", "1").within(SOON);
        let manifest = pull.manifest().await.unwrap();
        assert_eq!(manifest.digest(), hosts[first].1.root());
    }
}
