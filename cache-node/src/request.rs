//! The way a request reached this node, and what this node may do for it.

use std::time::Duration;

use distribution::{CacheIndex, Client, RequestContext};
pub(crate) use distribution::{Hops, Urgency};

use crate::error::PullError;

/// The timeout for a client that can try the next host of its mirror list. containerd itself has none.
pub(crate) const NEXT_HOST_TIMEOUT: Duration = Duration::from_secs(3);

/// The limits that a request sets for this node: which servers it may contact, and how long it may wait.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestScope {
    hops: Hops,
    /// Whether the client can try the next host of a mirror list.
    pub has_next_host: bool,
    /// The newest version of the tag that the client has seen, if it sent one.
    pub cache_index: Option<CacheIndex>,
    urgency: Urgency,
    /// Whether the request is made to learn what the source itself says.
    is_check: bool,
    /// Whether the request came through the shared port. Other transfers are not slowed down for such a client.
    pub is_shared: bool,
}

impl RequestScope {
    /// Returns the scope of a background request by this node itself.
    pub(crate) fn background() -> Self {
        Self {
            hops: Hops::Client,
            has_next_host: false,
            cache_index: None,
            urgency: Urgency::Background,
            is_check: false,
            is_shared: false,
        }
    }

    /// Returns the scope of a request for cached content, which asks no source and counts as no use.
    pub(crate) fn probe() -> Self {
        let urgency = Urgency::Probe;
        Self {
            urgency,
            ..Self::background()
        }
    }

    /// Returns the scope for a client that gets the cached answer if this request fails.
    pub(crate) fn with_fallback(self) -> Self {
        let urgency = match self.urgency {
            Urgency::Needed | Urgency::CachedOnly => Urgency::Fresher,
            other => other,
        };
        Self { urgency, ..self }
    }

    /// Returns the scope for a request that fails immediately if the content is not cached, instead of waiting for the
    /// source.
    pub(crate) fn cached_only(self) -> Self {
        let urgency = Urgency::CachedOnly;
        Self { urgency, ..self }
    }

    /// Returns the scope of a background request by this node itself that goes to the source, not to the owner.
    pub(crate) fn background_at_source() -> Self {
        Self {
            hops: Hops::Peer,
            is_check: true,
            ..Self::background()
        }
    }

    /// Whether this node may forward the request to the owner. If not, the request goes to the source, so that it is
    /// not forwarded in a loop.
    pub(crate) fn may_ask_owner(&self) -> bool {
        !self.is_from_cache_node() && self.may_ask_source()
    }

    pub(crate) fn is_from_cache_node(&self) -> bool {
        self.hops >= Hops::Peer
    }

    /// Whether a client waits for the response, here or on the node that has forwarded the request.
    pub(crate) fn has_client(&self) -> bool {
        self.urgency != Urgency::Background
    }

    /// Whether a miss begins the first pull of an image, and so has to wait for admission. That is not the case if
    /// another cache node has already admitted the request, or if a cached answer can replace a late one.
    pub(crate) fn begins_first_pull(&self) -> bool {
        !self.is_from_cache_node() && self.urgency == Urgency::Needed
    }

    /// Whether the request is for the rest of a blob whose response has broken off.
    fn is_resumed(&self) -> bool {
        self.urgency == Urgency::Resumed
    }

    /// Whether the request counts as a use of its image. A cache node that forwards a request notes the use itself.
    pub(crate) fn counts_as_use(&self) -> bool {
        !self.is_from_cache_node() && self.has_client() && self.urgency != Urgency::Probe
    }

    /// Whether the request counts as a hit or a miss. A resumed blob was counted by the node that began it.
    pub(crate) fn counts_as_traffic(&self) -> bool {
        self.counts_as_use() && !self.is_resumed()
    }

    /// Returns the urgency of the requests that this node sends for this request. Callers only pass it on.
    pub(crate) fn urgency(&self) -> Urgency {
        self.urgency
    }

    /// Whether the request comes from a proxy, which tries other cache nodes if this one fails.
    pub(crate) fn is_from_proxy(&self) -> bool {
        self.hops == Hops::Proxy
    }

    /// Whether the request comes from a cache node on which no client waits for the response.
    pub(crate) fn is_background_copy(&self) -> bool {
        self.hops == Hops::Peer && !self.has_client()
    }

    /// Whether the repository in the request must be proven to have the requested blob. Requests from cache nodes for
    /// replicas need no proof: they are not made for a repository.
    pub(crate) fn needs_proof(&self) -> bool {
        self.hops < Hops::LocalOnly
    }

    /// Whether this node may fetch content that it lacks, if only from other cache nodes or the object store.
    pub(crate) fn may_fetch(&self) -> bool {
        self.hops < Hops::LocalOnly
    }

    /// Whether this node may send a request to the source.
    pub(crate) fn may_ask_source(&self) -> bool {
        self.may_fetch() && self.urgency != Urgency::Probe
    }

    /// Must be called before a request waits for a source with nothing cached to fall back on.
    ///
    /// # Errors
    /// [`PullError::Timeout`] if the client does not want to wait, so that its proxy queries no other node. A probe
    /// gets the error of a source that is down.
    pub(crate) fn allow_miss(&self) -> Result<(), PullError> {
        match self.urgency {
            Urgency::CachedOnly => Err(PullError::Timeout("not cached, try the next host".into())),
            Urgency::Probe => Err(PullError::not_cached()),
            Urgency::Needed | Urgency::Fresher | Urgency::Background | Urgency::Resumed => Ok(()),
        }
    }

    /// Whether a mirror may resolve a tag that this node has not cached. It may not if the node that forwards the
    /// request has an earlier answer.
    pub(crate) fn accepts_tag_of_mirror(&self) -> bool {
        !self.is_check && self.urgency != Urgency::Fresher
    }

    /// Returns the scope for a request whose client is not verified as a cache node. Whatever it claims, it has at most
    /// the rights of a proxy.
    pub(crate) fn limited_to_proxy(self) -> Self {
        Self {
            hops: self.hops.min(Hops::Proxy),
            ..self
        }
    }

    /// Returns the scope for a request on the shared port. That port applies its own timeout for clients with a next
    /// host.
    pub(crate) fn on_shared_port(self) -> Self {
        Self {
            has_next_host: false,
            is_shared: true,
            ..self
        }
    }

    /// Returns the scope of a received request. Hops and urgency count only if they come from a kuik component: a
    /// client with a verified certificate or, if `trusts_plain` is set because the cluster has no certificates, any
    /// client without TLS.
    pub(crate) fn from_context(context: &RequestContext, trusts_plain: bool) -> Self {
        let is_trusted = context.client == Client::TlsVerified || (trusts_plain && context.client == Client::Plain);
        let (hops, urgency) = if is_trusted {
            (context.hop, context.urgency)
        } else {
            (Hops::Client, Urgency::Needed)
        };
        Self {
            hops,
            has_next_host: context.ns.is_some() && hops == Hops::Client,
            cache_index: context.cache_index,
            urgency,
            is_check: false,
            is_shared: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context(client: Client, hop: Hops) -> RequestContext {
        RequestContext {
            ns: None,
            is_classic_docker: false,
            hop,
            urgency: Urgency::Background,
            cache_index: None,
            continues_pull: false,
            client,
            certificate: None,
            node: None,
            authorization: None,
            login: None,
            swarm: None,
            alternatives: Vec::new(),
        }
    }

    #[test]
    fn probe_reaches_replicas_but_never_the_source_and_counts_nowhere() {
        let mut context = context(Client::TlsVerified, Hops::Proxy);
        context.urgency = Urgency::Probe;
        let probe = RequestScope::from_context(&context, false);
        assert!(probe.may_fetch() && probe.has_client());
        assert!(!probe.may_ask_source() && !probe.may_ask_owner() && probe.allow_miss().is_err());
        assert!(!probe.counts_as_use() && !probe.counts_as_traffic());
    }

    #[test]
    fn hops_and_urgency_are_accepted_only_from_trusted_components() {
        let local_only = |client, trusts_plain| {
            let request = RequestScope::from_context(&context(client, Hops::LocalOnly), trusts_plain);
            let is_local_only = !request.may_ask_source() && !request.needs_proof();
            assert_eq!(request.urgency == Urgency::Background, is_local_only);
            is_local_only
        };
        assert!(local_only(Client::TlsVerified, false));
        assert!(local_only(Client::Plain, true), "a cluster without certificates");
        assert!(
            !local_only(Client::Plain, false),
            "any client of the plain port could claim to be a cache node"
        );
        assert!(!local_only(Client::TlsAnonymous, true));
    }
}
