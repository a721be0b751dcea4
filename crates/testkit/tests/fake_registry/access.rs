//! Authentication, and redirects of blobs.

use std::net::SocketAddr;

use http::header::{AUTHORIZATION, RANGE};
use testkit::{Auth, FakeRegistry, Route};

use crate::{NAME, body, head, nginx, raw};

#[tokio::test]
async fn tokens_are_required_and_valid_for_one_repository() {
    let registry = FakeRegistry::builder()
        .auth(Auth::anonymous_tokens())
        .start()
        .await
        .unwrap();
    registry.push(&nginx());
    let target = format!("/v2/{NAME}/manifests/latest");
    let rejected = raw(registry.address(), "GET", &target, "").await.unwrap();
    let challenge = format!(
        "www-authenticate: bearer realm=\"{}/token\",service=\"fake\",scope=\"repository:{NAME}:pull\"\r\n",
        registry.url()
    );
    assert!(
        head(&rejected).starts_with("http/1.1 401") && head(&rejected).contains(&challenge),
        "{}",
        head(&rejected)
    );

    let issue = format!("/token?service=fake&scope=repository%3A{NAME}%3Apull");
    let issued = raw(registry.address(), "GET", &issue, "").await.unwrap();
    let token: serde_json::Value = serde_json::from_slice(body(&issued)).unwrap();
    let bearer = format!("authorization: Bearer {}\r\n", token["token"].as_str().unwrap());
    let allowed = raw(registry.address(), "GET", &target, &bearer).await.unwrap();
    assert!(head(&allowed).starts_with("http/1.1 200"));
    let other = raw(registry.address(), "GET", "/v2/another/one/manifests/latest", &bearer)
        .await
        .unwrap();
    assert!(head(&other).starts_with("http/1.1 401"));
}

#[tokio::test]
async fn basic_authentication_is_required() {
    let auth = Auth::Basic {
        user: "me".to_owned(),
        password: "secret".to_owned(),
    };
    let registry = FakeRegistry::builder().auth(auth).start().await.unwrap();
    assert!(head(&raw(registry.address(), "GET", "/v2/", "").await.unwrap()).starts_with("http/1.1 401"));
    let credentials = "authorization: Basic bWU6c2VjcmV0\r\n";
    assert!(head(&raw(registry.address(), "GET", "/v2/", credentials).await.unwrap()).starts_with("http/1.1 200"));
}

#[tokio::test]
async fn redirect_target_serves_blobs_only_without_credentials() {
    let registry = FakeRegistry::builder().redirect_blobs().start().await.unwrap();
    let image = nginx();
    registry.push(&image);
    let (layer, bytes) = image.largest_blob();
    let answer = raw(registry.address(), "GET", &format!("/v2/{NAME}/blobs/{layer}"), "")
        .await
        .unwrap();
    assert!(head(&answer).starts_with("http/1.1 307"));
    let head = head(&answer);
    let location = head.split("location: http://").nth(1).unwrap().lines().next().unwrap();
    let (address, path) = location.split_once('/').unwrap();
    let (address, path): (SocketAddr, _) = (address.parse().unwrap(), format!("/{path}"));
    assert_ne!(address, registry.address());

    let part = raw(address, "GET", &path, "range: bytes=5-\r\n").await.unwrap();
    assert_eq!(body(&part), &bytes[5..]);
    let rejected = raw(address, "GET", &path, "authorization: Bearer x\r\n").await.unwrap();
    assert!(crate::head(&rejected).starts_with("http/1.1 400"));
    let request = registry.requests().pop().unwrap();
    assert!(request.header(AUTHORIZATION).is_some() && request.header(RANGE).is_none());
    assert_eq!(request.route, Route::Content(layer.clone()));
}
