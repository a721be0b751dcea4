use proto::v1::{GrantInfo, PlaceRequest, Placement};

use super::granting::{key, pod_with_secret, secret_refs, secrets, with_image};
use super::*;
use crate::kubernetes::pod::Waiting;
use crate::state::{GrantKey, GrantList, GrantResult};

pub(super) fn node_access_request(cluster: &Cluster) -> Option<PlaceRequest> {
    cluster.plan().into_iter().find_map(|action| match action {
        Action::SetNodeAccess(request) => Some(request),
        _ => None,
    })
}

#[test]
fn node_gets_access_when_it_runs_a_pod_with_a_grant() {
    let mut cluster = pod_with_secret(Cluster::new(), "p", Some("one"));
    assert_eq!(
        node_access_request(&cluster),
        None,
        "the complete list waits for pending grants"
    );
    cluster
        .0
        .grants
        .record(key(), GrantResult::Granted, secrets(&["one"]), now());
    let request = node_access_request(&cluster).unwrap();
    assert!(request.replace);
    assert_eq!(request.placements[0].node, "node");
    assert_eq!(request.placements[0].repositories, ["quay.io/team/app"]);
    cluster.0.acknowledged.record_node_access(request);
    assert_eq!(node_access_request(&cluster), None);
}

#[test]
fn node_access_for_a_new_pod_is_sent_without_a_plan() {
    let mut cluster = pod_with_secret(Cluster::new(), "p", Some("one"));
    let pods = [PodKey::new("n", "p")];
    let at_once = |cluster: &Cluster| match crate::plan::for_new_pods(&cluster.0, pods.iter()) {
        Some(Action::SetNodeAccess(request)) => Some(request),
        _ => None,
    };
    assert_eq!(at_once(&cluster), None, "no grant yet");
    cluster
        .0
        .grants
        .record(key(), GrantResult::Granted, secrets(&["one"]), now());
    cluster.0.acknowledged.record_node_access(PlaceRequest {
        placements: vec![Placement {
            node: "node".to_owned(),
            repositories: vec!["quay.io/team/other".to_owned()],
        }],
        replace: true,
        add: false,
        ..PlaceRequest::default()
    });
    let request = at_once(&cluster).unwrap();
    assert!(!request.replace && !request.add);
    assert_eq!(
        request.placements[0].repositories,
        ["quay.io/team/app", "quay.io/team/other"],
        "no access is removed"
    );
    cluster.0.acknowledged.record_node_access(request);
    assert_eq!(at_once(&cluster), None);
}

#[test]
fn references_to_the_proxy_written_by_hand_give_no_access() {
    let mut cluster = pod_with_secret(Cluster::new(), "p", None);
    cluster
        .0
        .grants
        .record(key(), GrantResult::NoSecret, secrets(&[]), now());
    assert_eq!(node_access_request(&cluster).unwrap().placements, []);
}

#[test]
fn node_has_access_while_a_rule_names_the_namespace_of_its_pod() {
    let mut cluster = pod_with_secret(Cluster::new(), "p", None);
    cluster
        .0
        .record_grant(key(), GrantResult::NoSecret, secrets(&[]), now());
    cluster
        .0
        .acknowledge_node_access(node_access_request(&cluster).unwrap());
    for (namespace, expected) in [("n", vec!["quay.io/team/app"]), ("other", vec![])] {
        cluster.0.take_touched();
        cluster = cluster.access_rule("quay.io/team/*", namespace);
        assert!(cluster.0.take_touched().nodes.contains("node"));
        let request = node_access_request(&cluster).unwrap();
        assert_eq!(request.placements[0].repositories, expected);
        cluster.0.acknowledge_node_access(request);
    }
}

#[test]
fn node_loses_access_with_its_last_pod_that_needs_it() {
    let mut cluster = pod_with_secret(Cluster::new(), "p", Some("one"));
    cluster
        .0
        .grants
        .record(key(), GrantResult::Granted, secrets(&["one"]), now());
    cluster
        .0
        .acknowledged
        .record_node_access(node_access_request(&cluster).unwrap());
    cluster.0.apply(Change::Pod(WatchEvent::Deleted(PodKey::new("n", "p"))));
    let request = node_access_request(&cluster).unwrap();
    assert!(!request.replace && request.placements[0].repositories.is_empty());
    cluster.0.acknowledged.record_node_access(request);
    assert_eq!(node_access_request(&cluster), None);
}

#[test]
fn new_leader_only_adds_node_access_and_sends_nothing_twice() {
    let on = |mut cluster: Cluster, namespace: &str, node: &str, image: &str| {
        let facts = PodFacts {
            node: node.into(),
            images: vec![PodImage::new(ImageField::Container, "app", image.to_owned(), true)],
            secret_refs: secret_refs(Some("one")),
            ..PodFacts::default()
        };
        let key = PodKey::new(namespace, &format!("{node}-{namespace}"));
        cluster.0.apply(Change::Pod(WatchEvent::Changed(key, facts)));
        cluster
    };
    let cluster = on(Cluster::new(), "n", "known", "quay.io/team/app:1");
    let cluster = on(cluster, "n", "open", "quay.io/team/app:1");
    let mut cluster = on(cluster, "other", "open", "quay.io/team/slow:1");
    cluster
        .0
        .grants
        .record(key(), GrantResult::Granted, secrets(&["one"]), now());
    let request = node_access_request(&cluster).unwrap();
    assert!(
        !request.replace && request.add,
        "a node may have access that is not known yet"
    );
    let nodes: Vec<&str> = request.placements.iter().map(|access| access.node.as_str()).collect();
    assert_eq!(nodes, ["known", "open"], "no pod waits for another pod's source");
    cluster.0.acknowledged.record_node_access(request);
    assert_eq!(node_access_request(&cluster), None);
}

#[test]
fn unknown_grant_delays_the_complete_node_access_for_two_minutes() {
    let mut cluster = pod_with_secret(Cluster::new(), "p", Some("one"));
    cluster
        .0
        .grants
        .record(key(), GrantResult::Granted, secrets(&["one"]), now());
    let cluster = with_image(cluster, "q", "quay.io/team/stuck:1", Waiting::No);
    let request_after = |seconds: i64| {
        let actions = plan_all(&cluster.0, &policy(), now() + seconds.seconds()).actions;
        actions.into_iter().find_map(|action| match action {
            Action::SetNodeAccess(request) => Some(request),
            _ => None,
        })
    };
    assert!(!request_after(119).unwrap().replace);
    let request = request_after(120).unwrap();
    assert!(request.replace);
    assert_eq!(request.placements[0].repositories, ["quay.io/team/app"]);
}

#[test]
fn cache_nodes_that_cannot_list_grants_get_only_complete_node_access() {
    let mut cluster = pod_with_secret(Cluster::new(), "p", Some("one"));
    cluster
        .0
        .grants
        .record(key(), GrantResult::Granted, secrets(&["one"]), now());
    let mut cluster = with_image(cluster, "q", "quay.io/team/slow:1", Waiting::No);
    assert!(node_access_request(&cluster).unwrap().add);
    cluster.0.grants.invalidate();
    assert_eq!(node_access_request(&cluster), None, "the cache may have been replaced");
    cluster.0.grants.record_list(None, now(), 1);
    assert!(cluster.0.grants.is_granted(&key()));
    assert!(
        !cluster.plan().contains(&Action::ListGrants { n_invalidated: 1 }),
        "not requested repeatedly"
    );
    assert_eq!(
        node_access_request(&cluster),
        None,
        "it would replace the access instead of adding to it"
    );
    let mut settled = cluster;
    let another = GrantKey {
        repository: "quay.io/team/slow".to_owned(),
        ..key()
    };
    settled
        .0
        .grants
        .record(another, GrantResult::Public, secrets(&["one"]), now());
    assert!(node_access_request(&settled).unwrap().replace);
}

#[test]
fn changes_during_a_request_are_sent_with_the_next_one() {
    let mut cluster = pod_with_secret(Cluster::new(), "p", Some("one"));
    cluster
        .0
        .record_grant(key(), GrantResult::Granted, secrets(&["one"]), now());
    let nothing = PlaceRequest {
        replace: true,
        ..PlaceRequest::default()
    };
    cluster.0.acknowledge_node_access(nothing);
    let next_request = |state: &mut State| {
        let touched = state.take_touched();
        let Plan { actions, unsettled, .. } = plan(state, &policy(), touched, now());
        state.touch(unsettled);
        actions.into_iter().find_map(|action| match action {
            Action::SetNodeAccess(request) => Some(request),
            _ => None,
        })
    };
    let in_flight = next_request(&mut cluster.0).unwrap();
    cluster.0.apply(Change::Pod(WatchEvent::Deleted(PodKey::new("n", "p"))));
    assert_eq!(next_request(&mut cluster.0), None, "the same as before");
    cluster.0.acknowledge_node_access(in_flight);
    let removed = next_request(&mut cluster.0).unwrap().placements;
    assert_eq!((removed[0].node.as_str(), removed[0].repositories.len()), ("node", 0));
}

#[test]
fn node_access_is_only_added_without_a_quorum() {
    let mut cluster = pod_with_secret(Cluster::new(), "p", Some("one"));
    cluster.0.apply(Change::CacheStateUnknown);
    let unconfirmed = GrantList {
        grants: vec![GrantInfo {
            namespace: "n".to_owned(),
            repository: key().repository,
            ..GrantInfo::default()
        }],
        is_unconfirmed: true,
    };
    cluster.0.record_grant_list(Some(unconfirmed), now(), 1);
    let request = node_access_request(&cluster).unwrap();
    assert!(request.add && !request.replace, "{request:?}");
    assert_eq!(request.placements[0].node, "node");
}
