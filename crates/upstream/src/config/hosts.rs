//! Loads the rules for single hosts: checks them, and reads the files that they name.
//!
//! An invalid rule affects only its own host. An unreadable file is not an error, since files may appear and disappear
//! while the configuration stays the same: only its content is missing, which is reported as a warning.

use std::collections::BTreeMap;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::Path;
use std::sync::Arc;

use daemon::runtime::one_line;
use oci::SourceHost;
use rustls::pki_types::CertificateDer;

use super::mirror::{MIRRORS_MAX, Mirror};
use super::raw::RawHostRule;
use super::shown::without_secrets;
use super::{BaseUrl, ConfigError, DownloadLimits, HostRule};
use crate::config::realm::Realm;
use crate::tls;
use crate::tls::ClientIdentity;
use crate::tls::certificates::{CertificateFile, read_key};

/// At a lower rate, sources would close the idle connections. The error message contains this value too.
const BACKGROUND_RATE_MIN: u64 = 100_000;

/// The loaded rules, and all problems with them.
#[derive(Default)]
pub(super) struct Loaded {
    pub(super) rules: BTreeMap<SourceHost, HostRule>,
    /// Problems with files, one sentence each.
    pub(super) warnings: Vec<String>,
    /// Invalid rules. Each affects only its own host.
    pub(super) errors: Vec<ConfigError>,
}

/// The priority of a rule if several are for the same host. It is higher for a rule that sets something, checks
/// certificates and is valid.
type Priority = (bool, bool, bool);

/// Checks the rules, and reads the files that they name.
pub(super) fn load(written: &BTreeMap<String, RawHostRule>) -> Loaded {
    let mut loaded = Loaded::default();
    let mut first_keys: BTreeMap<SourceHost, (&str, &RawHostRule)> = BTreeMap::new();
    let mut priorities: BTreeMap<SourceHost, Priority> = BTreeMap::new();
    for (key, written) in written {
        let host = match host_of(key) {
            Ok(host) => host,
            Err(error) => {
                loaded.errors.push(error);
                continue;
            }
        };
        match first_keys.get(&without_default_port(&host)) {
            // Two identical rules count as one.
            Some((_, known)) if *known == written => continue,
            Some((first, _)) => loaded.errors.push(ConfigError::SameHost {
                first: (*first).to_owned(),
                second: key.clone(),
                host: host.clone(),
            }),
            None => {
                first_keys.insert(without_default_port(&host), (key, written));
            }
        }
        let rule = loaded.load_rule(&host, key, written);
        let priority = (
            *written != RawHostRule::default(),
            rule.url.origin().is_https() && !rule.insecure,
            rule.unusable.is_none(),
        );
        if priorities.get(&host).is_none_or(|known| *known <= priority) {
            priorities.insert(host.clone(), priority);
            loaded.rules.insert(host, rule);
        }
    }
    loaded
}

/// Returns the entry of a host. `quay.io:443` is the same as `quay.io`, unless both have an entry.
pub(crate) fn find<'a, T>(by_host: &'a BTreeMap<SourceHost, T>, host: &SourceHost) -> Option<&'a T> {
    let same = |(known, _): &(&SourceHost, _)| without_default_port(known) == without_default_port(host);
    let exactly = by_host.get(host);
    exactly.or_else(|| by_host.iter().find(same).map(|(_, entry)| entry))
}

/// Returns the host that a key of `hosts` names, as in image names or as a URL.
///
/// # Errors
/// [`ConfigError::Host`].
pub(super) fn host_of(key: &str) -> Result<SourceHost, ConfigError> {
    let text = key.trim();
    let text = text
        .split_once("://")
        .map_or(text, |(_, rest)| rest)
        .trim_end_matches('/');
    let text = text
        .strip_suffix("/v1")
        .or_else(|| text.strip_suffix("/v2"))
        .unwrap_or(text);
    let host = text.parse().map_err(|_| ConfigError::Host {
        key: without_secrets(key),
    })?;
    let without_port = without_default_port(&host);
    Ok(if without_port.is_docker_hub() {
        without_port
    } else {
        host
    })
}

/// Returns `quay.io` for `quay.io:443`, which is the same registry.
pub(super) fn without_default_port(host: &SourceHost) -> SourceHost {
    let name = host.as_str().strip_suffix(":443");
    name.and_then(|name| name.parse().ok()).unwrap_or_else(|| host.clone())
}

impl Loaded {
    fn load_rule(&mut self, host: &SourceHost, key: &str, written: &RawHostRule) -> HostRule {
        let is_plain = key.trim_start().to_ascii_lowercase().starts_with("http://");
        let url = match &written.url {
            Some(url) => url.parse(),
            None if is_plain => format!("http://{host}").parse(),
            None => Ok(BaseUrl::default_of(host)),
        };
        let (url, unusable) = match url {
            Ok(url) => (url, None),
            Err(source) => {
                let cause = self.record(ConfigError::Url {
                    host: host.to_string(),
                    source,
                });
                (BaseUrl::default_of(host), Some(cause))
            }
        };
        let mut rule = HostRule {
            insecure: written.insecure,
            realms: written.realms.clone(),
            unusable,
            download_limits: self.download_limits(host, written),
            ..HostRule::at(url)
        };
        self.load_mirrors(host, &written.mirrors, &mut rule);
        for realm in written.realms.iter().filter(|realm| Realm::parse(realm).is_none()) {
            let realm = without_secrets(realm);
            self.warnings
                .push(format!("hosts.\"{host}\".realms: {realm:?} is not a host"));
        }
        if written.insecure && !written.ca_files.is_empty() {
            self.warnings.push(format!(
                "hosts.\"{host}\": insecure accepts any certificate, so ca_files has no effect"
            ));
        }
        let tls_keys = [
            ("ca_files", !written.ca_files.is_empty()),
            ("client_certificate", written.client_certificate.is_some()),
        ];
        for (key, _) in tls_keys
            .iter()
            .filter(|(_, is_set)| *is_set && !rule.url.origin().is_https())
        {
            let warning = format!("hosts.\"{host}\": its url starts with http://, so {key} has no effect");
            self.warnings.push(warning);
        }
        for path in &written.ca_files {
            let (roots, problems) = certificates(&format!("hosts.\"{host}\".ca_files"), path);
            rule.extra_roots.extend(roots);
            rule.missing_roots.extend(problems.iter().cloned());
            self.warnings.extend(problems);
        }
        match (&written.client_certificate, &written.client_key) {
            (None, None) => {}
            (Some(certificate), Some(key)) => match self.load_identity(host, certificate, key) {
                Ok(identity) => rule.identity = Some(Arc::new(identity)),
                Err(problem) => {
                    self.warnings.push(problem.clone());
                    rule.missing_identity = Some(problem);
                }
            },
            _ => {
                rule.missing_identity = Some(self.record(ConfigError::Value {
                    key: format!("hosts.\"{host}\""),
                    reason: "needs both client_certificate and client_key",
                }));
            }
        }
        rule
    }

    /// A value that is too low is an error, and counts as the lowest valid value.
    fn download_limits(&mut self, host: &SourceHost, written: &RawHostRule) -> DownloadLimits {
        let mut refuse = |key: &str, reason| {
            let key = format!("hosts.\"{host}\".{key}");
            self.errors.push(ConfigError::Value { key, reason });
        };
        if written.connections_max == Some(0) {
            refuse("connections_max", "must be at least 1; leave it out for no limit");
        }
        let rate = written.background_bytes_per_second;
        if rate.is_some_and(|rate| rate < BACKGROUND_RATE_MIN) {
            refuse(
                "background_bytes_per_second",
                "must be at least 100000; leave it out for no limit",
            );
        }
        DownloadLimits {
            connections_max: written.connections_max.and_then(|max| NonZeroUsize::new(max.max(1))),
            background_bytes_per_second: rate.and_then(|rate| NonZeroU64::new(rate.max(BACKGROUND_RATE_MIN))),
        }
    }

    fn load_mirrors(&mut self, host: &SourceHost, written: &[String], rule: &mut HostRule) {
        if written.len() > MIRRORS_MAX {
            rule.missing_mirrors.push(self.record(ConfigError::Value {
                key: format!("hosts.\"{host}\".mirrors"),
                reason: "must not have more than 8 entries",
            }));
        }
        for text in written.iter().take(MIRRORS_MAX) {
            match Mirror::parse(text, host) {
                Ok(mirror) if rule.mirrors.contains(&mirror) => {}
                Ok(mirror) => {
                    rule.mirrors.push(mirror);
                    rule.mirrors.extend(Mirror::parse_as_project(text, host));
                }
                Err(source) => {
                    let host = host.to_string();
                    rule.missing_mirrors
                        .push(self.record(ConfigError::Mirror { host, source }));
                }
            }
        }
    }

    /// Records an error and returns its description.
    fn record(&mut self, error: ConfigError) -> String {
        let description = one_line(&error);
        self.errors.push(error);
        description
    }

    /// Loads the client certificate, or returns why it is invalid.
    fn load_identity(&mut self, host: &SourceHost, certificate: &Path, key: &Path) -> Result<ClientIdentity, String> {
        let (chain, mut problems) = certificates(&format!("hosts.\"{host}\".client_certificate"), certificate);
        if chain.is_empty() {
            return Err(problems.remove(0));
        }
        self.warnings.append(&mut problems);
        let name = format!("hosts.\"{host}\".client_key");
        let bytes = read(&name, key)?;
        let key = read_key(&bytes).map_err(|cause| format!("{name}: {} {cause}", key.display()))?;
        let identity = ClientIdentity { chain, key };
        let checked = tls::check_identity(&identity);
        checked.map_err(|error| format!("{name} does not match client_certificate ({error})"))?;
        Ok(identity)
    }
}

/// Returns the certificates of a file, and the problems with it. At least one of the two is not empty.
fn certificates(key: &str, path: &Path) -> (Vec<CertificateDer<'static>>, Vec<String>) {
    match read(key, path) {
        Ok(bytes) => {
            let file = CertificateFile::read(&bytes);
            let describe = |problem| format!("{key}: {} {problem}", path.display());
            (file.certificates, file.problems.into_iter().map(describe).collect())
        }
        Err(problem) => (Vec::new(), vec![problem]),
    }
}

fn read(key: &str, path: &Path) -> Result<Vec<u8>, String> {
    daemon::reload::read(path).map_err(|error| format!("{key}: {} is unreadable: {error}", path.display()))
}
