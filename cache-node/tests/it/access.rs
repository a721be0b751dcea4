//! Three nodes with TLS that enforce access: private images are cached, served to the nodes with access, and refused to
//! others. Their password does not appear in any response, log or file.

use std::assert_matches;
use std::io::Write;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::private::{
    Cluster, PASSWORD, REPOSITORY, USER, admit, desire, grant, grant_with, is_denied, live_until_admitted, place,
    private_source, watch_until,
};
use crate::support::{SOON, get};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proto::access::{AUTHORIZATION_PATH, Role, SourceAuthorization};
use proto::v1 as pb;
use proto::v1::control_client::ControlClient;
use proto::v1::{Admission, GrantOutcome, ImagePhase};
use testkit::eventually;
use tonic::transport::Channel;
use upstream::UpstreamError;

#[derive(Clone, Default)]
struct Logs(Arc<Mutex<Vec<u8>>>);

impl Write for Logs {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The password in all encodings that could appear somewhere.
fn encodings() -> [String; 3] {
    let login = format!("{USER}:{PASSWORD}");
    [PASSWORD.to_owned(), STANDARD.encode(&login), STANDARD.encode(PASSWORD)]
}

fn assert_hidden(place: &str, bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    for needle in encodings() {
        assert!(!text.contains(&needle), "{place} contains the password");
    }
}

/// Returns the number of searched files. They have hundreds of megabytes, which unoptimised code searches too slowly.
fn assert_files_hide(dir: &Path) -> usize {
    let mut grep = std::process::Command::new("grep");
    grep.args([
        "--recursive",
        "--count",
        "--null-data",
        "--fixed-strings",
        &encodings().join("\n"),
    ]);
    let counts = String::from_utf8(grep.arg(dir).env("LC_ALL", "C").output().unwrap().stdout).unwrap();
    assert!(
        counts.lines().all(|line| line.ends_with(":0")),
        "a file contains the password: {counts}"
    );
    counts.lines().count()
}

/// Pulls just before the proxy's node gets access, and returns the name of that node. A busy machine may need longer to
/// grant access than the pull waits, so several nodes try.
async fn pull_before_access(cluster: &Cluster, controller: &mut ControlClient<Channel>) -> String {
    for worker in (1..=5).map(|number| format!("worker-{number}")) {
        let proxy = cluster.proxy(&worker);
        let (pulled, ()) = tokio::join!(cluster.pull(&proxy, 1), async {
            tokio::time::sleep(Duration::from_millis(700)).await;
            place(controller, &worker).await;
        });
        if pulled.is_ok() {
            return worker;
        }
    }
    panic!("no node got access in time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn private_image_is_served_only_with_node_access_and_its_password_is_never_exposed() {
    let logs = Logs::default();
    let writer = logs.clone();
    tracing_subscriber::fmt()
        .with_max_level(tracing::Level::TRACE)
        .with_writer(move || writer.clone())
        .init();
    let mut source = private_source().await;
    let cluster = Cluster::for_failover(&source).await;
    let mut controller = cluster.control(0, Role::Controller).await;

    // Each role may call only its own methods.
    let mut webhook = cluster.control(1, Role::Webhook).await;
    assert_eq!(
        grant(&mut webhook).await.unwrap_err().code(),
        tonic::Code::PermissionDenied
    );
    let mut proxy = cluster.control(1, Role::Proxy).await;
    assert_eq!(
        admit(&mut proxy, "team").await.unwrap_err().code(),
        tonic::Code::PermissionDenied
    );
    let mut extended = proto::extended::extended_client::ExtendedClient::new(cluster.channel(1, Role::Proxy).await);
    let pulls_of_others = extended
        .list_proxies(proto::extended::ListProxiesRequest::default())
        .await;
    assert_eq!(pulls_of_others.unwrap_err().code(), tonic::Code::PermissionDenied);
    eventually(SOON, "the source has responded", || {
        let mut webhook = webhook.clone();
        async move { (admit(&mut webhook, "team").await.unwrap() == Admission::NeedsCredentials).then_some(()) }
    })
    .await;

    // Granted at one node, admitted at another, cached on all.
    assert_eq!(grant(&mut controller).await.unwrap(), GrantOutcome::Granted);
    let mut webhook_at_another = cluster.control(2, Role::Webhook).await;
    live_until_admitted(&controller, &webhook_at_another).await;
    assert_eq!(
        admit(&mut webhook_at_another, "other").await.unwrap(),
        Admission::NoGrant
    );
    desire(&mut controller).await;
    let is_ready = |state: &pb::ImageState| state.phase() == ImagePhase::Ready && state.copies == 3 && state.private;
    let (_, resume) = watch_until(&mut controller, Vec::new(), is_ready).await;

    // Served to the proxy on the pod's node, even if it requests the image a moment too early.
    let worker = pull_before_access(&cluster, &mut controller).await;
    let (allowed, other) = (cluster.proxy(&worker), cluster.proxy("another"));
    let reason = cluster.refusal(&other, 1).await;
    assert!(
        reason.starts_with("the cache denies access to") && reason.ends_with("this node runs no pod that may use it"),
        "{reason}"
    );
    assert!(is_denied(&cluster.pull(&cluster.client(Role::Proxy, None), 1).await));
    assert!(is_denied(
        &cluster.pull(&cluster.client(Role::Webhook, Some(&worker)), 1).await
    ));

    // The same proxies get a short-lived authorization for the source itself.
    let path = format!("{AUTHORIZATION_PATH}?repository={REPOSITORY}");
    let document = allowed
        .get_document(&cluster.url(1), &path, 65_536, SOON)
        .await
        .unwrap();
    let authorization: SourceAuthorization = serde_json::from_slice(&document).unwrap();
    assert_eq!(authorization.server, Some(format!("http://{}", source.address())));
    let header = authorization.authorization.expect("the registry requires one");
    assert!(header.starts_with("Bearer ") && authorization.seconds > 0 && authorization.seconds <= 300);
    let refused = other.get_document(&cluster.url(1), &path, 65_536, SOON).await;
    assert_matches!(refused, Err(UpstreamError::Denied { .. }));

    // The source is down: the same proxies get a stale response, others still nothing.
    source.stop().await;
    tokio::time::sleep(Duration::from_millis(1100)).await;
    assert!(cluster.pull(&allowed, 1).await.unwrap(), "the response is marked stale");
    cluster.refusal(&other, 1).await;

    // A node crashes: the watch continues at another one.
    cluster.nodes[0].shutdown.abort();
    let mut elsewhere = cluster.control(2, Role::Controller).await;
    let is_here = |state: &pb::ImageState| matches!(state.phase(), ImagePhase::Complete | ImagePhase::Ready);
    let (from_beginning, _) = watch_until(&mut elsewhere, resume, is_here).await;
    assert!(from_beginning, "the position is not valid on another node");
    place(&mut elsewhere, "another").await;
    cluster.pull(&other, 2).await.expect("the node has access now");

    // The password is not in responses, logs, metrics or files.
    let wrong = grant_with(&mut elsewhere, "team", &format!("{PASSWORD}x"))
        .await
        .unwrap();
    assert_eq!(wrong.outcome(), GrantOutcome::Unreachable);
    let listed = elsewhere.list_grants(pb::ListGrantsRequest::default()).await.unwrap();
    assert_eq!(listed.get_ref().grants.len(), 1);
    assert_hidden("responses", format!("{wrong:?} {listed:?} {refused:?}").as_bytes());
    for path in [
        proto::access::FACTS_PATH,
        "/v2/",
        &format!("/v2/{REPOSITORY}/manifests/1"),
    ] {
        let answer = other.get_document(&cluster.url(2), path, 65_536, SOON).await;
        assert_hidden(path, format!("{answer:?}").as_bytes());
    }
    let running = r#"{"state": {"running": [{"image": "source.example/team/secret:1"}]}}"#;
    let path = (&cluster.url(2), proto::recall::SYNC_PATH);
    other.post_document(path, running.into(), 65_536, SOON).await.unwrap();
    assert!(
        get(&cluster.nodes[2].admin, "/running-pulls")
            .await
            .contains("(private)")
    );
    for node in &cluster.nodes[1..] {
        for path in [
            "/running-pulls",
            "/metrics",
            "/status",
            "/images",
            "/images?limit=1",
            "/removals",
            "/traffic",
            "/explain?image=source.example/team/secret:1",
        ] {
            let response = get(&node.admin, path).await;
            assert_hidden(path, response.as_bytes());
            let is_in_the_request = path.contains("team/secret");
            assert!(
                is_in_the_request || !response.contains("team/secret"),
                "{path}: {response}"
            );
        }
        // A page cannot show whether a private repository exists.
        let page_after = async |name: &str| {
            let response = get(&node.admin, &format!("/images?after=source.example/team/{name}:1")).await;
            response.replace(name, "")
        };
        assert_eq!(page_after("secret").await, page_after("absent").await);
    }

    // Without a quorum no other node can get access, and the error says so.
    cluster.nodes[1].shutdown.abort();
    let unknown_node = cluster.proxy("a-third");
    eventually(SOON, "the error names the missing quorum", || async {
        let refused = cluster.pull(&unknown_node, 2).await.unwrap_err();
        refused.explanation().contains("no quorum").then_some(())
    })
    .await;
    let logged = logs.0.lock().unwrap().clone();
    assert!(logged.len() > 10_000, "trace logs are captured");
    std::fs::write(cluster.data.path().join("logs"), logged).unwrap();
    assert!(assert_files_hide(cluster.data.path()) > 20);
}
