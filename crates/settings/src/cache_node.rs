//! The `[fill]` and `[storage]` sections of a configuration.
//!
//! As with [`freshness`](crate::freshness), people write them for cache nodes and for `kuik up`, which checks them
//! before it starts anything and passes them on. Invalid values are rejected during parsing, so that the error can name
//! the line.

use std::num::{NonZeroU64, NonZeroUsize};
use std::ops::RangeInclusive;

use serde::de::{Error, Unexpected};
use serde::{Deserialize, Deserializer, Serialize};

/// Minimum quota: 64 MiB for the write-ahead log of each of the two databases, and half of that sum for everything
/// else. With less, the node might become unable to record anything.
pub const QUOTA_BYTES_MIN: u64 = 192 << 20;

/// Minimum replication rate. At a lower rate, the receiving cache node would consider the sender unavailable.
pub const COPY_BYTES_PER_SECOND_MIN: u64 = 1_000_000;

/// Bounds of the scrub interval, in seconds. At the lower bound, a cache node scrubs continuously. The upper bound is a
/// year, which is long enough for disks to lose data unnoticed.
pub const SCRUB_INTERVAL_SECONDS: RangeInclusive<u64> = 10..=365 * 24 * 3600;

/// The `[fill]` section: limits for downloads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FillSettings {
    /// How long the download of a layer may receive nothing before it times out. Default: the `upstream` timeouts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_progress_seconds: Option<NonZeroU64>,
    /// The number of downloads that may run at once. Further downloads wait. Each download takes about half a MiB of
    /// memory. Half of the number is reserved for downloads that a client is waiting for. Default: `256`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_flight_max: Option<NonZeroUsize>,
}

/// The `[storage]` section: limits for the data on a node's disk, and for replication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StorageSettings {
    /// The maximum size of the data directory. It must be at least 192 MiB. Chart: `registry.persistence.quota`.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "quota")]
    pub quota_bytes: Option<u64>,
    /// The percentage of the file system that the cache leaves free for other programs, at most 90. Default: `0`.
    /// Chart: fixed (20 in an emptyDir).
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "free_percent")]
    pub leave_free_percent: Option<u8>,
    /// The rate at which this cache node copies missing replicas from other cache nodes, at least 1000000. A small
    /// cache, and a blob that a client is waiting for, are copied faster. Default: `50000000`.
    /// Chart: `registry.copyBytesPerSecond`.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "copy_rate")]
    pub copy_bytes_per_second: Option<NonZeroU64>,
    /// How long a removed image stays in the cache before it is deleted. Default: `3600`.
    /// Chart: `registry.unusedGrace`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unused_grace_seconds: Option<u64>,
    /// The time without a use after which an image expires, unless it is pinned or has a CachedImage. If unset, such
    /// images do not expire. Chart: fixed (30 days).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unused_expiry_seconds: Option<NonZeroU64>,
    /// Whether an image expires or is evicted only if its registry still has it. Default: `true`.
    /// Chart: `registry.keepOnlyCopies`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_only_copies: Option<bool>,
    /// The number of earlier images of each tag that the cache keeps, so that the tag can be rolled back. Default: `2`.
    /// Chart: `registry.versionsKept`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions_kept: Option<u32>,
    /// The time within which this cache node checks all its blobs against their digests: 10 to 31536000. 0 turns these
    /// checks off. Default: `1728000` (20 days). Chart: `registry.scrubDays`.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scrub_interval")]
    pub scrub_interval_seconds: Option<u64>,
}

fn free_percent<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u8>, D::Error> {
    match Option::<u8>::deserialize(deserializer)? {
        Some(percent @ 91..) => Err(D::Error::invalid_value(
            Unexpected::Unsigned(percent.into()),
            &"at most 90",
        )),
        percent => Ok(percent),
    }
}

fn quota<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    match Option::<u64>::deserialize(deserializer)? {
        Some(bytes) if bytes < QUOTA_BYTES_MIN => {
            let expected = format!("at least {QUOTA_BYTES_MIN} (192 MiB): the node's own databases need that much");
            Err(D::Error::invalid_value(Unexpected::Unsigned(bytes), &expected.as_str()))
        }
        quota => Ok(quota),
    }
}

fn copy_rate<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<NonZeroU64>, D::Error> {
    match Option::<u64>::deserialize(deserializer)? {
        Some(rate) if rate < COPY_BYTES_PER_SECOND_MIN => {
            let expected = format!("at least {COPY_BYTES_PER_SECOND_MIN} (1 MB/s)");
            Err(D::Error::invalid_value(Unexpected::Unsigned(rate), &expected.as_str()))
        }
        rate => Ok(rate.and_then(NonZeroU64::new)),
    }
}

fn scrub_interval<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    match Option::<u64>::deserialize(deserializer)? {
        Some(seconds) if seconds > 0 && !SCRUB_INTERVAL_SECONDS.contains(&seconds) => {
            let (least, most) = (SCRUB_INTERVAL_SECONDS.start(), SCRUB_INTERVAL_SECONDS.end());
            let expected = format!("0 (never), or {least} to {most} (a year)");
            Err(D::Error::invalid_value(
                Unexpected::Unsigned(seconds),
                &expected.as_str(),
            ))
        }
        interval => Ok(interval),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_limits_are_rejected() {
        let storage = |bytes: u64| serde_json::from_str::<StorageSettings>(&format!(r#"{{"quota_bytes":{bytes}}}"#));
        let least = storage(QUOTA_BYTES_MIN).unwrap();
        assert_eq!(serde_json::to_string(&least).unwrap(), r#"{"quota_bytes":201326592}"#);
        let error = storage(QUOTA_BYTES_MIN - 1).unwrap_err().to_string();
        assert!(error.contains("at least 201326592"), "{error}");
        let copies = |rate: u64| format!(r#"{{"copy_bytes_per_second":{rate}}}"#);
        assert!(serde_json::from_str::<StorageSettings>(&copies(COPY_BYTES_PER_SECOND_MIN)).is_ok());
        let error = serde_json::from_str::<StorageSettings>(&copies(0)).unwrap_err();
        assert!(error.to_string().contains("at least 1000000"), "{error}");
        let scrub = |seconds: u64| {
            serde_json::from_str::<StorageSettings>(&format!(r#"{{"scrub_interval_seconds":{seconds}}}"#))
        };
        assert!([0, 10, 31_536_000].into_iter().all(|seconds| scrub(seconds).is_ok()));
        for seconds in [1, 31_536_001] {
            let error = scrub(seconds).unwrap_err().to_string();
            assert!(error.contains("0 (never), or 10 to 31536000"), "{error}");
        }
        for wrong in [r#"{"no_progress_seconds":0}"#, r#"{"in_flight_max":0}"#] {
            assert!(serde_json::from_str::<FillSettings>(wrong).is_err(), "{wrong}");
        }
        assert_eq!(serde_json::to_string(&FillSettings::default()).unwrap(), "{}");
    }
}
