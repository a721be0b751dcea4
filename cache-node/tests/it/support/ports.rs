//! The ports and the minimal settings of a cluster's only node.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use testkit::free_port;

/// The addresses that a node listens on.
pub(crate) struct Ports {
    pub client: String,
    pub registry: String,
    pub grpc: String,
    pub admin: String,
}

impl Ports {
    pub(crate) fn free() -> Self {
        let [client, registry, grpc, admin] = [(); 4].map(|()| format!("127.0.0.1:{}", free_port()));
        Self {
            client,
            registry,
            grpc,
            admin,
        }
    }

    /// Returns the minimal settings of a node, and writes its encryption key.
    pub(crate) fn settings(&self, directory: &Path) -> String {
        let Self {
            client,
            registry,
            grpc,
            admin,
        } = self;
        let keys = directory.join("keys");
        std::fs::create_dir_all(&keys).unwrap();
        std::fs::write(keys.join("k1"), STANDARD.encode([7; 32])).unwrap();
        std::fs::write(keys.join("active"), "k1").unwrap();
        format!(
            r#"
            ordinal = 0
            data_dir = {data:?}
            copies = 1
            allow_genesis = true
            listen = {{ client = "{client}", registry = "{registry}", grpc = "{grpc}", admin = "{admin}" }}
            peers = [{{ ordinal = 0, grpc = "http://{grpc}", registry = "http://{registry}" }}]
            access = {{ keys_dir = {keys:?} }}
            "#,
            data = directory.join("data"),
        )
    }
}
