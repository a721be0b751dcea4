//! Keeps the connections to the cache nodes up to date: when the controller's certificate is renewed, and when nodes
//! join the cluster or are decommissioned.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use node_client::{ControlNodes, Timeouts};
use proto::node_list::KnownNodes;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::config::NodeAddress;
use crate::pki::Identity;

/// A running node accepts a connection immediately, but DNS may be slow. A query for the list of nodes covers a new
/// connection, and is soon repeated.
pub(super) const TIMEOUTS: Timeouts = Timeouts {
    tcp: Duration::from_secs(2),
    connect: Duration::from_secs(10),
    keep_alive: Duration::from_secs(5),
    list: Duration::from_secs(3),
};
/// Interval between queries for the list of cache nodes.
const LIST_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the configured nodes and seeds. Logs and skips invalid URLs.
pub(crate) fn configured(nodes: &[NodeAddress], seeds: &[String]) -> ControlNodes {
    let parse = |url: &String| {
        let log = |error: &_| tracing::error!(url, %error, "invalid cache node address");
        url.parse::<Uri>().inspect_err(log).ok()
    };
    let nodes = nodes.iter().filter_map(|node| Some((node.ordinal, parse(&node.grpc)?)));
    let known = KnownNodes::new(nodes, seeds.iter().filter_map(parse));
    // Nodes without TLS exist only in tests.
    let has_tls = !known.nodes().values().any(|url| url.scheme_str() == Some("http"));
    ControlNodes::new(known, has_tls, TIMEOUTS)
}

/// Passes each new certificate to `nodes`, and queries the list of cache nodes periodically and after each change.
pub(crate) async fn maintain(nodes: ControlNodes, mut identities: watch::Receiver<Option<Identity>>) {
    let renewing = async {
        identities.mark_changed();
        while identities.changed().await.is_ok() {
            match identities.borrow_and_update().as_ref().map(client_config) {
                Some(Ok(tls)) => nodes.set_tls(Arc::new(tls)),
                Some(Err(error)) => tracing::error!(%error, "invalid client certificate for the cache nodes"),
                None => {}
            }
        }
    };
    let discovering = async {
        loop {
            let changed = nodes.changed();
            if !nodes.discover().await {
                nodes.add_seeds();
            }
            let _either = timeout(LIST_INTERVAL, changed).await;
        }
    };
    tokio::join!(renewing, discovering);
}

fn client_config(identity: &Identity) -> Result<ClientConfig, Box<dyn Error>> {
    let certificates = |pem: &str| CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(&identity.ca)?);
    let key = PrivateKeyDer::from_pem_slice(identity.key.as_bytes())?;
    let mut config = ClientConfig::builder_with_provider(Arc::new(daemon::tls::ring_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(certificates(&identity.cert)?, key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

#[cfg(test)]
mod tests {
    use testkit::eventually;
    use testkit::fake_cache_node::FakeCacheNode;

    use super::*;
    use crate::cache_nodes::CacheNodes;

    /// Returns a certificate that is its own CA.
    fn identity() -> Identity {
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        Identity {
            ca: issued.cert.pem(),
            cert: issued.cert.pem(),
            key: issued.signing_key.serialize_pem(),
        }
    }

    #[tokio::test]
    async fn renewed_certificate_is_used_and_an_invalid_address_is_skipped() {
        let renewed = identity();
        let node = FakeCacheNode::start_tls(&renewed.ca, &renewed.cert, &renewed.key).await;
        let nodes = configured(&[], &["https://[".to_owned(), format!("https://{}", node.address())]);
        let cache_nodes = CacheNodes::new(nodes.clone());
        let (identities, receiver) = watch::channel(Some(identity()));
        let scenario = async {
            let deadline = Duration::from_secs(20);
            eventually(deadline, "a node", async || nodes.current().pop()).await;
            cache_nodes.revoke("team", "").await.unwrap_err();
            identities.send_replace(Some(renewed));
            eventually(deadline, "a reply", async || cache_nodes.revoke("team", "").await.ok()).await;
        };
        tokio::select! {
            () = maintain(nodes.clone(), receiver) => unreachable!("it runs until dropped"),
            () = scenario => {}
        }
    }
}
