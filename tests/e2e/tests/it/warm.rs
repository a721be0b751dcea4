//! `kuik warm` with a list, as vendors ship it.

use testkit::{Fault, On, image};

use crate::faults::world::{World, name};

#[test]
fn list_is_cached_despite_a_rate_limit_and_a_lost_layer_is_named_early() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let [limited, broken] =
        [("team/limited", 1), ("team/broken", 2)].map(|(name, seed)| image(name).random_layer(9000, seed).build());
    let lost = broken.largest_blob().0;
    world.source.push(&limited);
    world.source.push(&broken.clone().without(|digest| digest == lost));
    let limit = Fault::StatusWith(429, vec![("retry-after", "600".to_owned())]);
    let file = world.cluster.data().with_file_name("images.txt");
    std::fs::write(&file, format!("# Release 7\r\n{}\r\n", name(&limited))).unwrap();
    let warm = |arguments: &[&str]| {
        let output = world
            .cluster
            .kuik_output(&[&["warm", "--timeout=50s"], arguments].concat())
            .unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };

    let (code, text) = warm(&[&name(&broken)]);
    assert!(code == 1 && text.contains(&format!("no longer has {lost}")), "{text}");
    let (code, text) = warm(&[file.to_str().unwrap()]);
    assert!(code == 2 && text.contains("--file"), "{text}");
    // The cache node and the proxy each ask once.
    world.source.fault(On::manifests().times(2), limit);
    let (code, text) = warm(&["-f", file.to_str().unwrap()]);
    assert!(
        code == 0 && text.contains(&format!("{} is cached", name(&limited))),
        "{text}"
    );
}
