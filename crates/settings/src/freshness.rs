//! The `[freshness]` section of a configuration: the maximum age of a tag's last check at its source.
//!
//! People write it for cache nodes and for `kuik up`, which checks it before it starts anything and passes it on.
//! Invalid values are rejected during parsing, so that the error can name the line. A cache node reads the same section
//! as [`LenientPolicies`]: an invalid rule must not prevent it from serving cached images.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use oci::{ImagePattern, PatternError, Repository, Tag};
use serde::{Deserialize, Deserializer, Serialize, de};

use crate::units::parse_duration;

/// Maximum number of rules in a configuration. Each decision that is not cached tries them in order.
const RULES_MAX: usize = 1000;

/// When a cached tag is checked against its source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Freshness {
    /// At every request; answers are shared for a second.
    #[default]
    Always,
    /// If the last check is older than this.
    After(Duration),
    /// Never again once it is cached, as in kuik v1.
    Never,
}

/// The policies of a configuration: the first rule whose pattern matches decides.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FreshnessPolicies {
    #[serde(default)]
    default: Freshness,
    #[serde(default, deserialize_with = "rules", skip_serializing_if = "Vec::is_empty")]
    rules: Vec<FreshnessRule>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    check_interval: Option<CheckInterval>,
}

/// How often the source registries are asked whether they still have the images in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
struct CheckInterval(Duration);

/// A policy for the images that match a pattern.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FreshnessRule {
    pattern: ImagePattern,
    policy: Freshness,
}

/// The valid policies of a configuration, and messages about its mistakes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "WrittenPolicies")]
pub struct LenientPolicies {
    /// All valid rules. If the default is invalid, images are checked at every request.
    pub policies: FreshnessPolicies,
    /// One line for each value that was left out.
    pub warnings: Vec<String>,
    /// One line for each rule that may have been meant for other images.
    pub hints: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenPolicies {
    /// When a pull checks a cached tag at its source registry: `always`, `never`, or `after: TIME` since the last
    /// check. Default: `"always"`. Chart: `freshness.default`.
    default: Option<String>,
    /// Rules that give some images another policy than the default, at most 1000. The first matching rule applies.
    /// Chart: `freshness.rules`.
    #[serde(default)]
    rules: Vec<WrittenPolicy>,
    /// How often the cache checks that the registries still have the images in use, as `kuik check` does. An example is
    /// `"24h"`. Default: none. Chart: `freshness.checkInterval`.
    check_interval: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenPolicy {
    /// The images that the rule applies to, such as `ghcr.io/team/*`.
    pattern: String,
    /// The policy for these images: `always`, `never` or `after: TIME`.
    policy: String,
}

/// The text is not a freshness policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is no freshness policy: write always, never, or after: with a time and its unit, such as 30s, 10m, 1h30m or 1d"
)]
pub struct FreshnessError(String);

impl FreshnessPolicies {
    /// Returns the policy that applies to a tag.
    pub fn policy(&self, repository: &Repository, tag: &Tag) -> Freshness {
        let rule = self.rules.iter().find(|rule| rule.pattern.matches(repository, tag));
        rule.map_or(self.default, |rule| rule.policy)
    }

    /// Returns how often the source registries are asked about all images in use; `None` if only `kuik check` asks.
    pub fn check_interval(&self) -> Option<Duration> {
        self.check_interval.map(|interval| interval.0)
    }

    /// Returns one line for each rule that may not have the intended effect.
    pub fn hints(&self) -> Vec<String> {
        let meant_for_more = self.rules.iter().filter_map(|rule| rule.pattern.may_lack_star());
        let hint = |text| {
            format!("{text:?} is one repository: write \"{text}/*\" for those below it, or \"{text}:*\" if it is meant")
        };
        meant_for_more.map(hint).chain(self.unused()).collect()
    }

    /// Returns one line for each rule that never applies, because an earlier rule matches the same images.
    fn unused(&self) -> impl Iterator<Item = String> {
        let everything = "*".parse::<ImagePattern>().ok();
        let rules = self.rules.iter().enumerate();
        rules.filter_map(move |(at, rule)| {
            let is_covered = |earlier: &&FreshnessRule| {
                earlier.pattern == rule.pattern || Some(&earlier.pattern) == everything.as_ref()
            };
            let earlier = self.rules[..at].iter().find(is_covered)?;
            let (pattern, earlier) = (rule.pattern.to_string(), earlier.pattern.to_string());
            Some(format!(
                "{pattern:?} is never used, as {earlier:?} comes before it: the first rule that matches decides"
            ))
        })
    }
}

impl From<WrittenPolicies> for LenientPolicies {
    fn from(written: WrittenPolicies) -> Self {
        let mut warnings = Vec::new();
        let default = written.default.and_then(|policy| {
            let parsed: Result<Freshness, _> = policy.parse();
            parsed.map_err(|error| warnings.push(format!("default: {error}"))).ok()
        });
        let mut rules = Vec::new();
        for (number, rule) in (1..).zip(written.rules) {
            if number > RULES_MAX {
                warnings.push(format!("only the first {RULES_MAX} rules are used"));
                break;
            }
            match rule.parse() {
                Ok(rule) => rules.push(rule),
                Err(reason) => warnings.push(format!("rule {number}: {reason}")),
            }
        }
        let check_interval = written.check_interval.and_then(|text| {
            let parsed = CheckInterval::try_from(text);
            parsed
                .map_err(|error| warnings.push(format!("check_interval: {error}")))
                .ok()
        });
        let policies = FreshnessPolicies {
            default: default.unwrap_or_default(),
            rules,
            check_interval,
        };
        Self {
            hints: policies.hints(),
            policies,
            warnings,
        }
    }
}

impl WrittenPolicy {
    fn parse(&self) -> Result<FreshnessRule, String> {
        Ok(FreshnessRule {
            pattern: self.pattern.parse().map_err(|error: PatternError| error.to_string())?,
            policy: self.policy.parse().map_err(|error: FreshnessError| error.to_string())?,
        })
    }
}

fn rules<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<FreshnessRule>, D::Error> {
    let rules = Vec::deserialize(deserializer)?;
    match rules.len() {
        0..=RULES_MAX => Ok(rules),
        n_rules => Err(de::Error::custom(format!(
            "{n_rules} freshness rules, at most {RULES_MAX} are allowed"
        ))),
    }
}

impl FromStr for Freshness {
    type Err = FreshnessError;

    fn from_str(text: &str) -> Result<Self, FreshnessError> {
        let lower = text.trim().to_ascii_lowercase();
        let policy = match lower.as_str() {
            "always" => Some(Self::Always),
            "never" => Some(Self::Never),
            other => other.strip_prefix("after:").and_then(parse_duration).map(Self::After),
        };
        // A URL in the wrong place may have a user and a password.
        let shown = text.rsplit_once('@').map_or(text, |(_, rest)| rest);
        policy.ok_or_else(|| FreshnessError(shown.to_owned()))
    }
}

impl fmt::Display for Freshness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Always => f.write_str("always"),
            Self::After(age) => write!(f, "after: {}s", age.as_secs()),
            Self::Never => f.write_str("never"),
        }
    }
}

impl TryFrom<String> for Freshness {
    type Error = FreshnessError;

    fn try_from(text: String) -> Result<Self, FreshnessError> {
        text.parse()
    }
}

impl TryFrom<String> for CheckInterval {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let interval = parse_duration(&text).filter(|interval| !interval.is_zero());
        let error =
            || format!("{text:?} is no interval: write a time such as 30m, 12h or 1d, or omit it for no checks");
        interval.map(Self).ok_or_else(error)
    }
}

impl From<CheckInterval> for String {
    fn from(interval: CheckInterval) -> Self {
        crate::units::duration(interval.0.as_secs())
    }
}

impl From<Freshness> for String {
    fn from(freshness: Freshness) -> Self {
        freshness.to_string()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn policies(json: &str) -> Result<FreshnessPolicies, serde_json::Error> {
        serde_json::from_str(json)
    }

    fn after(seconds: u64) -> Freshness {
        Freshness::After(Duration::from_secs(seconds))
    }

    #[test]
    fn the_first_matching_rule_decides() {
        let policies = policies(
            r#"{"default": "always", "rules": [
                {"pattern": "docker.io/library/*:1.*", "policy": "never"},
                {"pattern": "quay.io/*", "policy": "after: 5m"},
                {"pattern": "registry.corp:5000/team/app", "policy": "after: 1d"},
                {"pattern": "*:latest", "policy": "always"}
            ]}"#,
        )
        .unwrap();
        for (image, expected) in [
            ("nginx:1.27", Freshness::Never),
            ("nginx:latest", Freshness::Always),
            ("quay.io/a/b:x", after(300)),
            ("registry.corp:5000/team/app:x", after(86_400)),
            ("ghcr.io/a:x", Freshness::Always),
        ] {
            let image: oci::ImageReference = image.parse().unwrap();
            assert_eq!(policies.policy(&image.repository, &image.tag.unwrap()), expected);
        }
    }

    #[test]
    fn unreachable_rule_is_reported() {
        let rules = [
            ("quay.io/*", 0),
            ("*:latest", 0),
            ("quay.io/*", 1),
            ("*", 1),
            ("ghcr.io/*", 2),
        ];
        for (n_rules, (_, n_unused)) in (1..).zip(rules) {
            let rules = rules[..n_rules].iter();
            let rules: Vec<_> = rules
                .map(|(pattern, _)| serde_json::json!({"pattern": pattern, "policy": "never"}))
                .collect();
            let policies = policies(&serde_json::json!({ "rules": rules }).to_string()).unwrap();
            assert_eq!(policies.hints().len(), n_unused, "{:?}", policies.hints());
        }
    }

    #[test]
    fn policies_are_written_as_people_write_times() {
        for (text, expected) in [
            ("always", Freshness::Always),
            ("Always", Freshness::Always),
            (" NEVER ", Freshness::Never),
            ("after: 60s", after(60)),
            ("after:5m", after(300)),
            ("After: 2H", after(7200)),
            ("after: 1d", after(86_400)),
            ("after: 1h30m", after(5400)),
            ("after: 1h 30m", after(5400)),
            ("after: 30 s", after(30)),
        ] {
            let freshness: Freshness = text.parse().unwrap();
            assert_eq!(freshness, expected, "{text}");
            assert_eq!(freshness.to_string().parse(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn error_for_an_invalid_policy_shows_the_format() {
        for bad in [
            "",
            "sometimes",
            "10m",
            "after",
            "after:",
            "after: 30",
            "after: 1h30",
            "after: -1s",
            "after: 5w",
            "after: 5min",
            "after: 5µ",
            "after: 99999999999999999999s",
            "after: 999999999999999999d",
        ] {
            let error = bad.parse::<Freshness>().unwrap_err().to_string();
            assert!(error.contains("1h30m"), "{error}");
        }
    }

    #[test]
    fn lenient_parsing_skips_only_invalid_rules() {
        let text = r#"{"default": "sometimes", "rules": [
            {"pattern": "quay.io/a b", "policy": "never"},
            {"pattern": "ghcr.io/*", "policy": "after: 30"},
            {"pattern": "quay.io/*", "policy": "never"}]}"#;
        assert!(policies(text).is_err());
        let lenient: LenientPolicies = serde_json::from_str(text).unwrap();
        let policy = |image: &str| {
            let image: oci::ImageReference = image.parse().unwrap();
            lenient.policies.policy(&image.repository, &image.tag.unwrap())
        };
        assert_eq!(policy("quay.io/a:1"), Freshness::Never);
        assert_eq!(policy("ghcr.io/a:1"), Freshness::Always);
        let [default, first, second] = lenient.warnings.as_slice() else {
            panic!("{:?}", lenient.warnings)
        };
        assert!(default.starts_with("default: \"sometimes\""), "{default}");
        assert!(first.starts_with("rule 1: \"quay.io/a b\""), "{first}");
        assert!(second.starts_with("rule 2: \"after: 30\""), "{second}");
    }

    #[test]
    fn rule_without_a_star_gets_a_hint() {
        let text = r#"{"rules": [
            {"pattern": "ghcr.io/team", "policy": "never"},
            {"pattern": "ghcr.io/team/*", "policy": "never"}]}"#;
        let lenient: LenientPolicies = serde_json::from_str(text).unwrap();
        let hint = r#""ghcr.io/team" is one repository: write "ghcr.io/team/*" for those below it"#;
        assert_matches!(&*lenient.hints, [told] if told.starts_with(hint), "{:?}",
            lenient.hints);
        assert!(lenient.warnings.is_empty());
    }

    #[test]
    fn a_section_is_passed_on_as_it_was_read() {
        let text = r#"{"default":"after: 60s","rules":[{"pattern":"quay.io/a","policy":"never"}]}"#;
        let section = policies(text).unwrap();
        assert_eq!(serde_json::to_string(&section).unwrap(), text);
        assert_eq!(policies("{}").unwrap(), FreshnessPolicies::default());
        let rule = r#"{"pattern":"*","policy":"never"}"#;
        let many = format!(r#"{{"rules":[{}]}}"#, vec![rule; RULES_MAX + 1].join(","));
        assert!(policies(&many).unwrap_err().to_string().contains("at most 1000"));
    }
}
