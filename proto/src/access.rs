//! The requests from proxies to cache nodes outside the distribution protocol: JSON over the registry port.

use serde::{Deserialize, Serialize};

use crate::node_list::NodeList;

/// Request header in which a proxy names its Kubernetes node. The proxy may pull private repositories while an admitted
/// pod is on that node. Cache nodes ignore the header unless the client certificate is a proxy's.
pub const NODE_HEADER: &str = "kuik-node";

/// Request header of a proxy's mirror request: the `Authorization` header of the container runtime, or [`NO_LOGIN`]. The
/// login then decides about private repositories, and the node's access does not count.
pub const LOGIN_HEADER: &str = "x-kuik-login";

/// The value of [`LOGIN_HEADER`] for a request without a login. A private repository is then refused with 401.
/// A cache node sends it for a repository that it does not know to be private, and gets 503 if the repository is private.
pub const NO_LOGIN: &str = "none";

/// Path of the [`TierFacts`].
pub const FACTS_PATH: &str = "/kuik/v1/facts";
/// Path of the [`SourceAuthorization`] with which a proxy can pull from a source registry itself. The query has
/// `repository=host/name`.
pub const AUTHORIZATION_PATH: &str = "/kuik/v1/authorization";

/// Maximum number of hosts with a port that the cache learns from images, in addition to the configured ones. No
/// company has so many registries. The limit exists because every proxy fetches the complete list every few seconds.
pub const LEARNED_HOSTS_MAX: usize = 1024;

/// Maximum time for which a proxy may use a [`SourceAuthorization`].
pub const AUTHORIZATION_SECONDS_MAX: u64 = 3600;

/// The component that a certificate belongs to. The certificate has the DNS name `<role>.kuik.internal`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// A cache node, which stores and serves images.
    CacheNode,
    /// A proxy, which pulls images for its Kubernetes node.
    Proxy,
    /// The webhook, which rewrites the images of pods.
    Webhook,
    /// The controller, which maintains the custom resources.
    Controller,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 4] = [Self::CacheNode, Self::Proxy, Self::Webhook, Self::Controller];

    /// Returns the DNS name in the certificate.
    pub fn dns_name(self) -> &'static str {
        match self {
            Self::CacheNode => "cache-node.kuik.internal",
            Self::Proxy => "proxy.kuik.internal",
            Self::Webhook => "webhook.kuik.internal",
            Self::Controller => "controller.kuik.internal",
        }
    }
}

/// Facts that every proxy needs. It fetches them every few seconds, and uses the last ones while the cache is
/// unavailable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierFacts {
    /// Hosts with a port, as `host:port`, that images came from or the configuration names. A first path
    /// segment `host-port` refers to them.
    pub hosts_with_port: Vec<String>,
    /// Hosts whose own names look like `host-port`, such as `reg.io-5000`, and that images came from or the
    /// configuration names. Older nodes omit this field: for them, every such path refers to a host of that name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosts_like_port: Option<Vec<String>>,
    /// The cache nodes. Older nodes omit this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_nodes: Option<NodeList>,
    /// The private repositories that the proxy's node may pull, as `host/name`. The proxy uses no token for any other
    /// repository. Older nodes omit this field, and so do all nodes for a client that is not the proxy of a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub private_repositories: Option<Vec<String>>,
    /// Whether all cache nodes know [`LOGIN_HEADER`].
    #[serde(default)]
    pub logins: bool,
    /// The zone of the proxy's node, which is empty if the node has none. `None` if the cache node does not know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

/// A short-lived delegated token, with which a proxy can pull one repository from its source registry.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceAuthorization {
    /// Value of the `Authorization` header; `None` if the repository is public.
    pub authorization: Option<String>,
    /// Seconds from now for which the proxy may use it.
    pub seconds: u64,
    /// The only server that may receive it, such as `https://registry.corp:443`. Older nodes omit this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
}

impl std::fmt::Debug for SourceAuthorization {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("SourceAuthorization")
            .field("authorization", &self.authorization.as_ref().map(|_| "hidden"))
            .field("seconds", &self.seconds)
            .field("server", &self.server)
            .finish()
    }
}
