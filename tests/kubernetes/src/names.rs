//! The names under which the tests install kuik.

/// The Helm release.
pub const RELEASE: &str = "kuik";

/// The namespace of all unprivileged pods.
pub const NAMESPACE: &str = "kuik-system";

/// The namespace of the proxies.
pub const PROXY_NAMESPACE: &str = "kuik-system-proxy";

/// Path of the chart in a checkout.
pub(crate) const CHART: &str = "charts/kube-image-keeper";
