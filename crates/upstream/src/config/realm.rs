//! Decides which token server may receive a registry's credentials.
//!
//! A registry names its token server in the challenge, so a forged challenge could request our password. A realm is
//! trusted if it is the registry's own host, uses https and is in the registry's registrable domain, is the known token
//! server of that registry, or is configured in `realms`. Conservative heuristics find the registrable domain, because
//! the public suffix list would cost half a megabyte for a second line of defence.

use http::Uri;

use crate::address::origin::Origin;
use crate::address::parse_literal;

/// Registries whose token server is in another domain. A leading dot means all subdomains.
const KNOWN_PAIRS: [(&str, &str); 3] = [
    ("nvcr.io", "authn.nvidia.com"),
    (".scw.cloud", "api.scaleway.com"),
    // Another name of Docker Hub.
    ("registry.hub.docker.com", "auth.docker.io"),
];

/// Second-level labels under which countries register domains, as `co` in `co.uk`.
const COUNTRY_SECOND_LABELS: [&str; 18] = [
    "ac", "co", "com", "edu", "gob", "gouv", "gov", "go", "id", "info", "mil", "ne", "net", "nom", "or", "org", "sch",
    "web",
];

/// Domains whose subdomains belong to different owners.
const SHARED_DOMAINS: [&str; 17] = [
    "amazonaws.com",
    "azurecr.io",
    "azurewebsites.net",
    "azure.com",
    "windows.net",
    "cloudfront.net",
    "fly.dev",
    "github.io",
    "gitlab.io",
    "herokuapp.com",
    "jfrog.io",
    "netlify.app",
    "pages.dev",
    "pkg.dev",
    "run.app",
    "vercel.app",
    "workers.dev",
];

/// A token server as written in `realms`: a host, a host with its port, or a URL.
pub(crate) struct Realm {
    host: String,
    /// `None` matches any port.
    port: Option<u16>,
}

impl Realm {
    /// `None` if `text` names no host.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let text = text.split_once("://").map_or(text, |(_, rest)| rest);
        let authority = text.split('/').next().unwrap_or_default();
        let uri: Uri = format!("https://{authority}/").parse().ok()?;
        let is_host = |host: &str| !host.contains(['*', '@']);
        Some(Self {
            host: Origin::of(&uri).filter(|_| is_host(authority))?.host().to_owned(),
            port: uri.port_u16(),
        })
    }

    fn is(&self, origin: &Origin) -> bool {
        self.host == origin.host() && self.port.is_none_or(|port| port == origin.port())
    }
}

/// Warns that `realm` receives no credentials for `registry`, and says how to change that.
pub(crate) fn warn_of_untrusted(registry: &Origin, realm: &Origin) {
    let registry = registry.authority();
    if !realm.is_https() {
        tracing::warn!(%registry, %realm, "token server without TLS, credentials not sent");
        return;
    }
    let authority = realm.authority();
    let realm = authority.strip_suffix(":443").unwrap_or(&authority);
    tracing::warn!(%registry, "token server in another domain, credentials not sent; to trust it, set \
        realms = [\"{realm}\"] for this registry");
}

/// Returns true if the token server at `realm` may receive credentials for `registry`.
pub(crate) fn may_see_credentials(registry: &Origin, realm: &Origin, configured: &[String]) -> bool {
    let no_downgrade = realm.is_https() || !registry.is_https();
    let is_configured = || {
        configured
            .iter()
            .filter_map(|text| Realm::parse(text))
            .any(|trusted| trusted.is(realm))
    };
    if realm.host() == registry.host() || is_configured() {
        return no_downgrade;
    }
    realm.is_https() && (same_domain(registry.host(), realm.host()) || known_pair(registry.host(), realm.host()))
}

fn known_pair(registry: &str, realm: &str) -> bool {
    KNOWN_PAIRS.iter().any(|(left, right)| {
        let registry_matches = if left.starts_with('.') {
            registry.ends_with(left)
        } else {
            registry == *left
        };
        registry_matches && realm == *right
    })
}

fn same_domain(a: &str, b: &str) -> bool {
    match (registrable_domain(a), registrable_domain(b)) {
        (Some(a), Some(b)) => a == b,
        _ => false,
    }
}

/// Returns the registrable domain of a host: `docker.io` of `auth.docker.io`.
fn registrable_domain(host: &str) -> Option<&str> {
    if parse_literal(host).is_some() {
        return None;
    }
    let mut dots = host.rmatch_indices('.').map(|(index, _)| index);
    let last = dots.next()?;
    let country = host.len() - last == 3;
    let second = dots.next();
    let two_labels = second.map_or(host, |dot| &host[dot + 1..]);
    let second_label = two_labels.split('.').next().unwrap_or_default();
    let shared = SHARED_DOMAINS.contains(&two_labels) || (country && COUNTRY_SECOND_LABELS.contains(&second_label));
    if !shared {
        return Some(two_labels);
    }
    second?;
    Some(dots.next().map_or(host, |dot| &host[dot + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trusted(registry: &str, realm: &str) -> bool {
        let origin = |text: &str| Origin::of(&text.parse().unwrap()).unwrap();
        may_see_credentials(&origin(registry), &origin(realm), &["auth.partner.example".to_owned()])
    }

    #[test]
    fn token_servers_of_known_registries_are_trusted() {
        let table = [
            ("https://registry-1.docker.io", "https://auth.docker.io"),
            ("https://registry.gitlab.com", "https://gitlab.com"),
            ("https://nvcr.io", "https://authn.nvidia.com"),
            ("https://registry.freedesktop.org", "https://gitlab.freedesktop.org"),
            ("https://rg.fr-par.scw.cloud", "https://api.scaleway.com"),
            ("https://ghcr.io", "https://ghcr.io"),
            ("https://quay.io:443", "https://quay.io:8443"),
            ("https://me.azurecr.io", "https://me.azurecr.io"),
            ("http://127.0.0.1:5000", "http://127.0.0.1:5001"),
            ("http://reg.corp", "https://auth.reg.corp"),
            ("https://reg.example.co.uk", "https://auth.example.co.uk"),
            ("https://reg.example", "https://auth.partner.example"),
        ];
        for (registry, realm) in table {
            assert!(trusted(registry, realm), "{registry} {realm}");
        }
    }

    #[test]
    fn a_configured_realm_may_be_a_host_a_host_with_port_or_a_url() {
        let origin = |text: &str| Origin::of(&text.parse().unwrap()).unwrap();
        let (registry, realm) = (
            origin("https://reg.example"),
            origin("https://login.partner.test:8443/token"),
        );
        let trusted = |configured: &str| may_see_credentials(&registry, &realm, &[configured.to_owned()]);
        for written in [
            "login.partner.test",
            "LOGIN.partner.test:8443",
            " login.partner.test/ ",
            "https://login.partner.test:8443",
            "https://login.partner.test:8443/token",
        ] {
            assert!(trusted(written), "{written}");
        }
        for other in [
            "login.partner.test:443",
            "partner.test",
            "*.partner.test",
            "x@login.partner.test",
            "",
        ] {
            assert!(!trusted(other), "{other}");
        }
    }

    #[test]
    fn unknown_token_servers_and_plain_http_are_not_trusted() {
        let table = [
            ("https://registry-1.docker.io", "https://auth.docker.io.evil.example"),
            ("https://registry-1.docker.io", "https://evil.example"),
            ("https://registry-1.docker.io", "http://auth.docker.io"),
            ("https://quay.io", "http://quay.io"),
            ("https://reg.example.co.uk", "https://evil.co.uk"),
            ("https://me.azurecr.io", "https://evil.azurecr.io"),
            ("https://10.0.0.1", "https://10.0.0.2"),
            ("http://127.0.0.1:5000", "http://localhost:5001"),
            ("https://a.example", "https://evilexample"),
            ("https://reg.example", "http://auth.partner.example"),
        ];
        for (registry, realm) in table {
            assert!(!trusted(registry, realm), "{registry} {realm}");
        }
    }
}
