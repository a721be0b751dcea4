//! Tests connections through each kind of proxy.

use std::env;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::{Arc, Mutex};

use crate::support::{Authority, Server, config, manifest, repository, tag};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use upstream::{HostRule, ProxyRules, RawUpstreamConfig, RegistryClient, RetryPolicy, UpstreamConfig, UpstreamError};

/// The `upstream` section for [`pull_in_child_process`].
const SETTINGS: &str = "PULL_WITH_SETTINGS";

type RequestLog = Arc<Mutex<Vec<String>>>;

/// Starts an HTTP and SOCKS5 proxy that connects every request to `to`. Returns its address, and a log of its requests.
async fn proxy(tls: Option<TlsAcceptor>, to: SocketAddr) -> (SocketAddr, RequestLog) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let log = RequestLog::default();
    let requests = Arc::clone(&log);
    tokio::spawn(async move {
        loop {
            let (tcp, _) = listener.accept().await.unwrap();
            let (tls, requests) = (tls.clone(), Arc::clone(&requests));
            tokio::spawn(async move {
                let Some(tls) = tls else {
                    return serve(tcp, to, &requests).await;
                };
                if let Ok(stream) = tls.accept(tcp).await {
                    serve(stream, to, &requests).await;
                }
            });
        }
    });
    (address, log)
}

async fn serve(mut client: impl AsyncRead + AsyncWrite + Unpin, to: SocketAddr, log: &RequestLog) {
    let mut server = TcpStream::connect(to).await.unwrap();
    let first = client.read_u8().await.unwrap();
    if first == 5 {
        let request = socks(&mut client).await;
        log.lock().unwrap().push(request);
    } else {
        let mut head = vec![first];
        while !head.ends_with(b"\r\n\r\n") {
            head.push(client.read_u8().await.unwrap());
        }
        let head = String::from_utf8(head).unwrap();
        log.lock().unwrap().push(head.clone());
        if head.starts_with("CONNECT") {
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap()
        } else {
            server.write_all(head.as_bytes()).await.unwrap()
        }
    }
    // A client that hangs up is part of the tests.
    let _ = copy_bidirectional(&mut client, &mut server).await;
}

/// Accepts any login. Returns the user, the password, and the requested host and port.
async fn socks(client: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> String {
    async fn text(client: &mut (impl AsyncRead + Unpin)) -> String {
        let mut bytes = vec![0; client.read_u8().await.unwrap().into()];
        client.read_exact(&mut bytes).await.unwrap();
        String::from_utf8(bytes).unwrap()
    }
    let methods = text(client).await;
    let method = methods.as_bytes().last().unwrap();
    client.write_all(&[5, *method]).await.unwrap();
    let mut login = String::new();
    if *method == 2 {
        client.read_u8().await.unwrap();
        login = format!("{}:{}@", text(client).await, text(client).await);
        client.write_all(&[1, 0]).await.unwrap();
    }
    let mut request = [0; 4];
    client.read_exact(&mut request).await.unwrap();
    assert_eq!(request, [5, 1, 0, 3], "the proxy resolves the name");
    let destination = format!("{login}{}:{}", text(client).await, client.read_u16().await.unwrap());
    client.write_all(&[5, 0, 0, 1, 127, 0, 0, 1, 0, 80]).await.unwrap();
    destination
}

fn rule(config: &mut UpstreamConfig) -> &mut HostRule {
    config.timeouts.retry = RetryPolicy::NEVER;
    config.hosts.get_mut(&"source.example".parse().unwrap()).unwrap()
}

async fn head(config: UpstreamConfig) -> Result<(), UpstreamError> {
    let client = RegistryClient::of(config);
    client.head_manifest(&repository(), &tag("v1")).await.map(drop)
}

/// Pulls with these settings in a child process with these variables. Returns its output.
async fn pull(settings: String, variables: Vec<(&'static str, String)>) -> Result<String, String> {
    let pulling = tokio::task::spawn_blocking(move || {
        let mut child = Command::new(env::current_exe().unwrap());
        child.args(["--exact", "proxies::pull_in_child_process", "--ignored", "--nocapture"]);
        child.env_clear().env(SETTINGS, settings).envs(variables);
        child.output().unwrap()
    });
    let output = pulling.await.unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() {
        Ok(printed)
    } else {
        Err(printed)
    }
}

#[tokio::test]
#[ignore = "started by other tests, which set its environment"]
async fn pull_in_child_process() {
    let Ok(settings) = env::var(SETTINGS) else { return };
    let settings: RawUpstreamConfig = serde_json::from_str(&settings).unwrap();
    if let Err(error) = head(settings.load().unwrap()).await {
        panic!("{}", error.explanation());
    }
}

#[tokio::test]
async fn each_kind_of_proxy_in_the_environment_is_used() {
    let authority = Authority::new();
    let directory = tempfile::tempdir().unwrap();
    let trusted = directory.path().join("ca.pem");
    fs::write(&trusted, authority.0.pem()).unwrap();
    let plain = Server::start(|_| manifest()).await;
    let secure = Server::start_tls(authority.server("registry.test", false), |_| manifest()).await;
    let basic = STANDARD.encode("user:p@ss").to_ascii_lowercase();
    for (registry, url) in [(plain, "http://registry.test"), (secure, "https://registry.test")] {
        let port = if url.starts_with("https") { 443 } else { 80 };
        let tls = || authority.server("127.0.0.1", false);
        for (scheme, tls) in [
            ("http", None),
            ("https", Some(tls())),
            ("socks5", None),
            ("socks5h", None),
        ] {
            let (proxy, log) = proxy(tls, registry.address).await;
            let proxy = format!("{scheme}://user:p%40ss@{proxy}");
            let settings = format!(r#"{{"hosts": {{"source.example": {{"url": "{url}"}}}}}}"#);
            let variables = vec![
                ("SSL_CERT_FILE", trusted.to_str().unwrap().to_owned()),
                ("HTTP_PROXY", proxy.clone()),
                ("HTTPS_PROXY", proxy.clone()),
            ];
            pull(settings, variables).await.unwrap();
            let request = log.lock().unwrap()[0].to_ascii_lowercase();
            match scheme {
                "http" | "https" => assert!(
                    request.contains(&format!("registry.test:{port}"))
                        && request.contains(&format!("proxy-authorization: basic {basic}\r\n")),
                    "{scheme} {url}: {request}"
                ),
                _ => assert_eq!(request, format!("user:p@ss@registry.test:{port}"), "{scheme}"),
            }
        }
    }
}

#[tokio::test]
async fn the_environment_can_be_ignored_and_no_proxy_applies() {
    let registry = Server::start(|_| manifest()).await;
    let (proxy, log) = proxy(None, registry.address).await;
    // The local host, by an address that does not count as loopback.
    let url = format!("http://0.0.0.0:{}", registry.address.port());
    for (ignored, no_proxy, n_requests) in [(false, "", 1), (true, "", 0), (false, "quay.io, 0.0.0.0", 0)] {
        let settings =
            format!(r#"{{"ignore_proxy_environment": {ignored}, "hosts": {{"source.example": {{"url": "{url}"}}}}}}"#);
        let variables = vec![("http_proxy", proxy.to_string()), ("no_proxy", no_proxy.to_owned())];
        pull(settings, variables).await.unwrap();
        let requests = std::mem::take(&mut *log.lock().unwrap());
        assert_eq!(requests.len(), n_requests, "{ignored} {no_proxy}: {requests:?}");
    }
}

#[tokio::test]
async fn a_failed_proxy_is_named_instead_of_the_registry() {
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = closed.local_addr().unwrap();
    drop(closed);
    let unknown = Authority::new().server("127.0.0.1", false);
    let (untrusted, _) = proxy(Some(unknown), address).await;
    let table = [
        (format!("http://user:canary@{address}"), "Connection refused"),
        (format!("socks5://user:canary@{address}"), "Connection refused"),
        (format!("https://user:canary@{untrusted}"), "the system's trust store"),
    ];
    let directory = tempfile::tempdir().unwrap();
    let trusted = directory.path().join("ca.pem");
    fs::write(&trusted, Authority::new().0.pem()).unwrap();
    for (proxy, expected) in table {
        let settings = r#"{"hosts": {"source.example": {"url": "https://registry.test"}}}"#.to_owned();
        let shown = proxy.replace("user:canary@", "");
        let trusted = trusted.to_str().unwrap().to_owned();
        let output = pull(settings, vec![("HTTPS_PROXY", proxy), ("SSL_CERT_FILE", trusted)])
            .await
            .unwrap_err();
        assert!(
            output.contains(&format!("through the proxy {shown} failed")) && output.contains(expected),
            "{output}"
        );
        assert!(!output.contains("canary"), "{output}");
    }
}

#[tokio::test]
async fn https_uses_a_tunnel_through_the_proxy_and_verifies_the_registry() {
    let authority = Authority::new();
    let server = Server::start_tls(authority.server("registry.example", false), |_| manifest()).await;
    let (proxy, log) = proxy(None, server.address).await;
    let mut config = config("https://registry.example");
    config.proxies = ProxyRules::new(None, Some(&format!("http://user:pw@{proxy}")), "").unwrap();
    rule(&mut config).extra_roots = vec![authority.root()];
    head(config.clone()).await.unwrap();
    let expected = concat!(
        "CONNECT registry.example:443 HTTP/1.1\r\nHost: registry.example:443\r\nUser-Agent: kube-image-keeper/",
        env!("CARGO_PKG_VERSION"),
        "\r\nProxy-Authorization: Basic dXNlcjpwdw==\r\n\r\n"
    );
    assert_eq!(log.lock().unwrap()[0], expected);
    assert!(server.requests()[0].header("proxy-authorization").is_none());
    rule(&mut config).extra_roots.clear();
    assert!(head(config).await.is_err());
}

#[tokio::test]
async fn plain_http_requests_to_a_proxy_have_the_complete_url() {
    let server = Server::start(|_| manifest()).await;
    let (proxy, log) = proxy(None, server.address).await;
    let mut config = config("http://registry.example");
    config.proxies = ProxyRules::new(Some(&format!("http://user:pw@{proxy}")), None, "").unwrap();
    head(config).await.unwrap();
    let request = log.lock().unwrap()[0].to_ascii_lowercase();
    assert!(
        request.starts_with("head http://registry.example:80/v2/team/app/manifests/v1 http/1.1\r\n"),
        "{request}"
    );
    assert!(request.contains("proxy-authorization: basic"), "{request}");
}
