//! Annotations with which the chart informs kuik's components.

/// Annotation of the cache nodes' StatefulSet if they have no persistent volumes and the user did not ask for that. Its
/// value says how to change this.
pub const ANNOTATION_NO_VOLUMES: &str = "kuik.enix.io/no-volumes";
