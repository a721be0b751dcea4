use super::*;
use crate::config::OwnImage;
use crate::kubernetes::pod::Waiting;
use crate::plan::action::RestoredImage;

const DIRECT: &str = "ghcr.io/kuik/kuik:1";
/// With a port in the host name, which is written differently in a path.
const HOST_WITH_PORT: &str = "registry.corp:5000/kuik:1";

fn through_cache(name: &str) -> String {
    format!("localhost:30439/{name}@sha256:{}", "a".repeat(64))
}

/// A cluster whose cache has `image`.
fn with_cached(image: &str) -> Cluster {
    Cluster::new().with_state(ImageState {
        reference: image.to_owned(),
        ..image_state(ImagePhase::Ready)
    })
}

fn policy(image: &str) -> Policy {
    let own_image = OwnImage {
        image: image.to_owned(),
        node_port: 30439,
    };
    Policy {
        own_image: Some(own_image),
        ..super::policy()
    }
}

/// A cluster with a proxy that fails to pull `image`.
fn with_failing_proxy(mut cluster: Cluster, image: &str) -> Cluster {
    let container = PodImage::new(ImageField::Container, "proxy", image.to_owned(), false);
    let facts = PodFacts {
        node: "new".into(),
        uid: "u".to_owned(),
        is_ours: true,
        images: vec![PodImage {
            waiting: Waiting::PullFailed,
            ..container
        }],
        ..PodFacts::default()
    };
    cluster
        .0
        .apply(Change::Pod(WatchEvent::Changed(PodKey::new("kuik", "proxy"), facts)));
    cluster
}

/// Returns the source that it is changed to, this many seconds after its first failure.
fn new_source_after(cluster: &mut Cluster, own: &str, seconds: i64) -> Option<String> {
    let at = now() + seconds.seconds();
    cluster.0.observe_pods(at);
    let actions = plan_all(&cluster.0, &policy(own), at).actions;
    actions.into_iter().find_map(|action| match action {
        Action::PullOwnImage(pull) => {
            let [RestoredImage { container, image, .. }] = pull.images.as_slice() else {
                panic!("{pull:?}")
            };
            assert_eq!((container.as_str(), pull.node.as_str()), ("proxy", "new"));
            Some(image.clone())
        }
        _ => None,
    })
}

#[test]
fn proxy_that_cannot_pull_its_image_alternates_between_cache_and_registry() {
    for (own, name) in [
        (DIRECT, "ghcr.io/kuik/kuik"),
        (HOST_WITH_PORT, "registry.corp-5000/kuik"),
    ] {
        let through_cache = through_cache(name);
        let mut cluster = with_failing_proxy(with_cached(own), own);
        assert_eq!(
            new_source_after(&mut cluster, own, 0),
            None,
            "the registry is tried first"
        );
        assert_eq!(new_source_after(&mut cluster, own, 9), None);
        assert_eq!(new_source_after(&mut cluster, own, 10).as_ref(), Some(&through_cache));
        let mut cluster = with_failing_proxy(cluster, &through_cache);
        assert_eq!(new_source_after(&mut cluster, own, 60), None);
        assert_eq!(new_source_after(&mut cluster, own, 70).as_deref(), Some(own));
        let mut cluster = with_failing_proxy(cluster, own);
        assert_eq!(new_source_after(&mut cluster, own, 130), Some(through_cache));
    }
}

#[test]
fn proxy_does_not_pull_from_a_cache_without_its_image() {
    let mut cluster = with_failing_proxy(Cluster::new(), DIRECT);
    assert_eq!(new_source_after(&mut cluster, DIRECT, 0), None);
    assert_eq!(new_source_after(&mut cluster, DIRECT, 30), None);
}

#[test]
fn own_image_is_cached_although_only_ignored_pods_use_it() {
    let cluster = Cluster::new().repository("r", "ghcr.io/kuik/kuik");
    let actions = plan_all(&cluster.0, &policy(DIRECT), now()).actions;
    let desired = actions.iter().find_map(|action| match action {
        Action::ChangeDesired(request) => Some(
            request
                .put
                .iter()
                .map(|image| image.reference.as_str())
                .collect::<Vec<_>>(),
        ),
        _ => None,
    });
    assert_eq!(desired.unwrap(), [DIRECT]);
    let is_created =
        |action: &Action| matches!(action, Action::CreateImage { source_image, .. } if source_image == DIRECT);
    assert!(actions.iter().any(is_created));
}

#[test]
fn other_pods_and_clusters_without_the_port_are_left_alone() {
    let mut cluster = with_failing_proxy(with_cached(DIRECT), "ghcr.io/other/sidecar:1");
    assert_eq!(new_source_after(&mut cluster, DIRECT, 0), None);
    assert_eq!(new_source_after(&mut cluster, DIRECT, 30), None);
    let mut cluster = with_failing_proxy(with_cached(DIRECT), DIRECT);
    cluster.0.observe_pods(now());
    let without = plan_all(&cluster.0, &super::policy(), now() + 30.seconds()).actions;
    assert!(!without.iter().any(|action| matches!(action, Action::PullOwnImage(_))));
}
