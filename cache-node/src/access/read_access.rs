//! Decides which clients of the registry port may read a private repository.
//!
//! Other cache nodes may read it if they know that it is private, because they have then checked their client. The proxy of a
//! Kubernetes node may read it while an admitted pod on that node uses the repository. A newly scheduled pod is
//! recorded a moment later, so an early request of its proxy waits. Any pod on a node can cause a mirror request, so
//! such a request needs the login of a grant instead.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use daemon::defect::Defect;
use distribution::{Client, RequestContext};
use meta::{ReadError, Visibility, view};
use oci::Repository;
use proto::access::Role;
use raft::MetaHandle;
use tokio::time::{Instant, timeout_at};

use super::encryption::Login;
use super::keys::KeyRing;
use super::logins;
use super::provisional_node_access::ProvisionalNodeAccess;
use super::role::role_of;
use super::rules::Rules;
use crate::access::AccessConfig;
use crate::error::{PullError, SOURCE_RETRY_AFTER};

/// How long a request waits until its newly scheduled pod is recorded.
const NODE_ACCESS_TIMEOUT: Duration = Duration::from_secs(3);

/// The client of a request, as far as its certificate proves it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reader {
    /// Another cache node.
    CacheNode,
    /// The proxy of the Kubernetes node with this name. Without a name it may read no private repository.
    Proxy(Option<Arc<str>>),
    /// A proxy with a mirror request, and the login that the container runtime has sent.
    Mirror(Option<Login>),
    /// Any other client.
    Anonymous,
}

impl Reader {
    /// Identifies the client by its certificate, and a proxy also by its headers.
    pub(crate) fn of(context: &RequestContext) -> Self {
        let verified = context
            .certificate
            .as_ref()
            .filter(|_| context.client == Client::TlsVerified);
        match verified.and_then(|certificate| role_of(&certificate.0)) {
            Some(Role::CacheNode) => Self::CacheNode,
            Some(Role::Proxy) => match &context.login {
                Some(login) => Self::Mirror(logins::parse(login)),
                None => Self::Proxy(context.node.clone()),
            },
            Some(Role::Webhook | Role::Controller) | None => Self::Anonymous,
        }
    }
}

/// Decides which repositories a client may read.
#[derive(Clone)]
pub(crate) struct ReadAccess {
    metadata: MetaHandle,
    provisional_access: Arc<ProvisionalNodeAccess>,
    keys: Arc<KeyRing>,
    rules: Rules,
    enforce: bool,
    /// The only repositories that anonymous clients may read, and only by digest. If `None`, they may read all public
    /// repositories.
    open_repositories: Option<Arc<BTreeSet<Repository>>>,
}

impl ReadAccess {
    /// Creates the check. Node access is looked up in `metadata` and in `provisional_access`.
    pub(crate) fn new(
        metadata: MetaHandle,
        provisional_access: Arc<ProvisionalNodeAccess>,
        keys: Arc<KeyRing>,
        rules: Rules,
        access: &AccessConfig,
    ) -> Self {
        Self {
            metadata,
            provisional_access,
            keys,
            rules,
            enforce: access.enforce,
            open_repositories: access.open_images.clone().map(Arc::new),
        }
    }

    /// Whether access to private repositories is restricted at all.
    pub(crate) fn is_enforced(&self) -> bool {
        self.enforce
    }

    /// Checks whether `reader` may read `repository`. Waits a moment if a proxy's pod may not be recorded yet.
    /// `by_digest` tells that the content is requested by its digest, which the reader must know already.
    ///
    /// # Errors
    /// [`PullError::Denied`] or [`PullError::LoginNeeded`] if the reader has no access.
    /// [`PullError::Unavailable`] if another cache node may know of
    /// the node access, or this cache node has just joined. [`PullError::Internal`] if the state cannot be read.
    pub(crate) async fn authorize(
        &self,
        reader: &Reader,
        repository: &Repository,
        by_digest: bool,
    ) -> Result<(), PullError> {
        let is_open = |open: &Arc<BTreeSet<Repository>>| by_digest && open.contains(repository);
        let is_closed = self.open_repositories.as_ref().is_some_and(|open| !is_open(open));
        if *reader == Reader::Anonymous && is_closed {
            let reason = "clients without a certificate may only pull kuik's own image, by its digest";
            return Err(PullError::Denied(format!(
                "the cache denies access to {repository}: {reason}"
            )));
        }
        self.check_state()?;
        // The other node may lack the rule, and have let any client through. With the rule, it asks the source itself.
        if *reader == Reader::CacheNode && self.rules.cover(repository) && self.visibility(repository)?.is_none() {
            return Err(PullError::unavailable("the repository is not recorded as private yet"));
        }
        // A rule for a whole registry must not keep new nodes from getting their proxy.
        let is_own_image = self.open_repositories.as_ref().is_some_and(is_open) && self.rules.cover(repository);
        if !self.enforce || *reader == Reader::CacheNode || is_own_image || !self.is_private(repository)? {
            return Ok(());
        }
        if Defect::SkippedAccessCheck.is_on() {
            return Ok(());
        }
        if let Reader::Mirror(login) = reader {
            return self.check_login(login.as_ref(), repository);
        }
        let Reader::Proxy(Some(node)) = reader else {
            return Err(denied(
                repository,
                "only the proxy of a node that runs an admitted pod may pull it",
            ));
        };
        if self.wait_for_node_access(node, repository).await? {
            return Ok(());
        }
        // Without a quorum, another cache node may know of a pod that this node does not. The proxy tries the other
        // cache nodes next.
        if !self.metadata.status().borrow().has_quorum {
            let reason = "the cache has no quorum, so it cannot give this node access";
            return Err(PullError::Unavailable {
                why: refusal(repository, reason),
                after: Some(SOURCE_RETRY_AFTER),
            });
        }
        tracing::info!(%repository, node = &**node, "private image denied, node runs no admitted pod");
        Err(denied(repository, "this node runs no pod that may use it"))
    }

    /// A node that joins with blobs already on its disk does not know yet which of them are private.
    fn check_state(&self) -> Result<(), PullError> {
        if self.enforce
            && !view::has_registered(&self.metadata.local(), self.metadata.member().node).map_err(unreadable)?
        {
            return Err(PullError::unavailable(
                "this node has not received the state of the cluster yet",
            ));
        }
        Ok(())
    }

    /// Returns the accounts that may read `repository` on the shared port; `None` if it is not private.
    pub(crate) fn accounts_of(&self, repository: &Repository) -> Result<Option<Vec<String>>, PullError> {
        self.check_state()?;
        let settings = self.rules.current();
        let named = settings.rules.rule_for(repository).map(|rule| rule.accounts().to_vec());
        Ok(self.is_private(repository)?.then(|| named.unwrap_or_default()))
    }

    /// Whether the cache knows nothing of `repository`, and has private repositories that must look the same.
    pub(crate) fn is_unknown(&self, repository: &Repository) -> bool {
        self.enforce
            && !matches!(self.visibility(repository), Ok(Some(_)))
            && !matches!(view::repository_id(&self.metadata.local(), repository), Ok(Some(_)))
    }

    fn check_login(&self, login: Option<&Login>, repository: &Repository) -> Result<(), PullError> {
        let login = login.ok_or(PullError::LoginNeeded)?;
        if logins::has_grant(&self.metadata.local(), &self.keys, repository, login).map_err(unreadable)? {
            Ok(())
        } else {
            Err(denied(repository, "no namespace has a grant with this login"))
        }
    }

    /// Whether everyone may read `repository`. Returns `false` if the state cannot be read.
    pub(crate) fn is_open(&self, repository: &Repository) -> bool {
        !self.enforce || self.is_private(repository).is_ok_and(|private| !private)
    }

    fn is_private(&self, repository: &Repository) -> Result<bool, PullError> {
        Ok(self.rules.cover(repository) || matches!(self.visibility(repository)?, Some(Visibility::Private { .. })))
    }

    fn visibility(&self, repository: &Repository) -> Result<Option<Visibility>, PullError> {
        view::visibility(&self.metadata.local(), repository).map_err(unreadable)
    }

    /// Waits until `node` has access to `repository`. Returns `false` after [`NODE_ACCESS_TIMEOUT`].
    async fn wait_for_node_access(&self, node: &str, repository: &Repository) -> Result<bool, PullError> {
        let deadline = Instant::now() + NODE_ACCESS_TIMEOUT;
        let (mut applied, mut provisional) = (self.metadata.applied(), self.provisional_access.changed());
        loop {
            applied.borrow_and_update();
            provisional.borrow_and_update();
            if self.has_node_access(node, repository)? || !self.is_private(repository)? {
                return Ok(true);
            }
            let changed = async {
                tokio::select! { changed = applied.changed() => changed, changed = provisional.changed() => changed }
            };
            if !matches!(timeout_at(deadline, changed).await, Ok(Ok(()))) {
                return Ok(false);
            }
        }
    }

    /// Whether an admitted pod on `node` uses `repository`.
    ///
    /// # Errors
    /// [`PullError::Internal`] if the state cannot be read.
    pub(crate) fn has_node_access(&self, node: &str, repository: &Repository) -> Result<bool, PullError> {
        let placement = view::node_access(&self.metadata.local(), node).map_err(unreadable)?;
        Ok(placement.holds(repository) || self.provisional_access.contains(node, repository))
    }

    /// Returns the repositories that admitted pods on `node` use, as `host/name`.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(crate) fn private_repositories(&self, node: &str) -> Result<Vec<String>, ReadError> {
        let recorded = view::node_access(&self.metadata.local(), node)?.repositories;
        let provisional = self.provisional_access.repositories(node);
        let all: BTreeSet<String> = provisional.iter().map(ToString::to_string).chain(recorded).collect();
        Ok(all.into_iter().collect())
    }
}

fn denied(repository: &Repository, reason: &str) -> PullError {
    PullError::Denied(refusal(repository, reason))
}

/// The message names the cache, so that nobody mistakes it for a refusal by the source registry.
fn refusal(repository: &Repository, reason: &str) -> String {
    format!("the cache denies access to the private repository {repository}: {reason}")
}

fn unreadable(error: ReadError) -> PullError {
    PullError::unreadable_state(&error)
}

#[cfg(test)]
mod tests {
    use distribution::PeerCertificate;

    use super::*;

    fn reader(client: Client, certificate_name: &str, login: Option<&str>) -> Reader {
        let made = rcgen::generate_simple_self_signed(vec![certificate_name.to_owned()]).unwrap();
        let mut request = http::Request::builder()
            .extension(PeerCertificate(Arc::new(made.cert.der().clone())))
            .header(proto::access::NODE_HEADER, "worker-1");
        if let Some(login) = login {
            request = request.header(proto::access::LOGIN_HEADER, login);
        }
        let (head, ()) = request.body(()).unwrap().into_parts();
        Reader::of(&RequestContext::of(&head, None, client))
    }

    #[test]
    fn node_name_is_trusted_only_from_a_proxy_with_a_certificate() {
        let proxy = Role::Proxy.dns_name();
        let verified = |name| reader(Client::TlsVerified, name, None);
        assert_eq!(verified(proxy), Reader::Proxy(Some("worker-1".into())));
        assert_eq!(verified("other.example"), Reader::Anonymous);
        assert_eq!(verified(Role::Webhook.dns_name()), Reader::Anonymous);
        assert_eq!(verified(Role::CacheNode.dns_name()), Reader::CacheNode);
        assert_eq!(reader(Client::TlsAnonymous, proxy, None), Reader::Anonymous);
        assert_eq!(reader(Client::Plain, proxy, None), Reader::Anonymous);
    }

    #[test]
    fn mirror_request_does_not_get_the_access_of_its_node() {
        let proxy = Role::Proxy.dns_name();
        for login in [proto::access::NO_LOGIN, "Bearer abc", "Basic ???"] {
            assert_eq!(reader(Client::TlsVerified, proxy, Some(login)), Reader::Mirror(None));
        }
    }

    #[test]
    fn node_header_has_the_same_name_in_both_crates() {
        assert_eq!(distribution::header::KUIK_NODE.as_str(), proto::access::NODE_HEADER);
    }
}
