use std::sync::Arc;

use proptest::prelude::*;
use proto::pod::ImageField;

use super::*;
use crate::kubernetes::pod::{RareFacts, Waiting};
use crate::plan::action::{Restoration, RestoredImage};
use crate::state::{GrantKey, GrantResult, SecretName};

/// A pod on `node` with one rewritten container.
fn waiting(cluster: Cluster, node: &str, waiting: Waiting) -> Cluster {
    let mut image = PodImage::new(ImageField::Container, "app", "nginx".to_owned(), true);
    image.waiting = waiting;
    let facts = PodFacts {
        node: node.into(),
        images: vec![image],
        ..PodFacts::default()
    };
    with_pod(cluster, "p", facts)
}

fn proxy(cluster: Cluster, node: &str, ready: bool) -> Cluster {
    let facts = PodFacts {
        node: node.into(),
        is_ready_proxy: ready,
        ..PodFacts::default()
    };
    with_pod(cluster, &format!("proxy-{node}"), facts)
}

fn with_pod(mut cluster: Cluster, name: &str, facts: PodFacts) -> Cluster {
    let key = PodKey::new("n", name);
    cluster.0.apply(Change::Pod(WatchEvent::Changed(key, facts)));
    cluster
}

/// Returns what is restored `seconds` after the first look at the cluster.
fn restored_after(cluster: &mut Cluster, seconds: i64) -> Vec<Restoration> {
    cluster.0.observe_pods(now());
    let later = now() + seconds.seconds();
    cluster.0.observe_pods(later);
    let restored = plan_all(&cluster.0, &policy(), later)
        .actions
        .into_iter()
        .filter_map(|action| match action {
            Action::Restore(restoration) => Some(restoration),
            _ => None,
        });
    restored.collect()
}

#[test]
fn finished_pod_that_keeps_its_finalizer_gets_its_original_image() {
    for (is_held, seconds, n_restored) in [(true, 29, 0), (true, 30, 1), (false, 600, 0)] {
        let facts = PodFacts {
            finished: true,
            is_held,
            images: vec![PodImage::new(ImageField::Container, "app", "nginx".to_owned(), true)],
            ..PodFacts::default()
        };
        let mut cluster = with_pod(Cluster::new(), "p", facts);
        assert_eq!(
            restored_after(&mut cluster, seconds).len(),
            n_restored,
            "{is_held} {seconds}"
        );
    }
}

#[test]
fn pod_on_a_node_without_a_proxy_gets_its_original_image() {
    let mut cluster = waiting(Cluster::new(), "a", Waiting::PullFailed);
    assert!(
        restored_after(&mut cluster, 9).is_empty(),
        "pods wait for a proxy that is being replaced"
    );
    let restored = restored_after(&mut cluster, 10);
    let expected = RestoredImage {
        field: ImageField::Container,
        container: "app".to_owned(),
        image: "nginx".to_owned(),
    };
    assert_eq!(restored[0].images, [expected]);
    assert!(restored[0].reason.contains("node a"));
}

#[test]
fn only_the_proxy_of_its_own_node_counts() {
    let elsewhere = proxy(waiting(Cluster::new(), "a", Waiting::PullFailed), "b", true);
    let not_ready = proxy(waiting(Cluster::new(), "a", Waiting::PullFailed), "a", false);
    let ready = proxy(waiting(Cluster::new(), "a", Waiting::PullFailed), "a", true);
    for (mut cluster, expected) in [(elsewhere, 1), (not_ready, 1), (ready, 0)] {
        assert_eq!(restored_after(&mut cluster, 10).len(), expected);
    }
}

// It is ready for a moment after each start, and an attempt in that moment may succeed.
#[test]
fn pod_gets_its_original_image_after_a_long_back_off_of_the_proxy() {
    let mut cluster = waiting(Cluster::new(), "a", Waiting::PullFailed);
    let held_back = [5, 9, 20].map(|seconds| std::iter::once(true).chain(std::iter::repeat_n(false, seconds)));
    let mut restored_at = Vec::new();
    for (second, ready) in (0_i64..).zip(held_back.into_iter().flatten()) {
        let at = now() + second.seconds();
        cluster = proxy(cluster, "a", ready);
        cluster.0.observe_pods(at);
        let actions = plan_all(&cluster.0, &policy(), at).actions;
        if actions.iter().any(|action| matches!(action, Action::Restore(_))) {
            restored_at.push(second);
        }
    }
    let third_crash = 6 + 10 + 1;
    assert_eq!(restored_at.first(), Some(&(third_crash + 10)));
}

// CRI-O requires TLS for localhost unless configured otherwise: each of its pods would wait forever.
#[test]
fn pod_whose_runtime_cannot_use_a_ready_proxy_gets_its_original_image() {
    let cluster = proxy(waiting(Cluster::new(), "a", Waiting::PullFailed), "a", true);
    let mut cluster = cluster.with_state(image_state(ImagePhase::Ready));
    assert!(
        restored_after(&mut cluster, 89).is_empty(),
        "the next attempt may succeed"
    );
    let restored = restored_after(&mut cluster, 90);
    assert_eq!(restored[0].images[0].image, "nginx");
    for part in [
        "node a",
        "through its proxy, which is ready [ProxyUnusable]",
        "the pod's events",
        "`insecure = true` for `localhost:7439`",
    ] {
        assert!(restored[0].reason.contains(part), "{part}: {}", restored[0].reason);
    }
}

#[test]
fn next_pod_on_a_node_with_such_a_runtime_waits_less() {
    let cluster = proxy(waiting(Cluster::new(), "a", Waiting::PullFailed), "a", true);
    let restored = restored_after(&mut cluster.with_state(image_state(ImagePhase::Ready)), 90);
    let stuck = &*restored[0].reason;
    let earlier = |node: &str, rewritten: bool, reason: &str| PodFacts {
        node: node.into(),
        images: vec![PodImage::new(
            ImageField::Container,
            "app",
            "nginx".to_owned(),
            rewritten,
        )],
        rare: Arc::new(RareFacts {
            restored: BTreeMap::from([("app".to_owned(), reason.to_owned())]),
            ..RareFacts::default()
        }),
        ..PodFacts::default()
    };
    let table = [
        (earlier("a", false, stuck), 1, "the previous pod had the same problem"),
        (earlier("b", false, stuck), 0, "another node has another runtime"),
        (
            earlier("a", false, "no proxy is ready on node a"),
            0,
            "the runtime is not the cause",
        ),
        (
            earlier("a", true, stuck),
            0,
            "this runtime has pulled through its proxy",
        ),
    ];
    for (earlier, expected, why) in table {
        let cluster = with_pod(Cluster::new(), "earlier", earlier);
        let cluster = proxy(waiting(cluster, "a", Waiting::PullFailed), "a", true);
        let mut cluster = cluster.with_state(image_state(ImagePhase::Ready));
        assert!(
            restored_after(&mut cluster, 9).is_empty(),
            "the next attempt may succeed"
        );
        assert_eq!(restored_after(&mut cluster, 10).len(), expected, "{why}");
    }
}

// As after a power cut. The original image would have to wait for the source, but the cache is back in a minute.
#[test]
fn pod_waits_longer_for_the_cache_while_the_source_may_be_unavailable() {
    let pulling = || proxy(waiting(Cluster::new(), "a", Waiting::PullFailed), "a", true);
    let unavailable = ImageState {
        stale: true,
        ..image_state(ImagePhase::Ready)
    };
    for mut cluster in [pulling(), pulling().with_state(unavailable)] {
        assert!(restored_after(&mut cluster, 599).is_empty());
        assert_eq!(restored_after(&mut cluster, 600).len(), 1);
    }
}

#[test]
fn cached_image_of_an_offline_registry_is_never_restored() {
    let offline = ImageState {
        offline: true,
        ..image_state(ImagePhase::Ready)
    };
    let mut cluster = waiting(Cluster::new(), "a", Waiting::PullFailed).with_state(offline);
    assert!(restored_after(&mut cluster, 24 * 3600).is_empty());
}

#[test]
fn recalled_image_is_never_restored() {
    let recalled = ImageState {
        error: proto::recall::message(&oci::Digest::sha256(b"bad"), "malware"),
        ..image_state(ImagePhase::Failed)
    };
    let mut reported = waiting(Cluster::new(), "a", Waiting::PullFailed).with_state(recalled);
    assert!(restored_after(&mut reported, 24 * 3600).is_empty());

    // The cache nodes are down, and the kubelet quotes the proxy's refusal only for a moment.
    let mut image = PodImage::new(ImageField::Container, "app", "nginx".to_owned(), true);
    (image.waiting, image.is_recalled) = (Waiting::PullFailed, true);
    let facts = PodFacts {
        node: "a".into(),
        images: vec![image],
        ..PodFacts::default()
    };
    let mut refused = with_pod(Cluster::new(), "p", facts);
    refused.0.observe_pods(now());
    let mut refused = waiting(refused, "a", Waiting::PullFailed);
    assert!(restored_after(&mut refused, 24 * 3600).is_empty());
}

#[test]
fn pods_wait_while_a_large_image_is_being_pulled() {
    let cluster = proxy(waiting(Cluster::new(), "a", Waiting::Creating), "a", true);
    let mut cluster = cluster.with_state(image_state(ImagePhase::Ready));
    assert!(restored_after(&mut cluster, 24 * 3600).is_empty());
}

#[test]
fn containers_being_created_get_more_time() {
    let mut cluster = waiting(Cluster::new(), "a", Waiting::Creating);
    assert!(restored_after(&mut cluster, 59).is_empty());
    assert_eq!(restored_after(&mut cluster, 60).len(), 1);
}

#[test]
fn containers_that_do_not_wait_are_never_touched() {
    let mut broken = PodImage::new(ImageField::InitContainer, "init", "busybox".to_owned(), true);
    broken.waiting = Waiting::PullFailed;
    let running = PodImage::new(ImageField::Container, "app", "nginx".to_owned(), true);
    let mut own = PodImage::new(ImageField::Container, "own", "redis".to_owned(), false);
    own.waiting = Waiting::PullFailed;
    let mut volume = PodImage::new(ImageField::Volume, "model", "m".to_owned(), true);
    volume.waiting = Waiting::PullFailed;
    let facts = PodFacts {
        node: "a".into(),
        images: vec![broken, running, own, volume],
        ..PodFacts::default()
    };
    let restored = restored_after(&mut with_pod(Cluster::new(), "p", facts), 10);
    let containers: Vec<&str> = restored[0]
        .images
        .iter()
        .map(|image| image.container.as_str())
        .collect();
    assert_eq!(containers, ["init"]);
}

#[test]
fn a_private_image_without_a_grant_is_pulled_directly() {
    let private = ImageState {
        private: true,
        ..image_state(ImagePhase::Ready)
    };
    let cluster = proxy(waiting(Cluster::new(), "a", Waiting::PullFailed), "a", true);
    let mut cluster = cluster.with_state(private);
    assert!(
        restored_after(&mut cluster, 60).is_empty(),
        "not before a grant was requested"
    );
    let key = GrantKey {
        namespace: "n".to_owned(),
        repository: "docker.io/library/nginx".to_owned(),
    };
    for (result, expected) in [
        (GrantResult::Granted, 0),
        (GrantResult::Unreachable, 0),
        (GrantResult::NoSecret, 1),
        (GrantResult::Refused, 1),
    ] {
        cluster.0.grants.forget(&key);
        cluster
            .0
            .grants
            .record(key.clone(), result, BTreeSet::<SecretName>::new(), now());
        assert_eq!(restored_after(&mut cluster, 60).len(), expected, "{result:?}");
    }
    let mut cluster = cluster.access_rule("docker.io/library/*", "n");
    assert!(restored_after(&mut cluster, 60).is_empty(), "a rule counts as a grant");
}

#[test]
fn granted_image_is_pulled_directly_if_node_access_cannot_be_sent() {
    let cluster = proxy(waiting(Cluster::new(), "a", Waiting::PullFailed), "a", true);
    let mut cluster = waiting(cluster, "a", Waiting::PullFailed);
    let key = GrantKey {
        namespace: "n".to_owned(),
        repository: "docker.io/library/nginx".to_owned(),
    };
    let none = BTreeSet::<SecretName>::new;
    cluster
        .0
        .grants
        .record(key.clone(), GrantResult::Granted, none(), now());
    assert!(restored_after(&mut cluster, 60).is_empty(), "no plan was made yet");
    cluster.0.node_access_sync.plan(true, now());
    cluster.0.node_access_sync.finish(false);
    cluster.0.node_access_sync.plan(true, now() + 5.seconds());
    assert!(restored_after(&mut cluster, 9).is_empty());
    let restored = restored_after(&mut cluster, 10);
    assert!(restored[0].reason.contains("cannot be told"), "{}", restored[0].reason);
    let node_access_request = cluster.plan().into_iter().find_map(|action| match action {
        Action::SetNodeAccess(request) => Some(request),
        _ => None,
    });
    cluster.0.acknowledged.record_node_access(node_access_request.unwrap());
    assert!(
        restored_after(&mut cluster, 10).is_empty(),
        "the kubelet has access now"
    );
}

#[test]
fn restoring_can_be_disabled() {
    let mut cluster = waiting(Cluster::new(), "a", Waiting::PullFailed);
    restored_after(&mut cluster, 0);
    let off = Policy {
        restore: false,
        ..policy()
    };
    let actions = plan_all(&cluster.0, &off, now() + 1.hour()).actions;
    assert!(!actions.iter().any(|action| matches!(action, Action::Restore(_))));
}

#[test]
fn only_the_v1_finalizer_is_removed_from_pods() {
    let finalizers = vec!["pod.kuik.enix.io/finalizer".to_owned(), "other".to_owned()];
    let facts = PodFacts {
        rare: Arc::new(RareFacts {
            finalizers,
            ..RareFacts::default()
        }),
        version: 3,
        ..PodFacts::default()
    };
    let expected = Action::ReleasePod {
        pod: PodKey::new("n", "p"),
        version: "3".to_owned(),
        kept: vec!["other".to_owned()],
    };
    assert!(with_pod(Cluster::new(), "p", facts).plan().contains(&expected));
}

proptest! {
    #[test]
    fn only_waiting_rewritten_containers_are_changed(
        images in proptest::collection::vec((0..3_u8, any::<bool>(), 0..4_u8), 0..6),
        ready in any::<bool>(),
        seconds in 0_i64..200,
    ) {
        let image = |(n, (waiting, rewritten, field)): (usize, &(u8, bool, u8))| {
            use ImageField::{Container, EphemeralContainer, InitContainer, Volume};
            let field = [Container, InitContainer, EphemeralContainer, Volume][usize::from(*field)];
            let mut image = PodImage::new(field, &n.to_string(), "nginx".to_owned(), *rewritten);
            image.waiting = [Waiting::No, Waiting::Creating, Waiting::PullFailed][usize::from(*waiting)];
            image
        };
        let all: Vec<PodImage> = images.iter().enumerate().map(image).collect();
        let facts = PodFacts { node: "a".into(), images: all.clone(), ..PodFacts::default() };
        let mut cluster = proxy(with_pod(Cluster::new(), "p", facts), "a", ready);
        for restored in restored_after(&mut cluster, seconds).into_iter().flat_map(|one| one.images) {
            prop_assert!(!ready);
            let of = &all[restored.container.parse::<usize>().unwrap()];
            prop_assert!(of.rewritten && of.waiting != Waiting::No && of.field == restored.field);
        }
    }
}

#[test]
fn image_that_the_cache_cannot_fetch_is_pulled_directly() {
    let failed = ImageState {
        digest: String::new(),
        error: "the source says no".to_owned(),
        ..image_state(ImagePhase::Failed)
    };
    let cluster = proxy(waiting(Cluster::new(), "a", Waiting::PullFailed), "a", true);
    let restored = restored_after(&mut cluster.with_state(failed), 0);
    assert!(restored[0].reason.contains("the source says no"));
    let served = image_state(ImagePhase::Failed);
    assert!(!served.digest.is_empty(), "something older is served");
    let cluster = proxy(waiting(Cluster::new(), "a", Waiting::PullFailed), "a", true);
    assert!(restored_after(&mut cluster.with_state(served), 0).is_empty());
}
