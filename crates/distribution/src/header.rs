//! Names of the headers that the distribution protocol and kuik's own components add to HTTP's.
//!
//! A server sends them in responses, and a client inside the cache in requests.

use http::HeaderName;
use proto::node_http;

/// The digest of the manifest or blob in a response. Distribution-spec "Pulling manifests".
pub const DOCKER_CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");

/// `registry/2.0` in every `/v2` response; old Docker engines require it.
pub const DOCKER_DISTRIBUTION_API_VERSION: HeaderName = HeaderName::from_static("docker-distribution-api-version");

/// The `ns` parameter of the request. Distribution-spec "Registry Proxying".
pub const OCI_NAMESPACE: HeaderName = HeaderName::from_static("oci-namespace");

/// The filters that were applied to a list of referrers. Distribution-spec "Listing Referrers".
pub const OCI_FILTERS_APPLIED: HeaderName = HeaderName::from_static("oci-filters-applied");

/// The [`Hops`](crate::Hops) of a request; absent means none.
pub const X_KUIK_HOP: HeaderName = HeaderName::from_static(node_http::HOPS_HEADER);

/// The [`Urgency`](crate::Urgency) of a request; absent if a client needs the response.
pub const X_KUIK_URGENCY: HeaderName = HeaderName::from_static(node_http::URGENCY_HEADER);

/// See [`RequestContext::continues_pull`](crate::RequestContext).
pub const X_KUIK_CONTINUES: HeaderName = HeaderName::from_static(node_http::CONTINUES_HEADER);

/// The [`CacheIndex`](crate::CacheIndex) of a tag, in requests and responses.
pub const X_CACHE_INDEX: HeaderName = HeaderName::from_static(node_http::CACHE_INDEX_HEADER);

/// The [`Source`](crate::Source) of a response's bytes.
pub const X_KUIK_SOURCE: HeaderName = HeaderName::from_static(node_http::SOURCE_HEADER);

/// See [`Notes::fresh_for`](crate::Notes).
pub const X_KUIK_FRESH_FOR: HeaderName = HeaderName::from_static(node_http::FRESH_FOR_HEADER);

/// The explanation of an error, for operators; a `HEAD` response has no body that could contain it.
pub const X_KUIK_CAUSE: HeaderName = HeaderName::from_static(node_http::CAUSE_HEADER);

/// The Kubernetes node on which a proxy runs, as reported by the proxy.
pub const KUIK_NODE: HeaderName = HeaderName::from_static(proto::access::NODE_HEADER);

/// The login of a mirror request; see [`proto::access::LOGIN_HEADER`].
pub const X_KUIK_LOGIN: HeaderName = HeaderName::from_static(proto::access::LOGIN_HEADER);
/// The wish of a proxy to join a swarm; see [`proto::swarm`].
pub const X_KUIK_SWARM: HeaderName = HeaderName::from_static(proto::swarm::JOIN_HEADER);
/// The length of the blob in a referral to a swarm.
pub const X_KUIK_SIZE: HeaderName = HeaderName::from_static(proto::swarm::SIZE_HEADER);
/// The [`NodeFailure`](node_http::NodeFailure) of a response without the requested content.
pub const X_KUIK_FAILURE: HeaderName = HeaderName::from_static(node_http::FAILURE_HEADER);
/// See [`RequestContext::alternatives`](crate::RequestContext).
pub const X_KUIK_ALTERNATIVES: HeaderName = HeaderName::from_static(node_http::ALTERNATIVES_HEADER);
/// See [`RegistryError::Redirected`](crate::RegistryError).
pub const X_KUIK_REDIRECT: HeaderName = HeaderName::from_static(node_http::REDIRECT_HEADER);
