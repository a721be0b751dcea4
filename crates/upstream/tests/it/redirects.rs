//! Tests redirects, and addresses that are blocked without configuration.

use std::assert_matches;
use std::collections::BTreeSet;

use crate::support::{INDEX, MANIFEST, Server, allow, client, config, manifest, reply, repository, tag};
use bytes::Bytes;
use futures::TryStreamExt;
use oci::{Digest, Repository};
use upstream::{Credential, ForbiddenKind, RegistryClient, UpstreamConfig, UpstreamError};

const BLOB: &[u8] = b"0123456789";

/// Starts a CDN that behaves like S3: an `Authorization` header in addition to the signed query is an error.
async fn cdn() -> Server {
    Server::start(
        |request| match (request.header("authorization"), request.header("range")) {
            (Some(_), _) => reply(400),
            (None, Some("bytes=4-")) => reply(206).header("content-range", "bytes 4-9/10").body(&BLOB[4..]),
            (None, _) => reply(200).body(BLOB),
        },
    )
    .await
}

/// Starts a registry that requires a password and redirects blobs to `location`.
async fn registry(location: String) -> Server {
    Server::start(move |request| match request.header("authorization") {
        Some(_) => reply(307).header("location", &location).body("moved"),
        None => reply(401).header("www-authenticate", "Basic realm=\"x\""),
    })
    .await
}

fn with_password(mut config: UpstreamConfig) -> UpstreamConfig {
    let credential = Credential::Basic {
        username: "user".into(),
        password: "secret".into(),
    };
    config
        .credentials
        .add("source.example".parse().unwrap(), "", credential);
    config
}

#[tokio::test]
async fn a_redirect_keeps_the_range_and_drops_the_password() {
    let cdn = cdn().await;
    let registry = registry(format!("{}/blob?sig=a%2Fb", cdn.url())).await;
    let mut config = with_password(config(&registry.url()));
    allow(&mut config, &cdn);
    let client = RegistryClient::of(config);
    let blob = client.get_blob(&repository(), &Digest::sha256(BLOB), 4).await.unwrap();
    assert_eq!((blob.offset, blob.total_bytes), (4, Some(10)));
    let bytes: Vec<Bytes> = blob.stream.try_collect().await.unwrap();
    assert_eq!(bytes.concat(), &BLOB[4..]);
    let requests = cdn.requests();
    assert_eq!(
        (&*requests[0].path, requests[0].header("range")),
        ("/blob?sig=a%2Fb", Some("bytes=4-"))
    );
    assert_eq!(requests[0].header("accept-encoding"), Some("identity"));
}

#[tokio::test]
async fn an_expired_link_is_requested_again() {
    let n_requests = std::sync::atomic::AtomicUsize::new(0);
    let cdn = Server::start(
        move |_| match n_requests.fetch_add(1, std::sync::atomic::Ordering::SeqCst) {
            0 => reply(403),
            _ => reply(200).body(BLOB),
        },
    )
    .await;
    let location = format!("{}/blob", cdn.url());
    let registry = Server::start(move |_| reply(302).header("location", &location)).await;
    let mut config = config(&registry.url());
    allow(&mut config, &cdn);
    let client = RegistryClient::of(config);
    client.get_blob(&repository(), &Digest::sha256(BLOB), 0).await.unwrap();
    assert_eq!(registry.count("/blobs/"), 2);
}

/// Starts a registry that redirects its complete API to `other`, like registry.k8s.io. Its redirects have a wrong
/// digest header.
async fn front(other: &Server, requires_password: bool) -> Server {
    let other = other.url();
    Server::start(move |request| {
        if requires_password && request.header("authorization").is_none() {
            return reply(401).header("www-authenticate", "Basic realm=\"x\"");
        }
        let path = request.path.replace("/v2/team/", "/v2/real/");
        reply(307)
            .header("location", format!("{other}{path}"))
            .header("docker-content-digest", Digest::sha256(b"a redirect"))
    })
    .await
}

#[tokio::test]
async fn an_object_missing_after_a_redirect_of_the_api_is_not_found() {
    let other = Server::start(|_| reply(404)).await;
    let registry = front(&other, false).await;
    let mut config = config(&registry.url());
    allow(&mut config, &other);
    let (client, name, digest) = (RegistryClient::of(config), repository(), Digest::sha256(BLOB));
    let failures = [
        client.head_manifest(&name, &tag("typo")).await.map(drop),
        client.get_manifest(&name, &tag("typo")).await.map(drop),
        client.list_tags(&name, None, None).await.map(drop),
        client.head_blob(&name, &digest).await.map(drop),
        client.get_blob(&name, &digest, 0).await.map(drop),
    ];
    for failure in &failures {
        assert_matches!(failure, Err(UpstreamError::NotFound { .. }));
    }
    let referrers = client.referrers(&name, &digest, None, None).await.unwrap();
    assert!(referrers.is_none(), "the registry has no referrers API");
    let expected = failures.len() + 2;
    assert_eq!(
        other.requests().len(),
        expected,
        "one request each, and a GET after the HEAD of a manifest"
    );
}

#[tokio::test]
async fn a_registry_behind_a_redirect_is_used_anonymously() {
    let cdn = cdn().await;
    let blob = format!("{}/blob?sig=1", cdn.url());
    let tokens = Server::start(|_| reply(200).body(r#"{"token": "anonymous"}"#)).await;
    let realm = format!(r#"Bearer realm="{}/token",service="other""#, tokens.url());
    let other = Server::start(move |request| match request.header("authorization") {
        Some("Bearer anonymous") if request.path.contains("/manifests/") => manifest(),
        Some("Bearer anonymous") if request.path.contains("/blobs/") => reply(307).header("location", &blob),
        Some("Bearer anonymous") => reply(200).body(r#"{"tags": ["v1"]}"#),
        _ => reply(401).header("www-authenticate", &realm),
    })
    .await;
    for requires_password in [false, true] {
        let mut config = config(&front(&other, requires_password).await.url());
        for server in [&other, &tokens, &cdn] {
            allow(&mut config, server);
        }
        let (client, name) = (RegistryClient::of(with_password(config)), repository());
        let head = client.head_manifest(&name, &tag("v1")).await.unwrap();
        assert_eq!(
            (head.digest, head.media_type.as_str()),
            (Digest::sha256(MANIFEST), INDEX)
        );
        assert_eq!(client.get_manifest(&name, &tag("v1")).await.unwrap().bytes(), MANIFEST);
        assert_eq!(client.list_tags(&name, None, None).await.unwrap().tags.len(), 1);
        let found = client.get_blob(&name, &Digest::sha256(BLOB), 4).await.unwrap();
        let bytes: Vec<Bytes> = found.stream.try_collect().await.unwrap();
        assert_eq!(bytes.concat(), &BLOB[4..]);
    }
    let authorizations = |server: &Server| {
        let requests = server.requests();
        let sent = requests.iter().filter_map(|request| request.header("authorization"));
        sent.map(str::to_owned).collect::<BTreeSet<_>>()
    };
    assert_eq!(authorizations(&other), BTreeSet::from(["Bearer anonymous".to_owned()]));
    assert_eq!(authorizations(&tokens), BTreeSet::new());
    assert_eq!(
        tokens.requests()[0].path,
        "/token?service=other&scope=repository:real/app:pull"
    );
}

#[tokio::test]
async fn a_private_repository_behind_a_redirect_is_denied() {
    let tokens = Server::start(|_| reply(403)).await;
    let realm = format!(r#"Bearer realm="{}/token""#, tokens.url());
    let other = Server::start(move |_| reply(401).header("www-authenticate", &realm)).await;
    let registry = front(&other, false).await;
    let mut config = config(&registry.url());
    allow(&mut config, &other);
    allow(&mut config, &tokens);
    let client = RegistryClient::of(with_password(config));
    let error = client.get_manifest(&repository(), &tag("v1")).await.unwrap_err();
    assert_matches!(error, UpstreamError::Denied { status: 401, .. });
}

#[tokio::test]
async fn the_number_of_redirects_is_limited() {
    let registry = Server::start(|request| reply(307).header("location", &request.path)).await;
    let error = client(&registry.url())
        .get_blob(&repository(), &Digest::sha256(BLOB), 0)
        .await
        .unwrap_err();
    assert_matches!(&error, UpstreamError::Protocol { detail, .. } if detail.contains("10 redirects"), "{error}");
    assert_eq!(registry.count("/blobs/"), 11);
}

#[tokio::test]
async fn a_redirect_to_the_local_host_is_blocked_before_any_connection() {
    let inside = Server::start(|_| reply(200).body("secret")).await;
    for location in [inside.url(), format!("http://localhost:{}/", inside.address.port())] {
        let registry = Server::start(move |_| reply(307).header("location", &location)).await;
        let error = client(&registry.url())
            .get_blob(&repository(), &Digest::sha256(BLOB), 0)
            .await
            .unwrap_err();
        assert_matches!(&error, UpstreamError::Refused { .. }, "{error}");
    }
    assert!(inside.requests().is_empty());
}

#[tokio::test]
async fn hosts_at_forbidden_addresses_are_blocked_without_configuration() {
    let client = RegistryClient::of(UpstreamConfig::default());
    let table = [
        ("127.0.0.1:6443", ForbiddenKind::Loopback),
        ("localhost:6443", ForbiddenKind::Loopback),
        ("[::1]:6443", ForbiddenKind::Loopback),
        ("169.254.169.254", ForbiddenKind::Metadata),
        ("[fd00:ec2::254]", ForbiddenKind::Metadata),
        ("0.0.0.0:80", ForbiddenKind::Unspecified),
        ("[::ffff:127.0.0.1]:80", ForbiddenKind::Loopback),
    ];
    for (host, kind) in table {
        let repository = Repository::new(host.parse().unwrap(), "team/app".parse().unwrap());
        let error = client.head_manifest(&repository, &tag("v1")).await.unwrap_err();
        assert_matches!(&error, UpstreamError::Refused { source, .. } if source.kind == kind, "{host}: {error}");
        assert!(error.to_string().contains(host), "{error}");
    }
}

#[tokio::test]
async fn a_dead_backend_behind_a_redirect_does_not_make_the_registry_unreachable() {
    let dead = format!("127.0.0.1:{}", testkit::free_port());
    let dead_url = format!("http://{dead}");
    let registry = registry(format!("{dead_url}/manifest")).await;
    let mut redirecting = with_password(config(&registry.url()));
    let rule = upstream::HostRule::at(dead_url.parse().unwrap());
    redirecting.hosts.insert(dead.parse().unwrap(), rule);
    for (client, expected) in [(RegistryClient::of(redirecting), false), (client(&dead_url), true)] {
        let error = client.head_manifest(&repository(), &tag("1")).await.unwrap_err();
        assert_matches!(error, UpstreamError::Unavailable { .. });
        assert_eq!(error.is_connection_failure(), expected);
    }
}
