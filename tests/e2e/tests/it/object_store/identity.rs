//! Credentials that a cloud issues to a pod or a machine. Its services are imitated.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::response::IntoResponse;
use e2e::StoreServer;
use e2e::imitation::Imitation;
use http::{HeaderMap, StatusCode, Uri};
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::runtime::Runtime;

use crate::object_store::check::check;
use crate::object_store::world::Store;

const POD_TOKEN: &str = "canary-of-the-pod";

/// The services that issue credentials, and a store that refuses them all.
struct Cloud {
    url: String,
    /// The path, the headers and the body of each request.
    requests: Arc<Mutex<Vec<String>>>,
    token: NamedTempFile,
    _runtime: Runtime,
}

impl Cloud {
    /// Issues these keys once. They are due for renewal at once, which fails.
    fn start(key: &str, secret: &str, token: &str) -> Self {
        let expiry = jiff::Timestamp::now() + Duration::from_secs(280);
        let xml = format!(
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>{key}</AccessKeyId>\
             <SecretAccessKey>{secret}</SecretAccessKey><SessionToken>{token}</SessionToken><Expiration>{expiry}</Expiration>\
             </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
        );
        let json = json!({
            "AccessKeyId": key, "SecretAccessKey": secret, "Token": token, "Expiration": expiry.to_string(),
            "access_token": token, "expires_in": 3600, "expires_on": (expiry.as_second() + 3600).to_string(),
        });
        let (requests, runtime) = (Arc::<Mutex<Vec<String>>>::default(), Runtime::new().unwrap());
        let seen = Arc::clone(&requests);
        let respond = move |uri: Uri, headers: HeaderMap, body: axum::body::Bytes| async move {
            let mut seen = seen.lock().unwrap();
            let is_repeated = seen.iter().any(|request| request.starts_with(&format!("{uri} ")));
            seen.push(format!("{uri} {headers:?} {}", String::from_utf8_lossy(&body)));
            match uri.path() {
                path if path.starts_with("/images") || is_repeated => StatusCode::FORBIDDEN.into_response(),
                "/sts" => xml.into_response(),
                "/latest/api/token" | "/latest/meta-data/iam/security-credentials/" => "machine".into_response(),
                _ => json.to_string().into_response(),
            }
        };
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        runtime.spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());
        let token = NamedTempFile::new().unwrap();
        std::fs::write(&token, POD_TOKEN).unwrap();
        Self {
            url,
            requests,
            token,
            _runtime: runtime,
        }
    }

    /// Returns variables from `NAME=VALUE ...`, and those that make this the metadata service of each provider.
    fn variables(&self, text: &'static str) -> Vec<(&'static str, String)> {
        let metadata = "AWS_EC2_METADATA_SERVICE_ENDPOINT=URL IDENTITY_ENDPOINT=URL/msi GCE_METADATA_HOST=HOST GCE_METADATA_IP=HOST";
        let variables = text
            .split(' ')
            .chain(metadata.split(' '))
            .filter_map(|pair| pair.split_once('='));
        let (host, file) = (
            self.url.trim_start_matches("http://"),
            self.token.path().to_str().unwrap(),
        );
        let value = |value: &str| {
            value
                .replace("URL", &self.url)
                .replace("HOST", host)
                .replace("FILE", file)
        };
        variables.map(|(name, text)| (name, value(text))).collect()
    }
}

const WEB_IDENTITY: &str = "AWS_ROLE_ARN=role AWS_WEB_IDENTITY_TOKEN_FILE=FILE AWS_ENDPOINT_URL_STS=URL/sts";
const POD_IDENTITY: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI=URL/pod AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=FILE";
const WORKLOAD_ID: &str =
    "AZURE_CLIENT_ID=a AZURE_TENANT_ID=b AZURE_FEDERATED_TOKEN_FILE=FILE AZURE_AUTHORITY_HOST=URL";

#[test]
fn token_of_the_pod_is_exchanged_for_credentials() {
    for (store, variables) in [
        ("s3://images?", WEB_IDENTITY),
        ("s3://images?", POD_IDENTITY),
        ("az://images?account=corp&", WORKLOAD_ID),
    ] {
        let cloud = Cloud::start("key", "canary-secret", "canary-issued");

        let (_, printed) = check(&format!("{store}endpoint={}", cloud.url), &cloud.variables(variables));

        let requests = cloud.requests.lock().unwrap();
        assert!(requests[0].contains(POD_TOKEN), "{printed}{requests:?}");
        assert!(
            requests[1].starts_with("/images") && requests[1].contains("canary-issued"),
            "{requests:?}"
        );
    }
}

#[test]
fn refusal_of_an_identity_service_keeps_its_cause() {
    let entra = r#"{"error":"invalid_request","error_description":"AADSTS700213: No matching federated identity."}"#;
    let sts = "<Error><Code>InvalidIdentityToken</Code><Message>No provider found</Message></Error>";
    let (s3, azure) = ("s3://images?credentials=instance", "az://images?account=corp");
    for (store, variables, status, body, expected) in [
        (
            azure,
            WORKLOAD_ID,
            400,
            entra,
            "400 Bad Request: AADSTS700213: No matching",
        ),
        (s3, WEB_IDENTITY, 400, sts, "InvalidIdentityToken: No provider found"),
        (s3, POD_IDENTITY, 400, "The token has expired", "The token has expired"),
        (
            s3,
            "",
            404,
            "<html>",
            "404 Not Found; check that the pod or the machine has a role",
        ),
    ] {
        let service = Imitation::start(move |_| Some((StatusCode::from_u16(status).unwrap(), body).into_response()));
        let mut cloud = Cloud::start("", "", "");
        let url = format!("{store}&endpoint={}", cloud.url);
        cloud.url.clone_from(&service.endpoint);

        let (_, printed) = check(&url, &cloud.variables(variables));

        let host = service.endpoint.trim_start_matches("http://");
        let start = format!("object store was not asked, since no credentials were issued: {host} responds with");
        assert!(printed.contains(&start) && printed.contains(expected), "{printed}");
        assert!(!printed.contains("endpoint"), "{printed}");
    }
}

#[test]
fn metadata_service_is_asked_only_on_request() {
    for store in ["s3://images?", "gs://images?", "az://images?account=corp&"] {
        let cloud = Cloud::start("key", "canary-secret", "canary-issued");
        let (url, variables) = (format!("{store}endpoint={}", cloud.url), cloud.variables(""));
        check(&url, &variables);
        assert_eq!(*cloud.requests.lock().unwrap(), [""; 0]);

        let (_, printed) = check(&format!("{url}&credentials=instance"), &variables);

        let last = cloud.requests.lock().unwrap().pop().unwrap();
        assert!(
            last.starts_with("/images") && last.contains("canary-issued"),
            "{printed}{last}"
        );
    }
}

#[test]
#[ignore = "needs an object store"]
fn failed_renewal_fails_no_request() {
    let store = Store::of(StoreServer::start_s3().unwrap());
    let keys = store.server.keys();
    let cloud = Cloud::start(&keys[0].1, &keys[1].1, "");

    let (has_passed, printed) = check(&store.url("trial"), &cloud.variables(POD_IDENTITY));

    assert!(has_passed, "{printed}");
    assert!(cloud.requests.lock().unwrap().len() > 1, "there was no renewal");
}
