use serde_json::{Value, json};

use super::*;
use crate::state::SentRules;

fn with_rules(tags: &Value) -> Cluster {
    let object = json!({"apiVersion": "kuik.enix.io/v1alpha1", "kind": "Repository", "metadata": {"name": "r", "generation": 7},
        "spec": {"name": "reg.test/app", "tags": tags}});
    let mut cluster = Cluster::new();
    cluster.0.apply(Change::Repository(WatchEvent::Changed(
        "r".to_owned(),
        serde_json::from_value(object).unwrap(),
    )));
    cluster
}

/// Returns the reason and the message of the condition, once the cache nodes have given this answer.
fn condition(cluster: &mut Cluster, sent: SentRules) -> Option<(String, String)> {
    cluster.0.apply(Change::SentRules(sent));
    let Some(Action::RepositoryStatus { status, .. }) = cluster.plan().pop() else {
        panic!("no status");
    };
    let condition = status
        .conditions
        .into_iter()
        .find(|one| one.type_ == "TagRulesApplied")?;
    assert_eq!(condition.observed_generation, Some(7));
    Some((condition.reason, condition.message))
}

#[test]
fn rules_count_as_applied_once_the_cache_nodes_have_accepted_them() {
    let mut cluster = with_rules(&json!([{"match": "*", "coolDown": "1d"}]));
    let earlier = SentRules {
        accepted: Some([].into()),
        error: None,
    };
    assert_eq!(condition(&mut cluster, earlier.clone()), None);
    let error = Some("no quorum".to_owned());
    let refused = SentRules {
        error: error.clone(),
        ..earlier
    };
    assert_eq!(
        condition(&mut cluster, refused).unwrap(),
        ("NotAccepted".into(), "no quorum".into())
    );
    let accepted = cluster.0.tag_rules();
    assert_eq!(
        condition(&mut cluster, SentRules { accepted, error }).unwrap().0,
        "Applied"
    );
}

#[test]
fn mistake_in_one_setting_is_reported_and_ends_no_freeze() {
    let digest = oci::Digest::sha256(b"good").to_string();
    let mut cluster = with_rules(&json!([{"match": "1", "frozenAt": digest, "freshness": "1h"}, {"match": "a b"}]));
    let accepted = cluster.0.tag_rules();
    assert_eq!(
        json!(accepted),
        json!({"reg.test/app": [{"match": "1", "frozenAt": digest}]})
    );
    let (reason, message) = condition(&mut cluster, SentRules { accepted, error: None }).unwrap();
    assert_eq!(reason, "InvalidSpec");
    assert!(
        message.contains(r#"spec.tags[0].freshness: "1h""#) && message.contains("tags[1].match"),
        "{message}"
    );
}

#[test]
fn no_list_is_sent_until_all_repositories_are_known() {
    let mut state = State::new(7439);
    state.apply(Change::Repository(WatchEvent::ListBegins));
    assert_eq!(state.tag_rules(), None);
    state.apply(Change::Repository(WatchEvent::ListEnds));
    assert_eq!(state.tag_rules(), Some([].into()));
}

#[test]
fn condition_says_in_mirror_mode_that_nodes_keep_their_images() {
    let mut cluster = with_rules(&json!([{"match": "*", "coolDown": "1d"}]));
    let accepted = cluster.0.tag_rules();
    assert_eq!(
        condition(&mut cluster, SentRules { accepted, error: None }).unwrap().1,
        ""
    );
    let mirror_mode = Policy {
        rewrites: false,
        ..policy()
    };
    let Some(Action::RepositoryStatus { status, .. }) = plan_all(&cluster.0, &mirror_mode, now()).actions.pop() else {
        panic!("no status");
    };
    assert_eq!(
        status.conditions[1].message,
        format!("{} [OnlyForPulls]", proto::tag_rules::ONLY_FOR_PULLS)
    );
}
