//! `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`: which requests go through a proxy, and its protocol.
//!
//! The variables have the same meaning as for container runtimes, by the rules of Go's
//! `golang.org/x/net/http/httpproxy` and `net/http`. Only one function here reads the environment.

mod nearby;
mod no_proxy;

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderValue, Uri};
use percent_encoding::percent_decode_str;

use crate::address::origin::Origin;
use nearby::Nearby;
use no_proxy::NoProxy;

/// The default port of a SOCKS proxy.
const SOCKS_PORT: u16 = 1080;
/// The maximum length of a user name and of a password in SOCKS5.
const SOCKS_LOGIN_BYTES_MAX: usize = 255;

/// The proxies for each scheme, and the hosts that need none.
#[derive(Clone, Debug, Default)]
pub struct ProxyRules {
    http: Option<Proxy>,
    https: Option<Proxy>,
    no_proxy: NoProxy,
    /// Further exceptions, for an object store.
    nearby: Option<Nearby>,
}

/// A proxy server and its protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proxy {
    /// Its address. The connection to it uses TLS if the scheme is `https`.
    pub(crate) server: Origin,
    pub(crate) protocol: Protocol,
}

/// The protocol of a proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// HTTP: `CONNECT` for https, and requests with absolute URLs for http, with this `Proxy-Authorization`.
    Http(Option<HeaderValue>),
    /// SOCKS5. The proxy resolves DNS names.
    Socks5(Option<Login>),
}

/// User name and password for a SOCKS5 proxy.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) user: Vec<u8>,
    pub(crate) password: Vec<u8>,
}

/// An invalid proxy variable. The message omits its value, which may contain a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{variable} must be the URL of a proxy, starting with http://, https:// or socks5://")]
pub struct ProxyError {
    variable: &'static str,
}

impl ProxyRules {
    /// Reads the environment: upper case takes precedence over lower case, and `ALL_PROXY` is ignored. An invalid
    /// variable counts as not set, and is returned with the rules.
    pub fn from_environment() -> (Self, Vec<ProxyError>) {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    /// Creates rules with a proxy for `http://` and one for `https://` destinations, and exceptions in the format of
    /// `NO_PROXY`.
    ///
    /// # Errors
    /// [`ProxyError`] names the variable.
    pub fn new(http: Option<&str>, https: Option<&str>, except: &str) -> Result<Self, ProxyError> {
        let (rules, mut errors) = Self::from_variables(|name| match name {
            "HTTP_PROXY" => http.map(str::to_owned),
            "HTTPS_PROXY" => https.map(str::to_owned),
            "NO_PROXY" => Some(except.to_owned()),
            _ => None,
        });
        errors.pop().map_or(Ok(rules), Err)
    }

    fn from_variables(get: impl Fn(&str) -> Option<String>) -> (Self, Vec<ProxyError>) {
        let mut errors = Vec::new();
        let read = |names: [&'static str; 2]| {
            let set = names.into_iter().filter_map(|name| Some((name, get(name)?)));
            set.map(|(name, value)| (name, value.trim().to_owned()))
                .find(|(_, value)| !value.is_empty())
        };
        let mut proxy = |names| {
            let (variable, value) = read(names)?;
            let proxy = Proxy::parse(&value);
            if proxy.is_none() {
                errors.push(ProxyError { variable });
            }
            proxy
        };
        let rules = Self {
            http: proxy(["HTTP_PROXY", "http_proxy"]),
            https: proxy(["HTTPS_PROXY", "https_proxy"]),
            no_proxy: read(["NO_PROXY", "no_proxy"])
                .map(|(_, value)| NoProxy::parse(&value))
                .unwrap_or_default(),
            nearby: None,
        };
        (rules, errors)
    }

    /// Returns the rules for an object store and the services that issue its credentials.
    pub(crate) fn for_object_store(&self, is_in_cluster: bool) -> Self {
        let nearby = Some(Nearby { is_in_cluster });
        Self { nearby, ..self.clone() }
    }

    /// Returns a warning about settings that are valid but probably a mistake.
    pub(crate) fn warning(&self) -> Option<&'static str> {
        let warning = "NO_PROXY has spaces within an entry, which matches nothing: entries are separated by commas";
        self.no_proxy.has_spaces().then_some(warning)
    }

    /// Returns the proxy for `origin`; `None` for a direct connection.
    pub(crate) fn proxy_for(&self, origin: &Origin) -> Option<&Proxy> {
        let proxy = if origin.is_https() { &self.https } else { &self.http };
        let is_nearby = || self.nearby.is_some_and(|nearby| nearby.covers(origin));
        proxy.as_ref().filter(|_| !self.no_proxy.covers(origin) && !is_nearby())
    }
}

impl Proxy {
    /// Parses a URL, or a host with or without a port.
    fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let scheme = scheme.to_ascii_lowercase();
        let is_socks = match &*scheme {
            "http" | "https" => false,
            "socks5" | "socks5h" => true,
            _ => return None,
        };
        let transport = if is_socks { "http" } else { &*scheme };
        let uri: Uri = format!("{transport}://{rest}").parse().ok()?;
        let server = Origin::of(&uri)?;
        let user = uri.authority()?.as_str().rsplit_once('@').map(|(user, _)| user);
        if !is_socks {
            let authorization = match user {
                Some(user) => Some(authorization(user)?),
                None => None,
            };
            let protocol = Protocol::Http(authorization);
            return Some(Self { server, protocol });
        }
        let server = match uri.port() {
            Some(_) => server,
            None => server.at_port(SOCKS_PORT),
        };
        let login = match user {
            Some(user) => Some(Login::parse(user)?),
            None => None,
        };
        let protocol = Protocol::Socks5(login);
        Some(Self { server, protocol })
    }
}

impl Login {
    fn parse(text: &str) -> Option<Self> {
        let (user, password) = text.split_once(':').unwrap_or((text, ""));
        let [user, password] = [user, password].map(|part| percent_decode_str(part).collect::<Vec<u8>>());
        let has_room = !user.is_empty() && user.len().max(password.len()) <= SOCKS_LOGIN_BYTES_MAX;
        has_room.then_some(Self { user, password })
    }
}

/// Returns `Proxy-Authorization` for the user in a URL.
fn authorization(user: &str) -> Option<HeaderValue> {
    let mut decoded: Vec<u8> = percent_decode_str(user).collect();
    if !user.contains(':') {
        decoded.push(b':');
    }
    let mut value = HeaderValue::from_str(&format!("Basic {}", STANDARD.encode(decoded))).ok()?;
    value.set_sensitive(true);
    Some(value)
}

impl fmt::Display for Proxy {
    /// Writes the proxy's URL, without the user.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.protocol {
            Protocol::Http(_) => write!(f, "{}", self.server),
            Protocol::Socks5(_) => write!(f, "socks5://{}", self.server.authority()),
        }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Login(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn through(rules: &ProxyRules, uri: &str) -> bool {
        rules.proxy_for(&Origin::of(&uri.parse().unwrap()).unwrap()).is_some()
    }

    fn from(variables: &[(&str, &str)]) -> (ProxyRules, Vec<ProxyError>) {
        ProxyRules::from_variables(|name| {
            let variable = variables.iter().find(|(known, _)| *known == name);
            variable.map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn each_scheme_has_its_own_proxy_and_user() {
        let user = |url: &str| {
            let rules = ProxyRules::new(None, Some(url), "").unwrap();
            assert!(!through(&rules, "http://quay.io/"));
            let proxy = rules.https.unwrap();
            assert_eq!(proxy.to_string(), "http://proxy.example:3128");
            match proxy.protocol {
                Protocol::Http(authorization) => authorization.unwrap(),
                other => panic!("{other:?}"),
            }
        };
        let basic = |text: &str| format!("Basic {}", STANDARD.encode(text));
        assert_eq!(user("http://us%40er:pw@proxy.example:3128"), basic("us@er:pw"));
        assert_eq!(user("http://user@proxy.example:3128"), basic("user:"));
    }

    #[test]
    fn the_url_of_a_proxy_sets_its_protocol_and_port() {
        let table = [
            ("proxy.example", "http://proxy.example:80", false),
            ("10.0.0.1:3128", "http://10.0.0.1:3128", false),
            ("HTTP://proxy.example/path", "http://proxy.example:80", false),
            ("https://proxy.example", "https://proxy.example:443", false),
            ("socks5://proxy.example", "socks5://proxy.example:1080", true),
            ("socks5h://[fd00::1]:80", "socks5://[fd00::1]:80", true),
        ];
        for (written, expected, is_socks) in table {
            let proxy = Proxy::parse(written).unwrap();
            let parsed = (proxy.to_string(), matches!(proxy.protocol, Protocol::Socks5(None)));
            assert_eq!(parsed, (expected.to_owned(), is_socks), "{written}");
        }
        let long = format!("socks5://{}:x@p", "u".repeat(256));
        for wrong in ["ftp://p", "socks4://p:1080", "socks5://", "socks5://:pw@p", &long] {
            assert_eq!(Proxy::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn no_password_is_printed() {
        for url in ["http://user:canary@p", "https://canary@p", "socks5://canary:canary@p"] {
            let proxy = Proxy::parse(url).unwrap();
            assert!(!format!("{proxy} {proxy:?}").contains("canary"), "{proxy:?}");
        }
    }

    #[test]
    fn spaces_within_a_no_proxy_entry_cause_a_warning() {
        for (written, has_warning) in [("localhost .corp 10.0.0.0/8", true), (" a.corp, .b.corp ,", false)] {
            let rules = ProxyRules::new(None, Some("p:3128"), written).unwrap();
            assert_eq!(rules.warning().is_some(), has_warning, "{written}");
        }
    }

    #[test]
    fn object_store_reaches_metadata_services_and_those_of_the_cluster_directly() {
        let rules = ProxyRules::new(Some("proxy.test"), Some("proxy.test"), "").unwrap();
        let all = [
            rules.clone(),
            rules.for_object_store(false),
            rules.for_object_store(true),
        ];
        let (metadata, service, other) = ([true, false, false], [true, true, false], [true; 3]);
        for (uri, expected) in [
            ("http://169.254.170.23/v1/credentials", metadata),
            ("http://169.254.1.1/", metadata),
            ("http://[fd00:ec2::23]/", metadata),
            ("http://[fe80::1]/", metadata),
            ("http://Metadata.Google.Internal./", metadata),
            ("https://minio:9000/", service),
            ("http://minio.storage/", service),
            ("https://minio.storage.svc/", service),
            ("https://minio-0.minio.storage.svc.cluster.local/", service),
            ("https://store.test/", other),
            ("http://s3.store.test/", other),
            ("https://s3.svc.test/", other),
            ("http://[fd00::1]/", other),
        ] {
            assert_eq!(all.each_ref().map(|rules| through(rules, uri)), expected, "{uri}");
        }
    }

    #[test]
    fn all_proxy_is_ignored_as_by_container_runtimes() {
        let (rules, errors) = from(&[("ALL_PROXY", "socks5://p:1080"), ("all_proxy", "http://p:3128")]);
        assert!(!through(&rules, "https://quay.io/") && !through(&rules, "http://quay.io/"));
        assert!(errors.is_empty());
    }

    #[test]
    fn an_invalid_proxy_variable_is_named_and_the_other_still_applies() {
        let variables = [("HTTPS_PROXY", " "), ("https_proxy", "p:3128"), ("no_proxy", "quay.io")];
        let (rules, errors) = from(&variables);
        assert!(through(&rules, "https://ghcr.io/") && !through(&rules, "https://quay.io/"));
        assert!(errors.is_empty());
        for proxy in ["socks4://p:1080", "ftp://p", "http://", "http://p:312800"] {
            let (rules, errors) = from(&[("https_proxy", proxy), ("HTTP_PROXY", "p:3128")]);
            assert!(through(&rules, "http://quay.io/") && !through(&rules, "https://quay.io/"));
            assert!(errors[0].to_string().starts_with("https_proxy must be"), "{errors:?}");
            assert!(ProxyRules::new(None, Some(proxy), "").is_err());
        }
    }
}
