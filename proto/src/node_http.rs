//! The headers that kuik's own components add to the distribution protocol, and their values.
//!
//! Cache nodes send and receive all of these headers, proxies only the headers that concern a pull. Both sides take the
//! names and types from here. Every header is a hint that an older component may not know.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;
use std::time::Duration;

use thiserror::Error;

/// The [`Hops`] of a request; absent means none.
pub const HOPS_HEADER: &str = "x-kuik-hop";
/// The [`Urgency`] of a request; absent if a client needs the response.
pub const URGENCY_HEADER: &str = "x-kuik-urgency";
/// Present in a proxy's request for a manifest by digest that continues the pull of a tag or an index.
pub const CONTINUES_HEADER: &str = "x-kuik-continues";
/// The [`CacheIndex`] of a tag, in requests and responses.
pub const CACHE_INDEX_HEADER: &str = "x-cache-index";
/// The [`Source`] of a response's bytes.
pub const SOURCE_HEADER: &str = "x-kuik-source";
/// [`Notes::fresh_for`], in milliseconds.
pub const FRESH_FOR_HEADER: &str = "x-kuik-fresh-for";
/// The [`NodeFailure`] of a response without the requested content.
pub const FAILURE_HEADER: &str = "x-kuik-failure";
/// The explanation of an error, for operators; a `HEAD` response has no body that could contain it.
pub const CAUSE_HEADER: &str = "x-kuik-cause";

/// In a proxy's request for a blob: the ordinals of further cache nodes from which it could read, with commas between.
pub const ALTERNATIVES_HEADER: &str = "x-kuik-alternatives";
/// In a response with status 300: the ordinal of the alternative from which the proxy is to read the blob.
pub const REDIRECT_HEADER: &str = "x-kuik-redirect";

/// How far a request has been forwarded. This prevents forwarding loops.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Hops {
    /// It comes from a client.
    #[default]
    Client,
    /// It comes from a proxy, which has no next host. The node may forward it to the owner of the content.
    Proxy,
    /// It comes from a cache node. This node goes to the source registry itself.
    Peer,
    /// It comes from a cache node that wants only what this node has stored or is fetching.
    LocalOnly,
}

impl Hops {
    /// Returns the header's value.
    pub fn number(self) -> u8 {
        match self {
            Self::Client => 0,
            Self::Proxy => 1,
            Self::Peer => 2,
            Self::LocalOnly => 3,
        }
    }

    /// Parses the header's value; a value that is not a number counts as a request of a client.
    pub fn parse(value: Option<&str>) -> Self {
        match value.and_then(|value| value.parse::<u8>().ok()) {
            None | Some(0) => Self::Client,
            Some(1) => Self::Proxy,
            Some(2) => Self::Peer,
            Some(_) => Self::LocalOnly,
        }
    }
}

/// The urgency of a request. It decides how much of a source's rate limit the request may use, and how long it may
/// wait.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Urgency {
    /// A client is waiting, and the content is not cached.
    #[default]
    Needed,
    /// A client is waiting, and gets the cached version if this request fails.
    Fresher,
    /// No client is waiting.
    Background,
    /// A client is waiting, and goes to the source itself unless the content is cached.
    CachedOnly,
    /// A client is waiting for the rest of a blob, as are all other clients of the cache node that failed.
    Resumed,
    /// A probe of a drill is waiting. It gets only what is cached, and its request counts neither as a use nor as a hit.
    /// This is the only urgency that a proxy accepts from its clients.
    Probe,
}

impl Urgency {
    /// Returns the header's value.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Needed => "needed",
            Self::Fresher => "fresher",
            Self::Background => "background",
            Self::CachedOnly => "cached-only",
            Self::Resumed => "resumed",
            Self::Probe => "probe",
        }
    }

    /// Parses the header's value. An unknown value counts as needed.
    pub fn parse(value: Option<&str>) -> Self {
        let known = [
            Self::Fresher,
            Self::Background,
            Self::CachedOnly,
            Self::Resumed,
            Self::Probe,
        ]
        .into_iter();
        let mut named = known.filter(|urgency| value == Some(urgency.as_str()));
        named.next().unwrap_or_default()
    }
}

/// The version of a tag: a cluster epoch and the index of the tag's last change. A later version is greater.
///
/// In headers it is `<epoch>:<index>`, both decimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CacheIndex {
    /// The cluster epoch. A recovered cluster starts a greater one.
    pub epoch: u64,
    /// The Raft log index of the last change to what is served for the tag, within the epoch.
    pub index: u64,
}

impl fmt::Display for CacheIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.epoch, self.index)
    }
}

/// The reason why a text is not a [`CacheIndex`].
#[derive(Debug, Error)]
pub enum CacheIndexError {
    /// There is no colon between epoch and index.
    #[error("cache index {0:?} is not <epoch>:<index>")]
    Shape(String),
    /// One of the two parts is not a decimal number of 64 bits.
    #[error("cache index {text:?} has a part that is not a number")]
    Number {
        /// The complete text.
        text: String,
        /// The error of the invalid part.
        source: ParseIntError,
    },
}

impl FromStr for CacheIndex {
    type Err = CacheIndexError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (epoch, index) = text
            .split_once(':')
            .ok_or_else(|| CacheIndexError::Shape(text.to_owned()))?;
        let number = |part: &str| {
            part.parse().map_err(|source| CacheIndexError::Number {
                text: text.to_owned(),
                source,
            })
        };
        Ok(Self {
            epoch: number(epoch)?,
            index: number(index)?,
        })
    }
}

/// A problem that is reported in `Warning` headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Warning {
    /// The response was not confirmed by its source in time.
    Stale,
}

/// The code of RFC 7234 for [`Warning::Stale`].
const STALE_CODE: &str = "110";

impl Warning {
    /// Returns the values of the headers: first the code of RFC 7234, which kuik's own components parse, then one with
    /// code 299, the only code that clients show to users (distribution-spec "Warnings").
    pub fn values(self) -> [&'static str; 2] {
        match self {
            Self::Stale => [
                "110 - \"Response is Stale\"",
                "299 - \"this may be outdated: it comes from kube-image-keeper, and the source registry did not confirm it\"",
            ],
        }
    }

    /// Parses the value of one `Warning` header.
    pub fn parse(value: &str) -> Option<Self> {
        value.trim_start().starts_with(STALE_CODE).then_some(Self::Stale)
    }
}

/// The metadata of a response. Each note becomes one header. There are none by default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Notes {
    /// `X-Cache-Index`: the index of the tag's last change.
    pub cache_index: Option<CacheIndex>,
    /// `Warning`: a problem with the response, which is still the best available.
    pub warning: Option<Warning>,
    /// `X-Kuik-Source`: the source of the bytes.
    pub source: Option<Source>,
    /// `X-Kuik-Fresh-For`: how much longer a tag's owner gives this answer without a new check. Only for cache nodes.
    pub fresh_for: Option<Duration>,
}

impl Notes {
    /// Returns notes with only the source of the bytes.
    pub fn from_source(source: Source) -> Self {
        Self {
            source: Some(source),
            ..Self::default()
        }
    }
}

/// The source of a response's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Source {
    /// The responding process had them in its cache.
    Local,
    /// Another cache node.
    Peer,
    /// The source registry, fetched for this request or for one that was already running.
    Upstream,
}

impl Source {
    const ALL: [Self; 3] = [Self::Local, Self::Peer, Self::Upstream];

    /// Returns the header's value, which is also a metric label.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Peer => "peer",
            Self::Upstream => "upstream",
        }
    }

    /// Parses the header's value.
    pub fn parse(value: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|source| source.as_str() == value)
    }
}

/// The reason why a cache node responds without the content, where the status alone does not say it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum NodeFailure {
    /// The source registry did not respond for as long as a direct pull would have waited. Other nodes would wait as
    /// long.
    SourceTimedOut,
    /// The source registry failed or is unreachable. Another node may have the content.
    SourceFailed,
    /// The source registry has a rate limit, and the remaining requests are reserved for waiting clients.
    SourceRateLimited,
    /// The node itself cannot serve the request now.
    Unavailable,
    /// The source registry does not respond, and had no such content at its last response; or the tag is frozen at
    /// an image that nobody provides. Comes with status 404, which is final.
    LastSeenMissing,
}

impl NodeFailure {
    const ALL: [Self; 5] = [
        Self::LastSeenMissing,
        Self::SourceTimedOut,
        Self::SourceFailed,
        Self::SourceRateLimited,
        Self::Unavailable,
    ];

    /// Returns the header's value.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::SourceTimedOut => "source-timed-out",
            Self::SourceFailed => "source-failed",
            Self::SourceRateLimited => "source-rate-limited",
            Self::Unavailable => "unavailable",
            Self::LastSeenMissing => "last-seen-missing",
        }
    }

    /// Returns the failure in the header. Older nodes do not send the header, and use the status instead: 504 for a
    /// timeout of the source, 429 for its rate limit, and 503 with `Retry-After` for its failure.
    pub fn of(header: Option<&str>, status: u16, has_retry_after: bool) -> Self {
        let named = Self::ALL.into_iter().find(|failure| header == Some(failure.as_str()));
        named.unwrap_or(match status {
            504 => Self::SourceTimedOut,
            429 => Self::SourceRateLimited,
            503 if has_retry_after => Self::SourceFailed,
            _ => Self::Unavailable,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_displayed_cache_index_is_parsed_back() {
        let index = CacheIndex {
            epoch: 3,
            index: u64::MAX,
        };
        assert_eq!(index.to_string().parse::<CacheIndex>().unwrap(), index);
    }

    #[test]
    fn a_later_epoch_is_greater_than_any_index_of_an_earlier_one() {
        assert!(
            CacheIndex { epoch: 2, index: 0 }
                > CacheIndex {
                    epoch: 1,
                    index: u64::MAX
                }
        );
    }

    #[test]
    fn malformed_cache_indexes_are_rejected() {
        for text in [
            "",
            "1",
            ":",
            "1:",
            ":1",
            "1:2:3",
            "-1:2",
            "1: 2",
            "18446744073709551616:0",
        ] {
            assert!(text.parse::<CacheIndex>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn every_value_is_parsed_back() {
        for hops in [Hops::Client, Hops::Proxy, Hops::Peer, Hops::LocalOnly] {
            assert_eq!(Hops::parse(Some(&hops.number().to_string())), hops);
        }
        for urgency in [Urgency::Needed, Urgency::Fresher, Urgency::Background] {
            assert_eq!(Urgency::parse(Some(urgency.as_str())), urgency);
        }
        for source in Source::ALL {
            assert_eq!(Source::parse(source.as_str()), Some(source));
        }
        for failure in NodeFailure::ALL {
            assert_eq!(NodeFailure::of(Some(failure.as_str()), 500, false), failure);
        }
        assert_eq!(Warning::parse(Warning::Stale.values()[0]), Some(Warning::Stale));
        assert_eq!(Warning::parse(Warning::Stale.values()[1]), None);
    }

    #[test]
    fn unknown_values_count_as_absent() {
        assert_eq!(Hops::parse(Some("300")), Hops::Client);
        assert_eq!(Hops::parse(Some("7")), Hops::LocalOnly);
        assert_eq!(Urgency::parse(Some("soon")), Urgency::Needed);
        assert_eq!(Source::parse("moon"), None);
    }

    #[test]
    fn failures_of_older_nodes_are_known_by_their_status() {
        assert_eq!(NodeFailure::of(None, 504, false), NodeFailure::SourceTimedOut);
        assert_eq!(NodeFailure::of(None, 429, false), NodeFailure::SourceRateLimited);
        assert_eq!(NodeFailure::of(None, 503, true), NodeFailure::SourceFailed);
        assert_eq!(NodeFailure::of(None, 503, false), NodeFailure::Unavailable);
        assert_eq!(
            NodeFailure::of(Some("from-the-future"), 504, false),
            NodeFailure::SourceTimedOut
        );
    }
}
