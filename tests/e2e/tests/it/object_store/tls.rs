//! A store with HTTPS and a private CA.

use std::sync::Arc;

use daemon::tls::ring_provider;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tempfile::NamedTempFile;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;

use crate::object_store::world::{MIB, PREFIX, World};

type Ca = CertifiedIssuer<'static, KeyPair>;

fn new_ca() -> Ca {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Starts a TLS server in front of `target`, with a certificate of `ca`. Returns its URL.
fn terminate_tls(runtime: &Runtime, ca: &Ca, target: &str) -> String {
    let (key, target) = (KeyPair::generate().unwrap(), target.to_owned());
    let params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let chain = vec![params.signed_by(&key, ca).unwrap().into()];
    let config = ServerConfig::builder_with_provider(Arc::new(ring_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, key.serialize_der().try_into().unwrap());
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    runtime.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((client, _)) = listener.accept().await {
            let (client, server) = (acceptor.accept(client), TcpStream::connect(target.clone()));
            connections.spawn(async { tokio::io::copy_bidirectional(&mut client.await?, &mut server.await?).await });
        }
    });
    url
}

#[test]
#[ignore = "needs an object store"]
fn unknown_ca_of_the_store_is_named_and_trusted_without_a_restart() {
    let (runtime, ca, trusted) = (Runtime::new().unwrap(), new_ca(), NamedTempFile::new().unwrap());
    std::fs::write(&trusted, new_ca().pem()).unwrap();
    let world = World::start_with(|cluster, store| {
        let endpoint = terminate_tls(&runtime, &ca, store.server.authority());
        let settings = store.settings(PREFIX).replace(&store.relay.url(), &endpoint);
        cluster.nodes(1).system_cas(trusted.path()).settings(&settings)
    });
    let mut world = world;
    let problem = world.wait_problem(&["unreachable"]);
    assert!(problem.contains("certificate"), "{problem}");
    let image = world.cache(1, 6 * MIB);

    std::fs::write(&trusted, ca.pem()).unwrap();

    world.wait_stored(&[&image]);
    world.stop_source();
    world.delete_copies();
    world.pull(&image);
}
