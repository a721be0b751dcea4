//! The key `upstream.parent`: another kuik, which becomes the first mirror of some registries (ADR 49).

use serde::{Deserialize, Serialize};

use super::hosts::{Loaded, host_of, without_default_port};
use super::{BaseUrl, ConfigError, HostRule, Mirror};

/// The parent cache, before any checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawParent {
    /// The URL of the parent's shared port. kuik uses the credentials and the TLS settings that are configured for
    /// the host in that URL.
    url: String,
    /// The registries whose images come from the parent. List exact hosts, not patterns.
    registries: Vec<String>,
}

impl RawParent {
    pub(super) fn add_to(&self, hosts: &mut Loaded) -> Result<(), ConfigError> {
        let invalid = |reason| ConfigError::Value {
            key: "parent".to_owned(),
            reason,
        };
        let no_hosts = || invalid("needs exact hosts in registries, such as docker.io");
        for entry in &self.registries {
            let host = without_default_port(&host_of(entry).map_err(|_| no_hosts())?);
            let parent = Mirror::of_parent(&self.url, &host).ok_or_else(|| {
                invalid("needs the url of another kuik without a path or login, such as https://kuik.corp:5003")
            })?;
            let known = hosts
                .rules
                .keys()
                .find(|known| without_default_port(known) == host)
                .cloned();
            let rule = hosts.rules.entry(known.unwrap_or(host));
            let rule = rule.or_insert_with_key(|host| HostRule::at(BaseUrl::default_of(host)));
            // As an ordinary mirror, it would not learn that only public content is wanted.
            rule.mirrors.retain(|mirror| mirror.host != parent.host);
            rule.mirrors.insert(0, parent);
        }
        self.registries.first().map(drop).ok_or_else(no_hosts)
    }
}

/// What a parent cache may deliver for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParentAccess {
    /// Only public content, since the child serves the repository to everybody.
    Public,
    /// All that the child's account may read, since the child holds the repository as private.
    Private,
}

impl ParentAccess {
    /// Reads it from the query of a request; `None` if the client is no child cache.
    pub fn of_query(query: Option<&str>) -> Option<Self> {
        let is_in_query = |access: &Self| {
            query
                .unwrap_or_default()
                .split('&')
                .any(|pair| pair == access.parameter())
        };
        [Self::Public, Self::Private].into_iter().find(is_in_query)
    }

    pub(crate) fn parameter(self) -> &'static str {
        match self {
            Self::Public => "public=1",
            Self::Private => "public=0",
        }
    }
}
