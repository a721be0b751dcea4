//! The answers without content.

/// An answer without content. There is none for "too many requests", because runtimes retry that without a pause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The source registry has no such content.
    NotFound,
    /// The source registry refused the credentials. The client gets no challenge to send its own credentials.
    Denied,
    /// The repository is private, and the mirror request has no login.
    LoginNeeded,
    /// A cache node has answered that the image is recalled.
    Recalled,
    /// No backend that could know was reachable, or all are busy: the client should try another host, or retry.
    Unavailable,
    /// Like `Unavailable`, but the cause was a timeout.
    TimedOut,
}
