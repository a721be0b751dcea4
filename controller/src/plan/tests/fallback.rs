use std::sync::Arc;

use super::*;
use crate::kubernetes::pod::Waiting;

/// A pod whose container `app` cannot pull, and whose container `side` runs.
fn failing(rewritten: bool) -> PodFacts {
    let image = |name, waiting| PodImage {
        waiting,
        ..PodImage::new(
            ImageField::Container,
            name,
            "nginx".to_owned(),
            rewritten && name == "app",
        )
    };
    PodFacts {
        node: "a".into(),
        images: vec![image("app", Waiting::PullFailed), image("side", Waiting::No)],
        ..PodFacts::default()
    }
}

fn note(reason: &str) -> BTreeMap<String, String> {
    [("app".to_owned(), reason.to_owned())].into()
}

fn set_pod(cluster: &mut Cluster, name: &str, facts: PodFacts) {
    let key = PodKey::new("n", name);
    cluster.0.apply(Change::Pod(WatchEvent::Changed(key, facts)));
}

/// A cluster with this pod, a ready proxy on node `a`, and the image in this phase.
fn cluster(pod: PodFacts, phase: ImagePhase) -> Cluster {
    let mut cluster = Cluster::new().with_state(image_state(phase));
    let proxy = PodFacts {
        node: "a".into(),
        is_ready_proxy: true,
        ..PodFacts::default()
    };
    set_pod(&mut cluster, "proxy", proxy);
    set_pod(&mut cluster, "p", pod);
    cluster.0.observe_pods(now());
    cluster
}

/// Returns the containers that get another image `seconds` after the first look at the cluster, with that image.
fn changed_after(cluster: &mut Cluster, policy: &Policy, seconds: i64) -> Vec<String> {
    let later = now() + seconds.seconds();
    cluster.0.observe_pods(later);
    let actions = plan_all(&cluster.0, policy, later).actions.into_iter();
    let images = actions.flat_map(|action| match action {
        Action::FallBack(fallback) => fallback.images.into_iter().map(|(new, _)| new).collect(),
        Action::Restore(restoration) => restoration.images,
        _ => Vec::new(),
    });
    images.map(|new| format!("{} {}", new.container, new.image)).collect()
}

#[test]
fn container_that_cannot_pull_falls_back_once_its_image_is_completely_cached() {
    for (phase, seconds, expected) in [
        (ImagePhase::Ready, 19, &[][..]),
        (ImagePhase::Ready, 20, &["app localhost:7439/nginx"]),
        (ImagePhase::Complete, 20, &["app localhost:7439/nginx"]),
        (ImagePhase::Filling, 600, &[]),
        (ImagePhase::Lost, 600, &[]),
    ] {
        let changed = changed_after(&mut cluster(failing(false), phase), &policy(), seconds);
        assert_eq!(changed, expected, "{phase:?} after {seconds} s");
    }
}

#[test]
fn no_fallback_in_ignored_namespaces_or_if_it_is_switched_off() {
    let (mut ignoring, mut off) = (policy(), policy());
    ignoring.ignored_namespaces.insert("n".to_owned());
    off.restore = false;
    for policy in [ignoring, off] {
        assert!(changed_after(&mut cluster(failing(false), ImagePhase::Ready), &policy, 600).is_empty());
    }
}

#[test]
fn no_fallback_on_a_node_that_has_no_proxy_or_cannot_use_it() {
    let (mut elsewhere, mut unable) = (failing(false), failing(false));
    elsewhere.node = "b".into();
    Arc::make_mut(&mut unable.rare).restored = note("it failed [ProxyUnusable]");
    for pod in [elsewhere, unable] {
        assert!(changed_after(&mut cluster(pod, ImagePhase::Ready), &policy(), 600).is_empty());
    }
}

#[test]
fn restored_container_falls_back_once_and_then_stays() {
    let mut pod = failing(false);
    Arc::make_mut(&mut pod.rare).restored = note("the cache cannot fetch it");
    let mut cluster = cluster(pod.clone(), ImagePhase::Ready);
    assert_eq!(
        changed_after(&mut cluster, &policy(), 300),
        ["app localhost:7439/nginx"]
    );

    set_pod(&mut cluster, "p", failing(true));
    let changed = changed_after(&mut cluster, &policy(), 301);
    assert!(changed.is_empty(), "the failures of the direct pull do not count");
    assert_eq!(changed_after(&mut cluster, &policy(), 391), ["app nginx"]);

    Arc::make_mut(&mut pod.rare).fallbacks = note("it cannot pull");
    set_pod(&mut cluster, "p", pod);
    for seconds in [392, 3600] {
        assert!(changed_after(&mut cluster, &policy(), seconds).is_empty());
    }
}

#[test]
fn image_that_the_node_refuses_for_its_signature_does_not_fall_back() {
    let mut refused = failing(false);
    refused.images[0].has_bad_signature = true;
    let mut cluster = cluster(refused, ImagePhase::Ready);
    // The kubelet now only reports that it waits for the next attempt.
    set_pod(&mut cluster, "p", failing(false));
    assert!(changed_after(&mut cluster, &policy(), 600).is_empty());
}

#[test]
fn container_that_was_restored_in_a_long_outage_falls_back_afterwards() {
    let mut state = image_state(ImagePhase::Ready);
    state.stale = true;
    let mut cluster = cluster(failing(true), ImagePhase::Ready).with_state(state);
    let actions = plan_all(&cluster.0, &policy(), now() + 600.seconds()).actions;
    let reason = actions.into_iter().find_map(|action| match action {
        Action::Restore(restoration) => Some(restoration.reason),
        _ => None,
    });
    let mut restored = failing(false);
    Arc::make_mut(&mut restored.rare).restored = note(&reason.unwrap());
    set_pod(&mut cluster, "p", restored);
    assert!(changed_after(&mut cluster, &policy(), 601).is_empty());
    assert_eq!(
        changed_after(&mut cluster, &policy(), 621),
        ["app localhost:7439/nginx"]
    );
}

#[test]
fn new_leader_tries_a_fallback_without_the_cache_if_images_are_prefetched() {
    for (is_enabled, n_changed) in [(false, 0), (true, 1)] {
        let mut cluster = cluster(failing(false), ImagePhase::Ready);
        (cluster.0.image_states, cluster.0.prefetches.is_enabled) = (crate::state::ImageStates::default(), is_enabled);
        cluster.0.apply(Change::CacheUnreachable);
        assert_eq!(changed_after(&mut cluster, &policy(), 20).len(), n_changed);
    }
}

#[test]
fn pod_keeps_its_image_in_mirror_mode() {
    let mirror_mode = Policy {
        rewrites: false,
        ..policy()
    };
    for (policy, n_changed) in [(policy(), 1), (mirror_mode, 0)] {
        let mut cluster = cluster(failing(false), ImagePhase::Ready);
        assert_eq!(changed_after(&mut cluster, &policy, 60).len(), n_changed);
    }
}
