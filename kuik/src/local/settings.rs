//! Settings for the whole cluster: the file of `kuik up --config`, and the rules of `--upstream`, which override it.
//!
//! They are checked here, before anything starts, so that an error names the line in the user's own file and not in one
//! of the files that are generated from it.

use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use daemon::config_file::{self, ConfigFileError};
use daemon::runtime::one_line;
use oci::SourceHost;
use proto::freshness::FreshnessPolicies;
use proto::object_store::{ObjectStoreSettings, StoreUrl};
use proto::settings::{FillSettings, StorageSettings};
use proto::share::ShareSettings;
use serde::Deserialize;
use upstream::{BaseUrl, BaseUrlError, RawUpstreamConfig};

/// Settings that are passed to the children unchanged.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    /// Source registries, for nodes and proxy.
    #[serde(default)]
    pub(crate) upstream: RawUpstreamConfig,
    #[serde(default)]
    pub(crate) freshness: FreshnessPolicies,
    #[serde(default)]
    pub(crate) fill: FillSettings,
    #[serde(default)]
    pub(crate) storage: StorageSettings,
    pub(crate) object_store: Option<ObjectStoreSettings<Option<StoreUrl>>>,
    pub(crate) share: Option<ShareSettings>,
    pub(crate) access: Option<NoAccessRules>,
    /// Problems that do not prevent the start, such as a missing credentials file.
    #[serde(skip)]
    pub(crate) warnings: Vec<String>,
}

/// Refuses the section `access`: its rules name namespaces, and promise a privacy that only a cluster enforces.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum NoAccessRules {}

impl<'de> Deserialize<'de> for NoAccessRules {
    fn deserialize<D: serde::Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Err(serde::de::Error::custom(
            "access rules need Kubernetes, as kuik up serves every image to every client; for a private registry, set \
             credentials_file below [upstream]",
        ))
    }
}

/// `HOST=URL`: images of the registry HOST are fetched from URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UpstreamRule {
    /// The host as the user wrote it.
    pub(crate) host_text: String,
    pub(crate) host: SourceHost,
    pub(crate) url: String,
}

/// Why an upstream rule cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UpstreamRuleError {
    #[error("write HOST=URL, such as docker.io=https://mirror.example")]
    Form,
    #[error("no registry host before =, such as docker.io or quay.io:443")]
    Host,
    #[error(transparent)]
    Url(#[from] BaseUrlError),
}

/// Why the settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SettingsError {
    #[error(transparent)]
    File(#[from] ConfigFileError),
    #[error("--upstream {first} and --upstream {second} are for the same host, {}: leave out one of them", second.host)]
    SameHost {
        first: Box<UpstreamRule>,
        second: Box<UpstreamRule>,
    },
    #[error("[object_store] has no url: set it, or use --blobs")]
    NoStoreUrl,
    #[error("configuration key upstream")]
    Upstream(#[from] upstream::ConfigError),
}

impl Settings {
    /// Reads the file, if there is one, and adds the rules.
    pub(crate) fn load(file: Option<&Path>, rules: &[UpstreamRule]) -> Result<Self, SettingsError> {
        let mut settings: Self = file.map(config_file::read).transpose()?.unwrap_or_default();
        if let Some(file) = file {
            settings.upstream.relative_to(file);
            if let Some(share) = &mut settings.share {
                share.relative_to(&std::path::absolute(file).unwrap_or_else(|_| file.to_owned()));
                share.reuse_port = true;
                let located = |mistake| ConfigFileError::at(file, &["share"], format!("share: {mistake}"));
                share.check().map_err(located)?;
            }
            if let Some(directory) = settings
                .object_store
                .as_mut()
                .and_then(|store| store.credentials_dir.as_mut())
            {
                let joined = file.parent().unwrap_or(file).join(&*directory);
                *directory = std::path::absolute(&joined).unwrap_or(joined);
            }
        }
        for (index, rule) in rules.iter().enumerate() {
            if let Some(earlier) = rules[..index].iter().find(|earlier| earlier.contradicts(rule)) {
                return Err(SettingsError::SameHost {
                    first: Box::new(earlier.clone()),
                    second: Box::new(rule.clone()),
                });
            }
            settings.add_rule(rule);
        }
        // The children repeat this check, but here errors are reported before any child starts.
        let upstream = match settings.upstream.load() {
            Ok(upstream) => upstream,
            Err(mistake) => return Err(settings.locate(mistake, file)),
        };
        settings.warnings = upstream.warnings;
        settings.warnings.extend(upstream.credentials.problems());
        let conflicts = settings.upstream.fill_conflicts(settings.fill_no_progress());
        settings.warnings.extend(conflicts);
        Ok(settings)
    }

    /// Adds a rule. It replaces the file's URL for that host; the host's other keys stay.
    pub(crate) fn add_rule(&mut self, rule: &UpstreamRule) {
        self.upstream.rule_mut(&rule.host).url = Some(rule.url.clone());
    }

    /// Returns the settings with the URL of `--blobs`, which replaces that of the file.
    pub(crate) fn with_object_store(&self, url: Option<&StoreUrl>) -> Result<Self, SettingsError> {
        let object_store = match (url.cloned(), self.object_store.clone()) {
            (Some(url), Some(section)) => Some(section.with_url(Some(url))),
            (Some(url), None) => Some(ObjectStoreSettings::from(url.clone()).with_url(Some(url))),
            (None, Some(section)) if section.url.is_none() => return Err(SettingsError::NoStoreUrl),
            (None, section) => section,
        };
        Ok(Self {
            object_store,
            ..self.clone()
        })
    }

    /// Returns how long a source may send no data of a layer, if it is set.
    pub(crate) fn fill_no_progress(&self) -> Option<Duration> {
        let seconds = self.fill.no_progress_seconds;
        seconds.map(|seconds| Duration::from_secs(seconds.get()))
    }

    /// Adds file and line to a mistake in the section `upstream`.
    fn locate(&self, mistake: upstream::ConfigError, file: Option<&Path>) -> SettingsError {
        let Some(file) = file else { return mistake.into() };
        let hosts = &self.upstream.hosts;
        // The error names the normalized host, but the file may write it in another way.
        let culprit = || hosts.keys().find(|key| !self.can_be_used(key)).map(String::as_str);
        let keys = match &mistake {
            upstream::ConfigError::SameHost { second, .. } => vec!["hosts", second.as_str()],
            upstream::ConfigError::Url { .. } => ["hosts"].into_iter().chain(culprit()).chain(["url"]).collect(),
            upstream::ConfigError::Value { key, .. } if !key.starts_with("hosts.") => vec![key.as_str()],
            _ => ["hosts"].into_iter().chain(culprit()).collect(),
        };
        let keys: Vec<&str> = ["upstream"].into_iter().chain(keys).collect();
        ConfigFileError::at(file, &keys, format!("upstream.{}", one_line(&mistake))).into()
    }

    /// Whether the rule for the host `key` is valid on its own.
    fn can_be_used(&self, key: &str) -> bool {
        let rule = self.upstream.hosts.get_key_value(key);
        let alone = RawUpstreamConfig {
            hosts: rule
                .map(|(key, rule)| (key.clone(), rule.clone()))
                .into_iter()
                .collect(),
            ignore_proxy_environment: true,
            ..RawUpstreamConfig::default()
        };
        alone.load().is_ok()
    }
}

impl UpstreamRule {
    /// Whether `other` has the same host and another URL.
    fn contradicts(&self, other: &Self) -> bool {
        // The settings know that `docker.io:443` is `docker.io`.
        let mut hosts = RawUpstreamConfig::default();
        hosts.rule_mut(&self.host);
        hosts.rule_mut(&other.host);
        hosts.hosts.len() == 1 && self.url.parse::<BaseUrl>() != other.url.parse()
    }
}

impl FromStr for UpstreamRule {
    type Err = UpstreamRuleError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (host, url) = text.split_once('=').ok_or(UpstreamRuleError::Form)?;
        let host_text = host.to_owned();
        let host = RawUpstreamConfig::host_of(host).ok_or(UpstreamRuleError::Host)?;
        url.parse::<BaseUrl>()?;
        let url = url.to_owned();
        Ok(Self { host_text, host, url })
    }
}

impl fmt::Display for UpstreamRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.host_text, self.url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings_of(text: &str, rules: &[UpstreamRule]) -> Result<Settings, SettingsError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kuik.toml");
        std::fs::write(&path, text).unwrap();
        Settings::load(Some(&path), rules)
    }

    fn rule(text: &str) -> UpstreamRule {
        text.parse().unwrap()
    }

    #[test]
    fn error_for_an_unknown_key_has_its_line() {
        let error = settings_of("[freshness]\ndefault = \"never\"\n[fil]\n", &[]).unwrap_err();
        let text = error.to_string();
        assert!(text.contains("kuik.toml line 3: unknown field `fil`"), "{text}");
        let error = settings_of("[freshness]\n\nrule = 1\n", &[]).unwrap_err();
        assert!(error.to_string().contains("line 3: unknown field `rule`"), "{error}");
        assert_eq!(error.to_string().lines().count(), 1);
    }

    #[test]
    fn access_rules_are_refused_with_the_way_out() {
        let text = "[[access.rules]]\nrepositories = \"reg.test/*\"\nnamespaces = []\n";
        let error = settings_of(text, &[]).unwrap_err().to_string();
        assert!(
            error.contains("line 1") && error.contains("access rules need Kubernetes"),
            "{error}"
        );
    }

    #[test]
    fn error_for_a_wrong_freshness_policy_has_its_line() {
        let rule = |pattern: &str, policy: &str| {
            let text = format!("[[freshness.rules]]\npattern = \"{pattern}\"\npolicy = \"{policy}\"\n");
            settings_of(&text, &[]).map_err(|error| error.to_string())
        };
        let error = rule("quay.io/*", "after: 30").unwrap_err();
        assert!(
            error.contains("kuik.toml line 3: \"after: 30\" is no freshness policy"),
            "{error}"
        );
        let error = rule("quay.io/Team", "never").unwrap_err();
        assert!(
            error.contains("kuik.toml line 2: \"quay.io/Team\" matches no image"),
            "{error}"
        );
        rule("registry.corp:5000/team/app", "after: 1d").unwrap();
    }

    #[test]
    fn rule_replaces_the_url_in_the_file_and_no_other_keys() {
        let text = "[upstream.hosts.\"index.docker.io\"]\nurl = \"https://old.example\"\nrealms = [\"a.example\"]\n";
        let settings = settings_of(text, &[rule("docker.io=https://new.example")]).unwrap();
        assert_eq!(settings.upstream.hosts.len(), 1);
        let host = &settings.upstream.hosts["index.docker.io"];
        assert_eq!(host.url.as_deref(), Some("https://new.example"));
        assert_eq!(host.realms, ["a.example"]);
    }

    #[test]
    fn errors_for_wrong_values_have_line_and_key() {
        for (text, expected) in [
            ("[upstream]\nhots = 1", "line 2: unknown field `hots`"),
            (
                "[storage]\nquota_bytes = 20",
                "line 2: storage.quota_bytes takes at least 201326592",
            ),
            (
                "[fill]\nin_flight_max = 4\nno_progress_seconds = 0",
                "line 3: fill.no_progress_seconds takes a number of at least 1",
            ),
            (
                "[fill]\nin_flight_max = 0",
                "line 2: fill.in_flight_max takes a number of at least 1",
            ),
            (
                "[upstream]\nheader_timeout_ms = 0",
                "line 2: upstream.header_timeout_ms must be from 1",
            ),
            (
                "[upstream.hosts.\"good.test\"]\n[upstream.hosts.\"quay io\"]\ninsecure = true",
                "line 2: upstream.hosts: \"quay io\" is not a registry host",
            ),
            (
                "[upstream.hosts.\"https://index.docker.io/v1/\"]\ninsecure = true\nurl = \"mirror.test\"",
                "line 3: upstream.hosts.\"docker.io\".url: url \"mirror.test\": must start with http",
            ),
            (
                "[upstream.hosts.\"quay.io\"]\nurl = \"http://a.test\"\n[upstream.hosts.\"quay.io:443\"]\ninsecure = true",
                "line 3: upstream.hosts: \"quay.io\" and \"quay.io:443\" both mean",
            ),
            (
                "[upstream.hosts.\"quay.io\"]\nclient_key = \"/key\"",
                "line 1: upstream.hosts.\"quay.io\" needs both client_certificate and client_key",
            ),
        ] {
            let error = settings_of(text, &[]).unwrap_err();
            let line = one_line(&error);
            assert!(line.contains(&format!("kuik.toml {expected}")), "{line}");
        }
    }

    #[test]
    fn missing_credentials_file_is_a_warning() {
        let settings = settings_of("[upstream]\ncredentials_file = \"/nowhere\"\n", &[]).unwrap();
        let [warning] = &settings.warnings[..] else {
            panic!("{:?}", settings.warnings)
        };
        assert!(warning.starts_with("credentials_file \"/nowhere\": "), "{warning}");
    }

    #[test]
    fn two_upstreams_for_one_host_are_refused_by_name() {
        let load = |first: &str, second: &str| {
            let loaded = Settings::load(None, &[rule(first), rule(second)]);
            loaded.map(|_settings| ()).map_err(|error| error.to_string())
        };
        for other in ["Docker.io", "index.docker.io", "docker.io:443", "docker.io"] {
            let error = load("docker.io=https://a.test", &format!("{other}=https://b.test")).unwrap_err();
            let expected = format!("--upstream docker.io=https://a.test and --upstream {other}=https://b.test are for");
            assert!(error.starts_with(&expected), "{error}");
            load("docker.io=https://a.test", &format!("{other}=https://a.test/")).unwrap();
        }
        load("quay.io=https://a.test", "quay.io:5000=https://b.test").unwrap();
    }

    #[test]
    fn wrong_rules_are_refused() {
        assert_eq!(
            rule("https://reg.test:5000/=https://a.example").host.as_str(),
            "reg.test:5000"
        );
        for wrong in [
            "quay.io",
            "=https://a.example",
            "quay.io=",
            "quay.io=ftp://a.example",
            "quay.io=a.example",
        ] {
            assert!(wrong.parse::<UpstreamRule>().is_err(), "{wrong}");
        }
        let with_password = "quay.io=https://user:secret@a.example".parse::<UpstreamRule>();
        assert!(with_password.is_err());
    }
}
