//! Authorizations that another component may use to read one repository.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, Method};
use oci::{Endpoint, ManifestReference, Repository};
use proto::cloud::Cloud;
use tokio::time::Instant;

use super::RegistryClient;
use super::exchange::RegistryRequest;
use crate::error::UpstreamError;
use crate::transport::body;

/// An `Authorization` header for reading one repository.
#[derive(Clone, Debug)]
pub struct Authorized {
    /// Value of `Authorization`, marked as sensitive.
    pub header: HeaderValue,
    /// The time until it expires; `None` if it never does.
    pub valid_for: Option<Duration>,
    /// Scheme, host and port of the registry that accepts it.
    pub server: String,
}

impl RegistryClient {
    /// Returns the authorization for `repository`: a token if the registry uses tokens, else the credential itself.
    /// `None` if the registry requires none.
    ///
    /// # Errors
    /// [`UpstreamError`] if the registry or its token server does not respond, or denies access.
    pub async fn authorization(&self, repository: &Repository) -> Result<Option<Authorized>, UpstreamError> {
        let (method, endpoint) = self.probe(repository);
        let request = RegistryRequest {
            repository,
            endpoint,
            method,
            headers: HeaderMap::new(),
        };
        let target = request.target();
        let remote = self.remote(repository);
        let server = remote.access.registry.to_string();
        let (answer, authorization) = self.exchange_with_all(remote, &request, &target).await?;
        if matches!(answer.response.status().as_u16(), 401 | 403) {
            return Err(self.failure(answer, &request).await);
        }
        body::discard(answer.response.into_body()).await;
        Ok(authorization.map(|authorization| Authorized {
            valid_for: self
                .shared
                .authenticator
                .expires(&authorization)
                .map(|end| end.saturating_duration_since(Instant::now())),
            header: authorization.header,
            server,
        }))
    }

    /// Returns a request that needs the right to pull. At a registry that hides private repositories behind "not
    /// found", only a list of tags shows which credential works. Cloud registries do not hide them, but require a
    /// separate right for lists, so they get a `HEAD` request for a manifest.
    fn probe(&self, repository: &Repository) -> (Method, Endpoint) {
        let (name, granted) = (repository.name.clone(), self.granted.as_ref());
        if Cloud::of(&repository.host).is_some()
            || granted.is_some_and(|granted| granted.are_for_registry_only(repository))
        {
            let reference = ManifestReference::Tag("latest".parse().expect("a valid tag"));
            return (Method::HEAD, Endpoint::Manifest { name, reference });
        }
        (
            Method::GET,
            Endpoint::TagsList {
                name,
                n: Some(1),
                last: None,
            },
        )
    }
}
