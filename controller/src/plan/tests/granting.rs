use std::collections::BTreeSet;
use std::sync::Arc;

use proto::v1::GrantInfo;

use super::node_access::node_access_request;
use super::*;
use crate::kubernetes::pod::{PullSecretRefs, Waiting};
use crate::state::{GrantKey, GrantList, GrantResult, SecretName};

fn list(grants: Vec<GrantInfo>) -> Option<GrantList> {
    Some(GrantList {
        grants,
        is_unconfirmed: false,
    })
}

pub(super) fn secret_refs(secret: Option<&str>) -> Arc<PullSecretRefs> {
    Arc::new(PullSecretRefs {
        pull_secrets: secret.map(str::to_owned).into_iter().collect(),
        service_account: "default".to_owned(),
    })
}

pub(super) fn pod_with_secret(mut cluster: Cluster, name: &str, secret: Option<&str>) -> Cluster {
    let image = PodImage::new(ImageField::Container, "app", "quay.io/team/app:1".to_owned(), true);
    let facts = PodFacts {
        node: "node".into(),
        images: vec![image],
        secret_refs: secret_refs(secret),
        ..PodFacts::default()
    };
    let key = PodKey::new("n", name);
    cluster.0.apply(Change::Pod(WatchEvent::Changed(key, facts)));
    cluster
}

pub(super) fn key() -> GrantKey {
    GrantKey {
        namespace: "n".to_owned(),
        repository: "quay.io/team/app".to_owned(),
    }
}

pub(super) fn secrets(names: &[&str]) -> BTreeSet<SecretName> {
    names.iter().map(|name| SecretName::new("n", name)).collect()
}

/// Returns the names of the secrets and accounts that are to be tried, `hours` after the start.
fn grant_request_after(cluster: &Cluster, hours: i64) -> Option<(Vec<String>, Vec<String>)> {
    let actions = plan_all(&cluster.0, &policy(), now() + hours.hours()).actions;
    actions.into_iter().find_map(|action| match action {
        Action::Grant { secrets, accounts, .. } => Some((secrets.iter().map(ToString::to_string).collect(), accounts)),
        _ => None,
    })
}

// In v1, the pull secrets of the last pod replaced those of all others.
#[test]
fn secrets_of_all_pods_of_a_namespace_are_tried() {
    let cluster = pod_with_secret(Cluster::new(), "p", Some("one"));
    let cluster = pod_with_secret(cluster, "q", Some("two"));
    let cluster = pod_with_secret(cluster, "r", None);
    let (secrets, accounts) = grant_request_after(&cluster, 0).unwrap();
    assert_eq!(secrets, ["n/one", "n/two"]);
    assert_eq!(accounts, ["default"]);
}

#[test]
fn grants_are_requested_once_then_hourly_and_when_secrets_change() {
    let mut cluster = pod_with_secret(Cluster::new(), "p", Some("one"));
    cluster
        .0
        .grants
        .record(key(), GrantResult::Granted, secrets(&["one"]), now());
    assert_eq!(grant_request_after(&cluster, 0), None);
    assert!(grant_request_after(&cluster, 1).is_some());
    let cluster = pod_with_secret(cluster, "q", Some("two"));
    assert!(grant_request_after(&cluster, 0).is_some());
}

#[test]
fn grants_survive_an_unreachable_source() {
    let mut cluster = pod_with_secret(Cluster::new(), "p", Some("one"));
    cluster
        .0
        .grants
        .record(key(), GrantResult::Granted, secrets(&["one"]), now());
    cluster
        .0
        .grants
        .record(key(), GrantResult::Unreachable, secrets(&["one"]), now());
    assert!(cluster.0.grants.is_granted(&key()));
    cluster
        .0
        .grants
        .record(key(), GrantResult::Refused, secrets(&["one"]), now());
    assert!(!cluster.0.grants.is_granted(&key()));
}

#[test]
fn grants_last_a_day_after_the_source_refuses_the_secret() {
    let mut cluster = pod_with_secret(Cluster::new(), "p", Some("one"));
    let tried = secrets(&["one"]);
    cluster
        .0
        .grants
        .record(key(), GrantResult::Granted, tried.clone(), now());
    for hours in [1, 23] {
        cluster
            .0
            .grants
            .record(key(), GrantResult::GracePeriod, tried.clone(), now() + hours.hours());
        assert_eq!(
            node_access_request(&cluster).unwrap().placements[0].repositories,
            ["quay.io/team/app"]
        );
    }
    let revoked = |hours: i64| {
        let actions = plan_all(&cluster.0, &policy(), now() + hours.hours()).actions;
        actions.contains(&Action::Revoke { key: key() })
    };
    assert!(!revoked(23) && revoked(24));
}

#[test]
fn grants_last_a_day_after_the_secret_is_deleted_and_stay_if_it_is_unreadable() {
    for (result, expected) in [
        (GrantResult::NoSecret, true),
        (GrantResult::SecretUnreadable, false),
        (GrantResult::Unreachable, false),
    ] {
        let mut cluster = pod_with_secret(Cluster::new(), "p", Some("one"));
        let tried = secrets(&["one"]);
        cluster
            .0
            .grants
            .record(key(), GrantResult::Granted, tried.clone(), now());
        for hours in [1, 12, 23] {
            cluster
                .0
                .grants
                .record(key(), result, tried.clone(), now() + hours.hours());
            assert!(cluster.0.grants.is_granted(&key()), "{result:?}");
        }
        let revoked = |hours: i64| {
            let actions = plan_all(&cluster.0, &policy(), now() + hours.hours()).actions;
            actions.contains(&Action::Revoke { key: key() })
        };
        assert_eq!((revoked(23), revoked(24)), (false, expected), "{result:?}");
    }
    let mut grants = crate::state::Grants::default();
    grants.record(key(), GrantResult::SecretUnreadable, secrets(&["one"]), now());
    let result = grants.get(&key()).unwrap().result;
    assert_eq!(result, GrantResult::NoSecret, "its pods pull directly");
}

#[test]
fn grants_unused_for_a_day_are_revoked() {
    let mut cluster = Cluster::new();
    cluster
        .0
        .grants
        .record(key(), GrantResult::Granted, secrets(&["one"]), now());
    let revoked = |cluster: &Cluster, hours: i64| {
        let actions = plan_all(&cluster.0, &policy(), now() + hours.hours()).actions;
        actions.contains(&Action::Revoke { key: key() })
    };
    assert!(!revoked(&cluster, 23) && revoked(&cluster, 24));
    let workloads = std::mem::take(&mut cluster.0.workloads);
    assert!(!revoked(&cluster, 24), "a workload without pods may not be known yet");
    cluster.0.workloads = workloads;
    let cluster = pod_with_secret(cluster, "p", Some("one"));
    assert!(!revoked(&cluster, 24));
}

#[test]
fn grant_without_pods_lasts_while_its_images_are_cached_and_its_secret_works() {
    let mut cluster = Cluster::new().image("weekly", "quay.io/team/app:1");
    let at = |cluster: &Cluster, hours: i64| plan_all(&cluster.0, &policy(), now() + hours.hours()).actions;
    cluster
        .0
        .grants
        .record(key(), GrantResult::Granted, secrets(&["one"]), now());
    let actions = at(&cluster, 48);
    assert!(!actions.contains(&Action::Revoke { key: key() }));
    let is_renewal = |action: &Action| matches!(action, Action::Grant { secrets, .. } if secrets[0].name == "one");
    assert!(actions.iter().any(is_renewal));
    cluster
        .0
        .grants
        .record(key(), GrantResult::NoSecret, secrets(&["one"]), now() + 1.hour());
    assert!(
        at(&cluster, 24).contains(&Action::Revoke { key: key() }),
        "the namespace is gone"
    );
}

#[test]
fn new_pod_renews_its_grant_in_mirror_mode() {
    let mut cluster = pod_with_secret(Cluster::new(), "first", Some("one"));
    cluster
        .0
        .grants
        .record(key(), GrantResult::Granted, secrets(&["one"]), now());
    let renews = |cluster: &Cluster, rewrites| {
        let actions = plan_all(&cluster.0, &Policy { rewrites, ..policy() }, now() + 1.minute()).actions;
        actions.iter().any(|action| matches!(action, Action::Grant { .. }))
    };
    assert!(!renews(&cluster, false));
    let cluster = pod_with_secret(cluster, "second", Some("one"));
    assert!(renews(&cluster, false) && !renews(&cluster, true));
}

#[test]
fn pod_that_falls_back_to_a_restored_cache_does_not_wait_a_minute_for_its_grant() {
    let asks_soon = |rewritten| {
        let mut image = PodImage::new(ImageField::Container, "app", "quay.io/team/app:1".to_owned(), rewritten);
        image.waiting = Waiting::PullFailed;
        let facts = PodFacts {
            images: vec![image],
            secret_refs: secret_refs(Some("one")),
            ..PodFacts::default()
        };
        let mut state = Cluster::new().0;
        state.apply(Change::Pod(WatchEvent::Changed(PodKey::new("n", "p"), facts)));
        state
            .grants
            .record(key(), GrantResult::Unreachable, secrets(&["one"]), now());
        let actions = plan_all(&state, &policy(), now() + 11.seconds()).actions;
        actions.iter().any(|action| matches!(action, Action::Grant { .. }))
    };
    assert!(asks_soon(true) && !asks_soon(false));
}

// v1 wrote the secrets of the latest pod into the Repository, and every namespace pulled with them.
#[test]
fn secrets_of_a_repository_count_for_their_own_namespace() {
    let mut cluster = Cluster::new().image("warm", "quay.io/team/app:1");
    let spec = RepositorySpec {
        name: "quay.io/team/app".to_owned(),
        pull_secret_names: vec![String::new(), "s".to_owned()],
        pull_secrets_namespace: Some("secrets".to_owned()),
        ..RepositorySpec::default()
    };
    cluster.0.apply(Change::Repository(WatchEvent::Changed(
        "r".to_owned(),
        Repository::new("r", spec),
    )));
    assert_eq!(grant_request_after(&cluster, 0).unwrap().0, ["secrets/s"]);
    let granted: Vec<String> = cluster
        .plan()
        .into_iter()
        .filter_map(|action| match action {
            Action::Grant { key, .. } => Some(key.namespace),
            _ => None,
        })
        .collect();
    assert_eq!(granted, ["secrets"]);
}

pub(super) fn with_image(mut cluster: Cluster, name: &str, image: &str, waiting: Waiting) -> Cluster {
    let mut image = PodImage::new(ImageField::Container, "app", image.to_owned(), true);
    image.waiting = waiting;
    let facts = PodFacts {
        images: vec![image],
        secret_refs: secret_refs(Some("one")),
        ..PodFacts::default()
    };
    let key = PodKey::new("n", name);
    cluster.0.apply(Change::Pod(WatchEvent::Changed(key, facts)));
    cluster
}

fn images_tried(cluster: &Cluster) -> Vec<String> {
    let tried = cluster.plan().into_iter().find_map(|action| match action {
        Action::Grant { images, .. } => Some(images),
        _ => None,
    });
    tried.unwrap()
}

#[test]
fn one_misspelt_tag_does_not_affect_other_pods() {
    let cluster = with_image(Cluster::new(), "a", "quay.io/team/app:1", Waiting::Creating);
    let cluster = with_image(cluster, "z", "quay.io/team/app:typo", Waiting::PullFailed);
    assert_eq!(images_tried(&cluster), ["quay.io/team/app:1", "quay.io/team/app:typo"]);
}

#[test]
fn most_promising_images_are_tried_first_up_to_a_limit() {
    let seen = ImageState {
        reference: "quay.io/team/app:seen".to_owned(),
        seen_at_source_ms: 1,
        ..ImageState::default()
    };
    let mut cluster = Cluster::new().with_state(seen);
    for (name, tag, waiting) in [
        ("a", "typo", Waiting::PullFailed),
        ("b", "few", Waiting::No),
        ("c", "many", Waiting::No),
        ("d", "many", Waiting::No),
        ("e", "seen", Waiting::PullFailed),
    ] {
        cluster = with_image(cluster, name, &format!("quay.io/team/app:{tag}"), waiting);
    }
    let tried = images_tried(&cluster);
    assert_eq!(
        tried,
        ["seen", "many", "few"].map(|tag| format!("quay.io/team/app:{tag}"))
    );
}

fn listed_grant(verified_hours_ago: i64) -> GrantInfo {
    let verified_at = now() - verified_hours_ago.hours();
    GrantInfo {
        namespace: "n".to_owned(),
        repository: "quay.io/team/app".to_owned(),
        verified_at_ms: u64::try_from(verified_at.as_millisecond()).unwrap(),
        ..GrantInfo::default()
    }
}

#[test]
fn new_leader_lists_cached_grants_before_requesting_any() {
    let mut cluster = pod_with_secret(Cluster::new(), "p", Some("one"));
    cluster.0.grants.invalidate();
    assert!(cluster.plan().contains(&Action::ListGrants { n_invalidated: 1 }));
    assert_eq!(grant_request_after(&cluster, 0), None);
    cluster.0.grants.record_list(list(Vec::new()), now(), 0);
    assert!(
        !cluster.0.grants.is_listed(),
        "requested before the list was invalidated"
    );
    cluster.0.grants.record_list(list(vec![listed_grant(0)]), now(), 1);
    assert_eq!(
        grant_request_after(&cluster, 0),
        None,
        "existing grants are not requested again"
    );
    assert!(grant_request_after(&cluster, 1).is_some());
    let request = node_access_request(&cluster).unwrap();
    assert!(request.replace && request.placements[0].repositories == ["quay.io/team/app"]);
}

#[test]
fn new_leader_revokes_grants_unused_since_before_its_start() {
    let revoked = |cluster: &Cluster, hours: i64| {
        let actions = plan_all(&cluster.0, &policy(), now() + hours.hours()).actions;
        actions.contains(&Action::Revoke { key: key() })
    };
    // (hours since verification, hours after which it is deleted, hours after which it is still kept)
    for (verified, after, not_yet) in [(0, 24, 23), (6, 18, 17), (48, 12, 11)] {
        let mut cluster = Cluster::new();
        cluster
            .0
            .grants
            .record_list(list(vec![listed_grant(verified)]), now(), 0);
        assert!(!revoked(&cluster, not_yet) && revoked(&cluster, after), "{verified}");
        let used = pod_with_secret(cluster, "p", Some("one"));
        assert!(!revoked(&used, after), "{verified}");
    }
}
