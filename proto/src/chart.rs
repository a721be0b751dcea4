//! Annotations with which the chart informs kuik's components.

/// Annotation of the cache nodes' StatefulSet if they have no persistent volumes and the user did not ask for that. Its
/// value says how to change this.
pub const ANNOTATION_NO_VOLUMES: &str = "kuik.enix.io/no-volumes";

/// Annotation of the proxies' DaemonSet with their port. Earlier versions, which cannot take part in a drill, lack it.
pub const ANNOTATION_PROXY_PORT: &str = "kuik.enix.io/proxy-port";
