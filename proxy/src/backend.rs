//! The backends from which the proxy gets content: cache nodes and source registries.

/// The number of a cache node. It never changes.
pub(crate) type Ordinal = u32;

/// A cache node or a source registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Backend {
    /// A cache node.
    Node(Ordinal),
    /// The source registry of the requested content.
    Upstream,
}
