//! The codes by which one component recognises a message of another, such as `[NoSpace]`.
//!
//! A message travels through headers, the replicated state and Kubernetes objects, whose released types have room only
//! for its text. So the code is part of the text, and the words around it may change (ADR 50).

use std::fmt;

/// What a message reports, if a program acts on it. It is displayed as its code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// A cache node has no space for a layer.
    NoSpace,
    /// A registry denies access, and no credentials for it were sent.
    NoCredentials,
    /// A registry denies access, and its entry in the credentials file cannot be used.
    UnusableCredentials,
    /// A registry has refused a request because of its rate limit.
    RateLimited,
    /// A registry is configured as offline.
    Offline,
    /// A cache node is not ready, because it is filling a new disk.
    NewDisk,
    /// An image was not removed.
    NotRemoved,
    /// The rules of a tag apply only to pulls, because pods are not rewritten.
    OnlyForPulls,
    /// The container runtime of a node cannot pull through its proxy, although the proxy is ready.
    ProxyUnusable,
    /// The check of an image has outlasted a call, and continues.
    StillChecking,
    /// An image cannot be served, because only the object store has some of its blobs, and the object store is down.
    ObjectStoreDown,
    /// An image is recalled, so kuik supplies it to nobody.
    Recalled,
}

/// Each reason with the words by which versions before 0.4.0 express it. Those versions send no codes, and their messages
/// remain in the state and in Kubernetes objects after an upgrade. They also search for these words, so a message keeps the
/// words for as long as such a version can be in the cluster.
const WORDS_WITHOUT_CODE: [(Reason, &str); 9] = [
    (Reason::NoSpace, "no space for a layer"),
    (Reason::NoCredentials, "no credentials for it were sent"),
    (Reason::UnusableCredentials, "the credentials file has no usable entry"),
    (Reason::RateLimited, "rate limit exceeded"),
    (Reason::Offline, "it is offline (upstream.offline)"),
    (Reason::NewDisk, "new disk"),
    (Reason::NotRemoved, " stays, since "),
    (Reason::OnlyForPulls, "a node that has another image under a tag"),
    (Reason::ProxyUnusable, "through its proxy, which is ready"),
];

impl Reason {
    /// Whether `message` reports this reason: by its code, or in the words of a version that has no codes.
    pub fn is_in(self, message: &str) -> bool {
        let has_words = |(reason, words): &(Self, &str)| *reason == self && message.contains(words);
        message.contains(self.code()) || WORDS_WITHOUT_CODE.iter().any(has_words)
    }

    /// Returns `message` without the code of this reason, for a reader who gains nothing from the code.
    pub fn remove_from(self, message: &str) -> String {
        message.replace(&format!(" {self}"), "")
    }

    /// Other versions search for these codes, so they must not change.
    fn code(self) -> &'static str {
        match self {
            Self::NoSpace => "[NoSpace]",
            Self::NoCredentials => "[NoCredentials]",
            Self::UnusableCredentials => "[UnusableCredentials]",
            Self::RateLimited => "[RateLimited]",
            Self::Offline => "[Offline]",
            Self::NewDisk => "[NewDisk]",
            Self::NotRemoved => "[NotRemoved]",
            Self::OnlyForPulls => "[OnlyForPulls]",
            Self::ProxyUnusable => "[ProxyUnusable]",
            Self::StillChecking => "[StillChecking]",
            Self::ObjectStoreDown => "[ObjectStoreDown]",
            Self::Recalled => "[Recalled]",
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reasons_in(message: &str) -> Vec<Reason> {
        let all = WORDS_WITHOUT_CODE.map(|(reason, _)| reason);
        all.into_iter().filter(|reason| reason.is_in(message)).collect()
    }

    #[test]
    fn code_is_recognised_in_any_words() {
        for (reason, _) in WORDS_WITHOUT_CODE {
            assert_eq!(
                reasons_in(&format!("pull app:1: other words {reason}; and advice")),
                [reason]
            );
        }
    }

    #[test]
    fn message_may_join_the_reasons_of_two_versions() {
        let message = "reg.test refuses access [NoCredentials] (cache: reg.test rate limit exceeded)";
        assert_eq!(reasons_in(message), [Reason::NoCredentials, Reason::RateLimited]);
    }

    #[test]
    fn messages_of_version_0_3_0_are_recognised() {
        for (message, reason) in [
            (
                "no space for a layer of 9 bytes on node-1; if that lasts, see docs",
                Reason::NoSpace,
            ),
            (
                "reg.test refuses access: no credentials for it were sent",
                Reason::NoCredentials,
            ),
            (
                "reg.test refuses access: the credentials file has no usable entry for it: x",
                Reason::UnusableCredentials,
            ),
            (
                "reg.test rate limit exceeded: too many requests (429)",
                Reason::RateLimited,
            ),
            (
                "reg.test cannot be used: it is offline (upstream.offline), so images",
                Reason::Offline,
            ),
            ("new disk: 3 of 5 replicas are missing", Reason::NewDisk),
            (
                "reg.test/app:1 stays, since it is pinned, frozen or used by the cluster",
                Reason::NotRemoved,
            ),
            (
                "in mirror mode, a node that has another image under a tag still starts that image",
                Reason::OnlyForPulls,
            ),
            (
                "node a cannot pull app through its proxy, which is ready: the pod's events",
                Reason::ProxyUnusable,
            ),
        ] {
            assert_eq!(reasons_in(message), [reason], "{message}");
        }
        assert_eq!(reasons_in("reg.test does not respond"), []);
    }

    #[test]
    fn manual_explains_each_code() {
        let page = include_str!("../../docs/reference/reason-codes.md");
        for (reason, _) in WORDS_WITHOUT_CODE {
            assert!(page.contains(&format!("| `{reason}` |")), "{reason}");
        }
    }
}
