//! Sends the requests of a pull, and checks the headers and the body of each response.

use std::collections::BTreeMap;

use bytes::Bytes;
use distribution::header::DOCKER_CONTENT_DIGEST;
use http::header::{ACCEPT, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, WARNING};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client as HttpClient;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use oci::{Descriptor, Digest, ManifestError, MediaType, RawManifest};

use super::PullError;

pub(super) struct Client {
    http: HttpClient<HttpConnector, Empty<Bytes>>,
    base_url: String,
    ns: Option<String>,
    warnings: Vec<Option<String>>,
}

impl Client {
    pub(super) fn new(base_url: &str, ns: Option<&str>) -> Self {
        Self {
            http: HttpClient::builder(TokioExecutor::new()).build_http(),
            base_url: base_url.trim_end_matches('/').to_owned(),
            ns: ns.map(str::to_owned),
            warnings: Vec::new(),
        }
    }

    pub(super) fn into_warnings(self) -> Vec<Option<String>> {
        self.warnings
    }

    /// Sends HEAD for a reference, and returns the descriptor of its manifest.
    pub(super) async fn resolve(&mut self, name: &str, reference: &str) -> Result<Descriptor, PullError> {
        let target = format!("/v2/{name}/manifests/{reference}");
        let response = self.send(Method::HEAD, &target).await?;
        let missing = |what: HeaderName| contradiction(&target, format!("the response to HEAD has no usable {what}"));
        Ok(Descriptor {
            media_type: parsed(&response, CONTENT_TYPE).ok_or_else(|| missing(CONTENT_TYPE))?,
            digest: parsed(&response, DOCKER_CONTENT_DIGEST).ok_or_else(|| missing(DOCKER_CONTENT_DIGEST))?,
            size: parsed(&response, CONTENT_LENGTH).ok_or_else(|| missing(CONTENT_LENGTH))?,
            platform: None,
            urls: Vec::new(),
            annotations: BTreeMap::new(),
            artifact_type: None,
        })
    }

    pub(super) async fn manifest(&mut self, name: &str, reference: &str) -> Result<RawManifest, PullError> {
        let target = format!("/v2/{name}/manifests/{reference}");
        let response = self.send(Method::GET, &target).await?;
        let media_type: MediaType = parsed(&response, CONTENT_TYPE)
            .ok_or_else(|| contradiction(&target, "the response has no usable content-type".to_owned()))?;
        let announced: Option<Digest> = parsed(&response, DOCKER_CONTENT_DIGEST);
        let body = response.into_body().collect().await;
        let bytes = body.map_err(|err| broken(&Method::GET, &target, err))?.to_bytes();
        // A digest in the path takes precedence over the one in the response headers.
        let wanted = reference
            .parse()
            .ok()
            .or(announced)
            .unwrap_or_else(|| Digest::sha256(&bytes));
        RawManifest::verified(bytes, media_type, &wanted).map_err(|error| match error {
            ManifestError::Mismatch(source) => PullError::Wrong { target, source },
            source => PullError::Manifest { digest: wanted, source },
        })
    }

    /// Sends GET for a blob, passes each chunk to `see`, and returns the length.
    pub(super) async fn blob(
        &mut self,
        name: &str,
        digest: &Digest,
        mut on_chunk: impl FnMut(&[u8]),
    ) -> Result<u64, PullError> {
        let target = format!("/v2/{name}/blobs/{digest}");
        let mut body = self.send(Method::GET, &target).await?.into_body();
        let mut verifier = digest
            .verifier()
            .map_err(|err| contradiction(&target, err.to_string()))?;
        let mut n_bytes = 0;
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|err| broken(&Method::GET, &target, err))?;
            if let Some(chunk) = frame.data_ref() {
                n_bytes += chunk.len() as u64;
                verifier.update(chunk);
                on_chunk(chunk);
            }
        }
        verifier
            .finish()
            .map_err(|source| PullError::Wrong { target, source })?;
        Ok(n_bytes)
    }

    async fn send(&mut self, method: Method, target: &str) -> Result<Response<Incoming>, PullError> {
        let ns = self.ns.as_ref().map(|ns| format!("?ns={ns}")).unwrap_or_default();
        let mut request = Request::builder()
            .method(&method)
            .uri(format!("{}{target}{ns}", self.base_url));
        for media_type in MediaType::MANIFESTS {
            request = request.header(ACCEPT, media_type);
        }
        let request = request.body(Empty::new()).map_err(|err| broken(&method, target, err))?;
        let response = self
            .http
            .request(request)
            .await
            .map_err(|err| broken(&method, target, err))?;
        self.warnings.push(parsed(&response, WARNING));
        if response.headers().contains_key(CONTENT_ENCODING) {
            return Err(contradiction(target, "the response is content-encoded".to_owned()));
        }
        if response.status() == StatusCode::OK {
            return Ok(response);
        }
        let status = response.status();
        let body = response
            .into_body()
            .collect()
            .await
            .map(|body| body.to_bytes())
            .unwrap_or_default();
        let body = String::from_utf8_lossy(&body).into_owned();
        Err(PullError::Status {
            target: target.to_owned(),
            status,
            body,
        })
    }
}

fn parsed<T: std::str::FromStr>(response: &Response<Incoming>, name: HeaderName) -> Option<T> {
    response.headers().get(name)?.to_str().ok()?.parse().ok()
}

fn contradiction(target: &str, what: String) -> PullError {
    PullError::Contradiction {
        target: target.to_owned(),
        what,
    }
}

fn broken(method: &Method, target: &str, err: impl std::error::Error + Send + Sync + 'static) -> PullError {
    PullError::Broken {
        method: method.clone(),
        target: target.to_owned(),
        source: Box::new(err),
    }
}
