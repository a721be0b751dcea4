//! Access rules: which namespaces and nodes get a repository that a rule covers, and what stays when the rule is gone.

use proto::access::Role;
use proto::v1::{Admission, AdmitRequest, GrantOutcome};
use testkit::{FakeRegistry, eventually};

use crate::support::SOON;
use crate::support::private::{
    Cluster, PASSWORD, REPOSITORY, USER, admit, desire, grant_with, is_denied, live, place, private_source,
    secret_image, watch_until,
};

const RULE: &str = r#", rules = [{ repositories = "source.example/team/*", namespaces = ["team"] }]"#;

async fn public_source() -> FakeRegistry {
    let source = FakeRegistry::start().await;
    source.push(&secret_image());
    source
}

fn replace_in_configuration(cluster: &Cluster, old: &str, new: &str) {
    let (file, next) = (cluster.dir("node-0/node.toml"), cluster.dir("next.toml"));
    std::fs::write(&next, std::fs::read_to_string(&file).unwrap().replace(old, new)).unwrap();
    std::fs::rename(next, file).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configured_credential_serves_only_named_namespaces_and_pull_secrets_earn_grants() {
    let (source, file) = (private_source().await, tempfile::NamedTempFile::new().unwrap());
    let login = serde_json::json!({"auths": {"source.example": {"username": USER, "password": PASSWORD}}});
    std::fs::write(&file, login.to_string()).unwrap();
    let settings = format!("upstream.credentials_file = {:?}", file.path());
    let cluster = Cluster::with_access(1, &source, RULE, &settings).await;
    let mut control = cluster.control(0, Role::Controller).await;
    live(&mut control).await;

    let peer = cluster.client(Role::CacheNode, None);
    assert!(
        cluster.pull(&peer, 0).await.is_err(),
        "a node without the rule is served"
    );
    assert_eq!(admit(&mut control, "team").await.unwrap(), Admission::Admitted);
    cluster.pull(&peer, 0).await.unwrap();
    place(&mut control, "worker-1").await;
    cluster.pull(&cluster.proxy("worker-1"), 0).await.unwrap();

    let (namespace, references) = ("other".to_owned(), vec![format!("{REPOSITORY}:1")]);
    let reply = control.admit(AdmitRequest { namespace, references }).await.unwrap();
    assert_eq!(reply.get_ref().admissions, [i32::from(Admission::NoGrant)]);
    let advice = "add 'other' to the namespaces of the rule for 'source.example/team/*' in access.rules";
    assert_eq!(reply.get_ref().reasons, [advice]);
    for (password, outcome, admission) in [
        ("wrong", GrantOutcome::Refused, Admission::NoGrant),
        (PASSWORD, GrantOutcome::Granted, Admission::Admitted),
    ] {
        assert_eq!(
            grant_with(&mut control, "other", password).await.unwrap().outcome(),
            outcome
        );
        assert_eq!(admit(&mut control, "other").await.unwrap(), admission);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repository_is_private_although_its_source_is_public() {
    let source = public_source().await;
    let cluster = Cluster::with_access(1, &source, RULE, "").await;
    let mut control = cluster.control(0, Role::Controller).await;
    assert!(is_denied(&cluster.pull(&cluster.client(Role::Proxy, None), 0).await));
    place(&mut control, "worker-1").await;

    cluster.pull(&cluster.proxy("worker-1"), 0).await.unwrap();
    grant_with(&mut control, "other", "any").await.unwrap();

    assert_eq!(admit(&mut control, "other").await.unwrap(), Admission::NoGrant);
    assert!(is_denied(&cluster.pull(&cluster.client(Role::Proxy, None), 0).await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_image_stays_open_by_digest_under_a_rule() {
    let (source, access) = (
        public_source().await,
        format!("{RULE}, open_images = [\"{REPOSITORY}:1\"]"),
    );
    let cluster = Cluster::with_access(1, &source, &access, "").await;
    let (runtime, url) = (cluster.client(Role::Webhook, None), cluster.url(0));
    let call = node_client::NodeCall {
        hop: proto::node_http::Hops::Proxy,
        cache_index: None,
    };
    let (repository, digest) = (
        REPOSITORY.parse().unwrap(),
        oci::ManifestReference::Digest(secret_image().root().clone()),
    );

    runtime
        .manifest(&url, http::Method::GET, &repository, &digest, &call)
        .await
        .unwrap();
    assert!(is_denied(&cluster.pull(&runtime, 0).await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 7 s"]
async fn new_rule_makes_a_cached_repository_private_for_good() {
    let mut source = public_source().await;
    let cluster = Cluster::with_access(1, &source, ", rules = []", "").await;
    let (control, stranger) = (
        cluster.control(0, Role::Controller).await,
        cluster.client(Role::Proxy, None),
    );
    let becomes = async |namespace, expected| {
        let is_expected = || async {
            live(&mut control.clone()).await;
            (admit(&mut control.clone(), namespace).await.unwrap() == expected).then_some(())
        };
        eventually(SOON, "the rules are reloaded", is_expected).await;
    };
    desire(&mut control.clone()).await;
    let is_cached = |state: &proto::v1::ImageState| state.completed_at_ms > 0 && !state.private;
    watch_until(&mut control.clone(), Vec::new(), is_cached).await;
    source.stop().await;
    cluster.pull(&stranger, 0).await.unwrap();

    replace_in_configuration(&cluster, ", rules = []", RULE);
    becomes("other", Admission::NoGrant).await;
    becomes("team", Admission::Admitted).await;
    replace_in_configuration(&cluster, RULE, "");
    becomes("team", Admission::NoGrant).await;

    assert!(is_denied(&cluster.pull(&stranger, 0).await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_pattern_lets_the_configured_credential_open_nothing() {
    let (source, file) = (private_source().await, tempfile::NamedTempFile::new().unwrap());
    let login = serde_json::json!({"auths": {"source.example": {"username": USER, "password": PASSWORD}}});
    std::fs::write(&file, login.to_string()).unwrap();
    let settings = format!("upstream.credentials_file = {:?}", file.path());
    for pattern in ["source.example", "source.example/Team/*", "source.example/team/**/*"] {
        let rule = RULE.replace("source.example/team/*", pattern);
        let cluster = Cluster::with_access(1, &source, &rule, &settings).await;
        let mut control = cluster.control(0, Role::Controller).await;
        live(&mut control).await;
        assert_eq!(
            admit(&mut control, "other").await.unwrap(),
            Admission::NoGrant,
            "{pattern}"
        );
        let refused = grant_with(&mut control, "other", "wrong").await.unwrap();
        assert_eq!(refused.outcome(), GrantOutcome::Refused, "{pattern}");
        assert!(
            is_denied(&cluster.pull(&cluster.client(Role::Proxy, None), 0).await),
            "{pattern}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_pattern_keeps_the_repository_of_an_open_source_private() {
    let source = public_source().await;
    let cluster = Cluster::with_access(1, &source, RULE, "").await;
    let mut control = cluster.control(0, Role::Controller).await;
    live(&mut control).await;
    assert_eq!(admit(&mut control, "team").await.unwrap(), Admission::Admitted);

    replace_in_configuration(&cluster, "example/team/*", "example/Team/*");
    let deadline = tokio::time::Instant::now() + SOON;
    while admit(&mut control, "team").await.unwrap() == Admission::Admitted {
        assert!(tokio::time::Instant::now() < deadline, "the repository is open");
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    assert_eq!(admit(&mut control, "other").await.unwrap(), Admission::NoGrant);
}
