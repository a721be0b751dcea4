//! Who gets private images from the shared port, and from a child cache.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;
use proto::access::Role;
use proto::v1::Admission;
use tempfile::TempDir;
use testkit::{FakeRegistry, Fault, On, Pull, Stage, eventually, free_port, image};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::private::{self, Cluster, REPOSITORY, private_source, secret_image};
use crate::support::{SOON, get};

const TOKEN: &str = "0123456789abcdef0123456789abcdef";
const RULE: &str = r#", rules = [{ repositories = "source.example/team/*", namespaces = [], accounts = ["edge"] }]"#;
const TAG: &str = "team/secret/manifests/1";

struct Parent {
    cluster: Cluster,
    address: String,
    accounts: TempDir,
}

impl Parent {
    async fn start(source: &FakeRegistry, rule: &str, anonymous: bool) -> Self {
        let (address, accounts) = (format!("127.0.0.1:{}", free_port()), tempfile::tempdir().unwrap());
        for account in ["edge", "ci"] {
            std::fs::write(accounts.path().join(account), TOKEN).unwrap();
        }
        let settings = format!(
            "[share]\nlisten = '{address}'\nregistries = ['source.example']\nplain_http = true\nanonymous = {anonymous}\naccounts_dir = {:?}",
            accounts.path()
        );
        let cluster = Cluster::with_access(1, source, rule, &settings).await;
        Self {
            cluster,
            address,
            accounts,
        }
    }

    /// Returns the status and the body. Each request claims to come from a cache node, which needs no proofs.
    async fn get(&self, account: &str, path: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        let login = STANDARD.encode(format!("{account}:{TOKEN}"));
        let headers = format!("Host: node\r\nConnection: close\r\nX-Kuik-Hop: 3\r\nAuthorization: Basic {login}");
        let request = format!("GET /v2/source.example/{path} HTTP/1.1\r\n{headers}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        let answer = String::from_utf8_lossy(&answer);
        (
            answer[9..12].parse().unwrap(),
            answer.split_once("\r\n\r\n").unwrap().1.to_owned(),
        )
    }

    /// Also returns the URL of a port whose clients have no grant.
    async fn child(&self, source: &FakeRegistry, rule: &str) -> (Cluster, String) {
        let (file, parent, own) = (
            self.accounts.path().join(".config.json"),
            &self.address,
            format!("127.0.0.1:{}", free_port()),
        );
        let login = serde_json::json!({"auths": {parent: {"username": "edge", "password": TOKEN}}});
        std::fs::write(&file, login.to_string()).unwrap();
        let settings = format!(
            "upstream.parent = {{ url = 'http://{parent}', registries = ['source.example'] }}
             upstream.credentials_file = {file:?}
             upstream.hosts.'behind.test'.url = 'http://{parent}/v2/source.example'
             share = {{ listen = '{own}', registries = ['source.example', 'behind.test'], plain_http = true, anonymous = true }}"
        );
        (
            Cluster::with_access(1, source, rule, &settings).await,
            format!("http://{own}"),
        )
    }
}

/// Caches the private image for a namespace with its pull secret.
async fn cache_secret(cluster: &Cluster) {
    let mut controller = cluster.control(0, Role::Controller).await;
    private::grant(&mut controller).await.unwrap();
    private::desire(&mut controller).await;
    private::watch_until(&mut controller, Vec::new(), |image| {
        image.phase() == proto::v1::ImagePhase::Ready
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn private_image_without_a_rule_looks_like_one_that_does_not_exist() {
    let (source, layer) = (private_source().await, secret_image().largest_blob().0.clone());
    let parent = Parent::start(&source, "", false).await;
    cache_secret(&parent.cluster).await;
    source.forget_requests();

    let refusal = parent.get("edge", TAG).await;
    assert!(refusal.0 == 403 && refusal.1.contains("no access rule"), "{refusal:?}");
    for path in [
        "manifests/2",
        "tags/list",
        &format!("blobs/{layer}"),
        &format!("referrers/{layer}"),
    ] {
        assert_eq!(parent.get("edge", &format!("team/secret/{path}")).await, refusal);
    }
    assert_eq!(source.count(&On::everything()), 0);

    assert_eq!(parent.get("edge", "team/absent/manifests/1").await, refusal);
    assert_eq!(parent.get("edge", &format!("team/absent/blobs/{layer}")).await, refusal);
    source.fault(On::manifests(), Fault::Status(404));
    assert_eq!(parent.get("edge", "team/hidden/manifests/1").await, refusal);
}

#[tokio::test(flavor = "multi_thread")]
async fn downloads_that_prove_access_to_a_cached_layer_are_limited_too() {
    let (source, layer) = (private_source().await, secret_image().largest_blob().0.clone());
    let parent = Parent::start(&source, "", false).await;
    cache_secret(&parent.cluster).await;
    source.forget_requests();
    source.fault(On::blobs(), Fault::Hang(Stage::Headers));
    let paths = Vec::from_iter((0..30).map(|number| format!("copy-{number}/blobs/{layer}")));
    let n_downloads = || {
        BTreeSet::from_iter(
            source
                .requests()
                .into_iter()
                .map(|request| request.target)
                .filter(|target| target.contains("/blobs/")),
        )
        .len()
    };
    let settled = async {
        eventually(SOON, "the downloads", || async { (n_downloads() >= 16).then_some(()) }).await;
        tokio::time::sleep(Duration::from_millis(300)).await;
    };

    tokio::select! {
        answers = join_all(paths.iter().map(|path| parent.get("edge", path))) => panic!("{answers:?}"),
        () = settled => assert_eq!(n_downloads(), 16),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_admits_only_its_accounts_until_they_are_deleted() {
    let source = private_source().await;
    let parent = Parent::start(&source, RULE, true).await;
    cache_secret(&parent.cluster).await;
    for (account, query, status) in [
        ("edge", "", 200),
        ("edge", "?public=1", 403),
        ("ci", "", 403),
        ("nobody", "", 401),
    ] {
        assert_eq!(
            parent.get(account, &format!("{TAG}{query}")).await.0,
            status,
            "{account}{query}"
        );
    }

    std::fs::remove_dir_all(parent.accounts.path()).unwrap();
    eventually(SOON, "the refusal", || async {
        (parent.get("edge", TAG).await.0 == 401).then_some(())
    })
    .await;
    assert!(
        get(&parent.cluster.nodes[0].admin, "/status")
            .await
            .contains("shared port: ")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn reserve_of_a_rate_limit_is_left_to_pods() {
    let source = FakeRegistry::start().await;
    source.push(&image("first").tag("1").layer("first").build());
    source.push(&secret_image());
    let headers = vec![
        ("ratelimit-limit", "100;w=21600".to_owned()),
        ("ratelimit-remaining", "5;w=21600".to_owned()),
    ];
    source.fault(On::manifests(), Fault::SetHeaders(headers));
    let parent = Parent::start(&source, "", false).await;
    assert_eq!(parent.get("ci", "first/manifests/1").await.0, 200);

    let (status, why) = parent.get("ci", TAG).await;
    assert!(status == 503 && why.contains("rate limit"), "{status} {why}");
    parent.cluster.pull(&parent.cluster.proxy("worker"), 0).await.unwrap();
    eventually(SOON, "the cached image", || async {
        (parent.get("ci", "first/manifests/1").await.0 == 200).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn child_gets_a_private_image_only_for_a_namespace_with_a_grant() {
    let (mut source, secret) = (private_source().await, secret_image());
    let parent = Parent::start(&source, RULE, true).await;
    cache_secret(&parent.cluster).await;
    let ((child, url), layer) = (parent.child(&source, "").await, secret.largest_blob().0);
    let assert_stranger_gets_nothing = async || {
        for reference in ["1", secret.root().as_str()] {
            assert!(Pull::new(&url, REPOSITORY, reference).manifest().await.is_err());
        }
        assert!(Pull::new(&url, REPOSITORY, "1").blob(layer).await.is_err());
        assert!(child.pull(&child.proxy("worker").with_login(None), 0).await.is_err());
        private::live(&mut child.control(0, Role::Controller).await).await;
        let admission = private::admit(&mut child.control(0, Role::Webhook).await, "stranger").await;
        assert_ne!(admission.unwrap(), Admission::Admitted);
    };
    source.stop().await;
    assert_stranger_gets_nothing().await;
    source.restart().await.unwrap();
    assert_stranger_gets_nothing().await;

    source.forget_requests();
    cache_secret(&child).await;
    assert_eq!(source.count(&On::blob(layer)), 0);

    assert_stranger_gets_nothing().await;
    source.stop().await;
    assert_stranger_gets_nothing().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn child_with_a_rule_needs_only_its_parent_and_serves_only_admitted_pods() {
    let mut source = private_source().await;
    let parent = Parent::start(&source, RULE, false).await;
    cache_secret(&parent.cluster).await;
    source.stop().await;
    let (child, url) = parent.child(&source, &RULE.replace("[]", "['team']")).await;
    private::place(&mut child.control(0, Role::Controller).await, "worker").await;

    child.pull(&child.proxy("worker"), 0).await.unwrap();
    assert!(Pull::new(&url, REPOSITORY, "1").manifest().await.is_err());
}

/// The child also shows that what a cache's own credentials cover is public on its shared port.
#[tokio::test(flavor = "multi_thread")]
async fn child_that_reaches_only_its_parent_gets_what_its_account_may_read() {
    let source = private_source().await;
    let parent = Parent::start(&source, RULE, false).await;
    cache_secret(&parent.cluster).await;
    let (_child, url) = parent.child(&source, "").await;

    let pulled = Pull::new(&url, "behind.test/team/secret", "1").run().await.unwrap();
    assert_eq!(pulled.root.as_ref(), Some(secret_image().root()));
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_secret_never_goes_to_the_parent() {
    let (source, parent) = (private_source().await, private_source().await);
    let settings = format!(
        "upstream.parent = {{ url = '{}', registries = ['source.example'] }}",
        parent.url()
    );
    cache_secret(&Cluster::with_settings(1, &source, &settings).await).await;

    assert!(parent.count(&On::everything()) > 0);
    let logins = parent
        .requests()
        .into_iter()
        .filter_map(|request| Some(request.header(http::header::AUTHORIZATION)?.to_owned()));
    assert_eq!(logins.filter(|login| login.starts_with("Basic")).count(), 0);
}
