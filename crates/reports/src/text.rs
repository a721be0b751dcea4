//! Formats numbers and advice for the terminal.

mod layout;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proto::report::FailureKind;
pub use proto::units::size;
use serde::Serialize;

pub use layout::{Table, WIDTH_DEFAULT, fold, fold_to, wrap};

pub(crate) const SAVE_ONLY_COPIES: &str = "to keep these images in a file: kuik save --cached --only only-copy -o FILE";

/// `42 s`, `3 min`, `5 h`, `2 d`.
pub fn age(age: Duration) -> String {
    match age.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} d", seconds / 86_400),
    }
}

/// Returns the [`age`] of a time in milliseconds since 1970. A time in the future is shown as now.
pub fn since(at_ms: u64) -> String {
    age(Duration::from_millis(now_ms().saturating_sub(at_ms)))
}

/// Returns the milliseconds since 1970.
pub fn now_ms() -> u64 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}

/// `1 pod`, `3 pods`.
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Advice for a cluster without a quorum. Only `kuik recover` can tell a lost disk from a node that is stopped.
pub const RECOVER_ADVICE: &str = "if a majority of the disks is lost, run kuik recover";

/// Returns advice on where to change the settings that fix failures of these kinds, one line per kind.
pub fn advice(kinds: &[FailureKind], environment: Environment) -> Vec<&'static str> {
    let [hosts, credentials] = match environment {
        Environment::Machine => [
            "(change settings below [upstream.hosts.\"HOST\"] in the file of kuik up --config; they apply without a restart)",
            "(to add credentials, name a Docker config.json with credentials_file = \"FILE\" below [upstream] in the file of kuik up --config)",
        ],
        Environment::Kubernetes => [
            "(change settings below upstream.hosts in the values of the chart; CA certificates go into rootCertificateAuthorities)",
            "(to add credentials, name a Secret in the chart's value upstream.credentialsSecret, add a rule to access.rules, or give the pod a pull secret)",
        ],
    };
    let advice = [
        (FailureKind::HostSettings, hosts),
        (FailureKind::MissingCredentials, credentials),
    ];
    let advice = advice.into_iter().filter(|(kind, _)| kinds.contains(kind));
    advice.map(|(_, advice)| advice).collect()
}

/// Returns `failed 2 min ago: registry.corp cannot be reached: ...`. The registry may have recovered since then.
pub fn failure(cause: &str, failed_ms_ago: Option<u64>) -> String {
    match failed_ms_ago {
        Some(ago) => format!("failed {} ago: {cause}", age(Duration::from_millis(ago))),
        None => cause.to_owned(),
    }
}

/// Returns the algorithm and the first 12 characters: enough to tell digests apart on a screen.
pub fn short_digest(digest: &str) -> &str {
    const SHOWN: usize = 12;
    let start = digest.find(':').map_or(0, |colon| colon + 1);
    digest.get(..start + SHOWN).unwrap_or(digest)
}

/// The name of the object store in reports and JSON, where it stands beside the names of nodes.
pub const OBJECT_STORE: &str = "store";

/// Returns the name of a blob's source for people.
pub fn source_name(source: &str) -> &str {
    match source {
        OBJECT_STORE => "object store",
        "parent" => "parent cache",
        "upstream" => "source registry",
        node => node,
    }
}

/// Joins the items with commas; returns `-` if there are none.
pub fn list<T: AsRef<str>>(items: &[T]) -> String {
    if items.is_empty() {
        return "-".to_owned();
    }
    items.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(",")
}

/// Where the cluster runs, which decides what advice is given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Environment {
    /// Processes of `kuik up`.
    #[default]
    Machine,
    /// Pods of the chart.
    Kubernetes,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_ages_are_short() {
        assert_eq!(size(0), "0 B");
        assert_eq!(size(1023), "1023 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(3 << 30), "3.0 GiB");
        assert!(size(u64::MAX).ends_with(" TiB"));
        assert_eq!(age(Duration::from_secs(119)), "119 s");
        assert_eq!(age(Duration::from_secs(7200)), "2 h");
    }

    #[test]
    fn digests_are_cut_after_their_algorithm() {
        assert_eq!(short_digest("sha256:0123456789abcdef"), "sha256:0123456789ab");
        assert_eq!(short_digest("sha256:01"), "sha256:01");
    }
}
