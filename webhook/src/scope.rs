//! Which images of a pod the webhook may change.

/// Which images of a pod the webhook looks at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// All images of the pod.
    Whole,
    /// Only images whose reference already names the proxy. Images that are not admitted get their original reference
    /// back; nothing else in the pod is changed or annotated.
    BehindProxy,
    /// All containers of an existing pod, also in a namespace that is not rewritten. Only for the dry run by which the
    /// controller asks whether a pod that cannot pull may fall back to the cache.
    Fallback,
}
